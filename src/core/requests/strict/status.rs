//! What operators see of strict mode.

use crate::ids::MemberId;
use std::net::SocketAddr;

/// The layout register and the chains, as one node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StrictStatus {
    /// The number of the newest layout that this node knows; 0 until it knows one.
    pub epoch: u64,
    /// How often an operator has replaced a lost voter majority.
    pub recoveries: u64,
    /// The layout lists this process as active, so it may join chains.
    pub is_active: bool,
    /// The voters, ordered by ID.
    pub voters: Vec<VoterStatus>,
    /// One of several sites has a majority of them.
    pub site_has_voter_majority: bool,
    /// This node reaches a majority of the voters.
    pub has_quorum: bool,
    /// The voter that proposes changes.
    pub leader: Option<MemberId>,
    /// Partitions that cannot be read through this node: their chain is lost or has an unreachable member.
    pub unavailable: usize,
    /// Other partitions that take no writes, because their chain has a single member.
    pub read_only: usize,
    /// The unavailable partitions that only `violet-client recover` brings back.
    pub lost: usize,
    /// Partitions whose chain has fewer reachable members than it should.
    pub under_replicated: usize,
    /// Reachable members that belong to another layout register.
    pub foreign_members: usize,
    /// Set with `backups`.
    pub backups: Option<BackupStatus>,
}

/// One node as a master, as a backup, and in recoveries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// The setting.
    pub backups: usize,
    /// The active members.
    pub members: usize,
    /// Its log has a head on all its backup nodes. Otherwise it serves nothing.
    pub is_writable: bool,
    /// The length of its log, counting each segment once.
    pub log_bytes: u64,
    /// The segments of its log.
    pub segments: usize,
    /// Those with too few copies.
    pub under_replicated_segments: usize,
    /// The segments of other members on its disk.
    pub copies: usize,
    /// Their bytes.
    pub copy_bytes: u64,
    /// Those that are quarantined.
    pub damaged_copies: usize,
    /// Masters avoid that disk, because it is nearly full.
    pub is_disk_full: bool,
    /// By how much its live data may grow on the backups' disks.
    pub log_free_bytes: u64,
    /// It refuses new keys for lack of that.
    pub is_log_full: bool,
    /// The segments that it has read for recoveries.
    pub segments_read: u64,
    /// In the cluster: partitions that are being recovered.
    pub recovering: usize,
    /// In the cluster: partitions whose log is incomplete.
    pub blocked: usize,
    /// What the first such log lacks.
    pub missing: Option<String>,
    /// The segments that its running replay has finished, and all of them.
    pub replayed_segments: (usize, usize),
}

/// One voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterStatus {
    /// Its member ID.
    pub id: MemberId,
    /// Its address, if gossip knows it.
    pub address: Option<SocketAddr>,
    /// It and this node hear each other, and it still has its votes.
    pub is_reachable: bool,
}

/// What a recovery does, or would do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The voter majority is unreachable, so the reachable members replace it.
    pub replaces_voters: bool,
    /// The members that are given up.
    pub unreachable: Vec<MemberId>,
    /// Partitions that resume from an earlier copy, which may lack the latest writes.
    pub rolled_back: Vec<u16>,
    /// Partitions of which no reachable member is known to have a copy. They resume empty.
    pub emptied: Vec<u16>,
}

impl Recovery {
    /// Whether there is nothing to recover.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.replaces_voters && self.rolled_back.is_empty() && self.emptied.is_empty()
    }
}
