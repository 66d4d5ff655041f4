//! Operator commands that move data: a planned leave and a change of the replica count. Both check capacity first.

use crate::cluster::REPLICAS_MAX;
use crate::node::Node;
use crate::node::planner::Shortfall;
use crate::replica::state::Leave;
use crate::time::Instant;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

/// Why a command changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// No other member could take the data.
    LastMember,
    /// The data would not fit.
    NoCapacity(Shortfall),
    /// This member was wiped alone and would not accept the data.
    Wiped(SocketAddr),
    /// The node has not joined a cluster yet.
    NotJoined,
    /// The replica count is out of range.
    InvalidCount,
    /// There is no leave to cancel.
    NotLeaving,
    /// The leave is too far along to cancel.
    Exiting,
    /// The remaining members could not have this many backups each.
    TooFewBackups(usize),
    /// `backups` needs one replica.
    HasBackups,
    /// This member may run a release without record format 2.
    OldMember(SocketAddr),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LastMember => f.write_str("no other member can take the data"),
            Self::NoCapacity(shortfall) => write!(f, "the data would not fit: {shortfall}"),
            Self::Wiped(member) => write!(
                f,
                "{member} was wiped and refuses older keys that other nodes still hold; restart it with no data to refill it, or wipe all nodes"
            ),
            Self::NotJoined => f.write_str("the node has not joined the cluster yet; retry when it is ready"),
            Self::InvalidCount => write!(f, "the replica count must be 1 to {REPLICAS_MAX}"),
            Self::TooFewBackups(backups) => {
                write!(f, "backups={backups} needs {} members to stay; add a node first", backups + 1)
            }
            Self::HasBackups => {
                f.write_str("a cluster with backups keeps one replica; move the data with dump and load")
            }
            Self::OldMember(member) => write!(
                f,
                "{member} runs an older release or has not been heard; upgrade, start or forget it first"
            ),
            Self::NotLeaving => f.write_str("the node is not leaving"),
            Self::Exiting => {
                f.write_str("the node has handed off all data and is exiting; start it again to rejoin")
            }
        }
    }
}

impl Node {
    /// The last change of the replica count: the count in the low byte, and above it a number that orders changes.
    /// 0 if there was none. Gossip spreads the largest value.
    #[must_use]
    pub fn replicas_change(&self) -> u64 {
        self.replicas.load(Ordering::Relaxed)
    }

    /// Merges a change known to another member or to the previous process.
    pub(crate) fn hear_replicas(&self, change: u64) {
        if (1..=REPLICAS_MAX as u64).contains(&(change & 0xff))
            && !inject!(self.replica, replica_count_is_not_gossiped)
        {
            self.replicas.fetch_max(change, Ordering::Relaxed);
        }
    }

    /// Changes the replica count of the whole cluster.
    ///
    /// # Errors
    /// The count is invalid, or the additional copies would not fit.
    pub fn change_replicas(&self, replicas: u8) -> Result<(), Refusal> {
        let count = usize::from(replicas);
        if !(1..=REPLICAS_MAX).contains(&count) {
            return Err(Refusal::InvalidCount);
        }
        if 0 < self.backups() && count != 1 {
            return Err(Refusal::HasBackups);
        }
        if !self.states.condition().has_joined() {
            return Err(Refusal::NotJoined);
        }
        if self.view.load().replicas_of(0).len() < count
            && let Some(shortfall) = self.shortfall(None, count)
        {
            return Err(Refusal::NoCapacity(shortfall));
        }
        if let Some(member) = self.wiped_replica() {
            return Err(Refusal::Wiped(member));
        }
        // Ordered by time, so that it also supersedes changes that only absent members know.
        let time =
            self.clock().latest(Instant::from_nanos(self.ticked_at.load(Ordering::Relaxed))).as_millis();
        let next = |before: u64| ((before >> 8) + 1).max(time) << 8 | u64::from(replicas);
        self.replicas.update(Ordering::Relaxed, Ordering::Relaxed, next);
        Ok(())
    }

    /// Starts a planned leave: the controller hands off all data and then ends the process.
    ///
    /// # Errors
    /// The other members cannot take the data.
    pub fn begin_leaving(&self) -> Result<(), Refusal> {
        self.check_leave()?;
        self.end_join_check();
        self.states.advance_leave(Leave::None, Leave::HandingOff);
        Ok(())
    }

    /// Checks that the other members can take this node's data.
    pub(in crate::node) fn check_leave(&self) -> Result<(), Refusal> {
        let view = self.view.load();
        let stays = |index: u16| {
            index != view.me()
                && self.is_there(&view, index)
                && !view.member(index).peer.member_status().leaving
        };
        match (0..view.members().len() as u16).filter(|index| stays(*index)).count() {
            0 => return Err(Refusal::LastMember),
            staying if staying <= self.backups() => return Err(Refusal::TooFewBackups(self.backups())),
            _ => {}
        }
        let is_obstacle =
            |member: &SocketAddr| *member != view.member(view.me()).address && !self.is_leaving();
        if let Some(member) = self.wiped_replica().filter(is_obstacle) {
            return Err(Refusal::Wiped(member));
        }
        if !self.is_leaving()
            && let Some(shortfall) = self.shortfall(Some(self.me), view.replicas_of(0).len())
        {
            return Err(Refusal::NoCapacity(shortfall));
        }
        Ok(())
    }

    /// Cancels a planned leave; the node takes its partitions back.
    ///
    /// # Errors
    /// There is none, or it is complete.
    pub fn cancel_leave(&self) -> Result<(), Refusal> {
        if self.is_leaving() {
            self.end_join_check();
        }
        match self.states.advance_leave(Leave::HandingOff, Leave::None) {
            Leave::None => Err(Refusal::NotLeaving),
            Leave::HandingOff => Ok(()),
            Leave::Exiting => Err(Refusal::Exiting),
        }
    }

    /// Whether a live member uses the layout without this node. An empty node has no handoff that would show this, and the others
    /// would take its exit for a crash. In strict mode the voters have agreed to the leave.
    pub(crate) fn is_leave_witnessed(&self) -> bool {
        let view = self.view.load();
        let agrees = |index: u16| {
            index != view.me()
                && self.is_there(&view, index)
                && view.member(index).peer.member_status().layout == view.layout()
        };
        self.strict().is_some()
            || self.states.condition().leave == Leave::Exiting
            || (!view.is_placed(self.me) && (0..view.members().len() as u16).any(agrees))
            || inject!(self.replica, leaves_need_no_witness)
    }

    /// Makes the leave final; `false` if it was cancelled first, or is a standby.
    pub(crate) fn commit_leave(&self) -> bool {
        !self.is_standing_by() && self.states.advance_leave(Leave::HandingOff, Leave::Exiting) != Leave::None
    }

    /// Whether a planned leave is in progress.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.states.condition().leave != Leave::None
    }
}
