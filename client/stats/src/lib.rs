//! What a Violet node reports as JSON: its [`Stats`], and its replies to [watchers](watch). Nodes and readers share these types.
//!
//! A reader may face an older or newer node, or another server. So unknown fields are ignored, and absent ones take their
//! default. A malformed section counts as absent, and a malformed list entry is skipped. A field is an `Option` if it can be
//! null, or if a reader must tell absent from zero. Fields are declared in the alphabetical order of their keys, which is how
//! users see them.
//!
//! Release builds do not optimise this crate. Its `parse` functions are not generic, so the deserializers are compiled once.
//! A node calls `serde_json` itself, so that its serializers are optimised.
//!
//! Texts come from the network. Escape them before display.

mod access;
mod lenient;
mod resources;
mod strict;
pub mod watch;

pub use access::{Access, AccessKeyUsage, Certificate};
pub use resources::{Disk, Memory, Process};
pub use strict::{Backups, Strict, Voter};

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Totals since the node's start, by the keys that docs/reference/metrics.md describes.
pub type Counters = BTreeMap<String, u64>;

/// How [`Stats::no_majority`] begins on a new node that reaches too few of its seeds.
pub const NO_SEEDS: &str = "no answer from the seeds";

/// The reply to STATS, and the body of `/stats`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stats {
    /// The absent members that alone may have the newest items of some partitions. It refuses those items.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub absent_members: Option<String>,
    /// Its access settings and keys.
    #[serde(deserialize_with = "lenient::section")]
    pub access: Option<Access>,
    /// The address under which the members know it, and under which it accepts bulk connections.
    #[serde(deserialize_with = "lenient::section")]
    pub address: Option<SocketAddr>,
    /// It is ejected, and defers to the other replicas.
    pub aside: bool,
    /// The absent members that keep its sync from ending.
    pub awaited: Option<String>,
    /// It is fenced or ejected, and so forwards requests.
    pub catching_up: bool,
    /// How its clock compares with the others.
    #[serde(deserialize_with = "lenient::section")]
    pub clock: Option<Clock>,
    /// The counters outside the ledger; null if the report would not fit a datagram.
    #[serde(deserialize_with = "lenient::section")]
    pub counters: Option<Counters>,
    /// The number of its cut links, of which `cut_links` lists the first few.
    pub cut_link_count: u64,
    /// Its links over which UDP does not pass.
    #[serde(deserialize_with = "lenient::list")]
    pub cut_links: Vec<CutLink>,
    /// Its log; null without one.
    #[serde(deserialize_with = "lenient::section")]
    pub disk: Option<Disk>,
    /// As many of the members that it has marked down as fit.
    #[serde(deserialize_with = "lenient::list")]
    pub down: Vec<DownMember>,
    /// As many of its recent events as fit, the newest first.
    #[serde(deserialize_with = "lenient::list")]
    pub events: Vec<Event>,
    /// The settings, as `name=value`, that it has fallen back to.
    #[serde(deserialize_with = "lenient::list")]
    pub fallbacks: Vec<String>,
    /// Its member ID, in hexadecimal.
    pub id: String,
    /// Why it cannot do all its work.
    #[serde(deserialize_with = "lenient::section")]
    pub impairment: Option<Impairment>,
    /// Its latency histograms; null if the report would not fit a datagram.
    #[serde(deserialize_with = "lenient::section")]
    pub latencies_log2_ns: Option<Latencies>,
    /// It is handing off its data.
    pub leaving: Option<bool>,
    /// What became of its client requests.
    #[serde(deserialize_with = "lenient::section")]
    pub ledger: Option<Ledger>,
    /// Some of its links, the saturated and the slowest first.
    #[serde(deserialize_with = "lenient::list")]
    pub links: Vec<Link>,
    /// Its listener is saturated while workers are idle.
    pub listener_bottleneck: bool,
    /// The members that it considers alive, itself included.
    pub members_alive: u64,
    /// The members that it knows, in any state.
    pub members_known: u64,
    /// Its memory and what fills it.
    #[serde(deserialize_with = "lenient::section")]
    pub memory: Memory,
    /// What kind of store it is.
    #[serde(deserialize_with = "lenient::section")]
    pub mode: Option<Mode>,
    /// Why it refuses all items.
    pub no_majority: Option<String>,
    /// The operations that wait for other members.
    #[serde(deserialize_with = "lenient::section")]
    pub operations: Operations,
    /// The frames from members that it has dropped, by reason.
    #[serde(deserialize_with = "lenient::section")]
    pub peer_lost: Counters,
    /// Its share of the partitions.
    #[serde(deserialize_with = "lenient::section")]
    pub placement: Option<Placement>,
    /// Its process; absent from a simulated node.
    #[serde(deserialize_with = "lenient::section", skip_serializing_if = "Option::is_none")]
    pub process: Option<Process>,
    /// It lacks receipts for an absent member.
    pub receipts_missing: bool,
    /// The work that remains until all copies are in place.
    #[serde(deserialize_with = "lenient::section")]
    pub repair: Repair,
    /// Dead members that stay in the layout, because their copies would not fit.
    pub retained_members: u64,
    /// Set while it sheds load for longer than a burst.
    #[serde(deserialize_with = "lenient::section")]
    pub shedding: Option<Shedding>,
    /// Its site; empty for none.
    #[serde(deserialize_with = "lenient::section")]
    pub site: String,
    /// It waits outside the layout, because it lacks disk space.
    pub standby: bool,
    /// The state of strict mode; null in the default mode.
    #[serde(deserialize_with = "lenient::section")]
    pub strict: Option<Strict>,
    /// The first few members that answer over UDP but not over TCP.
    #[serde(deserialize_with = "lenient::list")]
    pub tcp_unreachable: Vec<SocketAddr>,
    /// Its oldest write that waits for another member.
    #[serde(deserialize_with = "lenient::section")]
    pub unconfirmed_write: Option<UnconfirmedWrite>,
    /// The links whose RTT it has yet to measure.
    pub unmeasured_links: u64,
    /// Why it is not ready.
    pub unready: Option<String>,
    /// Its release.
    pub version: Option<String>,
    /// It has distant members, and its kernel restarts TCP slow start on idle connections.
    pub wan_slow_start: bool,
    /// A member that a wipeout has reached without the others.
    #[serde(deserialize_with = "lenient::section")]
    pub wiped_replica: Option<SocketAddr>,
}

