//! The rows of the benchmark: what each measures and the figure it must reach.

use anyhow::{Result, bail};
use serde::Serialize;
use violet_client::Format;

pub use crate::servers::client_loads::CLIENTS;
use crate::servers::client_loads::{ClientLoad, Interface};
use violet_measure::bench::BenchArguments;
use violet_measure::bench::pipelined::Change;
use violet_measure::load::IdKind;
use violet_measure::workload::KeyOrder;

/// The skew of the storage rows.
pub const ZIPF: KeyOrder = KeyOrder::Zipf { theta: 0.99 };
/// Selects every row with a [`Storage`] method.
const STORAGE: &str = "storage";
/// Selects every row with a [`Scale`] method.
const SCALE: &str = "scale";
/// Selects every row with a [`Course`] method.
const COURSE: &str = "course";
/// Selects every row with a [`Steady`] method.
const STEADY: &str = "steady";
/// Selects every row with a [`ClientLoad`], and [`OTHER_CLIENT_ROWS`].
const CLIENT_ROWS: &str = "clients";
const OTHER_CLIENT_ROWS: [&str; 3] = ["n1-d64", "n15-d64-mtu", "strict-batched"];
/// The groups of plain `bench` and of `bench --cluster`.
const NODE: &str = "node";
const CLUSTER: &str = "cluster";
/// Further groups, each with its rows.
const GROUPS: [(&str, &str); 10] = [
    (
        NODE,
        "unloaded bursts-8 bursts-100 bursts-1k bursts-10k mostly-get n1-d16 n1-d64 n1-d1-c256 overload-raw overload-protobuf get-4k",
    ),
    (CLUSTER, "n15-d1 n15-d1-c64 r64-n15 strict-etcd"),
    ("saturation", "bursts-8 bursts-100 bursts-1k bursts-10k"),
    ("small-window", "bursts-1k bursts-10k"),
    ("plain-client", "n1-d1-c256"),
    ("open-loop", "sustained-course"),
    ("overload", "overload-raw overload-protobuf"),
    ("batches", "n1-d16 n1-d64"),
    ("calls", "calls-n3 calls-n6 calls-n15 read-calls-n3 read-calls-n6 read-calls-n15"),
    ("disk", "puts-100 puts-1k log-100 log-1k"),
];

/// The target for a row's median.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    AtLeast(f64),
    AtMost(f64),
    /// Also requires that no write was refused or lost.
    LosslessAtLeast(f64),
}

/// A closed-loop comparison with the peers.
#[derive(Clone, Copy, Debug)]
pub struct Comparison {
    pub nodes: usize,
    pub clients: usize,
    pub depth: usize,
    /// Runs in a network namespace with this MTU.
    pub mtu: Option<u16>,
    /// Only writes, which every server fsyncs before it replies.
    pub is_sync: bool,
    /// The bare UDP echo takes turns too. It needs one node and depth 1.
    pub has_echo: bool,
}

/// How a row is measured.
#[derive(Clone, Copy, Debug)]
pub enum Method {
    LoadCommand,
    /// Unbatched writes at this offered rate per second.
    SustainedOpen(f64),
    SustainedBatches(IdKind),
    Compare(Comparison),
    Overload(Format),
    Memory,
    Storage(Storage),
    Strict(Strict),
    Steady(Steady),
    Clients(ClientLoad, Baseline),
    /// A large-cluster row, with its node count.
    Scale(usize, Scale),
    Course(Course),
    Bulk(Bulk),
    Bursts(Bursts),
    /// One request at a time, with the client on the server's CPU.
    Unloaded,
}

/// One node under single requests in GSO bursts, against pipelines with as many in flight.
#[derive(Clone, Copy, Debug)]
pub struct Bursts {
    pub value_bytes: usize,
    pub get_percent: u32,
    /// All servers log their writes, and fsync them later.
    pub has_log: bool,
}

/// One pass over all keys, which is compared in keys per second.
#[derive(Clone, Copy, Debug)]
pub enum Bulk {
    /// The command line lists the keys of three nodes.
    Scan,
    /// A second node copies 100 MB in values of this length.
    Join(usize),
    /// A node reads as much from its files.
    Restart(usize),
}

/// A closed loop on the course's network.
#[derive(Clone, Copy, Debug)]
pub struct Course {
    pub clients: usize,
    pub loss: Loss,
}

impl Course {
    /// The heading of its samples' `quantity`, if they have one. Retries are the nodes' fault only if the clients lose nothing.
    pub fn quantity(self) -> Option<&'static str> {
        (self.loss == Loss::BetweenMembers).then_some("retries per 100 PUTs")
    }
}

