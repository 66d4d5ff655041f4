//! What a node does for one datagram, in clusters that are at rest.
//!
//! The simulator makes the cluster; then nodes are handed datagrams one by one, and what each of them does
//! is counted alone. A PUT is driven to its end: the coordinator, its replicas one after the other, and the word that they have
//! it, so that nothing stays in a table for the next one to find. Sixteen are in progress at a time, as under load.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::net::SocketAddr;
use std::sync::Arc;

use violet_base::config::{Config, Networks};
use violet_base::ids::OwnAddress;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_client::wire;
use violet_client::wire::batch::{Batch, REQUESTS_MAX};
use violet_client::wire::session::{NOT_PROTOBUF, SessionId};
use violet_client::{Format, Key, Operation, Request, Value};
use violet_core::node::Node;
use violet_core::outbox::{Bundling, Datagram, Outbox};
use violet_sim::Bugs;
use violet_sim::world::World;
use violet_sim::world::host::Plan;
use violet_sim::world::network::{Place, quiet};

use crate::Wanted;
use crate::paths::{id_of, key_of, name_of};

/// Requests of one row, and how many of them are in progress at once.
const TIMES: usize = 256;
const IN_PROGRESS: usize = 16;
/// What comes before, so that buffers and tables have the size that they keep.
const WARM_UP: usize = 1_024;
const VALUE_BYTES: usize = 100;
/// Keys that take turns, and how many are looked at to find them.
const KEYS: usize = 16;
const KEYS_TRIED: usize = 65_536;
/// The number of members has nothing to do with the number of partitions, and few of these are quickly made.
const PARTITIONS_LOG2: &str = "8";
/// A new cluster gets this time to come to rest; it is looked at afterwards.
pub const SETTLE: Duration = Duration::from_secs(3);
/// Requests follow each other at this distance: a node whose last read is 10 ms old would count as idle.
pub const BETWEEN: Duration = Duration::from_nanos(500);
/// By then every node has told what it held back to send it with something else.
pub const TOLD_AFTER: Duration = Duration::from_millis(9);
/// The default of the setting.
const SUSPECT_AFTER: Duration = Duration::from_millis(350);

/// Cluster sizes that a read is counted in. From the first to the last it must not grow. Under callgrind, the test build
/// would take minutes to form the largest.
pub const SIZES: &[usize] = if cfg!(debug_assertions) { &[5, 15] } else { &[5, 15, 60] };
/// Numbers of replicas that it is counted with.
pub const REPLICAS: [usize; 2] = [1, 3];

/// The name of the row of a read at a holder.
pub fn holder_row(replicas: usize, members: usize) -> String {
    format!("node raw GET at a holder, N={replicas}, {members} members")
}

/// The name of the row of the cheapest request behind the longest `allow-clients`, in which the client is last.
pub fn listed_row() -> String {
    format!("{}, allow-clients", holder_row(REPLICAS[0], SIZES[0]))
}

pub fn run(wanted: Wanted<'_>) {
    if !wanted.has("node") && !wanted.has("look up") {
        return;
    }
    for replicas in REPLICAS {
        for &members in SIZES {
            let mut stage = Stage::new(members, replicas, "");
            stage.reads_here(wanted, &holder_row(replicas, members));
            if members != 15 {
                continue;
            }
            for format in [Format::Raw, Format::Protobuf] {
                let rows = Rows { wanted, format, replicas };
                stage.writes_here(rows);
                stage.passed_on(rows);
            }
            for format in [Format::Raw, Format::Protobuf] {
                stage.batches(Rows { wanted, format, replicas });
            }
            if replicas == 3 {
                stage.look_ups(wanted);
            }
        }
    }
    let others: String = (1..Networks::COUNT_MAX).map(|host| format!("192.0.2.{host},")).collect();
    let allowed = format!("{others}{}", Place::Client(0).address().ip());
    Stage::new(SIZES[0], REPLICAS[0], &allowed).reads_here(wanted, &listed_row());
}

/// Names of rows.
#[derive(Clone, Copy)]
struct Rows<'a> {
    wanted: Wanted<'a>,
    format: Format,
    replicas: usize,
}

impl<'a> Rows<'a> {
    fn of(self, what: &str) -> Row<'a> {
        let name = format!("node {} {what}, N={}, 15 members", name_of(self.format), self.replicas);
        Some((self.wanted, name))
    }
}

/// The row under which something is counted, if it is.
pub type Row<'a> = Option<(Wanted<'a>, String)>;

