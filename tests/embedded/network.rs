//! What only shows on a network: datagrams that come packed, and a machine with several addresses.
//!
//! Where one machine is not enough a test makes namespaces of its own, which takes root. Nothing
//! is left of them when it ends.
#![cfg(target_os = "linux")]

use crate::{FORK_OR_BIND, ports};
use nix::sched::{CloneFlags, setns, unshare};
use std::fs::File;
use std::io::Write;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use violet::config::Config;
use violet::metrics::Metric;
use violet::node::Boot;
use violet::peer::greeting::ClusterConfig;
use violet::server::{Clock, Server};
use violet_cli_support::signals::uninterrupted;
use violet_client::wire::{self, Format, Key, MessageId, Operation, Request, Status, Value};

/// Senders, each from a port of its own: which socket the kernel looks at depends on the port.
const SENDERS: u64 = 100;
const SENDERS_AT_ONCE: u64 = 10;
const BURST: u64 = 16;
/// Reached only when something is broken.
const PATIENCE: Duration = Duration::from_secs(20);

/// Two namespaces, a cable between them, and a tunnel in it whose end packs whatever comes within 20 ms: the kernel packs
/// nothing that stays on one machine.
struct Network {
    node: File,
    others: File,
}

impl Network {
    /// Makes the network, and moves this thread into it.
    fn new() -> Result<Self, String> {
        let network = Self { node: enter_new()?, others: enter_new()? };
        let node = format!("/proc/{}/fd/{}", std::process::id(), network.node.as_raw_fd());
        ip(&format!("link add cable type veth peer name cable netns {node}"))?;
        for (namespace, own, other) in [(&network.others, 2, 1), (&network.node, 1, 2)] {
            enter(namespace);
            ip(&format!(
                "address add 10.41.0.{own}/24 dev cable\n\
                 link set cable up\n\
                 link add tunnel type vxlan id 1 dstport 4789 local 10.41.0.{own} remote 10.41.0.{other}\n\
                 address add 10.42.0.{own}/24 dev tunnel\n\
                 link set tunnel up"
            ))?;
        }
        let pack =
            "mount -t sysfs sysfs /sys && echo 20000000 >/sys/class/net/tunnel/gro_flush_timeout".to_owned();
        run(Command::new("unshare").args(["--mount", "sh", "-c", &pack]), "")?;
        Ok(network)
    }
}

fn enter_new() -> Result<File, String> {
    unshare(CloneFlags::CLONE_NEWNET).map_err(|error| format!("no network namespace: {error}"))?;
    File::open("/proc/thread-self/ns/net").map_err(|error| format!("no network namespace: {error}"))
}

fn enter(namespace: &File) {
    setns(namespace, CloneFlags::CLONE_NEWNET).expect("it was entered before");
}

/// Runs commands of `ip`, one a line, in the namespace of this thread.
fn ip(commands: &str) -> Result<(), String> {
    run(Command::new("ip").args(["-batch", "-"]), commands)
}

fn run(command: &mut Command, input: &str) -> Result<(), String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let talk = || {
        let _guard = FORK_OR_BIND.lock();
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        child.stdin.take().expect("it is piped").write_all(input.as_bytes())?;
        child.wait_with_output()
    };
    let output = { talk }().map_err(|error| format!("{name}: {error}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{name}: {}", errors.trim())) }
}

fn start(settings: &[(&str, &str)], members: &[SocketAddr]) -> Server {
    let flag = |name: &str| settings.iter().find(|(known, _)| *known == name).map(|(_, v)| (*v).to_owned());
    let config = Config::load(None, |_| None, flag).expect("all of these are allowed");
    let clock = Clock::start();
    let boot = Boot {
        identity: Default::default(),
        client_keys: Vec::new(),
        read_only_keys: Vec::new(),
        now: clock.now(),
        pid: std::process::id(),
        seed: 1,
        cluster_config: ClusterConfig::new([7; 32], config.shared(), 0),
        members: members.to_vec(),
        log: None,
        huge_pages: false,
        is_supervised: true,
        sites: std::collections::BTreeMap::new(),
    };
    let _guard = FORK_OR_BIND.lock();
    Server::start(&config, clock, boot).expect("it starts")
}

fn total(server: &Server, metrics: &[Metric]) -> u64 {
    metrics.iter().map(|metric| server.node().metrics().total(*metric)).sum()
}

fn wait_for(server: &Server, metrics: &[Metric], expected: u64) {
    let deadline = Instant::now() + PATIENCE;
    while total(server, metrics) < expected {
        assert!(Instant::now() < deadline, "{metrics:?}: {} of {expected}", total(server, metrics));
        std::thread::yield_now();
    }
}

