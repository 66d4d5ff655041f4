//! The cases that need a fault or a look at the nodes. Each gets a new client, which knows only the first node, and that
//! node is `alone`, alone `behind a relay`, or `one of four listed`.
//!
//! ```text
//! !signal NAME                    sends it to the first node
//! !new COUNTER                    that node's increase since the last such request
//! !sockets                        those of the client's process; for a client in this process, all streams that the node has accepted
//! !use N                          sets so many keys, over two seconds
//! !relay pass|duplicate|refuse    what the relay does from now on. `refuse` replaces the next result by a plaintext refusal
//! ```

use super::table::{self, Variant};
use super::{Adapter, Cluster, Setup, hex};
use serde_json::Value;
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use violet_client::wire::access::{RefusalReply, Sealed};
use violet_client::wire::{self, Accept};
use violet_client::{AccessKey, Client, Format, Refusal};

/// A starved client retries or reconnects, which changes the counts. A wrong one fails every time.
const RUNS_MAX: usize = 4;

struct Faults<'a, A> {
    client: A,
    cluster: &'a Cluster,
    counted: u64,
    relay: Arc<Mutex<String>>,
}

/// Returns the lines that failed. It kills a node of `four`.
pub fn run<A: Adapter>(alone: &Cluster, four: &Cluster, open: impl Fn(&Setup) -> A) -> Vec<String> {
    let mut failures = Vec::new();
    for (number, (name, lines)) in table::cases().enumerate() {
        let relay = Arc::default();
        let (cluster, server, deadline_ms, runs) = match name.split_once(": ") {
            None => continue,
            Some(("alone", _)) => (alone, alone.first, lines.contains("STOP").then_some(500), RUNS_MAX),
            Some(("behind a relay", _)) => (alone, start_relay(alone.first, &relay), None, 1),
            Some(_) => (four, four.first, Some(2_000), 1),
        };
        let setup = Setup { servers: server.to_string(), deadline_ms, ..cluster.setup.clone() };
        let run = |run| {
            let mut faults = Faults { client: open(&setup), cluster, counted: 0, relay: Arc::clone(&relay) };
            let outcome = table::run_case(
                &mut faults,
                format!("f{run}:{number}:"),
                Variant { key_bytes: 12, is_batched: false },
                lines,
            );
            if lines.contains("STOP") {
                faults.call("!signal CONT");
            }
            outcome.err()
        };
        let errors: Option<Vec<_>> = (0..runs).map(run).collect();
        failures.extend(errors.map(|errors| format!("{name}: {}", errors[0])));
    }
    failures
}

impl<A> Faults<'_, A> {
    fn count(&self, counter: &str) -> u64 {
        let Cluster { first, setup, .. } = self.cluster;
        let key = AccessKey::read_client(&setup.key_file).unwrap();
        let stats = Client::new(vec![*first]).unwrap().with_client_key(key).with_encryption().stats(*first);
        stats.unwrap().parse::<Value>().unwrap()["counters"][counter].as_u64().unwrap()
    }
}

impl<A: Adapter> Adapter for Faults<'_, A> {
    fn call(&mut self, request: &str) -> String {
        match request.split_once(' ').unwrap_or((request, "")) {
            ("!signal", name) => {
                let pids =
                    std::fs::read_to_string(self.cluster.setup.key_file.with_file_name("pids.txt")).unwrap();
                let kill = format!("kill -{name} {}", pids.lines().next().unwrap());
                assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
            }
            ("!new", counter) => {
                let count = self.count(counter);
                return format!("number {}", count - std::mem::replace(&mut self.counted, count));
            }
            ("!sockets", _) => {
                return format!(
                    "number {}",
                    self.client.sockets().unwrap_or_else(|| self.count("streams_accepted"))
                );
            }
            ("!use", keys) => {
                let keys = keys.parse().unwrap();
                for key in 0..keys {
                    self.client.call(&format!("set {} 00 none", hex(format!("used{key}").as_bytes())));
                    std::thread::sleep(Duration::from_secs(2) / keys);
                }
            }
            ("!relay", action) => *self.relay.lock().unwrap() = action.to_owned(),
            _ => return self.client.call(request),
        }
        "done".to_owned()
    }
}

/// Relays one client's datagrams until `action` is dropped.
fn start_relay(node: SocketAddr, action: &Arc<Mutex<String>>) -> SocketAddr {
    let (socket, action) = (UdpSocket::bind("127.0.0.1:0").unwrap(), Arc::downgrade(action));
    let address = socket.local_addr().unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    std::thread::spawn(move || {
        let (mut buffer, mut client, mut id) = (vec![0; 1 << 16], node, None);
        while let Some(action) = action.upgrade() {
            let Ok((length, from)) = socket.recv_from(&mut buffer) else { continue };
            let (mut datagram, mut action) = (buffer[..length].to_vec(), action.lock().unwrap());
            if from != node {
                // The hello of an encrypting client shows the ID of its request.
                let plain = Sealed::decode(&datagram).map_or(&datagram[..], |sealed| sealed.request);
                let request =
                    wire::decode_request(plain, Accept::Auto).ok().filter(|it| it.format == Format::Protobuf);
                (client, id) = (from, request.map(|it| it.id).or(id));
            } else if *action == "refuse" && RefusalReply::decode(Format::Protobuf, &datagram).is_none() {
                action.clear();
                datagram.clear();
                RefusalReply { id: id.unwrap(), refusal: Refusal::ReadOnly, cookie: None }
                    .encode(Format::Protobuf, &mut datagram);
            }
            for _ in 0..if *action == "duplicate" { 3 } else { 1 } {
                let _ = socket.send_to(&datagram, if from == node { client } else { node });
            }
        }
    });
    address
}
