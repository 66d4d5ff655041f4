//! The guard of the transition from `Syncing` to `InSync`. Anti-entropy supplies the evidence.

use super::{Rules, SyncReason};
use crate::cluster::Turn;
use violet_base::peer::progress::Impairment;
use violet_base::time::Instant;

/// What anti-entropy knows of another replica's copy.
#[derive(Clone, Copy, Debug, Default)]
pub struct Source {
    /// Everything that the replica held at this time was copied here, as far as it fits.
    pub verified_at: Instant,
    /// The replica is in sync itself.
    pub is_in_sync: bool,
    /// Some of the replica's records did not fit here.
    pub has_uncopied: bool,
}

/// Proof that a partition may be served again.
#[derive(Debug)]
pub struct Synced {
    pub(super) round: u64,
    pub(super) partition: u16,
    pub(super) since: Instant,
}

impl Rules {
    /// Checks that every reachable replica, current or former, was compared in this `round` and after `since`.
    pub fn may_end_sync(
        &self,
        turn: &Turn<'_>,
        partition: u16,
        (round, since): (u64, Instant),
        source: impl Fn(u16) -> Source,
    ) -> Option<Synced> {
        let (view, condition) = (turn.view, self.states.condition());
        let since = since.max(self.states.missed_write_at(partition));
        let reachable = || view.other_replicas(partition).filter(|replica| turn.is_usable(*replica));
        // A member that TCP does not reach, or whose disk keeps it from joining, counts as down: it is awaited unless another
        // replica is in sync.
        let is_skipped = |replica: u16| {
            let peer = &view.member(replica).peer;
            peer.withdrawn_for()
                .is_some_and(|cause| cause == Impairment::ReplicationStalled || !peer.member_status().joined)
                && (self.await_for <= turn.now.since(since)
                    || reachable().any(|other| other != replica && source(other).is_in_sync))
        };
        if condition.is_fenced()
            || condition.is_unverified()
            || (self.replica.completeness.is_salvaged() && reachable().all(is_skipped))
            || reachable().any(|replica| source(replica).verified_at < since && !is_skipped(replica))
        {
            return None;
        }
        let is_current = |replica: u16| view.replicas_of(partition).contains(&replica);
        let in_sync = || reachable().filter(|replica| source(*replica).is_in_sync);
        // A member that this copy was served without has no newer data than the copy.
        let was_replica = view.is_settled() || view.oldest_replicas(partition).contains(&view.me());
        let was_served_without = |replica: u16| {
            was_replica
                && view.member(replica).peer.missed_since().is_some_and(|at| at < self.states.served_until())
        };
        let mut newer_may_be_on_disk = false;
        if in_sync().next().is_none() {
            for replica in view
                .other_replicas(partition)
                .filter(|it| self.is_awaited(turn, *it) && !was_served_without(*it))
            {
                self.states.note_awaited(turn.now, view.member(replica).id);
                newer_may_be_on_disk = true;
            }
        }
        // Ending the sync would release the only complete copy.
        let only_former_has_all = !view.oldest_replicas(partition).contains(&view.me())
            && reachable().any(|replica| !is_current(replica) && source(replica).has_uncopied)
            && !in_sync().any(is_current);
        let synced = (!only_former_has_all).then_some(Synced { round, partition, since })?;
        if newer_may_be_on_disk {
            self.states.advance_sync(&synced, Some(SyncReason::AbsentReplicas));
        }
        (!newer_may_be_on_disk).then_some(synced)
    }
}
