//! Tombstone garbage collection.
//!
//! The periodic sweep does a bounded amount of work. While it has a backlog, each delete also collects more tombstones
//! than it creates, so collection keeps up with any delete rate. A write that finds no memory collects early.

use super::{SWEEP_MAX, Shard, TOMBSTONE_NANOS_MIN};
use crate::storage::Tombstone::{self, Delete};
use crate::storage::ram::{LockedShard, Place};

/// Tombstones that a delete collects while there is a backlog.
const SWEPT_PER_DELETE: usize = 2;
/// Shards that a write without memory searches before it is refused.
const RECLAIM_SHARDS_MAX: usize = 8;

impl Shard {
    /// One step of the periodic sweep; returns [`SWEEP_MAX`] if another step may find more.
    pub(in super::super) fn sweep_in_background(&mut self, older_than: u64) -> usize {
        let swept = if self.log_admits_gc() { self.sweep(Delete, older_than) } else { 0 };
        self.backlog_before = if self.due_from[Delete as usize] < older_than { older_than } else { 0 };
        swept
    }

    /// A delete's share of the backlog.
    #[cold]
    pub(super) fn assist_sweep(&mut self, slot: usize) {
        if self.log_admits_gc() {
            self.sweep_partition(slot, Delete, self.backlog_before, SWEPT_PER_DELETE);
        }
    }

    /// Frees memory for a write at this time, here or in another shard that is not locked. Records may move.
    #[cold]
    pub(super) fn reclaim(&mut self, now: u64, shards: &[LockedShard]) -> bool {
        self.reclaim_locally(now)
            || (0..shards.len().min(RECLAIM_SHARDS_MAX)).any(|_| {
                let other = shards[self.reclaim_shard].try_lock();
                let has_freed = other.is_some_and(|mut other| other.reclaim_locally(now));
                self.reclaim_shard = (self.reclaim_shard + usize::from(!has_freed)) % shards.len();
                has_freed
            })
    }

    fn reclaim_locally(&mut self, now: u64) -> bool {
        let expired = self.promises.end(None, now);
        self.pool.give(expired);
        let may_log = self.log.as_ref().is_none_or(|log| !log.is_saturated());
        let older_than = now.saturating_sub(TOMBSTONE_NANOS_MIN).min(self.early_gc_before);
        0 < expired || (may_log && 0 < self.sweep(Delete, older_than))
    }

    pub(in super::super) fn limit_early_gc(&mut self, older_than: u64) {
        self.early_gc_before = older_than;
    }

    fn log_admits_gc(&self) -> bool {
        self.log.as_ref().is_none_or(|log| log.admits_gc())
    }

    /// Collects the due tombstones of a kind that are older than this; returns how many index entries it
    /// consumed, at most [`SWEEP_MAX`].
    pub(in super::super) fn sweep(&mut self, kind: Tombstone, older_than: u64) -> usize {
        if older_than <= self.due_from[kind as usize] {
            return 0;
        }
        let mut closed = 0;
        for _ in 0..self.partitions.len() {
            let slot = self.sweep_slot % self.partitions.len();
            self.sweep_slot = slot + 1;
            closed += self.sweep_partition(slot, kind, older_than, SWEEP_MAX - closed);
            if closed == SWEEP_MAX {
                return closed;
            }
        }
        let due_from = self.partitions.iter().filter_map(|partition| partition.due_from(kind)).min();
        self.due_from[kind as usize] = due_from.unwrap_or(u64::MAX);
        closed
    }

    fn sweep_partition(
        &mut self,
        slot: usize,
        kind: Tombstone,
        older_than: u64,
        entries_max: usize,
    ) -> usize {
        for closed in 0..entries_max {
            let partition = &mut self.partitions[slot];
            let Some(entry) = partition.pop_tombstone(kind, older_than) else { return closed };
            let matches = |head| entry.matches(kind, head, &self.slabs, &self.hasher);
            if let Some((position, head)) = partition.index.find(entry.hash, matches) {
                self.purged_until = self.purged_until.max(entry.time);
                self.remove(Place { slot, hash: entry.hash }, position, head);
            }
        }
        entries_max
    }
}
