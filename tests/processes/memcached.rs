//! The memcached port of real processes: large values, counters, limits, shutdown, and clients that misbehave.

use crate::fixture::{Process, cluster, ports, serve, wait_until};
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;
use std::time::Duration;

const MIB: usize = 1 << 20;

struct Cluster {
    _process: Process,
    port: u16,
    _directory: tempfile::TempDir,
}

impl Cluster {
    fn start(nodes: u16, flags: &[&str]) -> Self {
        let (port, directory) = (ports::free(2 * nodes), tempfile::tempdir().unwrap());
        let mut command = cluster(nodes, port, directory.path());
        command.args(flags).arg(format!("--set=memcached=127.0.0.1:{}", port + nodes));
        Self { _process: Process::start_cluster(&mut command), port: port + nodes, _directory: directory }
    }

    fn connect(&self, node: u16) -> Client {
        Client::connect(self.port + node)
    }
}

struct Client(BufReader<TcpStream>);

impl Client {
    fn connect(port: u16) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        stream.set_nodelay(true).unwrap();
        Self(BufReader::new(stream))
    }

    fn send(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        self.0.get_mut().write_all(bytes.as_ref()).unwrap();
        self
    }

    /// The next line; empty if the connection is closed.
    fn line(&mut self) -> String {
        let mut line = String::new();
        let _ = self.0.read_line(&mut line);
        line.trim_end().to_owned()
    }

    fn set(&mut self, key: &str, value: &[u8]) -> String {
        self.send(format!("set {key} 0 0 {}\r\n", value.len())).send(value).send("\r\n").line()
    }

    fn get(&mut self, keys: &str) -> Vec<Vec<u8>> {
        self.send(format!("get {keys}\r\n")).values()
    }

    /// The values in the reply to a `get`.
    fn values(&mut self) -> Vec<Vec<u8>> {
        let mut values = Vec::new();
        loop {
            let line = self.line();
            if line == "END" {
                return values;
            }
            let mut value = vec![0; line.rsplit(' ').next().unwrap().parse().expect(&line)];
            self.0.read_exact(&mut value).unwrap();
            assert_eq!(self.line(), "");
            values.push(value);
        }
    }
}

fn pattern(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at % 251) as u8).collect()
}

#[test]
fn any_node_serves_values_up_to_a_mebibyte_and_exact_counters() {
    for flags in [&[][..], &["--data", "--set=consistency=strict"]] {
        let cluster = Cluster::start(4, flags);
        let (name, sizes) = ("n".repeat(249), [0, 59_001, 65_300, MIB]);
        for (node, bytes) in (0..).zip(sizes) {
            assert_eq!(cluster.connect(node).set(&format!("{name}{node}"), &pattern(bytes)), "STORED");
        }
        for node in 0..4 {
            let keys = (0..4).map(|key| format!("{name}{key} ")).collect::<String>();
            assert!(cluster.connect(node).get(&keys) == sizes.map(pattern), "through node {node}");
        }
        let mut client = cluster.connect(0);
        assert_eq!(client.send(format!("append {name}3 0 0 1\r\nx\r\n")).line(), "NOT_STORED");
        assert_eq!(
            client.set(&format!("{name}3"), &pattern(MIB + 1)),
            "SERVER_ERROR object too large for cache"
        );
        assert_eq!(client.get(&format!("{name}3")).len(), 0);

        let mut native = violet_client::Client::new(vec![([127, 0, 0, 1], cluster.port - 4).into()]).unwrap();
        let large = native.get(format!("{name}1").as_bytes()).unwrap().unwrap();
        assert!(large.bytes == pattern(sizes[1]));

        // In the default mode sets of different keys overlap, so these exceed the window of a connection.
        client.send((0..100).map(|key| format!("ms w{key} 1 k\r\nx\r\n")).collect::<String>());
        (0..100).for_each(|key| assert_eq!(client.line(), format!("HD kw{key}")));

        assert_eq!(client.set("n", b"0"), "STORED");
        let mut clients: Vec<Client> = (0..4).map(|node| cluster.connect(node)).collect();
        clients.iter_mut().for_each(|client| _ = client.send("incr n 1\r\n".repeat(50)));
        let mut numbers: Vec<u64> = (0..200).map(|at| clients[at % 4].line().parse().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, (1..=200).collect::<Vec<_>>());
    }
}

