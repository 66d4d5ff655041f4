//! The state of `consistency=strict`, as one member reports it.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::Value;
use std::net::SocketAddr;
use violet_wire::bulk::MemberId;

/// One member's view of the layout register and the chains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Strict {
    /// Whether the layout lists the member's process, so that it may join chains.
    #[serde(rename = "active")]
    pub is_active: bool,
    /// Set with `backups`.
    pub backups: Option<Backups>,
    /// The number of the newest layout that it knows; 0 for none.
    pub epoch: u64,
    /// Reachable members that belong to another register.
    pub foreign_members: u64,
    /// The voter that proposes layout changes.
    #[serde(serialize_with = "write_optional_id", deserialize_with = "read_optional_id")]
    pub leader: Option<MemberId>,
    /// The unavailable partitions that need a recovery.
    #[serde(rename = "lost_partitions")]
    pub lost: u64,
    /// Whether it reaches a majority of the voters.
    #[serde(rename = "quorum")]
    pub has_quorum: bool,
    /// Partitions that serve reads but no writes.
    #[serde(rename = "read_only_partitions")]
    pub read_only: u64,
    /// How often an operator has replaced a lost voter majority.
    pub recoveries: u64,
    /// Whether there are several sites and one of them has a majority of the voters.
    pub site_has_voter_majority: bool,
    /// Partitions that cannot be read or written through this member.
    #[serde(rename = "unavailable_partitions")]
    pub unavailable: u64,
    /// Partitions whose chain has too few reachable members.
    #[serde(rename = "under_replicated_partitions")]
    pub under_replicated: u64,
    /// The voters.
    pub voters: Vec<Voter>,
}

impl Strict {
    /// Reads it from a member's statistics. `None` in the default mode.
    #[must_use]
    pub fn parse(stats: &Value) -> Option<Self> {
        Self::deserialize(stats.get("strict")?.clone()).ok()
    }

    /// Orders the views of different members. The greatest has a quorum if any has, and then the newest layout.
    #[must_use]
    pub fn authority(&self) -> impl Ord + use<> {
        (self.has_quorum, self.recoveries, self.epoch)
    }

    /// Whether every chain is complete and reachable.
    #[must_use]
    pub fn is_fully_replicated(&self) -> bool {
        0 < self.epoch && self.unavailable == 0 && self.under_replicated == 0
    }
}

/// One member's view of the logs, with `backups`: as a master, as a backup, and in recoveries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backups {
    /// The active members.
    #[serde(rename = "active_members")]
    pub members: u64,
    /// The copies of each segment.
    #[serde(rename = "backups")]
    pub count: u64,
    /// Partitions whose log is incomplete.
    #[serde(rename = "blocked_partitions")]
    pub blocked: u64,
    /// The other members' segment copies on its disk.
    pub copies: u64,
    /// The size of those copies.
    pub copy_bytes: u64,
    /// Those of the copies that are quarantined.
    pub damaged_copies: u64,
    /// Whether its disk is nearly full, so that masters avoid it.
    #[serde(rename = "disk_full")]
    pub is_disk_full: bool,
    /// The length of its log, counting each segment once.
    pub log_bytes: u64,
    /// By how much its live data may grow on its backups' disks.
    pub log_free_bytes: u64,
    /// Whether it refuses new keys, because its backups' disks have no space for them.
    #[serde(rename = "log_full")]
    pub is_log_full: bool,
    /// What the log of the first blocked partition lacks.
    pub missing: Option<String>,
    /// Partitions that are being recovered.
    #[serde(rename = "recovering_partitions")]
    pub recovering: u64,
    /// The segments that its running replay has finished.
    #[serde(rename = "replayed_segments")]
    pub replayed: u64,
    /// The segments of its log.
    pub segments: u64,
    /// The segments that it has read for recoveries.
    pub segments_read: u64,
    /// The total number of segments in its running replay.
    #[serde(rename = "segments_to_replay")]
    pub to_replay: u64,
    /// Its segments that have too few copies.
    pub under_replicated_segments: u64,
    /// Whether its log has a head segment on all its backups. Otherwise it serves nothing.
    #[serde(rename = "writable")]
    pub is_writable: bool,
}

/// A voter of the layout register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    /// Its address, if known.
    pub address: Option<SocketAddr>,
    /// Its member ID.
    #[serde(serialize_with = "write_id", deserialize_with = "read_id")]
    pub id: MemberId,
    /// Whether the reporting member reaches it.
    #[serde(default, rename = "reachable")]
    pub is_reachable: bool,
}

impl Voter {
    /// Its address, or else its ID.
    #[must_use]
    pub fn name(&self) -> String {
        self.address.map_or_else(|| self.id.to_string(), |address| address.to_string())
    }
}

fn write_id<S: Serializer>(id: &MemberId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(id)
}

fn write_optional_id<S: Serializer>(id: &Option<MemberId>, serializer: S) -> Result<S::Ok, S::Error> {
    id.map(|id| id.to_string()).serialize(serializer)
}

fn read_id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<MemberId, D::Error> {
    parse_id(&String::deserialize(deserializer)?)
}

fn read_optional_id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<MemberId>, D::Error> {
    Option::<String>::deserialize(deserializer)?.as_deref().map(parse_id).transpose()
}

fn parse_id<E: de::Error>(hex: &str) -> Result<MemberId, E> {
    u64::from_str_radix(hex, 16).map(MemberId).map_err(E::custom)
}