/// Sends one burst from each sender, and waits until the server has counted them. A few senders at a time: until the other end's
/// hardware address is known the kernel keeps some 250 datagrams for it, and a busy machine takes its time to ask.
fn send_bursts(server: &Server, burst: &[&[u8]], counted_as: &[Metric]) {
    let before = total(server, counted_as);
    for sender in 1..=SENDERS {
        let socket = UdpSocket::bind("10.42.0.2:0").expect("a socket");
        for datagram in burst {
            assert_eq!(socket.send_to(datagram, server.address()).expect("sent"), datagram.len());
        }
        if sender % SENDERS_AT_ONCE == 0 {
            wait_for(server, counted_as, before + sender * burst.len() as u64);
        }
    }
}

fn bursts_find_their_lanes() {
    let network = Network::new().expect("a network");
    let address = "10.42.0.1:4410";
    // So each batch is one message.
    let settings = [("listen", address), ("batch-datagrams", "1"), ("memory-mib", "64")];
    let server = start(&settings, &[address.parse().expect("an address")]);
    enter(&network.others);

    let request = [9; 60];
    send_bursts(&server, &[&request[..]; BURST as usize], &[Metric::ClientDatagrams]);
    let received = total(&server, &[Metric::BatchesInline, Metric::BatchesQueued]);
    assert!(received < SENDERS * BURST / 4, "{received} messages of {SENDERS} bursts of {BURST}");

    let (frame, gossip) = ([b"VltP", &[0; 60][..]].concat(), [b"VltG", &[0; 60][..]].concat());
    for burst in [[&frame[..], &gossip], [&gossip, &frame]] {
        send_bursts(&server, &burst, &[Metric::PeerDatagrams, Metric::GossipDatagrams]);
    }
    let of = |metric| total(&server, &[metric]);
    assert_eq!((of(Metric::PeerDatagrams), of(Metric::GossipDatagrams)), (2 * SENDERS, 2 * SENDERS));
    assert_eq!(of(Metric::ClientDatagrams), SENDERS * BURST);
    server.stop();
}

/// Runs a test in a thread of its own, because it moves into namespaces.
fn aside(test: fn()) {
    std::thread::spawn(test).join().expect("it passes");
}

#[test]
#[ignore = "needs root"]
fn packed_bursts_are_received_as_one_and_told_apart_needs_root() {
    aside(bursts_find_their_lanes);
}

fn is_settled(server: &Server) -> bool {
    let stats: serde_json::Value = serde_json::from_str(&server.node().status.stats_json()).expect("JSON");
    stats["members_alive"] == 3 && stats["catching_up"] == false && stats["repair"]["unsettled"] == 0
}

