//! Keeps a node out if it has missed collected tombstones, and pruning cannot find all the keys that they deleted.
//!
//! The node stops serving and sharing at once, and the controller then ends the process. `merge-clusters=on` turns the refusal off.
//!
//! Invariant: a refusal drops no record and is final for the process. The next process on that directory is refused too.

use super::{DEPARTURE_MARGIN, Local, Reconciler};
use crate::replica::state::SyncReason;
use violet_base::time::Instant;

/// Why a node stays out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node has missed deletes whose tombstones are gone, and {cause}. It stays out of the cluster, because it could \
     bring deleted keys back. Start it with an empty data directory, which loses the writes that only it has, or admit \
     the directory with merge-clusters=on"
)]
pub struct Outdated {
    /// Why pruning is not enough.
    pub cause: Cause,
    /// The cluster time from which the node has missed deletes.
    pub since: Instant,
}

/// Why pruning cannot find all deleted keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// The remaining members may never have been replicas of its keys.
    #[error("its member was forgotten")]
    Forgotten,
    /// The members have dropped the tombstones that they retained for it.
    #[error("it was away for over 168 times hint-keep-s")]
    RetentionEnded,
    /// Nothing proves which of its keys the members once had.
    #[error("its data has no receipts that tell which keys were deleted")]
    NoReceipts,
}

impl Reconciler {
    /// Why this node stays out, if it does.
    pub fn outdated(&self) -> Option<Outdated> {
        self.state.lock().outdated
    }
}

impl Local {
    /// Takes the node out of service. No check verifies its data afterwards.
    pub(super) fn refuse(&self, now: Instant, outdated: Outdated) -> Outdated {
        if !self.states.condition().is_unverified() {
            self.states.fence(now, SyncReason::OutdatedDirectory, now);
        }
        outdated
    }

    /// Whether this node is refused if it has missed deletes from `since` on, and has no proof of them. `purged_until` is the
    /// newest tombstone that the members have collected.
    pub(super) fn needs_proof(&self, since: Instant, purged_until: u64) -> bool {
        since.as_nanos() < purged_until
            && !self.admits_outdated
            && self.replica.receipts.are_kept()
            && !self.replica.partitions_held().is_empty()
    }

    /// Whether the members no longer retain tombstones for an absence that began at `since`.
    pub(super) fn has_outlasted_retention(&self, now: Instant, since: Instant) -> bool {
        self.retained_for < self.clock.latest(now).since(since)
    }

    /// Whether the writes around this cluster time may have been replicated without receipts.
    pub(super) fn was_untracked_at(&self, time: Instant) -> bool {
        (time - DEPARTURE_MARGIN).as_nanos() < self.replica.receipts.untracked_until().time()
    }
}
