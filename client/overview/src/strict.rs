//! The state of `consistency=strict`, as one member reports it in its stats.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::members::MemberId;

/// The most voters kept of one report, which is untrusted input. A real register has fewer.
const VOTERS_MAX: usize = 16;
/// The most characters kept of the reported text that names a missing segment.
const MISSING_CHARS_MAX: usize = 400;

/// One member's view of the layout register and the chains.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Strict {
    /// The number of the newest layout that it knows; 0 for none.
    pub epoch: u64,
    /// How often an operator has replaced a lost voter majority.
    pub recoveries: u64,
    /// Whether the layout lists the member's process, so that it may join chains.
    pub is_active: bool,
    /// Whether it reaches a majority of the voters.
    pub has_quorum: bool,
    /// The voter that proposes layout changes.
    pub leader: Option<MemberId>,
    /// The voters.
    pub voters: Vec<Voter>,
    /// Whether there are several sites and one of them has a majority of the voters.
    pub site_has_voter_majority: bool,
    /// Partitions that cannot be read or written through this member.
    pub unavailable: u64,
    /// Partitions that serve reads but no writes.
    pub read_only: u64,
    /// The unavailable partitions that need a recovery.
    pub lost: u64,
    /// Partitions whose chain has too few reachable members.
    pub under_replicated: u64,
    /// Reachable members that belong to another register.
    pub foreign_members: u64,
    /// Set with `backups`.
    pub backups: Option<Backups>,
}

/// One member's view of the logs, with `backups`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backups {
    /// The copies of each segment.
    pub count: u64,
    /// The active members.
    pub members: u64,
    /// Partitions that are being recovered.
    pub recovering: u64,
    /// Partitions whose log is incomplete.
    pub blocked: u64,
    /// What the log of the first blocked partition lacks.
    pub missing: Option<String>,
    /// The segments that this member's running replay has finished.
    pub replayed: u64,
    /// The total number of segments in this member's running replay.
    pub to_replay: u64,
}

impl Backups {
    fn parse(backups: &Value) -> Option<Self> {
        let count = |name: &str| backups[name].as_u64().unwrap_or(0);
        Some(Self {
            count: backups["backups"].as_u64()?,
            members: count("active_members"),
            recovering: count("recovering_partitions"),
            blocked: count("blocked_partitions"),
            missing: backups["missing"]
                .as_str()
                .map(|text| text.chars().filter(|it| !it.is_control()).take(MISSING_CHARS_MAX).collect()),
            replayed: count("replayed_segments"),
            to_replay: count("segments_to_replay"),
        })
    }

    fn to_json(&self) -> Value {
        json!({
            "backups": self.count,
            "active_members": self.members,
            "recovering_partitions": self.recovering,
            "blocked_partitions": self.blocked,
            "missing": self.missing,
            "replayed_segments": self.replayed,
            "segments_to_replay": self.to_replay,
        })
    }
}

/// A voter of the layout register.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Voter {
    /// Its member ID.
    pub id: MemberId,
    /// Its address, if known.
    pub address: Option<SocketAddr>,
    /// Whether the reporting member reaches it.
    pub is_reachable: bool,
}

impl Strict {
    /// Reads a member's stats. `None` in the default mode.
    #[must_use]
    pub fn parse(stats: &Value) -> Option<Self> {
        let strict = &stats["strict"];
        let count = |name: &str| strict[name].as_u64().unwrap_or(0);
        let voters = strict["voters"].as_array().into_iter().flatten();
        Some(Self {
            epoch: strict["epoch"].as_u64()?,
            recoveries: count("recoveries"),
            is_active: strict["active"] == true,
            has_quorum: strict["quorum"] == true,
            leader: member_id(&strict["leader"]),
            voters: voters.take(VOTERS_MAX).filter_map(Voter::parse).collect(),
            site_has_voter_majority: strict["site_has_voter_majority"] == true,
            unavailable: count("unavailable_partitions"),
            read_only: count("read_only_partitions"),
            lost: count("lost_partitions"),
            under_replicated: count("under_replicated_partitions"),
            foreign_members: count("foreign_members"),
            backups: Backups::parse(&strict["backups"]),
        })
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

    pub(super) fn to_json(&self) -> Value {
        json!({
            "epoch": self.epoch,
            "recoveries": self.recoveries,
            "active": self.is_active,
            "quorum": self.has_quorum,
            "leader": self.leader.map(|id| id.to_string()),
            "voters": self.voters.iter().map(Voter::to_json).collect::<Vec<_>>(),
            "site_has_voter_majority": self.site_has_voter_majority,
            "unavailable_partitions": self.unavailable,
            "read_only_partitions": self.read_only,
            "lost_partitions": self.lost,
            "under_replicated_partitions": self.under_replicated,
            "foreign_members": self.foreign_members,
            "backups": self.backups.as_ref().map(Backups::to_json),
        })
    }
}

impl Voter {
    /// Its address, or else its ID.
    #[must_use]
    pub fn name(&self) -> String {
        self.address.map_or_else(|| self.id.to_string(), |address| address.to_string())
    }

    fn parse(voter: &Value) -> Option<Self> {
        Some(Self {
            id: member_id(&voter["id"])?,
            address: voter["address"].as_str().and_then(|text| text.parse().ok()),
            is_reachable: voter["reachable"] == true,
        })
    }

    fn to_json(&self) -> Value {
        let address = self.address.map(|address| address.to_string());
        json!({ "id": self.id.to_string(), "address": address, "reachable": self.is_reachable })
    }
}

fn member_id(text: &Value) -> Option<MemberId> {
    u64::from_str_radix(text.as_str()?, 16).ok().map(MemberId)
}
