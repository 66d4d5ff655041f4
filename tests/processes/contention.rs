//! Counters and compare-and-set stay exact while several workers serve the same keys to UDP and memcached clients.
//!
//! The simulator cannot check this, because it handles each datagram atomically.
//!
//! On a starved host a request may time out, and then counts as applied either once or never. A failover in the default mode
//! may give a key two coordinators. Long timeouts make that rare, and only such a run is repeated.

use crate::fixture::{Process, TIMEOUT, ports, serve, wait_until};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;
use violet_client::{Error, ItemError};

/// Half of them use each protocol.
const CLIENTS: u16 = 12;
const COUNTERS: [&str; 2] = ["counter-a", "counter-b"];
const REGISTER: &str = "register";
const ROUNDS: usize = 40;
/// The increments that a memcached client pipelines in a round.
const PIPELINED: usize = 20;
/// Copying a long value widens the window between a worker's read and its write.
const REGISTER_BYTES: usize = 20_000;
const ATTEMPTS_MAX: usize = 5;

/// Each datagram is a job of its own, and the listener runs none itself.
const PARALLEL: &str = "workers=4 inline-batch=0 batch-datagrams=1 job-batches=256 partitions-log2=6";
const PATIENT: &str = "stale-after-ms=60000 patience-ms=60000 reply-window-ms=600000";
/// Strict mode must stay exact through a failover, and a longer timeout would delay its start.
const STRICT: &str = "consistency=strict durability=buffered suspect-after-ms=2400 fence-after-ms=2000";
const NO_FAILOVER: &str = "gossip=wan suspect-after-ms=60000 fence-after-ms=50000 hint-after-ms=60000";
/// Any of these means that a key may have changed its coordinator.
const FAILOVER_COUNTS: [&str; 4] = ["stood_aside", "fences", "writes_missed", "members_lost"];

#[test]
fn one_node() {
    check(1, Consistency::Available);
}

#[test]
fn three_nodes() {
    check(3, Consistency::Available);
}

#[test]
fn one_strict_node() {
    check(1, Consistency::Strict);
}

#[test]
fn three_strict_nodes() {
    check(3, Consistency::Strict);
}

#[derive(Clone, Copy, PartialEq)]
enum Consistency {
    Available,
    Strict,
}

fn check(nodes: u16, consistency: Consistency) {
    for _ in 0..ATTEMPTS_MAX {
        let cluster = Cluster::start(nodes, consistency);
        let faults = contend(&cluster);
        let is_excused = consistency == Consistency::Available && 1 < nodes && cluster.may_have_failed_over();
        if faults.is_empty() {
            return;
        }
        assert!(is_excused, "{faults:?}");
        eprintln!("repeating the run after a failover: {faults:?}");
    }
    panic!("all {ATTEMPTS_MAX} runs had a failover and wrong results");
}

/// Runs both loads, and describes each wrong result.
fn contend(cluster: &Cluster) -> Vec<String> {
    let mut observer = cluster.udp(0);
    for key in COUNTERS.into_iter().chain([REGISTER]) {
        wait_until("a key to be stored", || {
            matches!(observer.add(key.as_bytes(), b"0", 0, None), Ok(_) | Err(ItemError::Exists))
        });
    }
    let counts = cluster.with_all_clients(count);
    let swaps = cluster.with_all_clients(swap);
    let mut faults = swap_faults(&swaps, read(&mut observer, REGISTER).number);
    for key in COUNTERS {
        faults.extend(counter_fault(key, &counts, read(&mut observer, key).number));
    }
    faults
}

fn read(client: &mut dyn Client, key: &str) -> Read {
    let mut result = Err(TimedOut);
    wait_until("a read to be answered", || {
        result = client.read(key);
        result.is_ok()
    });
    result.unwrap()
}

/// The request may or may not take effect.
#[derive(Clone, Copy, Debug, PartialEq)]
struct TimedOut;

/// The result of an increment.
struct Count {
    key: &'static str,
    number: Result<u64, TimedOut>,
}

fn count(client: &mut dyn Client) -> Vec<Count> {
    let mut counts = Vec::new();
    for key in COUNTERS.into_iter().cycle().take(ROUNDS) {
        counts.extend(client.count(key).into_iter().map(|number| Count { key, number }));
    }
    counts
}

