//! Delivers [hints](crate::replica::hint) as fast as each link takes them.

use super::Node;
use crate::cluster::Turn;
use crate::cluster::link::{HINT_TIME, PayloadId};
use crate::ids::{MemberId, Version};
use crate::metrics::Metric;
use crate::peer::Message;
use crate::replica::hint::Delivery;
use violet_client::Key;

/// The hints for an absent member that one tick checks for collected keys.
const CHECKED_PER_TICK: usize = 1_024;

impl Node {
    /// Sends the hints that are new or overdue. The controller calls it every tick.
    pub(crate) fn deliver_hints(&self, turn: &mut Turn<'_>) {
        for owner in self.replica.hints.owners() {
            if turn.view.is_settled() && !turn.view.is_placed(owner) {
                // The target's partitions have new replicas, which get this node's copy by handoff.
                turn.outbox.count_many(Metric::HintsInherited, self.replica.hints.forget_owner(owner) as u64);
            } else if let Some(to) = turn
                .view
                .index_of(owner)
                .filter(|to| turn.is_usable(*to) && self.reconciler.has_returned_to(owner))
            {
                self.deliver_hints_to(turn, to);
            } else if self.replica.is_under_pressure() {
                let purged_until = self.replica.purged_until();
                for (key, version) in self.replica.hints.next_versions(owner, CHECKED_PER_TICK) {
                    self.drop_if_collected(turn, owner, (&key, version), purged_until);
                }
            }
        }
    }

    /// Drops a hint if its key was deleted and the tombstone is gone. Nothing would supersede its value any more.
    fn drop_if_collected(
        &self,
        turn: &Turn<'_>,
        owner: MemberId,
        (key, version): (&Key, Version),
        purged_until: u64,
    ) -> bool {
        let partition = turn.view.partition_of(key.as_bytes());
        let is_collected = version.time <= purged_until
            && self.replica.has_agreed_on(partition, version.time)
            && self.replica.meta(partition, key).is_none();
        is_collected && self.replica.hints.on_stored(owner, key, version)
    }

    fn deliver_hints_to(&self, turn: &mut Turn<'_>, to: u16) {
        let member = turn.view.member(to);
        let (mut room, mut count) = (self.link.hint_room(&member.peer), self.replica.limits().hints_per_tick);
        let due = self.replica.hints.take_due(member.id, turn.now, |write, first_sent_at| {
            let retry_at = turn.retry_at(first_sent_at.unwrap_or(turn.now), HINT_TIME, [member.id]);
            let id = PayloadId::of_hint(&write.key, write.version);
            if first_sent_at.is_some() && self.link.is_in_flight(turn, to, id, true) {
                Delivery::InFlight(retry_at)
            } else if 0 < count && room.take(write.value.map_or(0, |value| value.bytes.len())) {
                count -= 1;
                turn.outbox.count_many(Metric::ControlResends, first_sent_at.is_some().into());
                Delivery::Send(retry_at)
            } else {
                Delivery::NoRoom
            }
        });
        let purged_until = self.replica.purged_until();
        for (key, hint) in due {
            let write = hint.write(key);
            if write.value.is_none()
                || !self.drop_if_collected(turn, member.id, (&key, write.version), purged_until)
            {
                self.answer_peer(turn, to, &Message::Hint { write });
            }
        }
    }
}
