//! The guard beside a member of 0.8.0, which neither votes nor takes leases.
//!
//! Invariant: a node that relies on timeouts has no configuration, and makes every member that it hears from discard its own.

use super::value::Id;
use super::{Step, speaks_configuration};
use violet_base::ids::MemberId;
use violet_base::time::Duration;

/// How long a member relies on timeouts after this node has told it to. It may never have heard the member of 0.8.0.
const TOLD_FOR: Duration = Duration::from_secs(2);

impl Step<'_, '_> {
    /// How much longer the guard relies on timeouts at least; `None` if it does not.
    pub(super) fn timed_for(&self) -> Option<Duration> {
        let (view, left) = (self.turn.view, self.state.timed_until.since(self.turn.now));
        let is_older = |(index, member): (u16, &crate::cluster::Member)| {
            member.peer.newest_frames().is_some_and(|newest| !speaks_configuration(newest))
                && !self.is_gone(member.id.0)
                && (view.is_placed(member.id) || self.turn.is_usable(index))
        };
        if !speaks_configuration(self.node.link.key().newest()) || (0..).zip(view.members()).any(is_older) {
            Some(TOLD_FOR)
        } else {
            (!left.is_zero()).then_some(left)
        }
    }

    /// Remembers the members that an isolation has cut off, for as long as they outnumber those that this node reaches.
    pub(super) fn review_outnumbering(&mut self) {
        let (view, mut lost) = (self.turn.view, std::mem::take(&mut self.state.outnumbered_by));
        if self.node.states.condition().is_isolated() {
            lost.extend(view.current().ids());
        }
        lost.retain(|&MemberId(id)| {
            !self.is_gone(id)
                && self.peer(id).is_some_and(|it| it.is_lost() && !it.member_status().has_stopped())
        });
        if lost.is_empty() {
            return;
        }
        let is_reached = |id: &Id| self.is_usable(*id) && !lost.contains(&MemberId(*id));
        // As in 0.8.0, one of two members serves alone.
        if self.all_members().filter(is_reached).count().max(2) <= lost.len() {
            self.state.outnumbered_by = lost;
        }
    }
}