/// Without timeouts, N increments must return each of 1 to N, and leave N.
fn counter_fault(key: &str, counts: &[Count], total: u64) -> Option<String> {
    let results = counts.iter().filter(|count| count.key == key).map(|count| count.number);
    let (sent, answered) = (results.clone().count() as u64, results.clone().flatten().count());
    let distinct =
        results.flatten().filter(|number| (1..=total).contains(number)).collect::<BTreeSet<u64>>().len();
    let is_right = 0 < answered && distinct == answered && total <= sent;
    (!is_right).then(|| {
        format!("{key} is {total} after {sent} increments; {answered} replies had {distinct} valid numbers")
    })
}

/// The result of a compare-and-set that adds 1 to the register.
struct Swap {
    token: u64,
    has_won: Result<bool, TimedOut>,
}

fn swap(client: &mut dyn Client) -> Vec<Swap> {
    let round = |_| {
        let Read { number, token } = read(client, REGISTER);
        Swap { token, has_won: client.swap(REGISTER, &format!("{:0>REGISTER_BYTES$}", number + 1), token) }
    };
    (0..ROUNDS).map(round).collect()
}

/// Each token has exactly one winner, which may have timed out, and each winner has added 1.
fn swap_faults(swaps: &[Swap], total: u64) -> Vec<String> {
    let tokens: BTreeSet<u64> = swaps.iter().map(|swap| swap.token).collect();
    let (mut faults, mut wins) = (Vec::new(), 0);
    for &token in &tokens {
        let with_result =
            |result| swaps.iter().filter(|swap| swap.token == token && swap.has_won == result).count();
        let winners = with_result(Ok(true));
        if 1 < winners || winners + with_result(Err(TimedOut)) == 0 {
            faults.push(format!("token {token} has {winners} winners"));
        }
        wins += winners;
    }
    if wins == 0 || !(wins..=tokens.len()).contains(&(total as usize)) {
        faults.push(format!("the register is {total} after {wins} wins with {} tokens", tokens.len()));
    }
    faults
}

struct Cluster {
    processes: Vec<Process>,
    directory: tempfile::TempDir,
    nodes: u16,
    /// The memcached ports follow the UDP ports.
    first_port: u16,
}

impl Cluster {
    /// Does without `violet cluster`, whose readiness probes time out on a starved host.
    fn start(nodes: u16, consistency: Consistency) -> Self {
        let (first_port, directory) = (ports::free(2 * nodes), tempfile::tempdir().unwrap());
        let mut cluster = Self { processes: Vec::new(), directory, nodes, first_port };
        cluster.processes = (0..nodes).map(|node| cluster.spawn(node, consistency)).collect();
        for node in 0..nodes {
            wait_until("the cluster to settle", || {
                cluster.stats(node).is_some_and(|stats| {
                    stats["members_alive"] == nodes
                        && stats["repair"]["unsettled"] == 0
                        && stats["catching_up"] == false
                })
            });
            wait_until("items to be served", || cluster.udp(node).get_item(REGISTER.as_bytes()).is_ok());
        }
        cluster
    }

    fn spawn(&self, node: u16, consistency: Consistency) -> Process {
        let seeds: Vec<String> = (0..self.nodes).map(|seed| self.address(seed).to_string()).collect();
        let flags = |settings: &'static str| settings.split(' ').map(|setting| format!("--{setting}"));
        let mut command = serve(self.address(node));
        command.args(["--servers", &seeds.join(","), "--bootstrap-expect", &self.nodes.to_string()]);
        command.arg(format!("--memcached={}", self.address(self.nodes + node)));
        command.args(flags(PARALLEL)).args(flags(PATIENT)).arg("--log-level=error");
        match consistency {
            Consistency::Available => command.args(flags(NO_FAILOVER)),
            Consistency::Strict => {
                command.args(flags(STRICT)).arg("--data").arg(self.directory.path().join(node.to_string()))
            }
        };
        Process::spawn(command.stdout(Stdio::null()))
    }

    fn stats(&self, node: u16) -> Option<serde_json::Value> {
        Some(serde_json::from_str(&self.udp(node).stats(self.address(node)).ok()?).unwrap())
    }

