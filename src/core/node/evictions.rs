//! Tells a member that returns after its removal from the layout to fence itself.
//!
//! Writes bypass a removed member and leave no hints for it. It usually knows that, because it was restarted, paused or
//! isolated. A member that could receive but not send has no such evidence, so the members that removed it must say so.
//!
//! Invariant: only a majority that was not fenced meanwhile sends the notice, so a minority cannot stop the other side.
//!
//! Until the notice arrives, or anti-entropy repairs its partitions, such a member can serve overwritten values.

use super::Node;
use crate::cluster::Turn;
use crate::cluster::link::retry::Topic;
use crate::ids::MemberId;
use crate::peer::EVICTION_NOTICES_SINCE;
use crate::peer::notice::Notice;
use crate::sorted::VecMap;

/// The evicted members that have not acknowledged a notice, each with this node's catch-up round at its eviction.
pub(super) type Evictions = VecMap<MemberId, u64>;

impl Node {
    /// Records the members that a new layout evicts. `is_majority` says whether it still places most members.
    pub(crate) fn note_evictions(&self, evicted: impl Iterator<Item = MemberId>, is_majority: bool) {
        let round = self.states.round();
        let mut evictions = self.evictions.lock();
        // A strict node needs no notice: every request checks the epoch of its chain.
        if is_majority && self.strict().is_none() && !inject!(self.replica, evicted_members_are_not_told) {
            evictions.extend(evicted.map(|id| (id, round)));
        } else {
            evictions.clear();
        }
    }

    /// Sends the notice to each evicted member that is placed again. Call it every tick.
    pub(crate) fn notify_evicted(&self, turn: &mut Turn<'_>) {
        let (view, round, mut due) = (turn.view, self.states.round(), Vec::new());
        self.evictions.lock().retain(|id, evicted_in| {
            let Some(index) = view.index_of(*id).filter(|_| *evicted_in == round) else { return false };
            if !view.is_placed(*id) || !view.is_up(index) {
                return true;
            }
            let understands = self.link.speaks(&view.member(index).peer, EVICTION_NOTICES_SINCE);
            due.extend(understands.then_some(index));
            understands
        });
        due.retain(|to| self.link.may_ask(turn, *to, Topic::Eviction));
        due.into_iter().for_each(|to| self.send_notice(turn, to, &Notice::Evicted));
    }

    /// Fences this node, unless it is going to sync all its partitions anyway.
    pub(super) fn on_evicted(&self, turn: &mut Turn<'_>, from: u16) {
        let view = turn.view;
        let serves =
            |partition| view.is_replica_of(partition, view.me()) && self.states.is_current(partition);
        if (0..view.partitions()).any(serves) {
            self.rejoin(turn.now, turn.now, turn.outbox);
        }
        self.send_notice(turn, from, &Notice::EvictedReceived);
    }
}
