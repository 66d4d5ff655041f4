//! A mutation with its holders, and coordinator selection from the preference list.
//!
//! Invariant: front ends and coordinators select by the same rule, `Mutation::leading_place`.

use crate::cluster::{HolderInfo, Turn};
use crate::replica::state::timeouts::RETRY_BYPASS_DIVISOR;
use crate::requests::op::Change;
use violet_wire::Key;

/// A change to a key, with the key's current holders.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mutation<'a> {
    pub(crate) partition: u16,
    pub(crate) key: Key,
    pub(crate) change: Change<'a>,
    pub(crate) holders: &'a [HolderInfo],
}

impl Mutation<'_> {
    /// A member's index among the holders.
    pub(crate) fn place_of(&self, member: u16) -> Option<usize> {
        self.holders.iter().position(|holder| holder.member == member)
    }

    /// The holders except this node.
    #[inline]
    pub(crate) fn others(&self, me: u16) -> impl Iterator<Item = u16> {
        self.holders.iter().map(|holder| holder.member).filter(move |member| *member != me)
    }

    /// The holder at an index, unless it is this node.
    pub(crate) fn other_at(&self, place: usize, me: u16) -> Option<u16> {
        self.holders.get(place).map(|holder| holder.member).filter(|member| *member != me)
    }

    /// The index of the coordinator: the first holder that has joined, stays and uses this node's layout. Any other may not
    /// know all holders yet. A retry also bypasses holders that have been silent for a third of `suspect_after`.
    pub(crate) fn leading_place(&self, turn: &Turn<'_>, is_retry: bool) -> usize {
        let may_lead = |member| {
            let peer = &turn.view.member(member).peer;
            let status = peer.member_status();
            let is_silent =
                || is_retry && peer.is_silent(turn.now, turn.suspect_after / RETRY_BYPASS_DIVISOR);
            status.joined && !status.stopping && status.layout == turn.view.layout() && !is_silent()
        };
        self.holders.iter().position(|it| it.member == turn.view.me() || may_lead(it.member)).unwrap_or(0)
    }
}

/// An order-independent checksum, with which two members compare their sets of holders.
pub(crate) fn sum_of(turn: &Turn<'_>, holders: &[HolderInfo]) -> u64 {
    holders.iter().fold(0, |sum, holder| sum.wrapping_add(turn.view.member(holder.member).id.0))
}
