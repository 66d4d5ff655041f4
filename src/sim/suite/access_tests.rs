//! Access control against a seeded adversary, with the production pipeline engine as the client.
//!
//! The adversary withholds and replays datagrams, forges source addresses, and runs an echo service. Each injected bug must make
//! some seed fail.

use super::limit_tests::{CLIENT, Cluster, Sent};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::net::SocketAddr;
use violet_base::metrics::Metric;
use violet_base::peer::GOSSIP_MAGIC;
use violet_base::time::Duration;
use violet_client::pipeline::{Command, Completion, Datagrams, Engine, Flush, Options, Output};
use violet_client::wire::encryption::{EncryptedRequest, Received};
use violet_client::wire::{self, batch::Batch};
use violet_client::{AccessKey, Format, MessageId, Operation, Refusal, Request, Status, Value};
use violet_core::outbox::Datagram;
use violet_sim::Bugs;
use violet_sim::world::BEGIN;
use violet_sim::world::client::key_of;
use violet_sim::world::host::CLIENT_KEY;

const NODES: usize = 4;
const SEEDS: u64 = 4;
const VICTIM: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1)), 7);

/// A cluster and its client. The client encrypts if the settings mention `client-encryption`.
pub(super) struct Run {
    pub(super) cluster: Cluster,
    pub(super) engine: Engine,
    rng: StdRng,
    /// Every datagram that the client sent, and those of them that were not delivered.
    pub(super) captured: Sent,
    withheld: Sent,
    pub(super) replies: Vec<Vec<u8>>,
}

impl Run {
    pub(super) fn new(seed: u64, settings: &[(&str, &str)], bugs: Bugs) -> Self {
        let cluster = Cluster::with_bugs(NODES, settings, bugs);
        let encrypts = settings.iter().any(|(name, _)| *name == "client-encryption");
        let engine = client_of(&cluster, CLIENT_KEY, encrypts, seed);
        Self {
            cluster,
            engine,
            rng: StdRng::seed_from_u64(seed),
            captured: Sent::new(),
            withheld: Sent::new(),
            replies: Vec::new(),
        }
    }

    /// Runs one operation. With `withholds`, the adversary keeps its first sealed datagram.
    fn call(&mut self, command: Command<'_>, withholds: bool) -> Output {
        self.engine.submit(command).unwrap();
        self.complete(withholds).result.unwrap()
    }

    /// Runs until the next operation completes.
    pub(super) fn complete(&mut self, mut withholds: bool) -> Completion {
        let mut datagrams = Datagrams::default();
        loop {
            let now = self.cluster.0.now.since(BEGIN);
            self.engine.on_timeout(now);
            while let Some(to) = self.engine.transmit(now, Flush::All, &mut datagrams) {
                for bytes in datagrams.iter() {
                    let is_sealed =
                        wire::access::Sealed::decode(bytes).is_some() || EncryptedRequest::claims(bytes);
                    if is_sealed && std::mem::take(&mut withholds) {
                        self.withheld.push((to, bytes.to_vec()));
                        continue;
                    }
                    self.captured.push((to, bytes.to_vec()));
                    for (_, reply) in self.cluster.deliver(CLIENT, vec![(to, bytes.to_vec())]) {
                        self.engine.on_datagram(now, to, &reply);
                        self.replies.push(reply);
                    }
                }
            }
            if let Some(completion) = self.engine.next_completion() {
                return completion;
            }
            self.cluster.0.run_for(Duration::from_millis(100));
        }
    }

    pub(super) fn put(&mut self, key: &[u8], value: &[u8], withholds: bool) {
        self.call(Command::Put { key, value, version: 0 }, withholds);
    }

    pub(super) fn holds(&mut self, key: &[u8], value: &[u8]) -> bool {
        self.call(Command::Get(key), false).into_value().is_some_and(|stored| stored.bytes == value)
    }

    fn any_node(&mut self) -> SocketAddr {
        self.cluster.0.hosts[self.rng.random_range(..NODES)].address
    }

    pub(super) fn total(&self, metric: Metric) -> u64 {
        (0..NODES).map(|node| self.cluster.count(node, metric)).sum()
    }
}

pub(super) fn client_of(cluster: &Cluster, key: &[u8], encrypts: bool, seed: u64) -> Engine {
    let mut options = Options::default();
    (options.keys.client, options.keys.encrypts) = (AccessKey::client(key).ok(), encrypts);
    let servers: Vec<_> = cluster.0.hosts.iter().map(|host| host.address).collect();
    Engine::new(&servers, options, seed).unwrap()
}

fn encode(format: Format, id: u128, operation: Operation<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    wire::encode_request(&Request { format, id: MessageId(id.to_be_bytes()), operation }, &mut bytes);
    bytes
}

/// Captured requests return at once and after the reply window, at any node, from any address and after a restart.
fn replay(seed: u64, bugs: Bugs) -> Result<(), String> {
    let settings = [("client-key-file", "simulated"), ("client-encryption", "require")];
    let mut run = Run::new(seed, &settings[..1 + seed as usize % 2], bugs);
    run.put(b"k", b"withheld", true);
    run.put(b"k", b"old", false);
    assert!(run.holds(b"k", b"old"));
    run.put(b"k", b"new", false);
    let captured = run.captured.clone();
    for round in 0..3 {
        let late = if round == 1 { std::mem::take(&mut run.withheld) } else { Sent::new() };
        for (to, bytes) in late.into_iter().chain(captured.iter().cloned()) {
            let other = run.any_node();
            for (from, to) in [(CLIENT, to), (VICTIM, to), (CLIENT, other)] {
                for (_, reply) in run.cluster.deliver(from, vec![(to, bytes.clone())]) {
                    let status = match Received::decode(&reply) {
                        Received::Reset(..) => continue,
                        Received::Plaintext => wire::protobuf::decode_response(&reply).unwrap().status,
                        _ => Status::Success,
                    };
                    Refusal::of(status).ok_or(format!("a replay in round {round} was answered: {status}"))?;
                }
            }
        }
        if round == 1 {
            let node = run.rng.random_range(..NODES);
            run.cluster.0.start(node);
        }
        run.cluster.0.run_for(Duration::from_secs(15));
    }
    assert!(0 < run.total(Metric::DroppedReplayed));
    run.holds(b"k", b"new").then_some(()).ok_or("a replay changed the value".into())
}

