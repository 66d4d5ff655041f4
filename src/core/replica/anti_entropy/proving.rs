//! Maintains the [proofs](crate::replica::proofs) from the results of comparisons.
//!
//! Invariant: a copy is complete only if it had all values of every other replica after its last gap, and after that replica
//! was last unreachable or restarted. A start, including one from a salvaged log, begins without any comparison.

use super::pulling::IN_FLIGHT_MAX;
use super::{Local, Partner, State};
use crate::cluster::Turn;
use crate::replica::proofs::Proof;
use violet_base::peer::scan::Coverage;
use violet_base::time::Instant;

impl Partner {
    /// Records that the peer is unreachable or has restarted, and withdraws the proofs that rest on it. It may have
    /// writes that never reached this node.
    pub(super) fn note_absent(&mut self, local: &Local, now: Instant) {
        self.absent_at = now;
        if std::mem::take(&mut self.supports_proofs) {
            local.withdraw_proofs(self.items.keys().copied());
        }
    }
}

impl Local {
    pub(super) fn withdraw_proofs(&self, partitions: impl Iterator<Item = u16>) {
        partitions.for_each(|partition| {
            _ = self.replica.proofs.change(partition, Proof::Complete, Proof::Uncompared)
        });
    }

    /// Marks a partition as orphaned if its copy here has a gap, and a new layout drops all replicas that could fill it.
    /// The new replicas copy the gap, so a comparison with them would close it.
    pub(super) fn orphan_gaps(&self, turn: &Turn<'_>) {
        let (view, now) = (turn.view, self.clock.latest(turn.now).as_nanos());
        for partition in self.replica.proofs.gaps() {
            let earlier = view.oldest_replicas(partition);
            let others = || earlier.iter().copied().filter(|replica| *replica != view.me());
            let is_lost = |replica| !turn.is_usable(replica) && !view.member(replica).has_left();
            if earlier.contains(&view.me()) && 1 < earlier.len() && others().all(is_lost) {
                let missing: Vec<_> = others().map(|replica| view.member(replica).id).collect();
                self.replica.completeness.add_orphan(partition, &missing, now);
            }
        }
    }
}

impl State {
    /// Closes the gaps that are repaired, and marks the copies that have become complete.
    pub(super) fn review_proofs(&mut self, local: &Local, turn: &Turn<'_>) {
        let (proofs, view) = (&local.replica.proofs, turn.view);
        for &partition in self.owned.iter().filter(|partition| proofs.of(**partition) != Proof::Complete) {
            if proofs.change(partition, Proof::NewGap, Proof::Gap) {
                // A refused write may still be on its way to the other replicas.
                self.gaps_until.insert(partition, turn.now + IN_FLIGHT_MAX / 2);
                continue;
            }
            let (gap_until, mut has_all) =
                (self.gaps_until.get(&partition).copied().unwrap_or_default(), true);
            for replica in view.other_replicas(partition) {
                let partner = self.partners.get_mut(&view.member(replica).id);
                has_all &= partner.is_some_and(|partner| partner.was_copied_after(partition, gap_until));
            }
            if has_all {
                self.gaps_until.remove(&partition);
                proofs.change(partition, Proof::Gap, Proof::Uncompared);
                if local.rules.coverage(view, partition) == Coverage::Complete {
                    proofs.change(partition, Proof::Uncompared, Proof::Complete);
                }
            }
        }
    }
}

impl Partner {
    /// Whether this node has copied all the member's values since `gap_until`, the end of a period in which it may have missed
    /// writes. If the two copies have not been compared since then, this schedules a comparison.
    fn was_copied_after(&mut self, partition: u16, gap_until: Instant) -> bool {
        let Some(item) = self.items.get_mut(&partition) else { return false };
        if item.asked_at.max(item.verified_at) < gap_until && self.unanswered_since.is_none() {
            item.due = item.due.min(gap_until);
            self.due = self.due.min(item.due);
        }
        let is_copied = self.absent_at.max(gap_until) <= item.verified_at
            && Instant::ZERO < item.verified_at
            && !item.has_wiped_values
            && !self.uncopied.contains(&partition);
        self.supports_proofs |= is_copied;
        is_copied
    }
}