impl Stats {
    /// `None` unless the text is a JSON object whose plain fields have their types.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// One of the `counters`, if it is reported.
    #[must_use]
    pub fn counter(&self, name: &str) -> Option<u64> {
        self.counters.as_ref()?.get(name).copied()
    }

    /// The total of GET, PUT and REMOVE requests, which excludes monitoring requests.
    #[must_use]
    pub fn requests(&self) -> u64 {
        let counts = ["requests_get", "requests_put", "requests_remove"].map(|name| self.counter(name));
        counts.into_iter().flatten().fold(0, u64::saturating_add)
    }

    /// Whether the node has caught up, and knows of no pending repair or rebalancing.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        !self.catching_up && self.repair.unsettled == Some(0)
    }
}

/// How a node's clock compares with those of the other members.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Clock {
    /// How far the time by which items expire is ahead of the median clock.
    pub cluster_time_ahead_ms: i64,
    /// The distance of its clock from the median.
    pub offset_ms: i64,
    /// Whether that is within `max-clock-offset-ms`.
    pub within_limit: bool,
}

/// A link over which UDP does not pass.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CutLink {
    /// The other end.
    pub member: SocketAddr,
    /// The member that carries its frames, if there is one.
    pub relay: Option<SocketAddr>,
}

/// A member that is marked down.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DownMember {
    /// Its address, which may have passed to another member.
    pub address: SocketAddr,
    /// Its member ID, in hexadecimal.
    #[serde(default)]
    pub id: String,
    /// It has completed a planned leave.
    #[serde(default)]
    pub left: bool,
    /// For how long it has been down; null if it was never seen.
    pub seconds: Option<u64>,
    /// Its site; absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
}

