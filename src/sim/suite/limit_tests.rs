//! Exceeds the request path's limits at their production values.
//!
//! Datagrams are handed to the nodes directly while virtual time stands still, so that nothing expires.

mod batches;
mod bundles;
mod bursts;
mod cluster_tags;
mod misses;
mod pacing;
mod sessions;
mod shedding;
mod slices;
mod streams;
mod strict;
mod strict_batches;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use violet_base::config::Config;
use violet_base::ids::{Form, OwnAddress, RequestKey, Version};
use violet_base::metrics::Metric;
use violet_base::peer::{ClientAddress, Message, Write, WriteOutcome, peek};
use violet_base::time::Duration;
use violet_client::wire::item::{Command, Verb};
use violet_client::wire::session::SessionId;
use violet_client::wire::{self, batch::Batch};
use violet_client::{Format, Key, MessageId, Operation, Request, Status, Value};
use violet_core::node::Node;
use violet_core::outbox::{Datagram, Outbox};
use violet_sim::Bugs;
use violet_sim::world::World;
use violet_sim::world::client::key_of;
use violet_sim::world::host::Plan;
use violet_sim::world::network::quiet;
use violet_store::log::Geometry;

pub(super) const CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7_000);
const VALUE: Value<'static> = Value { bytes: b"v", version: 0 };
const DEFAULT: &[(&str, &str)] = &[("memory-mib", "32")];
const STRICT: &[(&str, &str)] = &[("consistency", "strict"), ("data", "yes"), ("memory-mib", "32")];
const BACKUPS: &[(&str, &str)] =
    &[("backups", "2"), ("replicas", "1"), ("data", "yes"), ("memory-mib", "32")];

/// Datagrams and their destinations.
pub(super) type Sent = Vec<(SocketAddr, Vec<u8>)>;

pub(super) struct Cluster(pub(super) World);

impl Cluster {
    fn new(nodes: usize, settings: &[(&str, &str)]) -> Self {
        Self::with_bugs(nodes, settings, Bugs::default())
    }

    pub(super) fn with_bugs(nodes: usize, settings: &[(&str, &str)], bugs: Bugs) -> Self {
        Self::with_plans(vec![Self::plan(settings, bugs); nodes], nodes)
    }

    pub(super) fn plan(settings: &[(&str, &str)], bugs: Bugs) -> Plan {
        // Most of these tests run no disk thread.
        let defaults = [("partitions-log2", "6"), ("durability", "buffered")];
        let settings = [settings, &defaults].concat();
        let flag =
            |name: &str| settings.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        let config = Config::load(None, |_| None, flag).unwrap();
        Plan { config, skew_nanos: 0, bugs, is_mixed: false }
    }

    /// Starts the first `nodes` machines.
    pub(super) fn with_plans(plans: Vec<Plan>, nodes: usize) -> Self {
        let mut world = World::new(1, plans, nodes, quiet()).with_geometry(Geometry::SMALL);
        (0..nodes).for_each(|node| world.start(node));
        // Past the reply window, in which a new coordinator asks the replicas about retries first.
        world.run_for(Duration::from_secs(14));
        Self(world)
    }

    fn node(&self, node: usize) -> Arc<Node> {
        Arc::clone(&self.0.hosts[node].process.as_ref().unwrap().node)
    }

    pub(super) fn count(&self, node: usize, metric: Metric) -> u64 {
        self.node(node).metrics().total(metric)
    }

    pub(super) fn key_coordinated_by(&self, node: usize) -> Key {
        self.keys_coordinated_by(node, 1)[0]
    }

    fn keys_coordinated_by(&self, node: usize, count: usize) -> Vec<Key> {
        let host = &self.0.hosts[node];
        let keys = (0..).map(|number| key_of(&format!("k{number}")));
        keys.filter(|key| host.preference_list(key).0[0] == host.address).take(count).collect()
    }

    /// Returns what an action sends, instead of delivering it.
    fn capture(&mut self, node: usize, action: impl FnOnce(&Node, &mut Outbox)) -> Sent {
        let process = self.0.hosts[node].process.as_mut().unwrap();
        let outbox = &mut process.outbox;
        action(&process.node, outbox);
        process.node.seal(outbox);
        let sent = outbox
            .sends()
            .iter()
            .map(|send| (send.address().unwrap(), outbox.bytes(send).to_vec()))
            .collect();
        outbox.clear();
        sent
    }