/// A cluster at rest, whose nodes are handed datagrams.
struct Stage {
    nodes: Vec<Arc<Node>>,
    outboxes: Vec<Outbox>,
    now: Instant,
    requests: usize,
}

/// A datagram on its way to a node.
struct ClientDatagram {
    from: SocketAddr,
    to: usize,
    bytes: Vec<u8>,
}

/// What a node has sent.
#[derive(Default)]
struct Sent {
    datagrams: Vec<ClientDatagram>,
    /// Replies to clients.
    replies: usize,
}

impl Stage {
    fn new(members: usize, replicas: usize, allow_clients: &str) -> Self {
        let flag = |name: &str| match name {
            "partitions-log2" => Some(PARTITIONS_LOG2.to_owned()),
            "replicas" => Some(replicas.to_string()),
            "allow-clients" => Some(allow_clients.to_owned()),
            // No controller beats here while time goes on, and members hear from each other only what is counted.
            "fence-after-ms" | "suspect-after-ms" => Some("60000".to_owned()),
            _ => None,
        };
        let config = Config::load(None, |_| None, flag).expect("the settings are allowed");
        let plan = || Plan { config: config.clone(), skew_nanos: 0, bugs: Bugs::default(), is_mixed: false };
        let mut world = World::new(1, (0..members).map(|_| plan()).collect(), members, quiet());
        (0..members).for_each(|node| world.start(node));
        world.run_for(SETTLE);
        let mut nodes = Vec::new();
        let mut outboxes = Vec::new();
        for host in &world.hosts {
            let report = host.report().expect("it runs");
            assert_eq!(report.members_alive, members, "all are there");
            assert!(!report.catching_up && report.unsettled == 0, "the cluster is at rest: {report:?}");
            let process = host.process.as_ref().expect("it runs");
            nodes.push(Arc::clone(&process.node));
            outboxes.push(Outbox::new(process.metrics.sheet()));
        }
        Self { nodes, outboxes, now: world.now, requests: 0 }
    }

    /// Hands letters to one node; the row counts that as something done so many times.
    fn deliver(&mut self, node: usize, datagrams: &[ClientDatagram], times: usize, row: &Row<'_>) -> Sent {
        let Self { nodes, outboxes, now, .. } = self;
        let (handler, outbox) = (&nodes[node], &mut outboxes[node]);
        outbox.clear();
        let mut work = || {
            for datagram in datagrams {
                *now = *now + BETWEEN;
                let ClientDatagram { from, ref bytes, .. } = *datagram;
                let datagram = Datagram { from, to: OwnAddress::default(), received_at: *now, bytes };
                handler.handle(*now, &datagram, outbox);
            }
            handler.seal(outbox);
            outbox.set_bundling(Bundling::Off);
            outbox.end_requests(*now);
        };
        match row {
            Some((wanted, row)) => wanted.count(row, times, work),
            None => work(),
        }
        self.sent_by(node)
    }

    /// Has all nodes but the first work off what is due.
    fn tick_others(&mut self) -> Vec<ClientDatagram> {
        self.now = self.now + TOLD_AFTER;
        let nodes = 1..self.nodes.len();
        let tick = |node: usize| {
            self.outboxes[node].clear();
            self.nodes[node].tick(self.now, &mut self.outboxes[node]);
            self.sent_by(node).datagrams
        };
        nodes.flat_map(tick).collect()
    }

    /// What a node's outbox has.
    fn sent_by(&self, node: usize) -> Sent {
        let outbox = &self.outboxes[node];
        let mut sent = Sent::default();
        for send in outbox.sends() {
            match send.address().and_then(Place::of) {
                Some(Place::Node(to)) => {
                    let (from, bytes) = (Place::Node(node).address(), outbox.bytes(send).to_vec());
                    sent.datagrams.push(ClientDatagram { from, to, bytes });
                }
                _ => sent.replies += 1,
            }
        }
        sent
    }

    /// Hands each letter to the node that it is for, node by node.
    fn deliver_all(&mut self, datagrams: Vec<ClientDatagram>, row: &Row<'_>) -> Sent {
        let mut all = Sent::default();
        for (node, datagrams) in by_node(datagrams) {
            let sent = self.deliver(node, &datagrams, datagrams.len(), row);
            all.datagrams.extend(sent.datagrams);
            all.replies += sent.replies;
        }
        all
    }

