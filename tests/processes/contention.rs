//! Counters and compare-and-set stay exact while several workers serve the same keys to UDP and memcached clients.
//!
//! The simulator cannot check this, because it handles each datagram atomically.
//!
//! On a starved host, a request may time out with an unknown result, or a failover in the default mode may give a key two
//! coordinators. Long timeouts make both rare. Only such a run is repeated; any other wrong result fails at once.

use crate::fixture::{Process, TIMEOUT, cluster, ports};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use violet_client::ItemError;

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
/// For the default mode. Strict mode must stay exact through a failover.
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

/// Why a run proves nothing.
struct Inconclusive(String);

fn check(nodes: u16, consistency: Consistency) {
    for _ in 0..ATTEMPTS_MAX {
        match attempt(nodes, consistency) {
            Ok(()) => return,
            Err(Inconclusive(reason)) => eprintln!("repeating the run: {reason}"),
        }
    }
    panic!("all {ATTEMPTS_MAX} runs were inconclusive");
}

fn attempt(nodes: u16, consistency: Consistency) -> Result<(), Inconclusive> {
    let cluster = Cluster::start(nodes, consistency);
    let mut observer = cluster.udp(0);
    for key in COUNTERS.into_iter().chain([REGISTER]) {
        observer.set(key.as_bytes(), b"0", 0, None)?;
    }
    let counts = cluster.with_all_clients(count)?;
    let swaps = cluster.with_all_clients(swap)?;
    let mut faults = swap_faults(&swaps, observer.read(REGISTER)?.number);
    for key in COUNTERS {
        faults.extend(counter_faults(key, &counts, observer.read(key)?.number));
    }
    if consistency == Consistency::Available && 1 < nodes && cluster.has_failed_over() && !faults.is_empty() {
        return Err(Inconclusive(format!("after a failover: {faults:?}")));
    }
    assert_eq!(faults, [""; 0]);
    Ok(())
}

/// The result of an increment.
struct Count {
    key: &'static str,
    number: u64,
}

fn count(client: &mut dyn Client) -> Result<Vec<Count>, Inconclusive> {
    let mut counts = Vec::new();
    for key in COUNTERS.into_iter().cycle().take(ROUNDS) {
        counts.extend(client.count(key)?.into_iter().map(|number| Count { key, number }));
    }
    Ok(counts)
}

/// N increments return each of 1 to N, and leave N.
fn counter_faults(key: &str, counts: &[Count], total: u64) -> Option<String> {
    let numbers = counts.iter().filter(|count| count.key == key).map(|count| count.number);
    let increments = numbers.clone().count() as u64;
    let distinct: BTreeSet<u64> = numbers.collect();
    let is_exact = total == increments && distinct.iter().copied().eq(1..=increments);
    (!is_exact).then(|| {
        format!("{key}: {increments} increments returned {} numbers and left {total}", distinct.len())
    })
}

/// The result of a compare-and-set that adds 1 to the register.
struct Swap {
    token: u64,
    has_won: bool,
}

fn swap(client: &mut dyn Client) -> Result<Vec<Swap>, Inconclusive> {
    let round = |_| {
        let Read { number, token } = client.read(REGISTER)?;
        let has_won = client.swap(REGISTER, &format!("{:0>REGISTER_BYTES$}", number + 1), token)?;
        Ok(Swap { token, has_won })
    };
    (0..ROUNDS).map(round).collect()
}

/// Each token has exactly one winner, and each winner has added 1.
fn swap_faults(swaps: &[Swap], total: u64) -> Vec<String> {
    let tokens: BTreeSet<u64> = swaps.iter().map(|swap| swap.token).collect();
    let mut faults = Vec::new();
    for &token in &tokens {
        let winners = swaps.iter().filter(|swap| swap.token == token && swap.has_won).count();
        if winners != 1 {
            faults.push(format!("token {token} has {winners} winners"));
        }
    }
    if total != tokens.len() as u64 {
        faults.push(format!("{} tokens were used, but the register holds {total}", tokens.len()));
    }
    faults
}

struct Cluster {
    _process: Process,
    _directory: tempfile::TempDir,
    nodes: u16,
    /// The memcached ports follow the UDP ports.
    first_port: u16,
}

