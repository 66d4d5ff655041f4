//! What operators see of strict mode.

use std::net::SocketAddr;
use violet_base::ids::MemberId;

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
    /// There are several sites, and one has a majority of the voters.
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
    /// The state of RAMCloud mode; `None` without `backups`.
    pub backups: Option<BackupStatus>,
}

/// One node's status in RAMCloud mode: as a master, as a backup, and in recoveries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// The `backups` setting: how many copies each segment should have.
    pub backups: usize,
    /// The number of active members.
    pub members: usize,
    /// Whether this node's log has a head segment on all its backup nodes. Otherwise the node serves nothing.
    pub is_writable: bool,
    /// The length of this node's log, counting each segment once.
    pub log_bytes: u64,
    /// The number of segments in this node's log.
    pub segments: usize,
    /// The number of this node's segments that have too few copies.
    pub under_replicated_segments: usize,
    /// The number of other members' segment copies on this node's disk.
    pub copies: usize,
    /// The total size of the segment copies on this node's disk.
    pub copy_bytes: u64,
    /// The number of segment copies on this node that are quarantined.
    pub damaged_copies: usize,
    /// Whether this node's disk is nearly full, so that masters avoid it.
    pub is_disk_full: bool,
    /// By how much this node's live data may grow on its backups' disks.
    pub log_free_bytes: u64,
    /// Whether this node refuses new keys because its backups' disks have no space for them.
    pub is_log_full: bool,
    /// The number of segments that this node has read for recoveries.
    pub segments_read: u64,
    /// In the cluster: partitions that are being recovered.
    pub recovering: usize,
    /// In the cluster: partitions whose log is incomplete.
    pub blocked: usize,
    /// Describes the missing segment of the first incomplete log.
    pub missing: Option<String>,
    /// The progress of this node's running replay: finished segments and total segments.
    pub replayed_segments: (usize, usize),
}

/// One voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterStatus {
    /// Its member ID.
    pub id: MemberId,
    /// Its address, if gossip knows it.
    pub address: Option<SocketAddr>,
    /// Whether the voter and this node hear each other, and the voter still has its stored votes.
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