/// The links that have the course's loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Nowhere,
    BetweenMembers,
    Everywhere,
}

/// What is measured with course clients on a large cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scale {
    Overload,
    Goodput,
    /// Kills the given number of nodes.
    Crash(usize),
    Pause,
    Start,
    Rate,
    Redis(Scheduling),
    /// As many Redis servers behind twemproxy, whose clients do not route either.
    ProxiedRedis,
    Design2015,
    Datagrams,
    IdleCpu,
    IdleBytes,
    Steadiness,
}

impl Scale {
    /// The heading of its samples' `quantity`, if they have one.
    pub fn quantity(self) -> Option<&'static str> {
        match self {
            Self::Overload
            | Self::Goodput
            | Self::Rate
            | Self::Redis(_)
            | Self::ProxiedRedis
            | Self::Design2015
            | Self::Steadiness => None,
            Self::Crash(_) | Self::Pause | Self::Start => Some("seconds"),
            Self::Datagrams => Some("packets per request"),
            Self::IdleCpu => Some("CPU µs per node and second"),
            Self::IdleBytes => Some("bytes per node and second"),
        }
    }
}

/// How both sides of a comparison share the cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheduling {
    Default,
    /// Each at its best: both share their addresses, Violet yields before it sleeps, and Redis runs under `SCHED_BATCH`.
    Tuned,
}

/// What a [`ClientLoad`] is compared with.
#[derive(Clone, Copy, Debug)]
pub enum Baseline {
    /// The faster of Redis and Valkey, with routed clients.
    Redis,
    /// The same, but with `MGET` also against native batches.
    RedisMultiGet,
    Memcached,
    /// Another cluster under this load.
    Violet(&'static ClientLoad),
}

/// A sustained load that must be served in every second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Steady {
    Increments,
    Expiring,
    StrictFull,
}

/// What `consistency=strict` is compared with.
#[derive(Clone, Copy, Debug)]
pub enum Strict {
    /// The default mode. Requests at depth 1 go to random nodes, and batches to their coordinators.
    Default { nodes: usize, clients: usize, depth: usize },
    /// A Redis master with two replicas and no log, against batches on three nodes.
    Redis,
    /// Three etcd members, against three nodes with `durability=sync`.
    Etcd,
}

/// How a row that depends on the disk is measured.
#[derive(Clone, Copy, Debug)]
pub enum Storage {
    GetRate,
    ColdLatency,
    SyncLatency,
    Amplification(KeyOrder),
    /// The peak RSS of a node with the given setting.
    PeakRss(&'static str),
}

impl Storage {
    /// The heading of its samples' `quantity`, if they have one.
    pub fn quantity(self) -> Option<&'static str> {
        match self {
            Self::GetRate => None,
            Self::ColdLatency | Self::SyncLatency => Some("p50, µs"),
            Self::Amplification(_) => Some("bytes written per byte PUT"),
            Self::PeakRss(_) => Some("peak RSS - memory-mib, MiB"),
        }
    }
}

/// One figure of the report.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Row {
    pub name: &'static str,
    pub what: &'static str,
    #[serde(skip)]
    pub method: Method,
    pub goal: Option<Goal>,
}

impl Row {
    fn group(&self) -> Option<&'static str> {
        match self.method {
            Method::Storage(_) => Some(STORAGE),
            Method::Steady(_) => Some(STEADY),
            Method::Scale(..) => Some(SCALE),
            Method::Course(_) => Some(COURSE),
            Method::Clients(..) => Some(CLIENT_ROWS),
            _ => OTHER_CLIENT_ROWS.contains(&self.name).then_some(CLIENT_ROWS),
        }
    }
}

const ONE_NODE_GETS: ClientLoad =
    ClientLoad { nodes: 1, interface: Interface::Memcached, ..ClientLoad::GETS };
const MULTI_GETS: ClientLoad = ClientLoad { interface: Interface::MultiGet, depth: 100, ..ClientLoad::GETS };
const CALLS: ClientLoad = ClientLoad { interface: Interface::Calls, ..ClientLoad::PLAIN };
const READ_CALLS: ClientLoad = ClientLoad { get_percent: 100, ..CALLS };
const SINGLE_SETS: ClientLoad =
    ClientLoad { keys: 10_000, get_percent: 0, clients: 64, depth: 1, ..ClientLoad::ITEMS };
const DURABLE_SETS: ClientLoad = ClientLoad { is_durable: true, ..SINGLE_SETS };
const BATCHED: Comparison =
    Comparison { nodes: 1, clients: CLIENTS, depth: 64, mtu: None, is_sync: false, has_echo: false };