    fn address(&self, offset: u16) -> SocketAddr {
        ([127, 0, 0, 1], self.first_port + offset).into()
    }

    fn udp(&self, node: u16) -> violet_client::Client {
        violet_client::Client::new(vec![self.address(node)]).unwrap().patient()
    }

    fn memcached(&self, node: u16) -> Memcached {
        let stream = TcpStream::connect(self.address(self.nodes + node)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Memcached(BufReader::new(stream))
    }

    /// Runs the work on a thread for each client. Every node gets clients of both protocols.
    fn with_all_clients<T: Send>(&self, work: fn(&mut dyn Client) -> Vec<T>) -> Vec<T> {
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for node in (0..CLIENTS / 2).map(|pair| pair % self.nodes) {
                threads.push(scope.spawn(move || work(&mut self.udp(node))));
                threads.push(scope.spawn(move || work(&mut self.memcached(node))));
            }
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        })
    }

    fn may_have_failed_over(&self) -> bool {
        let shows_failover = |stats: serde_json::Value| {
            FAILOVER_COUNTS.iter().any(|name| 0 < stats["counters"][name].as_u64().expect(name))
        };
        (0..self.nodes).any(|node| self.stats(node).is_none_or(shows_failover))
    }
}

struct Read {
    number: u64,
    token: u64,
}

trait Client {
    /// Increments a counter at least once, and returns the results.
    fn count(&mut self, key: &str) -> Vec<Result<u64, TimedOut>>;
    fn read(&mut self, key: &str) -> Result<Read, TimedOut>;
    /// Whether a compare-and-set has stored the value.
    fn swap(&mut self, key: &str, value: &str, token: u64) -> Result<bool, TimedOut>;
}

impl Client for violet_client::Client {
    fn count(&mut self, key: &str) -> Vec<Result<u64, TimedOut>> {
        vec![self.increment(key.as_bytes(), 1, None, None).map_err(TimedOut::from)]
    }

    fn read(&mut self, key: &str) -> Result<Read, TimedOut> {
        let item = self.get_item(key.as_bytes())?.expect(key);
        Ok(Read { number: str::from_utf8(&item.value).unwrap().parse().unwrap(), token: item.token })
    }

    fn swap(&mut self, key: &str, value: &str, token: u64) -> Result<bool, TimedOut> {
        match self.compare_and_set(key.as_bytes(), value.as_bytes(), 0, None, token) {
            Ok(_) => Ok(true),
            Err(ItemError::Changed) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

impl From<ItemError> for TimedOut {
    fn from(error: ItemError) -> Self {
        assert!(
            matches!(error, ItemError::Request(Error::TimedOut { .. } | Error::Overloaded(_))),
            "{error}"
        );
        Self
    }
}

struct Memcached(BufReader<TcpStream>);

impl Memcached {
    fn send(&mut self, commands: &str) {
        self.0.get_mut().write_all(commands.as_bytes()).unwrap();
    }

    /// The next line other than the `END` of a read.
    fn line(&mut self) -> Result<String, TimedOut> {
        let line = (&mut self.0)
            .lines()
            .map(Result::unwrap)
            .find(|line| line != "END")
            .expect("the connection stays open");
        if line.starts_with("SERVER_ERROR timeout") { Err(TimedOut) } else { Ok(line) }
    }
}

impl Client for Memcached {
    fn count(&mut self, key: &str) -> Vec<Result<u64, TimedOut>> {
        self.send(&format!("incr {key} 1\r\n").repeat(PIPELINED));
        (0..PIPELINED).map(|_| self.line().map(|line| line.parse().expect(&line))).collect()
    }

    fn read(&mut self, key: &str) -> Result<Read, TimedOut> {
        self.send(&format!("gets {key}\r\n"));
        let header = self.line()?;
        let token = header.rsplit(' ').next().unwrap().parse().expect(&header);
        let number = self.line()?.parse().unwrap();
        Ok(Read { number, token })
    }

    fn swap(&mut self, key: &str, value: &str, token: u64) -> Result<bool, TimedOut> {
        self.send(&format!("cas {key} 0 0 {} {token}\r\n{value}\r\n", value.len()));
        let line = self.line()?;
        assert!(line == "STORED" || line == "EXISTS", "{line}");
        Ok(line == "STORED")
    }
}
