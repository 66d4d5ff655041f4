//! Drops handed-off partitions over several controller ticks.
//!
//! Freeing millions of records takes seconds, during which the controller would answer no gossip and be declared down.
//!
//! Invariant: a tick frees at most [`drops_per_tick`](violet_base::limits::Limits::drops_per_tick) records, and at most one dropped
//! partition still holds memory.

use super::Replica;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The records that the current tick may still free.
#[derive(Debug, Default)]
pub(super) struct Allowance(AtomicUsize);

impl Replica {
    /// Renews the allowance and continues to free the last dropped partition. Call it at the start of each controller tick.
    pub fn resume_partition_drops(&self) {
        self.free_dropped(self.journal.limits().drops_per_tick);
    }

    /// Empties a partition that has been handed off. Returns `false`, and does nothing, if this tick's allowance is used up.
    #[must_use]
    pub fn drop_partition(&self, partition: u16) -> bool {
        let allowance = self.drops.0.load(Relaxed);
        if 0 < allowance {
            self.completeness.note_loss(partition);
            self.receipts.losing([partition].into_iter(), || self.engine.detach_partition(partition));
            self.free_dropped(allowance);
        }
        0 < allowance
    }

    fn free_dropped(&self, allowance: usize) {
        self.drops.0.store(allowance - self.engine.free_detached(allowance), Relaxed);
    }
}
