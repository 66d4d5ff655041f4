//! Operator commands that move data: a planned leave and a change of the replica count. Both check capacity first.

use super::LayoutPlanner;
use crate::cluster::REPLICAS_MAX;
use crate::node::refusal::Refusal;
use crate::replica::state::Leave;
use std::net::SocketAddr;

impl LayoutPlanner {
    /// Changes the replica count of the whole cluster.
    ///
    /// # Errors
    /// The count is invalid, or the additional copies would not fit.
    pub fn change_replicas(&self, replicas: u8) -> Result<(), Refusal> {
        let count = usize::from(replicas);
        if !(1..=REPLICAS_MAX).contains(&count) {
            return Err(Refusal::InvalidCount);
        }
        if 0 < self.backups.copies() && count != 1 {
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
        if let Some(member) = self.member_reports.wiped_replica() {
            return Err(Refusal::Wiped(member));
        }
        // Ordered by time, so that it also supersedes changes that only absent members know.
        let time = self.clock.latest(self.view.last_tick()).as_millis();
        self.metadata.set_replicas(replicas, time);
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
    pub(super) fn check_leave(&self) -> Result<(), Refusal> {
        let view = self.view.load();
        let stays = |index: u16| {
            index != view.me()
                && self.view.is_present(&view, index)
                && !view.member(index).peer.member_status().leaving
        };
        match (0..view.members().len() as u16).filter(|index| stays(*index)).count() {
            0 => return Err(Refusal::LastMember),
            staying if staying <= self.backups.copies() => {
                return Err(Refusal::TooFewBackups(self.backups.copies()));
            }
            _ => {}
        }
        let is_obstacle =
            |member: &SocketAddr| *member != view.member(view.me()).address && !self.is_leaving();
        if let Some(member) = self.member_reports.wiped_replica().filter(is_obstacle) {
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
                && self.view.is_present(&view, index)
                && view.member(index).peer.member_status().layout == view.layout()
        };
        self.is_strict
            || self.states.condition().leave == Leave::Exiting
            || (!view.is_placed(self.me) && (0..view.members().len() as u16).any(agrees))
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