#[test]
fn many_large_reads_through_other_nodes_all_succeed() {
    let cluster = Cluster::start(2, &["--set=replicas=1", "--set=memory-mib=64"]);
    assert_eq!(cluster.connect(0).set("large", &pattern(MIB)), "STORED");
    std::thread::scope(|scope| {
        for node in [0, 1].repeat(3) {
            let mut client = cluster.connect(node);
            scope.spawn(move || {
                // The first reply tells the connection to expect large ones.
                assert!(client.get("large") == [pattern(MIB)]);
                assert!(client.get(&"large ".repeat(15)) == vec![pattern(MIB); 15]);
            });
        }
    });
    let mut client = cluster.connect(1);
    assert_eq!(client.get("missing").len(), 0);
    let lines =
        client.send("stats\r\n").0.by_ref().lines().map(Result::unwrap).take_while(|line| line != "END");
    let reads: Vec<String> = lines.filter(|line| line.starts_with("STAT get_")).collect();
    assert_eq!(reads, ["STAT get_hits 48", "STAT get_misses 1"]);
}

#[test]
fn bad_input_gets_an_error_or_a_closed_connection() {
    let cluster = Cluster::start(1, &["--set=memcached-connections=2"]);
    let (mut first, mut second) = (cluster.connect(0), cluster.connect(0));
    assert_eq!(first.set(&"k".repeat(251), b"flush_all"), "CLIENT_ERROR bad command line format");
    assert_eq!(first.send("set k 0 0 1\r\nxy\n").line(), "CLIENT_ERROR bad data chunk");
    assert_eq!(first.send("flush_all\r\n").line(), "CLIENT_ERROR flush_all not allowed");
    assert_eq!(first.get(&"some-key ".repeat(10_000)).len(), 0);
    assert!(first.send(format!("mg k O{}\r\n", "o".repeat(32))).line().starts_with("CLIENT_ERROR"));
    assert_eq!(second.set("k", b"v"), "STORED");
    assert_eq!(cluster.connect(0).line(), "ERROR Too many open connections");
    assert_eq!(second.send([b'x'; 2_048]).line(), "CLIENT_ERROR line too long");
    assert_eq!(second.line(), "");

    // A write that was complete before the close is executed.
    first
        .send("set last 0 0 1 noreply\r\nx\r\nset half 0 0 5\r\nxy")
        .0
        .get_ref()
        .shutdown(std::net::Shutdown::Write)
        .unwrap();
    assert_eq!(first.line(), "");
    assert_eq!(cluster.connect(0).get("last half k"), [b"x", b"v"]);
}

