//! What members tell each other when one of them stops making progress. A healthy cluster sends none of it.

use serde::{Deserialize, Serialize};

/// Why a running node cannot do all its work. It is encoded with `postcard`: variants can only be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Impairment {
    /// A write or an fsync hangs, or they are far slower than on the other members.
    DiskStalled,
    /// The log cannot be written at all.
    ReadOnly,
    /// Datagrams pass between it and other members, but TCP does not.
    ReplicationStalled,
    /// Stored data has failed its checksum.
    Damaged,
    /// It began with an empty directory, and a strict cluster that it has not joined lists it.
    OlderCluster,
}

impl Impairment {
    /// All causes.
    pub const ALL: [Self; 5] =
        [Self::DiskStalled, Self::ReadOnly, Self::ReplicationStalled, Self::Damaged, Self::OlderCluster];

    /// Its stable name in metrics and statistics.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::DiskStalled => "disk-stalled",
            Self::ReadOnly => "read-only",
            Self::ReplicationStalled => "replication-stalled",
            Self::Damaged => "damaged",
            Self::OlderCluster => "older-cluster",
        }
    }

    /// What operators read about the node.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::DiskStalled => "its disk is stalled: a write or fsync takes too long",
            Self::ReadOnly => "its disk is read-only",
            Self::ReplicationStalled => "replication is stalled: TCP to or from other members does not pass",
            Self::Damaged => "its stored data is damaged and is being repaired",
            Self::OlderCluster => {
                "an older cluster lists this node; restart it with an empty directory and seeds of that cluster, \
                 or run `violet-client forget` there and restart it"
            }
        }
    }
}

/// A member's own measurements.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressReport {
    /// The impairment that the member has detected in itself, if any.
    pub impairment: Option<Impairment>,
    /// The latency of its disk; `None` without a recent measurement.
    pub disk_ms: Option<u32>,
    /// The members that have not answered its TCP probes, and for how many milliseconds.
    pub unanswered: Vec<(u64, u32)>,
}

/// What the sender of a query wants the receiver to measure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probes {
    /// Whether to measure an fsync.
    pub disk: bool,
    /// Whether to try a TCP request to the sender.
    pub link: bool,
}
