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