    pub(super) fn handle(&mut self, node: usize, from: SocketAddr, bytes: &[u8]) -> Sent {
        let datagram = Datagram { from, to: OwnAddress::default(), received_at: self.0.now, bytes };
        self.capture(node, |node, outbox| node.handle(datagram.received_at, &datagram, outbox))
    }

    /// Delivers datagrams and all that they cause. Returns the replies to the client.
    pub(super) fn deliver(&mut self, from: SocketAddr, sent: Sent) -> Sent {
        let mut replies = Sent::new();
        for (to, bytes) in sent {
            if let Some(node) = self.0.hosts.iter().position(|host| host.address == to) {
                let caused = self.handle(node, from, &bytes);
                replies.extend(self.deliver(to, caused));
            } else {
                replies.push((to, bytes));
            }
        }
        replies
    }

    /// The messages in captured frames. Their plaintext is leaked, so that they borrow from nothing.
    pub(super) fn messages(&self, sent: &[(SocketAddr, Vec<u8>)]) -> Vec<Message<'static>> {
        let node = self.node(0);
        let revealed = sent.iter().map(|(to, bytes)| &*node.reveal(*to, bytes).into_owned().leak());
        revealed.flat_map(peek).map(|(_, message)| message).collect()
    }

    fn ask(&mut self, node: usize, datagram: Vec<u8>) -> Sent {
        self.deliver(CLIENT, vec![(self.0.hosts[node].address, datagram)])
    }

    /// Node 0 handles a message from node 1.
    fn handle_message(&mut self, message: &Message<'_>) -> Sent {
        let (now, view) = (self.0.now, self.node(1).view());
        let to = view.index_of(self.node(0).me()).unwrap();
        let sent = self.capture(1, |node, outbox| node.link().send(now, &view, to, message, outbox));
        self.handle(0, self.0.hosts[1].address, &sent[0].1)
    }

    /// Node 0 holds `limit` requests and sheds the next. It accepts that one after the others have ended.
    fn assert_sheds_above(&mut self, limit: u128, request: impl Fn(u128) -> Vec<u8>) {
        for number in 0..limit {
            assert_eq!(status(&self.handle(0, CLIENT, &request(number))), None, "request {number}");
        }
        assert_eq!(status(&self.handle(0, CLIENT, &request(limit))), Some(Status::Overload));
        assert_eq!(self.count(0, Metric::ShedPending), 1);
        self.0.run_for(Duration::from_secs(2));
        assert_eq!(status(&self.handle(0, CLIENT, &request(limit))), None);
    }
}

pub(super) fn request(number: u128, operation: Operation<'_>) -> Vec<u8> {
    let (id, mut bytes) = (MessageId(number.to_be_bytes()), Vec::new());
    wire::encode_request(&Request { format: Format::Protobuf, id, operation }, &mut bytes);
    bytes
}

pub(super) fn put(number: u128, key: Key) -> Vec<u8> {
    request(number, Operation::Put { key, value: VALUE })
}

/// The counter starts so high that its length stays the same, which a full node requires.
fn increment(number: u128, key: Key) -> Vec<u8> {
    let (name, mut bytes) = (key.as_bytes(), Vec::new());
    let command =
        Command { verb: Verb::Increment, name, delta: 1, initial: Some(1_000_000), ..Command::default() };
    command.encode(Format::Protobuf, MessageId(number.to_be_bytes()), &mut bytes);
    bytes
}

fn in_session(sequence: u32) -> u128 {
    u128::from_be_bytes(SessionId { session: 1, sequence, lag: 0 }.encode().0)
}

pub(super) fn status(sent: &Sent) -> Option<Status> {
    let (_, bytes) = sent.iter().find(|(to, _)| *to == CLIENT)?;
    Some(wire::decode_response(Format::Protobuf, Operation::IsAlive.command(), bytes).unwrap().status)
}