/// Requests of every kind carry the victim's address.
fn forge_sources(seed: u64, bugs: Bugs) -> Result<(), String> {
    let fan_out = ["adaptive", "all"][seed as usize % 2];
    let admitted = ["any", "0.0.0.0/0", "0.0.0.0/1,128.0.0.0/1"][seed as usize % 3];
    let mut run =
        Run::new(seed, &[("verify-source", "on"), ("fan-out", fan_out), ("allow-clients", admitted)], bugs);
    let name = |number: usize| format!("{number:032}");
    for number in 0..8 {
        let value = vec![7; 1 + number * number * 100];
        run.put(name(number).as_bytes(), &value, false);
        assert!(run.holds(name(number).as_bytes(), &value), "a verified client gets any size");
    }
    for id in 0..300 {
        let format = [Format::Raw, Format::Protobuf][run.rng.random_range(..2_usize)];
        let key = key_of(&name(run.rng.random_range(..8)));
        let operations = [
            Operation::Get { key },
            Operation::GetSiblings { key },
            Operation::Locate { key },
            Operation::Put { key: key_of("other"), value: Value { bytes: b"v", version: 0 } },
            Operation::GetStats,
            Operation::GetMembershipList,
            Operation::GetPlacement { offset: 0 },
        ];
        let operation = operations[run.rng.random_range(..operations.len())];
        let mut request = encode(format, id, operation);
        if run.rng.random_ratio(1, 8) {
            let mut batch = Batch::default();
            batch.push(&std::mem::take(&mut request));
            batch.encode(format, MessageId((!id).to_be_bytes()), &mut request);
        }
        let to = run.any_node();
        let replies = run.cluster.deliver(VICTIM, vec![(to, request.clone())]);
        let bytes: usize = replies.iter().map(|(_, reply)| reply.len()).sum();
        if !(1..=3 * request.len()).contains(&bytes) {
            return Err(format!("{} bytes of {operation:?} drew {bytes}", request.len()));
        }
    }
    Ok(())
}

/// An echo service returns every reply, whatever the first request was.
fn echo(seed: u64, bugs: Bugs) -> Result<(), String> {
    let settings = [
        ("admin-commands", "open"),
        ("admin-commands", "key"),
        ("admin-commands", "off"),
        ("allow-clients", "127.0.0.1"),
    ];
    let mut run = Run::new(seed, &settings[seed as usize % 4..][..1], bugs);
    for format in [Format::Raw, Format::Protobuf] {
        for command in (0..=0x40).filter(|command| ![4, 5, 0x24].contains(command)) {
            let node = run.any_node();
            let mut bytes = Some(encode(format, run.rng.random::<u128>() >> 8, Operation::Unknown(command)));
            for _ in 0..8 {
                let replies = bytes.map(|bytes| run.cluster.deliver(VICTIM, vec![(node, bytes)]));
                bytes = replies.and_then(|mut replies| Some(replies.pop()?.1));
            }
            if bytes.is_some() || 0 < run.total(Metric::AdminCommands) {
                return Err(format!("the echo of command {command} loops or is executed"));
            }
        }
    }
    Ok(())
}

#[test]
fn the_adversary_achieves_nothing() {
    for seed in 0..SEEDS {
        for attack in [replay, forge_sources, echo] {
            assert_eq!(attack(seed, Bugs::default()), Ok(()), "seed {seed}");
        }
    }
}

#[test]
fn bugs_of_access_control_are_found() {
    let none = Bugs::default();
    let is_found = |attack: fn(u64, Bugs) -> Result<(), String>, bugs| {
        (0..SEEDS).any(|seed| attack(seed, bugs).is_err())
    };
    assert!(is_found(replay, Bugs { replayed_requests_execute: true, ..none }));
    assert!(is_found(replay, Bugs { withheld_requests_execute: true, ..none }));
    assert!(is_found(forge_sources, Bugs { replies_are_not_limited: true, ..none }));
    assert!(is_found(echo, Bugs { echoed_replies_execute: true, ..none }));
}

#[test]
fn the_gossip_lane_does_not_amplify() {
    let mut cluster = Cluster::with_bugs(1, &[], Bugs::default());
    let now = cluster.0.now;
    let process = cluster.0.hosts[0].process.as_mut().unwrap();
    let drawn = (4..100).map(|length| {
        let mut bytes = GOSSIP_MAGIC.to_vec();
        bytes.resize(length, 1);
        let from = SocketAddr::new(VICTIM.ip(), length as u16);
        let datagram = Datagram { from, to: Default::default(), received_at: now, bytes: &bytes };
        process.outbox.clear();
        process.control.handle(now, &datagram, &mut process.outbox);
        let drawn: usize = process.outbox.sends().iter().map(|send| process.outbox.bytes(send).len()).sum();
        assert!(drawn <= 3 * length, "{length} bytes drew {drawn}");
        drawn
    });
    assert!(drawn.max() > Some(0), "a frame of real length is greeted");
}