const UNBATCHED: Comparison = Comparison { nodes: 15, depth: 1, ..BATCHED };
const ETHERNET: Comparison = Comparison { mtu: Some(1_500), ..BATCHED };

/// All rows, in the order in which they run.
pub const ROWS: &[Row] = &[
    Row {
        name: "load",
        what: "`load` with 64 writing clients: share refused or lost",
        method: Method::LoadCommand,
        goal: Some(Goal::AtMost(0.0)),
    },
    Row {
        name: "sustained-course",
        what: "course IDs, 500,000 unbatched writes/s offered: worst second / mean",
        method: Method::SustainedOpen(500_000.0),
        goal: Some(Goal::AtLeast(0.6)),
    },
    Row {
        name: "sustained-course-batched",
        what: "course IDs, writes at depth 64: worst second / mean",
        method: Method::SustainedBatches(IdKind::Course),
        goal: Some(Goal::AtLeast(0.6)),
    },
    Row {
        name: "sustained-session",
        what: "session IDs, writes at depth 64: mean / best second",
        method: Method::SustainedBatches(IdKind::Session),
        goal: Some(Goal::LosslessAtLeast(0.9)),
    },
    Row {
        name: "unloaded",
        what: "one node, one request at a time, on one CPU",
        method: Method::Unloaded,
        goal: None,
    },
    Row {
        name: "bursts-8",
        what: "one node, GSO bursts / pipelines, 8 B",
        method: Method::Bursts(Bursts { value_bytes: 8, get_percent: 50, has_log: false }),
        goal: None,
    },
    Row {
        name: "bursts-100",
        what: "one node, GSO bursts / pipelines, 100 B",
        method: Method::Bursts(Bursts { value_bytes: 100, get_percent: 50, has_log: false }),
        goal: None,
    },
    Row {
        name: "bursts-1k",
        what: "one node, GSO bursts / pipelines, 1,000 B",
        method: Method::Bursts(Bursts { value_bytes: 1_000, get_percent: 50, has_log: false }),
        goal: None,
    },
    Row {
        name: "bursts-10k",
        what: "one node, GSO bursts / pipelines, 10,000 B",
        method: Method::Bursts(Bursts { value_bytes: 10_000, get_percent: 50, has_log: false }),
        goal: None,
    },
    Row {
        name: "mostly-get",
        what: "the same with 100 B and 95% GETs",
        method: Method::Bursts(Bursts { value_bytes: 100, get_percent: 95, has_log: false }),
        goal: None,
    },
    Row {
        name: "puts-100",
        what: "the same with 100 B and only PUTs",
        method: Method::Bursts(Bursts { value_bytes: 100, get_percent: 0, has_log: false }),
        goal: None,
    },
    Row {
        name: "puts-1k",
        what: "the same with 1,000 B and only PUTs",
        method: Method::Bursts(Bursts { value_bytes: 1_000, get_percent: 0, has_log: false }),
        goal: None,
    },
    Row {
        name: "log-100",
        what: "puts-100 with --data and durability=buffered / appendfsync everysec",
        method: Method::Bursts(Bursts { value_bytes: 100, get_percent: 0, has_log: true }),
        goal: None,
    },
    Row {
        name: "log-1k",
        what: "puts-1k with those logs",
        method: Method::Bursts(Bursts { value_bytes: 1_000, get_percent: 0, has_log: true }),
        goal: None,
    },
    Row {
        name: "n1-d16",
        what: "one node, depth 16",
        method: Method::Compare(Comparison { depth: 16, ..BATCHED }),
        goal: Some(Goal::AtLeast(2.0)),
    },
    Row {
        name: "n1-d64",
        what: "one node, depth 64",
        method: Method::Compare(BATCHED),
        goal: Some(Goal::AtLeast(2.5)),
    },
    Row {
        name: "n1-d1-c256",
        what: "one node, single requests from 256 sockets, without GSO bursts",
        method: Method::Compare(Comparison { clients: 256, depth: 1, has_echo: true, ..BATCHED }),
        goal: None,
    },
    Row {
        name: "n3-d64",
        what: "3 nodes, depth 64, WAIT 2",
        method: Method::Compare(Comparison { nodes: 3, ..BATCHED }),
        goal: Some(Goal::AtLeast(2.0)),
    },
    Row {
        name: "n15-d64",
        what: "15 nodes, depth 64, WAIT 2",
        method: Method::Compare(Comparison { nodes: 15, ..BATCHED }),
        goal: Some(Goal::AtLeast(1.2)),
    },
    Row {
        name: "n15-d1",
        what: "15 nodes, unbatched, 16 routed clients, WAIT 2",
        method: Method::Compare(UNBATCHED),
        goal: Some(Goal::AtLeast(1.4)),
    },
    Row {
        name: "n15-d1-c64",
        what: "15 nodes, unbatched, 64 routed clients, WAIT 2",
        method: Method::Compare(Comparison { clients: 64, ..UNBATCHED }),
        goal: Some(Goal::AtLeast(1.4)),
    },
    Row {
        name: "sync-d16",
        what: "one node, durability=sync, 16 clients at depth 16",
        method: Method::Compare(Comparison { depth: 16, is_sync: true, ..BATCHED }),
        goal: Some(Goal::AtLeast(1.2)),
    },
    Row {
        name: "sync-d1",
        what: "one node, durability=sync, 256 unbatched clients",
        method: Method::Compare(Comparison { clients: 256, depth: 1, is_sync: true, ..BATCHED }),
        goal: Some(Goal::AtLeast(1.2)),
    },
    Row {
        name: "overload-raw",
        what: "goodput at 4 x saturation / peak, raw",
        method: Method::Overload(Format::Raw),
        goal: Some(Goal::AtLeast(0.95)),
    },
    Row {
        name: "overload-protobuf",
        what: "goodput at 4 x saturation / peak, protobuf",
        method: Method::Overload(Format::Protobuf),
        goal: Some(Goal::AtLeast(0.95)),
    },
    Row {
        name: "memory",
        what: "RSS growth per key, 500,000 keys",
        method: Method::Memory,
        goal: Some(Goal::AtMost(1.1)),
    },
    Row {
        name: "n1-d64-mtu",
        what: "one node, depth 64, MTU 1500",
        method: Method::Compare(ETHERNET),
        goal: None,
    },
    Row {
        name: "n3-d64-mtu",
        what: "3 nodes, depth 64, WAIT 2, MTU 1500",
        method: Method::Compare(Comparison { nodes: 3, ..ETHERNET }),
        goal: None,
    },
    Row {
        name: "n15-d64-mtu",
        what: "15 nodes, depth 64, WAIT 2, MTU 1500",
        method: Method::Compare(Comparison { nodes: 15, ..ETHERNET }),
        goal: Some(Goal::AtLeast(0.7)),
    },
    Row {
        name: "application",
        what: "3 nodes, MTU 1500, items of 100 B to 4 KB, zipf 0.99, 90% reads, 10% misses, depth 16",
        method: Method::Clients(ClientLoad::APPLICATION, Baseline::Redis),
        goal: Some(Goal::AtLeast(1.0)),
    },
    Row {
        name: "application-c64",
        what: "the application load with 64 clients",
        method: Method::Clients(ClientLoad { clients: 64, ..ClientLoad::APPLICATION }, Baseline::Redis),
        goal: Some(Goal::AtLeast(1.15)),
    },
    Row {
        name: "application-library",
        what: "the application load through the Rust client library",
        method: Method::Clients(
            ClientLoad { interface: Interface::Library, ..ClientLoad::APPLICATION },
            Baseline::Redis,
        ),
        goal: None,
    },
    Row {
        name: "application-memcached",
        what: "the application load on the memcached port",
        method: Method::Clients(
            ClientLoad { interface: Interface::Memcached, ..ClientLoad::APPLICATION },
            Baseline::Redis,
        ),
        goal: Some(Goal::AtLeast(0.7)),
    },
    Row {
        name: "memcached-sets-n3",
        what: "3 nodes, memcached sets at depth 64",
        method: Method::Clients(ClientLoad::MEMCACHED_SETS, Baseline::Redis),
        goal: Some(Goal::AtLeast(0.9)),
    },
    Row {
        name: "memcached-sets-n6",
        what: "6 nodes, memcached sets at depth 64",
        method: Method::Clients(ClientLoad { nodes: 6, ..ClientLoad::MEMCACHED_SETS }, Baseline::Redis),
        goal: Some(Goal::AtLeast(0.8)),
    },
    Row {
        name: "multi-get-n3",
        what: "3 nodes, memcached gets of 100 keys",
        method: Method::Clients(MULTI_GETS, Baseline::Redis),
        goal: None,
    },
    Row {
        name: "multi-get-n6",
        what: "6 nodes, memcached gets of 100 keys",
        method: Method::Clients(ClientLoad { nodes: 6, ..MULTI_GETS }, Baseline::Redis),
        goal: Some(Goal::AtLeast(0.6)),
    },
    Row {
        name: "routed-gets-n6",
        what: "6 nodes, routed native batches of 64 GETs / MGET of as many keys",
        method: Method::Clients(ClientLoad { nodes: 6, ..ClientLoad::GETS }, Baseline::RedisMultiGet),
        goal: None,
    },
    Row {
        name: "calls-n3",
        what: "3 nodes, calls of 64 unsorted keys through the Rust client, half reads, WAIT 2",
        method: Method::Clients(ClientLoad { nodes: 3, ..CALLS }, Baseline::Redis),
        goal: None,
    },
    Row {
        name: "calls-n6",
        what: "6 nodes, calls of 64 unsorted keys through the Rust client, half reads, WAIT 2",
        method: Method::Clients(ClientLoad { nodes: 6, ..CALLS }, Baseline::Redis),
        goal: None,
    },
    Row {
        name: "calls-n15",
        what: "15 nodes, calls of 64 unsorted keys through the Rust client, half reads, WAIT 2",
        method: Method::Clients(ClientLoad { nodes: 15, ..CALLS }, Baseline::Redis),
        goal: Some(Goal::AtLeast(0.6)),
    },
    Row {
        name: "read-calls-n3",
        what: "3 nodes, calls of 64 unsorted keys through the Rust client, only reads",
        method: Method::Clients(ClientLoad { nodes: 3, ..READ_CALLS }, Baseline::Redis),
        goal: None,
    },
    Row {
        name: "read-calls-n6",
        what: "6 nodes, calls of 64 unsorted keys through the Rust client, only reads",
        method: Method::Clients(ClientLoad { nodes: 6, ..READ_CALLS }, Baseline::Redis),
        goal: None,
    },
    Row {
        name: "read-calls-n15",
        what: "15 nodes, calls of 64 unsorted keys through the Rust client, only reads",
        method: Method::Clients(ClientLoad { nodes: 15, ..READ_CALLS }, Baseline::Redis),
        goal: Some(Goal::AtLeast(0.9)),
    },
    Row {
        name: "items",
        what: "3 nodes, depth 64: items with long names and TTLs / plain keys",
        method: Method::Clients(ClientLoad::ITEMS, Baseline::Violet(&ClientLoad::PLAIN)),
        goal: Some(Goal::AtLeast(0.7)),
    },
    Row {
        name: "items-redis",
        what: "3 nodes, depth 64: items with long names and TTLs, WAIT 2",
        method: Method::Clients(ClientLoad::ITEMS, Baseline::Redis),
        goal: None,
    },
    Row {
        name: "failed-add",
        what: "3 nodes, 64 clients: adds of recently written items, WAIT 2",
        method: Method::Clients(ClientLoad { change: Change::FailedAdd, ..SINGLE_SETS }, Baseline::Redis),
        goal: Some(Goal::AtLeast(0.85)),
    },
    Row {
        name: "counter",
        what: "3 nodes, 64 clients: increments, WAIT 2",
        method: Method::Clients(ClientLoad { change: Change::Increment, ..SINGLE_SETS }, Baseline::Redis),
        goal: None,
    },
    Row {
        name: "lock",
        what: "3 nodes, 64 clients: an add and then its delete, WAIT 2",
        method: Method::Clients(ClientLoad { change: Change::Lock, ..SINGLE_SETS }, Baseline::Redis),
        goal: None,
    },
    Row {
        name: "durable-c1",
        what: "3 nodes with --data, one client: sets / appendfsync always and WAITAOF 1 2",
        method: Method::Clients(ClientLoad { clients: 1, ..DURABLE_SETS }, Baseline::Redis),
        goal: Some(Goal::AtLeast(1.2)),
    },
    Row {
        name: "durable-c64",
        what: "the same with 64 clients",
        method: Method::Clients(DURABLE_SETS, Baseline::Redis),
        goal: Some(Goal::AtLeast(2.0)),
    },
    Row {
        name: "durable-d64",
        what: "the same with 16 clients at depth 64",
        method: Method::Clients(ClientLoad { clients: CLIENTS, depth: 64, ..DURABLE_SETS }, Baseline::Redis),
        goal: Some(Goal::AtLeast(2.0)),
    },
    Row {
        name: "unrouted",
        what: "3 nodes, depth 64: batches to random nodes / to their coordinators",
        method: Method::Clients(
            ClientLoad { interface: Interface::Unrouted, ..ClientLoad::PLAIN },
            Baseline::Violet(&ClientLoad::PLAIN),
        ),
        goal: Some(Goal::AtLeast(0.6)),
    },
    Row {
        name: "misses",
        what: "3 nodes, depth 64: GETs with 10% misses / all hits",
        method: Method::Clients(
            ClientLoad { miss_percent: 10, ..ClientLoad::GETS },
            Baseline::Violet(&ClientLoad::GETS),
        ),
        goal: Some(Goal::AtLeast(0.95)),
    },
    Row {
        name: "encrypted-clients",
        what: "3 nodes, depth 64: encrypting clients / plaintext clients",
        method: Method::Clients(
            ClientLoad { is_encrypted: true, ..ClientLoad::PLAIN },
            Baseline::Violet(&ClientLoad::PLAIN),
        ),
        goal: Some(Goal::AtLeast(0.75)),
    },
    Row {
        name: "full-cache",
        what: "one node, memcached sets into a full cache at depth 64",
        method: Method::Clients(ClientLoad::FULL_CACHE, Baseline::Memcached),
        goal: Some(Goal::AtLeast(0.8)),
    },
    Row {
        name: "expiring-sets",
        what: "one node, memcached sets with a 1 s TTL at depth 32",
        method: Method::Clients(ClientLoad::EXPIRING_SETS, Baseline::Memcached),
        goal: Some(Goal::AtLeast(0.8)),
    },
    Row {
        name: "get-4k",
        what: "one node, memcached gets of 4 KB at depth 16",
        method: Method::Clients(
            ClientLoad { keys: 10_000, value_bytes: 4_096, depth: 16, ..ONE_NODE_GETS },
            Baseline::Memcached,
        ),
        goal: Some(Goal::AtLeast(0.9)),
    },
    Row {
        name: "get-100k",
        what: "one node, memcached gets of 100 KB at depth 1",
        method: Method::Clients(
            ClientLoad { keys: 400, value_bytes: 100_000, depth: 1, ..ONE_NODE_GETS },
            Baseline::Memcached,
        ),
        goal: Some(Goal::AtLeast(0.9)),
    },
    Row {
        name: "cli-scan",
        what: "3 nodes, 200,000 items: violet-client scan / redis-cli --scan",
        method: Method::Bulk(Bulk::Scan),
        goal: Some(Goal::AtLeast(1.0)),
    },
    Row {
        name: "join-1k",
        what: "a second node copies 100 MB in values of 1,000 B / a replica's diskless sync",
        method: Method::Bulk(Bulk::Join(1_000)),
        goal: Some(Goal::AtLeast(0.6)),
    },
    Row {
        name: "join-100",
        what: "the same with values of 100 B",
        method: Method::Bulk(Bulk::Join(100)),
        goal: Some(Goal::AtLeast(0.8)),
    },
    Row {
        name: "restart-1k",
        what: "a node reads its log with 100 MB in values of 1,000 B / loading an RDB file",
        method: Method::Bulk(Bulk::Restart(1_000)),
        goal: None,
    },
    Row {
        name: "restart-100",
        what: "the same with values of 100 B",
        method: Method::Bulk(Bulk::Restart(100)),
        goal: None,
    },
    Row {
        name: "sync-p50",
        what: "durability=sync, one PUT in flight: (p50 - buffered p50) / bare write and fdatasync",
        method: Method::Storage(Storage::SyncLatency),
        goal: Some(Goal::AtMost(1.3)),
    },
    Row {
        name: "disk-get",
        what: "values=disk, durability=buffered, data 5 times RAM, zipf 0.99: GET/s / memcached with extstore",
        method: Method::Storage(Storage::GetRate),
        goal: Some(Goal::AtLeast(1.0)),
    },
    Row {
        name: "disk-cold-p50",
        what: "values=disk, durability=buffered, one GET in flight: (cold p50 - RAM p50) / bare read",
        method: Method::Storage(Storage::ColdLatency),
        goal: Some(Goal::AtMost(1.5)),
    },
    Row {
        name: "disk-writes-uniform",
        what: "values=disk, durability=buffered, uniform overwrites: write amplification",
        method: Method::Storage(Storage::Amplification(KeyOrder::Uniform)),
        goal: Some(Goal::AtMost(1.5)),
    },
    Row {
        name: "disk-writes-zipf",
        what: "values=disk, durability=buffered, zipf 0.99 overwrites: write amplification",
        method: Method::Storage(Storage::Amplification(ZIPF)),
        goal: Some(Goal::AtMost(2.1)),
    },
    Row {
        name: "rss-buffered",
        what: "durability=buffered, full and restarted: peak RSS - memory-mib, in MiB",
        method: Method::Storage(Storage::PeakRss("durability=buffered")),
        goal: Some(Goal::AtMost(8.0)),
    },
    Row {
        name: "rss-sync",
        what: "durability=sync, full and restarted: peak RSS - memory-mib, in MiB",
        method: Method::Storage(Storage::PeakRss("durability=sync")),
        goal: Some(Goal::AtMost(8.0)),
    },
    Row {
        name: "rss-disk",
        what: "values=disk, durability=buffered, full and restarted: peak RSS - memory-mib, in MiB",
        method: Method::Storage(Storage::PeakRss("values=disk")),
        goal: Some(Goal::AtMost(8.0)),
    },
    Row {
        name: "strict",
        what: "consistency=strict / default mode, both durability=buffered: 15 nodes, 64 unbatched clients of random nodes",
        method: Method::Strict(Strict::Default { nodes: 15, clients: 64, depth: 1 }),
        goal: Some(Goal::AtLeast(0.65)),
    },
    Row {
        name: "strict-n3",
        what: "consistency=strict / default mode, both durability=buffered: 3 nodes, 64 unbatched clients of random nodes",
        method: Method::Strict(Strict::Default { nodes: 3, clients: 64, depth: 1 }),
        goal: None,
    },
    Row {
        name: "strict-batched",
        what: "consistency=strict / default mode, both durability=buffered: 3 nodes, depth 64",
        method: Method::Strict(Strict::Default { nodes: 3, clients: CLIENTS, depth: 64 }),
        goal: Some(Goal::AtLeast(0.6)),
    },
    Row {
        name: "strict-redis",
        what: "3 nodes, consistency=strict, durability=buffered, depth 64 / Redis with WAIT 2",
        method: Method::Strict(Strict::Redis),
        goal: None,
    },
    Row {
        name: "strict-etcd",
        what: "3 nodes, consistency=strict, durability=sync, unbatched / 3 etcd members over gRPC",
        method: Method::Strict(Strict::Etcd),
        goal: Some(Goal::AtLeast(4.0)),
    },
    Row {
        name: "steady-incr",
        what: "3 nodes, memcached increments: worst second / mean",
        method: Method::Steady(Steady::Increments),
        goal: Some(Goal::AtLeast(0.6)),
    },
    Row {
        name: "steady-ttl",
        what: "one node, memcached sets with a 1 s TTL: worst second / mean",
        method: Method::Steady(Steady::Expiring),
        goal: Some(Goal::AtLeast(0.6)),
    },
    Row {
        name: "steady-strict-full",
        what: "3 strict nodes at 90% memory, durability=buffered, memcached overwrites: worst second / mean",
        method: Method::Steady(Steady::StrictFull),
        goal: Some(Goal::AtLeast(0.6)),
    },
    Row {
        name: "overload-n15",
        what: "15 nodes: replies within 600 ms at 4 x the peak load / peak",
        method: Method::Scale(15, Scale::Overload),
        goal: Some(Goal::AtLeast(0.9)),
    },
    Row {
        name: "goodput-n15",
        what: "15 nodes: replies within 600 ms over a whole flood / the peak, both per CPU second of the nodes",
        method: Method::Scale(15, Scale::Goodput),
        goal: Some(Goal::AtLeast(0.9)),
    },
    Row {
        name: "crash-n80",
        what: "5 of 80 nodes crash: seconds in which over 20% of the writes fail",
        method: Method::Scale(80, Scale::Crash(5)),
        goal: Some(Goal::AtMost(2.0)),
    },
    Row {
        name: "pause-n100",
        what: "100 nodes pause for 1 s: seconds in which over 20% of the writes fail",
        method: Method::Scale(100, Scale::Pause),
        goal: Some(Goal::AtMost(5.0)),
    },
    Row {
        name: "start-n150",
        what: "seconds until 150 nodes have started and stored 10,000 keys",
        method: Method::Scale(150, Scale::Start),
        goal: Some(Goal::AtMost(150.0)),
    },
    Row {
        name: "r64-n15",
        what: "15 nodes, 64 clients of random nodes / Redis Cluster with WAIT 2",
        method: Method::Scale(15, Scale::Redis(Scheduling::Default)),
        goal: Some(Goal::AtLeast(1.2)),
    },
    Row {
        name: "r64-n15-tuned",
        what: "r64-n15 with yield-before-sleep=on / Redis under SCHED_BATCH, both without ASLR",
        method: Method::Scale(15, Scale::Redis(Scheduling::Tuned)),
        goal: None,
    },
    Row {
        name: "r64-n15-proxied",
        what: "15 nodes, 64 clients of random nodes / 15 Redis servers behind twemproxy, without WAIT",
        method: Method::Scale(15, Scale::ProxiedRedis),
        goal: None,
    },
    Row {
        name: "design-2015",
        what: "15 nodes, 64 clients of random nodes: the settings of DESIGN=2015 / default settings",
        method: Method::Scale(15, Scale::Design2015),
        goal: None,
    },
    Row {
        name: "r64-n40",
        what: "40 nodes, 64 clients of random nodes: requests/s, or the ratio to --other",
        method: Method::Scale(40, Scale::Rate),
        goal: None,
    },
    Row {
        name: "r64-n99",
        what: "99 nodes, 64 clients of random nodes / Redis Cluster of 33 masters with WAIT 2",
        method: Method::Scale(99, Scale::Redis(Scheduling::Default)),
        goal: None,
    },
    Row {
        name: "r64-n99-tuned",
        what: "r64-n99 with yield-before-sleep=on / Redis under SCHED_BATCH, both without ASLR",
        method: Method::Scale(99, Scale::Redis(Scheduling::Tuned)),
        goal: None,
    },
    Row {
        name: "r64-n100",
        what: "100 nodes, 64 clients of random nodes: requests/s, or the ratio to --other",
        method: Method::Scale(100, Scale::Rate),
        goal: None,
    },
    Row {
        name: "datagrams-n100",
        what: "100 nodes, 64 clients of random nodes: packets per request",
        method: Method::Scale(100, Scale::Datagrams),
        goal: Some(Goal::AtMost(5.5)),
    },
    Row {
        name: "idle-cpu-n60",
        what: "60 idle nodes: CPU µs per node and second, or the ratio to --other",
        method: Method::Scale(60, Scale::IdleCpu),
        goal: None,
    },
    Row {
        name: "idle-bytes-n60",
        what: "60 idle nodes: bytes per node and second, or the ratio to --other",
        method: Method::Scale(60, Scale::IdleBytes),
        goal: None,
    },
    Row {
        name: "steady-n40",
        what: "40 nodes, 1,024 clients of random nodes: worst second / mean",
        method: Method::Scale(40, Scale::Steadiness),
        goal: Some(Goal::AtLeast(0.8)),
    },
    Row {
        name: "course-busy",
        what: "20 nodes, 5 ms delay, 512 clients of random nodes: requests/s, or the ratio to --other",
        method: Method::Course(Course { clients: 512, loss: Loss::Nowhere }),
        goal: None,
    },
    Row {
        name: "course-idle",
        what: "20 nodes, 5 ms delay, 16 clients of random nodes: requests/s, or the ratio to --other",
        method: Method::Course(Course { clients: 16, loss: Loss::Nowhere }),
        goal: None,
    },
    Row {
        name: "course-loss",
        what: "20 nodes, 5 ms delay, 2.5% loss, 512 clients of random nodes: requests/s, or the ratio to --other",
        method: Method::Course(Course { clients: 512, loss: Loss::Everywhere }),
        goal: None,
    },
    Row {
        name: "course-retries",
        what: "20 nodes, 5 ms delay, 2.5% loss between members, 32 clients: retries per 100 PUTs",
        method: Method::Course(Course { clients: 32, loss: Loss::BetweenMembers }),
        goal: Some(Goal::AtMost(0.2)),
    },
];

