//! The cases that need a fault or a look at the nodes. Each gets a new client, which knows only the first node, and that
//! node is `alone`, alone `behind a relay` for UDP, alone `behind a proxy` for TCP as well, `one of two listed` or `one of four
//! listed`. After commas, the place may give the client a `deadline MILLISECONDS`, `fail fast`, or the `default datagrams` of loopback.
//!
//! ```text
//! !signal NAME                    sends it to the first node
//! !new COUNTER                    that node's increase since the last such request
//! !sockets                        those of the client's process; for a client in this process, all streams that the node has accepted
//! !use N                          sets so many keys, over two seconds
//! !relay FAULT                    what the relay does from now on; see relay.rs
//! !proxy FAULT                    what the proxy does from now on; see proxy.rs
//! !connections                    those that the proxy has accepted since then
//! !uploaded                       the KiB that the client has sent it since then
//! !postponed                      the most milliseconds that a resent request has added to its start deadline
//! !took                           the milliseconds of the last call
//! !sleep MILLISECONDS
//! !replace                        the second node stops, and another cluster with the same client key takes its address
//! !strays                         the number of keys in that cluster
//! ```

use super::proxy::Proxy;
use super::relay::Relay;
use super::table::{self, Variant};
use super::{Adapter, Cluster, Flags, Setup, hex, start, start_at};
use serde_json::Value;
use std::process::Command;
use std::time::{Duration, Instant};
use violet_client::{AccessKey, Client};

/// A starved client retries or reconnects, which changes the counts. A wrong one fails every time.
const RUNS_MAX: usize = 4;
const RELAYED: &str = "behind a relay";
const PROXIED: &str = "behind a proxy";

/// A name and its lines.
type Case = (&'static str, &'static str);

struct Faults<'a, A> {
    client: A,
    cluster: &'a Cluster,
    counted: u64,
    took: Duration,
    relay: Option<Relay>,
    proxy: Option<Proxy>,
    stranger: Option<Cluster>,
}

/// Returns the lines that failed. It kills a node of `four`.
pub fn run<A: Adapter>(four: &Cluster, open: impl Fn(&Setup) -> A) -> Vec<String> {
    let alone = start(&four.name, 1, four.flags);
    let run = |(number, case): (usize, Case)| match place_of(case)? {
        "alone" => run_case(&alone, RUNS_MAX, number, case, &open),
        RELAYED => run_case(&alone, 1, number, case, &open),
        PROXIED => None,
        "one of two listed" => run_case(&start(&four.name, 2, four.flags), 1, number, case, &open),
        "one of four listed" => run_case(four, 1, number, case, &open),
        place => panic!("unknown place: {place}"),
    };
    table::cases().enumerate().filter_map(run).collect()
}

/// Runs the cases behind a proxy, which [`run`] leaves out.
pub fn run_proxied<A: Adapter>(name: &str, flags: Flags, open: impl Fn(&Setup) -> A + Sync) -> Vec<String> {
    let alone = start(&format!("{name}-proxied"), 1, flags);
    let cases = table::cases().filter(|&case| place_of(case) == Some(PROXIED));
    let run = |cases: Vec<(usize, Case)>| -> Vec<String> {
        cases
            .into_iter()
            .filter_map(|(number, case)| run_case(&alone, RUNS_MAX, number, case, &open))
            .collect()
    };
    // Missing a start deadline takes seconds, which the other cases need not wait for.
    let (late, others) = cases.enumerate().partition(|(_, (_, lines))| lines.contains("!proxy late"));
    std::thread::scope(|scope| {
        let late = scope.spawn(|| run(late));
        [run(others), late.join().unwrap()].concat()
    })
}

fn place_of((name, _): Case) -> Option<&'static str> {
    name.split_once(": ")?.0.split(", ").next()
}

/// Returns the first failure if all runs fail.
fn run_case<A: Adapter>(
    cluster: &Cluster,
    runs: usize,
    number: usize,
    (name, lines): Case,
    open: impl Fn(&Setup) -> A,
) -> Option<String> {
    let words = Vec::from_iter(name.split_once(": ")?.0.split(", "));
    let run = |run| {
        let relay = [RELAYED, PROXIED].contains(&words[0]).then(|| Relay::start(cluster.first));
        let address = relay.as_ref().map_or(cluster.first, |relay| relay.address);
        let proxy = (words[0] == PROXIED).then(|| Proxy::start(address, cluster.first));
        let setup = Setup {
            servers: address.to_string(),
            deadline_ms: words.iter().find_map(|word| Some(word.strip_prefix("deadline ")?.parse().unwrap())),
            datagram_bytes: cluster.setup.datagram_bytes.filter(|_| !words.contains(&"default datagrams")),
            is_proxied: proxy.is_some(),
            fails_fast: words.contains(&"fail fast"),
            ..cluster.setup.clone()
        };
        let mut faults = Faults {
            client: open(&setup),
            cluster,
            counted: 0,
            took: Duration::ZERO,
            relay,
            proxy,
            stranger: None,
        };
        let variant = Variant { key_bytes: 12, is_batched: false };
        let outcome = table::run_case(&mut faults, format!("f{run}:{number}:"), variant, lines);
        if lines.contains("STOP") {
            faults.call("!signal CONT");
        }
        outcome.err()
    };
    let errors: Vec<_> = (0..runs).map(run).collect::<Option<_>>()?;
    Some(format!("{name}: {}", errors[0]))
}

impl Cluster {
    pub fn observer(&self) -> Client {
        let key = AccessKey::read_client(&self.setup.key_file).unwrap();
        Client::new(vec![self.first]).unwrap().with_client_key(key).with_encryption()
    }

    fn count(&self, counter: &str) -> u64 {
        let stats = self.observer().stats(self.first).unwrap();
        stats.parse::<Value>().unwrap()["counters"][counter].as_u64().unwrap()
    }

    pub fn signal(&self, node: usize, name: &str) {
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
            ("!proxy", fault) => self.proxy.as_ref().unwrap().inject(fault),
            ("!connections", _) => {
                return format!("number {}", self.proxy.as_ref().unwrap().new_connections());
            }
            ("!uploaded", _) => {
                return format!("number {}", self.proxy.as_ref().unwrap().uploaded_bytes() >> 10);
            }
            ("!postponed", _) => {
                return format!("number {}", self.proxy.as_ref().unwrap().postponement().as_millis());
            }
            ("!took", _) => return format!("number {}", self.took.as_millis()),
            ("!sleep", millis) => std::thread::sleep(Duration::from_millis(millis.parse().unwrap())),
            _ => {
                self.relay.iter().for_each(Relay::on_call);
                let started = Instant::now();
                let reply = self.client.call(request);
                self.took = started.elapsed();
                return reply;
            }
        }
        "done".to_owned()
    }
}