#[test]
fn excess_batches_are_shed() {
    let mut cluster = Cluster::new(2, &[]);
    let key = cluster.key_coordinated_by(1);
    cluster.assert_sheds_above(4_096, |number| {
        let (mut batch, mut bytes) = (Batch::default(), Vec::new());
        assert!(batch.push(&put(number, key)));
        batch.encode(Format::Protobuf, MessageId(number.to_be_bytes()), &mut bytes);
        bytes
    });
}

#[test]
fn excess_sibling_reads_are_shed() {
    Cluster::new(2, &[])
        .assert_sheds_above(64, |number| request(number, Operation::GetSiblings { key: key_of("k") }));
}

#[test]
fn an_isolated_node_sheds_excess_requests() {
    let mut cluster = Cluster::new(3, &[]);
    cluster.0.partition(&[0], &[1, 2], true);
    cluster.0.run_for(Duration::from_secs(3));
    cluster.assert_sheds_above(1_024, |number| request(number, Operation::Get { key: key_of("k") }));
    assert_eq!(cluster.count(0, Metric::RequestsHeld), 1_025);
}

#[test]
fn a_request_is_dropped_after_eight_forwards() {
    let mut cluster = Cluster::new(2, &[("replicas", "1")]);
    let (datagram, front_end) = (&put(0, cluster.key_coordinated_by(1)), cluster.node(1).me());
    let client = ClientAddress { address: CLIENT, needs_proxy: false, asked: OwnAddress::default() };
    let forward =
        |hops| Message::Forward { client, front_end, waited_ms: 0, hops, fast_path: None, datagram };
    let sent = cluster.handle_message(&forward(7));
    assert_eq!(cluster.messages(&sent), [forward(8)]);
    for hops in [8, u8::MAX] {
        assert_eq!(cluster.handle_message(&forward(hops)), []);
    }
    assert_eq!(cluster.count(0, Metric::DroppedHops), 2);
}

#[test]
fn a_write_that_returns_to_its_front_end_is_answered() {
    for (is_injected, expected) in [(false, (Some(Status::Success), 0)), (true, (None, 1))] {
        let bugs = Bugs { replies_to_self_are_sent: is_injected, ..Bugs::default() };
        // No chain takes four replicas, so the coordinator replies.
        let mut cluster = Cluster::with_bugs(4, &[("replicas", "4")], bugs);
        let (datagram, front_end) = (&put(0, cluster.key_coordinated_by(1)), cluster.node(0).me());
        let client = ClientAddress { address: CLIENT, needs_proxy: true, asked: OwnAddress::default() };
        let forward =
            Message::Forward { client, front_end, waited_ms: 0, hops: 2, fast_path: None, datagram };
        let (before, sent) = (cluster.count(0, Metric::PeerUnknown), cluster.handle_message(&forward));
        let replies = cluster.deliver(cluster.0.hosts[0].address, sent);
        assert_eq!((status(&replies), cluster.count(0, Metric::PeerUnknown) - before), expected);
    }
}

#[test]
fn more_replicas_than_a_chain_takes_are_written_directly() {
    for (replicas, direct_writes) in [(3, 0), (4, 3)] {
        let mut cluster = Cluster::new(replicas, &[("replicas", &replicas.to_string())]);
        let key = cluster.key_coordinated_by(0);
        let sent = cluster.handle(0, CLIENT, &put(0, key));
        let writes =
            cluster.messages(&sent).iter().filter(|message| matches!(message, Message::Write { .. })).count();
        assert_eq!(writes, direct_writes);
        assert_eq!(status(&cluster.deliver(cluster.0.hosts[0].address, sent)), Some(Status::Success));
        assert!(cluster.0.hosts.iter().all(|host| host.record(&key).is_some()));
    }
}