/// The rows that the arguments select.
pub fn select(arguments: &BenchArguments) -> Result<Vec<Row>> {
    let mut rows = match &arguments.only[..] {
        [] if arguments.goals => ROWS.to_vec(),
        [] => named(if arguments.cluster { CLUSTER } else { NODE })?,
        names => names.iter().map(|name| named(name)).collect::<Result<Vec<_>>>()?.concat(),
    };
    if let sizes @ [_, ..] = &arguments.value_bytes[..] {
        let size_of =
            |row: &Row| if let Method::Bursts(it) = row.method { Some(it.value_bytes) } else { None };
        if let Some(size) = sizes.iter().find(|size| !rows.iter().any(|row| size_of(row) == Some(**size))) {
            bail!("--value-bytes: no selected row sends bursts of {size} bytes; see --list");
        }
        rows.retain(|row| size_of(row).is_some_and(|size| sizes.contains(&size)));
    }
    Ok(rows)
}

/// The row or the group with this name.
pub fn named(name: &str) -> Result<Vec<Row>> {
    let listed = GROUPS.iter().find(|(group, _)| *group == name).map_or("", |(_, rows)| rows);
    let is_named = |row: &&Row| {
        row.name == name || row.group() == Some(name) || listed.split(' ').any(|it| it == row.name)
    };
    let rows = Vec::from_iter(ROWS.iter().filter(is_named).copied());
    if rows.is_empty() {
        let known = ROWS.iter().map(|row| row.name).chain(GROUPS.map(|(group, _)| group));
        bail!(
            "unknown row \"{name}\"; choose from {}, {CLIENT_ROWS}, {COURSE}, {SCALE}, {STEADY}, or {STORAGE}",
            Vec::from_iter(known).join(", ")
        );
    }
    Ok(rows)
}