#[test]
fn clients_that_stall_lose_their_buffers_to_others() {
    let cluster = Cluster::start(1, &["--set=memory-mib=64"]);
    let mut client = cluster.connect(0);
    assert_eq!(client.set("large", &pattern(MIB)), "STORED");
    let mut stalled: Vec<Client> = (0..6).map(|_| cluster.connect(0)).collect();
    for (number, client) in stalled.iter_mut().enumerate() {
        client.send(if number % 2 == 0 {
            "get large\r\n".repeat(100)
        } else {
            format!("set k 0 0 {MIB}\r\nx")
        });
    }
    stalled[1].send("x");
    stalled[3].send("x");
    while client
        .send("stats\r\n")
        .0
        .by_ref()
        .lines()
        .map(Result::unwrap)
        .take_while(|line| line != "END")
        .filter(|line| line == "STAT curr_connections 7")
        .count()
        == 1
    {
        assert_eq!(client.set("small", b"v"), "STORED");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(client.set("other", &pattern(MIB)), "STORED");
    assert!(client.get("other large") == [pattern(MIB), pattern(MIB)]);
}

#[test]
fn access_control_applies_to_the_port() {
    let cluster = Cluster::start(1, &["--set=allow-clients=127.0.0.2/32"]);
    assert_eq!(cluster.connect(0).line(), "");
    let cluster = Cluster::start(1, &["--set=when-full=evict", "--set=admin-commands=key"]);
    assert_eq!(cluster.connect(0).send("flush_all\r\n").line(), "CLIENT_ERROR flush_all not allowed");
}

/// Separate processes, so that each can get a signal. Node `n` has the memcached port `port + n`, and a service port after
/// those of all nodes.
fn separate_nodes(count: u16, flags: &[&str]) -> (Vec<Process>, u16) {
    let port = ports::free(2 * count);
    let address = |offset| SocketAddr::from(([127, 0, 0, 1], port + offset));
    let seeds = (count..2 * count).map(|it| address(it).to_string()).collect::<Vec<_>>().join(",");
    let start = |node| {
        let mut command = serve(address(count + node));
        command.args(["--servers", &seeds, "--memcached", &address(node).to_string()]).args(flags);
        Process::start(command.stderr(Stdio::piped()))
    };
    let nodes = (0..count).map(start).collect();
    for node in 0..count {
        wait_until("items", || Client::connect(port + node).set("probe", b"x") == "STORED");
    }
    (nodes, port)
}

fn await_closed(port: u16) {
    wait_until("the port to close", || TcpStream::connect(("127.0.0.1", port)).is_err());
}

#[test]
fn sigterm_drains_the_commands_in_the_sockets() {
    let (mut nodes, port) = separate_nodes(2, &["--suspect-after-ms=1000"]);
    let keys: Vec<String> = (0..200).map(|key| format!("{key:0200}")).collect();
    let (mut idle, mut accepted) = (Client::connect(port), Client::connect(port));
    keys.iter().for_each(|key| assert_eq!(accepted.set(key, b"stale"), "STORED"));
    // Only the kernel has these commands when the signal arrives, and one connection is still in the backlog.
    nodes.iter().for_each(|node| node.signal(Signal::STOP));
    let mut clients = [accepted, Client::connect(port)];
    for (client, keys) in clients.iter_mut().zip(keys.chunks(100)) {
        client
            .send(keys.iter().map(|key| format!("delete {key} noreply\r\n")).collect::<String>() + "mn\r\n");
    }
    nodes[0].signal(Signal::TERM);
    nodes[0].signal(Signal::CONT);
    // No delete can complete before the shutdown has reached the port.
    await_closed(port);
    nodes[1].signal(Signal::CONT);
    clients.iter_mut().for_each(|client| assert_eq!([client.line(), client.line()], ["MN", ""]));
    assert_eq!(idle.line(), "");
    assert!(nodes[0].wait().success() && !nodes[0].read_stderr().contains("drain"));
    wait_until("the failover", || Client::connect(port + 1).send("mg missing\r\n").line() == "EN");
    assert_eq!(Client::connect(port + 1).get(&keys.join(" ")).len(), 0);
}

/// A client whose `delete probe` waits behind more replies than the sockets hold.
fn backlogged_client(port: u16) -> Client {
    let mut client = Client::connect(port);
    assert_eq!(client.set("large", &vec![b'x'; MIB]), "STORED");
    client.send(format!("get{}\r\ndelete probe\r\n", " large".repeat(8)));
    client
}

#[test]
fn a_drain_delivers_the_replies_and_says_when_it_gives_up() {
    let (mut nodes, port) = separate_nodes(1, &[]);
    let (mut reading, _never_reading) = (backlogged_client(port), backlogged_client(port));
    nodes[0].signal(Signal::TERM);
    await_closed(port);
    assert_eq!((reading.values().len(), reading.line().as_str()), (8, "DELETED"));
    assert!(nodes[0].wait().success());
    let log = nodes[0].read_stderr();
    assert!(log.contains("drain gave up after 8 s") && log.contains("unfinished connections: 1,"), "{log}");
}

#[test]
fn a_drain_reports_commands_that_time_out() {
    let (mut nodes, port) = separate_nodes(2, &["--replicas=1", "--minority-items=serve"]);
    nodes[1].kill();
    // About half of these keys have lost their only replica.
    Client::connect(port).send((0..32).map(|key| format!("touch k{key} 1 noreply\r\n")).collect::<String>());
    nodes[0].stop();
    let log = nodes[0].read_stderr();
    assert!(log.contains("drain is incomplete"), "{log}");
}

#[test]
fn a_planned_leave_drains_the_port() {
    let (mut nodes, port) = separate_nodes(2, &[]);
    let (mut client, address) = (backlogged_client(port), ([127, 0, 0, 1], port + 2).into());
    let mut native = violet_client::Client::new(vec![address]).unwrap();
    wait_until("the leave to begin", || {
        native
            .ask(address, violet_client::Operation::Leave)
            .is_ok_and(|it| it.status == violet_client::Status::Success)
    });
    await_closed(port);
    assert_eq!((client.values().len(), client.line().as_str()), (8, "DELETED"));
    assert!(nodes[0].wait().success());
    assert_eq!(Client::connect(port + 1).get("probe").len(), 0);
}

#[test]
#[cfg(target_os = "linux")]
fn idle_connections_leave_descriptors_to_the_log() {
    use rustix::process::{Resource, Rlimit, prlimit};
    let directory = tempfile::tempdir().unwrap();
    let (nodes, port) = separate_nodes(1, &["--data", directory.path().to_str().unwrap()]);
    prlimit(Some(nodes[0].pid()), Resource::Nofile, Rlimit { current: Some(200), maximum: Some(200) })
        .unwrap();
    let mut writer = Client::connect(port);
    let mut idle = Vec::from_iter((0..200).map(|_| Client::connect(port)));
    assert_eq!(idle[199].line(), "ERROR Too many open connections");
    idle.extend((0..64).map(|_| Client::connect(port + 1)));
    for _ in 0..24 {
        wait_until("a write", || writer.set("key", &vec![7; MIB]) == "STORED");
    }
}
