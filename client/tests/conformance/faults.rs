//! The cases that need a fault or a look at the nodes. Each gets a new client, which knows only the first node, and that
//! node is `alone`, alone `behind a relay`, `one of two listed` or `one of four listed`. After a comma, the place may
//! give the client a `deadline MILLISECONDS`, or the `default datagrams` of loopback.
//!
//! ```text
//! !signal NAME                    sends it to the first node
//! !new COUNTER                    that node's increase since the last such request
//! !sockets                        those of the client's process; for a client in this process, all streams that the node has accepted
//! !use N                          sets so many keys, over two seconds
//! !relay FAULT                    what the relay does from now on; see relay.rs
//! !replace                        the second node stops, and another cluster with the same client key takes its address
//! !strays                         the number of keys in that cluster
//! ```

use super::relay::Relay;
use super::table::{self, Variant};
use super::{Adapter, Cluster, Setup, hex, start, start_at};
use serde_json::Value;
use std::process::Command;
use std::time::Duration;
use violet_client::{AccessKey, Client};

/// A starved client retries or reconnects, which changes the counts. A wrong one fails every time.
const RUNS_MAX: usize = 4;

struct Faults<'a, A> {
    client: A,
    cluster: &'a Cluster,
    counted: u64,
    relay: Option<Relay>,
    stranger: Option<Cluster>,
}

/// Returns the lines that failed. It kills a node of `four`.
pub fn run<A: Adapter>(four: &Cluster, open: impl Fn(&Setup) -> A) -> Vec<String> {
    let (alone, mut failures) = (start(&four.name, 1, four.flags), Vec::new());
    for (number, (name, lines)) in table::cases().enumerate() {
        let Some((place, _)) = name.split_once(": ") else { continue };
        let (place, option) = place.split_once(", ").unwrap_or((place, ""));
        let (cluster, runs) = match place {
            "alone" => (&alone, RUNS_MAX),
            "behind a relay" => (&alone, 1),
            "one of two listed" => (&start(&four.name, 2, four.flags), 1),
            "one of four listed" => (four, 1),
            _ => panic!("unknown place: {place}"),
        };
        let run = |run| {
            let relay = (place == "behind a relay").then(|| Relay::start(cluster.first));
            let setup = Setup {
                servers: relay.as_ref().map_or(cluster.first, |relay| relay.address).to_string(),
                deadline_ms: option.strip_prefix("deadline ").map(|millis| millis.parse().unwrap()),
                datagram_bytes: cluster.setup.datagram_bytes.filter(|_| option != "default datagrams"),
                ..cluster.setup.clone()
            };
            let mut faults = Faults { client: open(&setup), cluster, counted: 0, relay, stranger: None };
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

impl Cluster {
    fn observer(&self) -> Client {
        let key = AccessKey::read_client(&self.setup.key_file).unwrap();
        Client::new(vec![self.first]).unwrap().with_client_key(key).with_encryption()
    }

    fn count(&self, counter: &str) -> u64 {
        let stats = self.observer().stats(self.first).unwrap();
        stats.parse::<Value>().unwrap()["counters"][counter].as_u64().unwrap()
    }

    fn signal(&self, node: usize, name: &str) {
        let pids = std::fs::read_to_string(self.setup.key_file.with_file_name("pids.txt")).unwrap();
        let kill = format!("kill -{name} {}", pids.lines().nth(node).unwrap());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    }

    fn replace_second_node(&self) -> Self {
        let port = self.first.port() + 1;
        self.signal(1, "KILL");
        while std::fs::read_to_string("/proc/net/udp").unwrap().contains(&format!(": 0100007F:{port:04X} ")) {
            std::thread::sleep(Duration::from_millis(10));
        }
        start_at(port, &format!("{}-stranger", self.name), 1, self.flags)
    }
}

impl<A: Adapter> Adapter for Faults<'_, A> {
    fn call(&mut self, request: &str) -> String {
        match request.split_once(' ').unwrap_or((request, "")) {
            ("!signal", name) => self.cluster.signal(0, name),
            ("!replace", _) => self.stranger = Some(self.cluster.replace_second_node()),
            ("!strays", _) => {
                return format!("number {}", self.stranger.as_ref().unwrap().observer().scan(b"").count());
            }
            ("!new", counter) => {
                let count = self.cluster.count(counter);
                return format!("number {}", count - std::mem::replace(&mut self.counted, count));
            }
            ("!sockets", _) => {
                return format!(
                    "number {}",
                    self.client.sockets().unwrap_or_else(|| self.cluster.count("streams_accepted"))
                );
            }
            ("!use", keys) => {
                let keys = keys.parse().unwrap();
                for key in 0..keys {
                    self.client.call(&format!("set {} 00 none", hex(format!("used{key}").as_bytes())));
                    std::thread::sleep(Duration::from_secs(2) / keys);
                }
            }
            ("!relay", fault) => self.relay.as_ref().unwrap().inject(fault),
            _ => {
                self.relay.iter().for_each(Relay::on_call);
                return self.client.call(request);
            }
        }
        "done".to_owned()
    }
}
