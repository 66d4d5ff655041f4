//! Tombstone garbage collection.
//!
//! The periodic sweep does a bounded amount of work. While it has a backlog, each delete also collects more tombstones
//! than it creates, so collection keeps up with any delete rate. A write that finds no memory collects early.

use super::{Partition, SWEEP_MAX, Shard, TOMBSTONE_NANOS_MIN};
use crate::ids::Version;

/// Tombstones that a delete collects while there is a backlog.
const SWEPT_PER_DELETE: usize = 2;

impl Shard {
    /// One step of the periodic sweep; returns [`SWEEP_MAX`] if another step may find more.
    pub(in super::super) fn sweep_in_background(&mut self, older_than: u64) -> usize {
        let swept = if self.log_admits_gc() { self.sweep(older_than) } else { 0 };
        self.backlog_before = if self.due_from < older_than { older_than } else { 0 };
        swept
    }

    /// A delete's share of the backlog.
    #[cold]
    pub(super) fn assist_sweep(&mut self, slot: usize) {
        if self.log_admits_gc() {
            self.sweep_partition(slot, self.backlog_before, SWEPT_PER_DELETE);
        }
    }

    /// Frees memory for a write of this version; `false` when no tombstone can be collected.
    pub(super) fn sweep_for(&mut self, version: Version) -> bool {
        self.log.as_ref().is_none_or(|log| !log.is_saturated())
            && 0 < self.sweep(version.time.saturating_sub(TOMBSTONE_NANOS_MIN))
    }

    fn log_admits_gc(&self) -> bool {
        self.log.as_ref().is_none_or(|log| log.admits_gc())
    }

    /// Collects tombstones that all owners hold and that are older than this; returns how many index entries it
    /// consumed, at most [`SWEEP_MAX`].
    fn sweep(&mut self, older_than: u64) -> usize {
        if older_than <= self.due_from {
            return 0;
        }
        let mut closed = 0;
        for _ in 0..self.partitions.len() {
            let slot = self.sweep_slot % self.partitions.len();
            self.sweep_slot = slot + 1;
            closed += self.sweep_partition(slot, older_than, SWEEP_MAX - closed);
            if closed == SWEEP_MAX {
                return closed;
            }
        }
        let due_from = self.partitions.iter().filter_map(Partition::due_from).min();
        self.due_from = due_from.unwrap_or(u64::MAX);
        closed
    }

    fn sweep_partition(&mut self, slot: usize, older_than: u64, entries_max: usize) -> usize {
        if self.partitions[slot].due_from().is_none_or(|time| older_than <= time) {
            return 0;
        }
        let mut freed = Vec::new();
        let closed = self.change(slot, |partition, blocks, hasher| {
            let mut closed = 0;
            while closed < entries_max
                && let Some(tombstone) = partition.take_oldest_tombstone(older_than, blocks, hasher)
            {
                closed += 1;
                if let Some((hash, head)) = tombstone {
                    partition.remove(hash, head, blocks);
                    freed.push(head);
                }
            }
            closed
        });
        for head in freed {
            self.purged_until = self.purged_until.max(self.blocks.header(head).version.time);
            self.log_gone(&self.blocks.key(head));
            self.release(head);
        }
        closed
    }
}