    /// Requests of a client to a node, one for each key: PUTs of a value, or GETs.
    fn ask(
        &mut self,
        node: usize,
        format: Format,
        keys: &[Key],
        value: Option<&[u8]>,
    ) -> Vec<ClientDatagram> {
        let mut client = Place::Client(0).address();
        client.set_port(5_000);
        let datagram = |key: &Key| {
            self.requests += 1;
            let operation = match value {
                Some(bytes) => Operation::Put { key: *key, value: Value { bytes, version: 0 } },
                None => Operation::Get { key: *key },
            };
            let mut bytes = Vec::new();
            let request = Request { format, id: id_of(self.requests), operation };
            wire::encode_request(&request, &mut bytes);
            ClientDatagram { from: client, to: node, bytes }
        };
        keys.iter().map(datagram).collect()
    }

    /// So many requests' keys, of a few whose replicas (by the number of their node) are as wanted.
    fn keys(&self, count: usize, is_wanted: impl Fn(&[usize]) -> bool) -> Vec<Key> {
        let view = self.nodes[0].view();
        let number = |member: &u16| match Place::of(view.member(*member).address) {
            Some(Place::Node(number)) => number,
            _ => unreachable!("members are nodes"),
        };
        let is_wanted = |key: &Key| {
            let replicas = view.replicas_of(view.partition_of(key.as_bytes()));
            is_wanted(&replicas.iter().map(number).collect::<Vec<usize>>())
        };
        let few: Vec<Key> = (0..KEYS_TRIED).map(key_of).filter(is_wanted).take(KEYS).collect();
        assert_eq!(few.len(), KEYS, "the cluster is small enough that there are such keys");
        few.into_iter().cycle().take(count).collect()
    }

    /// PUTs to node 0, which coordinates them, with all that follows.
    fn write(&mut self, format: Format, keys: &[Key], rows: Option<Rows<'_>>) {
        let row = |what: &str| rows.and_then(|rows| rows.of(what));
        let request = row("PUT at its coordinator: the request");
        let replica = row("PUT at a replica");
        let words = row("PUT at its coordinator: the replicas' words");
        for keys in keys.chunks(IN_PROGRESS) {
            let asked = self.ask(0, format, keys, Some(&[0x61; VALUE_BYTES]));
            let writes = self.deliver(0, &asked, keys.len(), &request);
            let (mut replies, mut on_their_way) = (writes.replies, writes.datagrams);
            while !on_their_way.is_empty() {
                let stored = self.deliver_all(on_their_way, &replica);
                replies += stored.replies;
                on_their_way = stored.datagrams;
            }
            let told: Vec<ClientDatagram> =
                self.tick_others().into_iter().filter(|datagram| datagram.to == 0).collect();
            if !told.is_empty() {
                replies += self.deliver(0, &told, keys.len(), &words).replies;
            }
            assert_eq!(replies, keys.len(), "each PUT is answered once");
        }
    }

    /// GETs to node 1, which asks a replica.
    fn read(&mut self, format: Format, keys: &[Key], rows: Option<Rows<'_>>) {
        let row = |what: &str| rows.and_then(|rows| rows.of(what));
        let (request, replica) = (row("GET at an outsider: the request"), row("GET at a replica"));
        let word = row("GET at an outsider: the replica's word");
        for keys in keys.chunks(IN_PROGRESS) {
            let asked = self.ask(1, format, keys, None);
            let questions = self.deliver(1, &asked, keys.len(), &request);
            let answers = self.deliver_all(questions.datagrams, &replica);
            self.deliver(1, &answers.datagrams, keys.len(), &word);
            assert_eq!(answers.replies, keys.len(), "each GET is answered once, by the replica");
        }
    }

    /// Reads at a node that holds the key.
    fn reads_here(&mut self, wanted: Wanted<'_>, row: &str) {
        let format = Format::Raw;
        let keys = self.keys(WARM_UP, |replicas| replicas[0] == 0);
        self.write(format, &keys, None);
        let asked = self.ask(0, format, &keys, None);
        self.deliver(0, &asked, 0, &None);
        let asked = self.ask(0, format, &keys[..TIMES], None);
        let sent = self.deliver(0, &asked, TIMES, &Some((wanted, row.to_owned())));
        assert_eq!((sent.replies, sent.datagrams.len()), (TIMES, 0), "the holder answers by itself");
    }

    fn writes_here(&mut self, rows: Rows<'_>) {
        let keys = self.keys(WARM_UP, |replicas| replicas[0] == 0);
        self.write(rows.format, &keys, None);
        self.write(rows.format, &keys[..TIMES], Some(rows));
    }