#[test]
fn a_write_that_keeps_racing_with_wipeouts_is_acknowledged() {
    let mut cluster = Cluster::new(2, &[("reply-mode", "proxy")]);
    let key = cluster.key_coordinated_by(0);
    let (mut sent, mut floor) = (cluster.handle(0, CLIENT, &put(0, key)), 0);
    for _ in 0..=4 {
        let [Message::Write { token, write, .. }] = cluster.messages(&sent)[..] else {
            panic!("{:?}", cluster.messages(&sent))
        };
        assert!(floor < write.version.time && status(&sent).is_none());
        floor = write.version.time + 1_000;
        sent = cluster.handle_message(&Message::Stored {
            token,
            outcome: WriteOutcome::BelowWipe(floor),
            existed: false,
        });
    }
    assert_eq!((status(&sent), sent.len()), (Some(Status::Success), 1));
    assert!(cluster.0.hosts[0].record(&key).is_some());
}

#[test]
fn the_coordinator_keeps_the_hints_after_32_recipients() {
    let mut cluster = Cluster::new(35, &[("replicas", "7"), ("suspect-after-ms", "2000")]);
    let node = (0..35)
        .find(|node| cluster.0.hosts[*node].address == cluster.0.hosts[0].preference_list(&key_of("k")).0[0])
        .unwrap();
    let others: Vec<usize> = (0..35).filter(|other| *other != node).collect();
    // The others receive, but can neither acknowledge nor hand off.
    cluster.0.partition(&others, &(0..35).collect::<Vec<_>>(), false);
    let direct = cluster.handle(node, CLIENT, &put(0, key_of("k")));
    assert_eq!(direct.len(), 6);
    cluster.0.run_for(Duration::from_millis(1_500));
    let copies = others.iter().filter(|other| cluster.0.hosts[**other].record(&key_of("k")).is_some());
    assert_eq!(copies.count(), 32);
    assert!(
        direct.iter().all(|(replica, _)| cluster.0.hosts[node]
            .hints_for(violet_base::ids::MemberId::of(*replica))
            == 1)
    );
}

#[test]
fn excess_read_repairs_are_left_to_anti_entropy() {
    let mut cluster = Cluster::new(2, &[("read-rule", "quorum")]);
    let (node, address) = (cluster.node(0), cluster.0.hosts[0].address);
    let key = |number: u128| key_of(&format!("k{number}"));
    // The burst, and then what 100 ms add.
    for (numbers, expected) in [(0..30, (20, 10)), (30..60, (30, 30))] {
        for number in numbers {
            let (key, version) = (key(number), Version { time: cluster.0.now.as_nanos(), writer: 1 });
            let write = Write { key, version, value: Some(VALUE), form: Form::Plain, request: RequestKey(0) };
            let partition = node.view().partition_of(key.as_bytes());
            let older = Write { version: Version { time: version.time - 1, writer: 2 }, ..write };
            assert_eq!(node.replica().replace(partition, &write), WriteOutcome::Applied);
            assert_eq!(cluster.node(1).replica().replace(partition, &older), WriteOutcome::Applied);
            let replies = cluster.deliver(CLIENT, vec![(address, request(number, Operation::Get { key }))]);
            assert_eq!(status(&replies), Some(Status::Success));
        }
        assert_eq!(
            (cluster.count(0, Metric::ReadRepairs), cluster.count(0, Metric::ReadRepairsSkipped)),
            expected
        );
        cluster.0.run_for(Duration::from_millis(100));
    }
    cluster.0.run_for(Duration::from_secs(30));
    let version_at = |index, key: violet_client::Key| {
        cluster.node(index).replica().meta(node.view().partition_of(key.as_bytes()), &key).unwrap().version
    };
    assert!((0..60).map(key).all(|key| version_at(0, key) == version_at(1, key)));
}

#[test]
fn removes_of_absent_keys_leave_a_bounded_number_of_tombstones() {
    let mut cluster = Cluster::new(2, &[("memory-mib", "32")]);
    let budget = cluster.node(0).replica().capacity_bytes() / 2_048;
    for number in 0..budget + 3_000 {
        let remove = request(number as u128, Operation::Remove { key: key_of(&format!("k{number}")) });
        let replies = cluster.deliver(CLIENT, vec![(cluster.0.hosts[0].address, remove)]);
        assert_eq!(status(&replies), Some(Status::NoSuchKey));
        if number % 1_000 == 0 {
            cluster.0.run_for(Duration::from_millis(200));
        }
    }
    assert!((budget..=budget + 1_000).contains(&cluster.node(0).replica().usage().tombstones));
}