impl Cluster {
    fn start(nodes: u16, consistency: Consistency) -> Self {
        let (first_port, directory) = (ports::free(2 * nodes), tempfile::tempdir().unwrap());
        let mut command = cluster(nodes, first_port, directory.path());
        command.arg(format!("--set=memcached=127.0.0.1:{}", first_port + nodes));
        let flags = |settings: &'static str| settings.split(' ').map(|setting| format!("--set={setting}"));
        command.args(flags(PARALLEL)).args(flags(PATIENT));
        match consistency {
            Consistency::Available => command.args(flags(NO_FAILOVER)),
            Consistency::Strict => command.args(["--data", "--set=consistency=strict"]),
        };
        Self { _process: Process::start_cluster(&mut command), _directory: directory, nodes, first_port }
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
    fn with_all_clients<T: Send>(
        &self,
        work: fn(&mut dyn Client) -> Result<Vec<T>, Inconclusive>,
    ) -> Result<Vec<T>, Inconclusive> {
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for node in (0..CLIENTS / 2).map(|pair| pair % self.nodes) {
                threads.push(scope.spawn(move || work(&mut self.udp(node))));
                threads.push(scope.spawn(move || work(&mut self.memcached(node))));
            }
            let mut results = Vec::new();
            for thread in threads {
                results.extend(thread.join().unwrap()?);
            }
            Ok(results)
        })
    }

    fn has_failed_over(&self) -> bool {
        (0..self.nodes).any(|node| {
            let stats = self.udp(node).stats(self.address(node)).unwrap();
            FAILOVER_COUNTS.iter().any(|name| {
                let (_, count) = stats.split_once(&format!("\"{name}\":")).expect(name);
                !count.starts_with('0')
            })
        })
    }
}

struct Read {
    number: u64,
    token: u64,
}

trait Client {
    /// Increments a counter at least once, and returns the results.
    fn count(&mut self, key: &str) -> Result<Vec<u64>, Inconclusive>;
    fn read(&mut self, key: &str) -> Result<Read, Inconclusive>;
    /// Whether a compare-and-set has stored the value.
    fn swap(&mut self, key: &str, value: &str, token: u64) -> Result<bool, Inconclusive>;
}

impl Client for violet_client::Client {
    fn count(&mut self, key: &str) -> Result<Vec<u64>, Inconclusive> {
        Ok(vec![self.increment(key.as_bytes(), 1, None, None)?])
    }

    fn read(&mut self, key: &str) -> Result<Read, Inconclusive> {
        let item = self.get_item(key.as_bytes())?.expect(key);
        Ok(Read { number: str::from_utf8(&item.value).unwrap().parse().unwrap(), token: item.token })
    }

    fn swap(&mut self, key: &str, value: &str, token: u64) -> Result<bool, Inconclusive> {
        match self.compare_and_set(key.as_bytes(), value.as_bytes(), 0, None, token) {
            Ok(_) => Ok(true),
            Err(ItemError::Changed) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

impl From<ItemError> for Inconclusive {
    fn from(error: ItemError) -> Self {
        assert!(matches!(error, ItemError::Request(_)), "{error}");
        Self(error.to_string())
    }
}

struct Memcached(BufReader<TcpStream>);

impl Memcached {
    fn send(&mut self, commands: &str) {
        self.0.get_mut().write_all(commands.as_bytes()).unwrap();
    }

    fn line(&mut self) -> Result<String, Inconclusive> {
        let line = (&mut self.0).lines().next().expect("the connection stays open").unwrap();
        if line.starts_with("SERVER_ERROR timeout") { Err(Inconclusive(line)) } else { Ok(line) }
    }
}

impl Client for Memcached {
    fn count(&mut self, key: &str) -> Result<Vec<u64>, Inconclusive> {
        self.send(&format!("incr {key} 1\r\n").repeat(PIPELINED));
        (0..PIPELINED).map(|_| self.line().map(|line| line.parse().expect(&line))).collect()
    }

    fn read(&mut self, key: &str) -> Result<Read, Inconclusive> {
        self.send(&format!("gets {key}\r\n"));
        let header = self.line()?;
        let token = header.rsplit(' ').next().unwrap().parse().expect(&header);
        let number = self.line()?.parse().unwrap();
        assert_eq!(self.line()?, "END");
        Ok(Read { number, token })
    }

    fn swap(&mut self, key: &str, value: &str, token: u64) -> Result<bool, Inconclusive> {
        self.send(&format!("cas {key} 0 0 {} {token}\r\n{value}\r\n", value.len()));
        let line = self.line()?;
        assert!(line == "STORED" || line == "EXISTS", "{line}");
        Ok(line == "STORED")
    }
}