    /// Requests to a node that holds nothing of the key: it asks another, or passes the request on.
    fn passed_on(&mut self, rows: Rows<'_>) {
        let keys = self.keys(TIMES, |replicas| replicas[0] == 0 && !replicas.contains(&1));
        self.write(rows.format, &keys, None);
        self.read(rows.format, &keys, None);
        self.read(rows.format, &keys, Some(rows));
        for row in [None, rows.of("PUT at an outsider")] {
            let asked = self.ask(1, rows.format, &keys, Some(&[0x62; VALUE_BYTES]));
            let forwarded = self.deliver(1, &asked, TIMES, &row);
            assert_eq!((forwarded.replies, forwarded.datagrams.len()), (0, TIMES), "all go on");
        }
    }

    /// Full batches with session IDs, sent to the coordinator of their keys. Rows count per operation and node.
    fn batches(&mut self, rows: Rows<'_>) {
        let keys = self.keys(REQUESTS_MAX, |replicas| replicas[0] == 0);
        let value = Value { bytes: &[0x61; VALUE_BYTES], version: 0 };
        let grouped_before = self.nodes[0].metrics().total(Metric::GroupedRequests);
        for done in (0..WARM_UP + TIMES).step_by(REQUESTS_MAX) {
            let row = |what: &str| rows.of(what).filter(|_| WARM_UP <= done);
            let puts = self.batch(rows.format, keys.iter().map(|key| Operation::Put { key: *key, value }));
            let sent =
                self.deliver(0, &[puts], keys.len(), &row("batched PUT at its coordinator: the request"));
            let (mut replies, mut responses) = (sent.replies, Vec::new());
            for (to, frames) in by_node(sent.datagrams) {
                let view = self.nodes[to].view();
                let writes = keys
                    .iter()
                    .filter(|key| view.is_replica_of(view.partition_of(key.as_bytes()), view.me()))
                    .count();
                responses
                    .extend(self.deliver(to, &frames, writes, &row("batched PUT at a replica")).datagrams);
            }
            if !responses.is_empty() {
                replies += self
                    .deliver(0, &responses, keys.len(), &row("batched PUT at its coordinator: the responses"))
                    .replies;
            }
            let gets = self.batch(rows.format, keys.iter().map(|key| Operation::Get { key: *key }));
            replies += self.deliver(0, &[gets], keys.len(), &row("batched GET")).replies;
            assert_eq!(replies, 2, "each batch is answered once");
        }
        let grouped = self.nodes[0].metrics().total(Metric::GroupedRequests) - grouped_before;
        assert_eq!(grouped as usize, 2 * (WARM_UP + TIMES), "no request leaves its batch");
    }

    fn batch<'a>(
        &mut self,
        format: Format,
        operations: impl Iterator<Item = Operation<'a>>,
    ) -> ClientDatagram {
        let (mut batch, mut bytes) = (Batch::default(), Vec::new());
        for (lag, operation) in (0..).zip(operations) {
            self.requests += 1;
            let id = SessionId { session: NOT_PROTOBUF, sequence: self.requests as u32, lag }.encode();
            wire::encode_request(&Request { format, id, operation }, &mut bytes);
            assert!(batch.push(&bytes));
            bytes.clear();
        }
        batch.encode(format, id_of(self.requests), &mut bytes);
        ClientDatagram { from: SocketAddr::new(Place::Client(0).address().ip(), 5_000), to: 0, bytes }
    }

    fn look_ups(&self, wanted: Wanted<'_>) {
        let view = self.nodes[0].view();
        let keys: Vec<Key> = (0..TIMES).map(key_of).collect();
        wanted.count("look up a preference list", TIMES, || {
            for key in &keys {
                black_box(view.replicas_of(view.partition_of(black_box(key).as_bytes())));
            }
        });
        wanted.count("look up who answers now", TIMES, || {
            for key in &keys {
                let partition = view.partition_of(black_box(key).as_bytes());
                black_box(view.holders(partition, self.now, SUSPECT_AFTER));
            }
        });
    }
}

fn by_node(datagrams: Vec<ClientDatagram>) -> BTreeMap<usize, Vec<ClientDatagram>> {
    let mut by_node = BTreeMap::<_, Vec<_>>::new();
    datagrams.into_iter().for_each(|datagram| by_node.entry(datagram.to).or_default().push(datagram));
    by_node
}