/// Starts three nodes that listen on all addresses and are known by one, and asks each at another. The client's socket is
/// connected: it takes a reply from nowhere else.
fn replies_come_from(asked: IpAddr, listen: &str, known: IpAddr, first: u16) {
    let members: Vec<SocketAddr> = (first..first + 3).map(|port| (known, port).into()).collect();
    let start_one = |member: &SocketAddr| {
        let (listen, advertise) = (format!("{listen}:{}", member.port()), member.to_string());
        // The front end passes the others' replies on, as it does for every client that can take none from them.
        let settings = [("listen", &*listen), ("advertise", &advertise), ("reply-mode", "proxy")];
        start(&[&settings[..], &[("memory-mib", "64"), ("replicas", "1")]].concat(), &members)
    };
    let servers: Vec<Server> = members.iter().map(start_one).collect();
    let deadline = Instant::now() + PATIENCE;
    while !servers.iter().all(is_settled) {
        assert!(Instant::now() < deadline, "no cluster");
        std::thread::yield_now();
    }
    for member in &members {
        let client = UdpSocket::bind((asked, 0)).expect("a socket");
        client.connect((asked, member.port())).expect("connected");
        client.set_read_timeout(Some(PATIENCE)).expect("a time-out");
        let key = |number: u8| Key::parse(&[number; 9]).expect("short enough");
        let value = Value { bytes: b"value", version: 0 };
        let operations: [fn(Key, Value<'static>) -> Operation<'static>; 2] =
            [|key, value| Operation::Put { key, value }, |key, _| Operation::Get { key }];
        for operation in operations {
            // All at once, so that replies leave together.
            for number in 0..16 {
                let (id, operation) = (MessageId([number; 16]), operation(key(number), value));
                let mut datagram = Vec::new();
                wire::encode_request(&Request { format: Format::Raw, id, operation }, &mut datagram);
                client.send(&datagram).expect("sent");
            }
            let mut buffer = [0; 2_000];
            for count in 0..16 {
                let bytes = uninterrupted(|| client.recv(&mut buffer));
                let bytes = bytes.unwrap_or_else(|error| panic!("{count} replies of 16: {error}"));
                let reply = wire::decode_response(Format::Raw, 2, &buffer[..bytes]).expect("a reply");
                assert_eq!(reply.status, Status::Success);
            }
        }
    }
    let replies = [Metric::RepliesForeign, Metric::SendsFailed]
        .map(|metric| servers.iter().map(|server| total(server, &[metric])).sum::<u64>());
    assert!(0 < replies[0] && replies[1] == 0, "{replies:?}");
    servers.into_iter().for_each(Server::stop);
}

/// The number of datagrams that this thread's network namespace has split into IP fragments.
fn fragmented_datagrams() -> u64 {
    let snmp = std::fs::read_to_string("/proc/thread-self/net/snmp").expect("the kernel's counters");
    let mut lines = snmp.lines().map(str::split_whitespace);
    let mut counters = lines.next().expect("names").zip(lines.next().expect("values"));
    counters
        .find(|(name, _)| *name == "FragOKs")
        .and_then(|(_, count)| count.parse().ok())
        .expect("a counter")
}

/// The link carries exactly 1,232 bytes of UDP payload, so the kernel fragments and counts every longer datagram.
fn members_need_no_ip_fragments() {
    const PAYLOAD_BYTES_MAX: usize = 1_232;
    enter_new()
        .and_then(|_| ip("link set lo mtu 1260 up\naddress add 10.43.0.1/32 dev lo"))
        .expect("a network");
    let members: Vec<SocketAddr> = (4410..4413).map(|port| ([10, 43, 0, 1], port).into()).collect();
    // With two replicas, a third of the requests and their replies are forwarded.
    let settings = [("memory-mib", "64"), ("replicas", "2"), ("reply-mode", "proxy")];
    let start_one =
        |member: &SocketAddr| start(&[&settings[..], &[("listen", &member.to_string())]].concat(), &members);
    let servers: Vec<Server> = members.iter().map(start_one).collect();
    let deadline = Instant::now() + PATIENCE;
    while !servers.iter().all(is_settled) {
        assert!(Instant::now() < deadline, "no cluster");
        std::thread::sleep(Duration::from_millis(10));
    }
    let client = UdpSocket::bind("10.43.0.1:0").expect("a socket");
    client.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout");
    let put = |number: usize, value_bytes: usize| {
        let (id, key) = (MessageId((number as u128).to_be_bytes()), Key::parse(&number.to_be_bytes()));
        let value = Value { bytes: &[7; 10_000][..value_bytes], version: 0 };
        let (operation, mut datagram) =
            (Operation::Put { key: key.expect("short enough"), value }, Vec::new());
        wire::encode_request(&Request { format: Format::Raw, id, operation }, &mut datagram);
        (id, datagram)
    };
    let value_bytes = (1_000..1_240).chain([300; 16]).chain([2_400, 10_000].repeat(4));
    let requests: Vec<_> = value_bytes.enumerate().map(|(number, bytes)| put(number, bytes)).collect();
    let (mut long_requests, mut reply) = (0, [0; 64]);
    // Several at once, so that frames are coalesced and carry acknowledgements.
    for burst in requests.chunks(8) {
        let mut waiting = burst.to_vec();
        while !waiting.is_empty() {
            assert!(Instant::now() < deadline + PATIENCE, "no reply");
            for (_, datagram) in &waiting {
                client.send_to(datagram, members[0]).expect("sent");
                long_requests += u64::from(PAYLOAD_BYTES_MAX < datagram.len());
            }
            while !waiting.is_empty() && uninterrupted(|| client.recv(&mut reply)).is_ok() {
                waiting.retain(|(id, _)| !reply.starts_with(&id.0));
            }
        }
    }
    assert!(0 < total(&servers[0], &[Metric::FramesCut]));
    assert_eq!(fragmented_datagrams(), long_requests, "only the client's requests may be fragmented");
    servers.into_iter().for_each(Server::stop);
}

#[test]
#[ignore = "needs root"]
fn no_datagram_between_members_exceeds_1232_bytes_needs_root() {
    aside(members_need_no_ip_fragments);
}

#[test]
fn a_reply_comes_from_the_address_that_was_asked() {
    replies_come_from([127, 0, 0, 2].into(), "0.0.0.0", [127, 0, 0, 1].into(), ports::free(3));
}

#[test]
#[ignore = "needs root"]
fn a_reply_comes_from_the_ipv6_address_that_was_asked_needs_root() {
    // A machine has one loopback address of this family.
    aside(|| {
        let commands = "link set lo up\naddress add fd00::1/128 dev lo\naddress add fd00::2/128 dev lo";
        enter_new().and_then(|_| ip(commands)).expect("a network");
        let [known, asked] = ["fd00::1", "fd00::2"].map(|text| text.parse().expect("an address"));
        replies_come_from(asked, "[::]", known, ports::free(3));
    });
}
