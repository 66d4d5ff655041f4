//! Keeps a node out if it has missed collected tombstones, and pruning cannot find all the keys that they deleted.
//!
//! A node that is starting exits. One that has joined keeps running without serving or sharing its records, because they
//! may exist only in its memory. `merge-clusters=on` turns the refusal off.
//!
//! Invariant: a refusal drops no record and is final for the process. The next process on that directory is refused too.

use super::{DEPARTURE_MARGIN, Local, Reconciler};
use crate::cluster::Turn;
use crate::replica::state::SyncReason;
use violet_base::events::Level;
use violet_base::time::{Duration, Instant};

/// How often a running node repeats its refusal in the log.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Why a node stays out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node has missed deletes whose tombstones are gone, and {cause}. It stays out of the cluster, because it could \
     bring deleted keys back. Start it without its data, which loses the writes that only it has, or admit its data \
     directory with merge-clusters=on"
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

/// The refusal of this process, if any.
#[derive(Debug, Default)]
pub(super) struct Refusal {
    pub(super) outdated: Option<Outdated>,
    log_at: Instant,
}

impl Reconciler {
    /// Why this node stays out, if it does.
    pub fn outdated(&self) -> Option<Outdated> {
        self.state.lock().refusal.outdated
    }
}

impl Refusal {
    /// Takes the node out of service for good.
    pub(super) fn begin(&mut self, local: &Local, now: Instant, outdated: Outdated) {
        if !local.states.condition().is_unverified() {
            local.states.fence(now, SyncReason::OutdatedDirectory, now);
        }
        local.states.on_directory_refused();
        self.outdated = Some(outdated);
    }

    /// Whether the node stays out. A node that has joined logs that.
    pub(super) fn stands(&mut self, local: &Local, turn: &mut Turn<'_>) -> bool {
        let Some(outdated) = self.outdated else { return false };
        if local.states.condition().has_joined() && self.log_at <= turn.now {
            self.log_at = turn.now + LOG_EVERY;
            turn.outbox.say(Level::Warn, "refused", outdated.to_string());
        }
        true
    }
}

impl Local {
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