/// An event that a node has logged.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Its stable name.
    pub event: String,
    /// The name of its severity.
    pub level: String,
    /// The log message.
    pub text: String,
    /// When it happened, by the node's clock.
    pub unix_ms: u64,
}

/// Why a node cannot do all its work.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Impairment {
    /// A stable name, such as `disk-stalled`.
    pub cause: String,
    /// The description for operators.
    pub text: String,
}

/// Histograms in which element `i` counts the samples that took 2^i to 2^(i+1) ns. Trailing zeros are omitted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Latencies {
    /// Writes, until their commit.
    pub commit: Vec<u64>,
    /// Fsyncs of the log.
    pub fsync: Vec<u64>,
    /// Reads, in the node that received the request.
    pub get: Vec<u64>,
    /// Reads that waited for another member.
    pub remote_read: Vec<u64>,
}

/// Every request that has entered a node is settled, lost or in progress.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    /// The requests that arrived.
    pub entered: Counters,
    /// The requests that await an answer, including this STATS request.
    pub in_progress: u64,
    /// The requests that were dropped, shed or refused, by reason.
    pub lost: Counters,
    /// The requests that were answered or passed on.
    pub settled: Counters,
}

/// A node's link to another member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Link {
    /// Its measured throughput while it was busy.
    pub bytes_per_s: Option<u64>,
    /// The other end.
    pub member: SocketAddr,
    /// What waits to be sent.
    #[serde(default)]
    pub queued_bytes: u64,
    /// The round-trip time.
    #[serde(default)]
    pub rtt_us: u64,
    /// For how long it has been saturated, if it is.
    pub saturated_ms: Option<u64>,
}

/// The settings that say what kind of store a node is. Texts are the settings' values.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mode {
    /// The wanted copies of a segment on backups.
    pub backups: u64,
    /// `available` or `strict`.
    pub consistency: String,
    /// `buffered` or `sync`, or `none` without a data directory.
    pub durability: String,
    /// The wanted copies of a key in memory.
    pub replicas: u64,
    /// `memory` or `disk`.
    pub values: String,
    /// `refuse` or `evict`.
    pub when_full: String,
}

impl Mode {
    /// Whether it has `consistency=strict`.
    #[must_use]
    pub fn is_strict(&self) -> bool {
        self.consistency == "strict"
    }
}

/// The operations of a node that wait for other members.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Operations {
    /// The number of reads.
    pub reads: u64,
    /// The number of writes.
    pub writes: u64,
}

/// A node's share of the partitions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// The partitions of which it is a replica.
    pub owned: u64,
    /// The number of all partitions.
    pub partitions: u64,
    /// The replicas that each partition has now.
    pub replicas: u64,
}

/// The work that remains until all copies are in place.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Repair {
    /// The members that had this node's orphaned partitions.
    pub absent_replicas: Option<String>,
    /// On this node: partitions that are syncing.
    pub filling_partitions: u64,
    /// On this node: copies that lack records of another member.
    pub incomplete_partitions: Option<u64>,
    /// The hash of the layout, in hexadecimal.
    pub layout: String,
    /// No change of the layout is in progress.
    pub layout_settled: bool,
    /// In the cluster: partitions whose replicas all failed at once and have not returned.
    pub orphaned_partitions: Option<u64>,
    /// On this node: pulls that are pending.
    pub pulls: u64,
    /// On this node: partitions that are stored but not assigned to it.
    pub stray_partitions: u64,
    /// In the cluster: partitions with too few complete, reachable copies.
    pub under_replicated_partitions: Option<u64>,
    /// Repair is complete when this is 0 on every node.
    pub unsettled: Option<u64>,
}

/// Sustained load shedding. It carries its own description, so that a newer node can add reasons.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Shedding {
    /// The counter of the main reason, such as `shed_disk`.
    pub reason: String,
    /// For how long it has lasted.
    pub seconds: u64,
    /// The explanation for operators.
    pub text: String,
}

/// A write that waits for another member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UnconfirmedWrite {
    /// For how long it has waited.
    pub age_ms: u64,
    /// The member that it waits for.
    pub member: SocketAddr,
}

#[cfg(test)]
mod tests;
