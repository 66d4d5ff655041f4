//! Estimates how much fits into this node, for restores, joins, leaves and the log buffer's loan. The caller supplies the
//! filesystem's figures.

use super::foundation::Foundation;
use super::memory::RECORDS_SHARE;
use crate::replica::Replica;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use violet_base::config::Config;
use violet_base::time::Instant;
use violet_store::log::{self, Loan, Log, SEGMENT_BYTES, Writer};
use violet_store::storage::chunks::CHUNK_BYTES;
use violet_store::storage::{Budget, Usage};
use violet_wire::bulk::room::{Demand, Room, Space};

/// The overhead of a log entry, excluding key and value.
pub(super) const ENTRY_BYTES: usize = 48;
/// Memory is taken in chunks, and indexes can keep the last one out of reach. A large demand gets one chunk as a margin,
/// and a small one this fraction (1/n) of its size.
const MARGIN_SHARE: u64 = 8;
/// The log refuses new keys when it cannot keep its reserve: up to so many eighths of its size, and this many slots.
const RESERVE_EIGHTHS: u64 = 3;
const RESERVE_SLOTS: u64 = 4;
/// Freed memory may stay resident for a while as long as this fraction (1/n) of the budget is unused. The log buffer borrows no
/// more than that, so records can grow right after it has repaid a loan.
const HEADROOM_SHARE: usize = 4;

/// The filesystem of the data directory.
#[derive(Clone, Copy, Debug)]
pub struct Filesystem {
    /// Its device number.
    pub device: u64,
    /// The space that unprivileged users can allocate.
    pub free_bytes: u64,
}

/// Estimates how much fits into this node's memory and disk.
#[derive(Debug)]
pub struct LocalCapacity {
    replica: Arc<Replica>,
    budget: Arc<Budget>,
    backup_copies: usize,
    overhead_bytes: usize,
    /// The bytes that the log has or could get on its filesystem; 0 if unknown.
    disk_bytes: AtomicU64,
}

impl LocalCapacity {
    pub(super) fn new(base: &Foundation, config: &Config) -> Self {
        Self {
            replica: Arc::clone(&base.replica),
            budget: Arc::clone(&base.budget),
            backup_copies: config.backups,
            overhead_bytes: super::memory::overhead_bytes(config),
            disk_bytes: AtomicU64::new(0),
        }
    }

    /// Records the free space of the data directory's filesystem.
    pub fn note_free_space(&self, free_bytes: u64) {
        let held_bytes = self.replica.journal.log_state().map_or(0, |log| log.held_bytes);
        // Whole slots, so that other users of the filesystem rarely change the node's report.
        let usable_bytes = free_bytes - free_bytes % self.slot_bytes();
        self.disk_bytes.store(held_bytes.saturating_add(usable_bytes), Ordering::Relaxed);
    }

    /// Whether the filesystem is known to have no room for a log of this length.
    pub(super) fn has_less_disk_than(&self, log_bytes: u64) -> bool {
        (1..log_bytes).contains(&self.disk_bytes.load(Ordering::Relaxed))
    }

    /// The size of one slot file, the unit in which the log grows.
    pub(super) fn slot_bytes(&self) -> u64 {
        self.replica.journal.local_log().map_or(SEGMENT_BYTES, |log| log.geometry().segment_bytes()) as u64
    }

    /// The capacity for metrics and statistics: the engine's, without a last chunk that the budget cannot grant now.
    pub(super) fn reachable_capacity_bytes(&self, usage: &Usage) -> usize {
        let capacity_bytes = self.replica.capacity_bytes();
        if self.replica.tiered().is_some() || self.replica.eviction.is_on() {
            return capacity_bytes;
        }
        let lost_bytes = unreachable_bytes(self.ceiling_bytes(), self.budget.used_bytes(), usage.held_bytes);
        capacity_bytes.saturating_sub(lost_bytes).max(usage.live_bytes.min(capacity_bytes))
    }

    /// The use of the budget up to which records get memory.
    fn ceiling_bytes(&self) -> usize {
        let log_bytes = self.replica.journal.local_log().map_or(0, |log| log.limit_bytes());
        let memory_bytes = self.budget.limit_bytes() + self.overhead_bytes + log_bytes;
        self.budget.limit_bytes().saturating_sub(memory_bytes / RECORDS_SHARE)
    }

    /// Offers unused record memory to the log buffer. The budget is not charged, so a loan cannot cause eviction, tombstone GC or a
    /// refusal. With `backups` the local log has no records, and needs none.
    pub(crate) fn lend_to_log(&self, now: Instant, loan: &mut Loan) {
        let Some(log) = self.replica.journal.local_log().filter(|_| self.backup_copies == 0) else { return };
        let memory_bytes = self.ceiling_bytes().saturating_sub(self.budget.used_bytes()) as u64;
        // The other half is for what the buffered writes add: records in memory, and a larger reserve on disk.
        let bytes = memory_bytes.min(self.spare_disk_bytes(log)) as usize / 2;
        loan.review(now, log, bytes.min(self.budget.limit_bytes() / HEADROOM_SHARE));
    }

    /// The free disk space beyond the log's reserve, which a busy writer may not have allocated yet.
    fn spare_disk_bytes(&self, log: &Log) -> u64 {
        let reserve_bytes = log.held_bytes() / 8 * RESERVE_EIGHTHS + RESERVE_SLOTS * self.slot_bytes();
        match self.disk_bytes.load(Ordering::Relaxed) {
            0 => u64::MAX,
            disk_bytes => disk_bytes.saturating_sub(log.held_bytes() + reserve_bytes),
        }
    }

    /// The live bytes at which the memory or the disk refuses new keys. A cache reports when it evicts.
    pub(super) fn reported_capacity_bytes(&self) -> u64 {
        let disk_bytes = self.disk_capacity_bytes().filter(|_| !self.replica.eviction.is_on());
        // A capacity of 0 stands for an unknown one.
        (self.replica.capacity_bytes() as u64).min(disk_bytes.unwrap_or(u64::MAX)).max(1)
    }

    /// About the live bytes at which the filesystem or `disk-mib` refuses new keys, if the free space is known.
    pub(super) fn disk_capacity_bytes(&self) -> Option<u64> {
        let disk_bytes = Some(self.disk_bytes.load(Ordering::Relaxed)).filter(|bytes| 0 < *bytes)?;
        let (log, live_bytes) = (self.replica.journal.local_log()?, self.replica.usage().live_bytes as u64);
        if log.is_full() {
            return Some(live_bytes);
        }
        // Under a quota the filesystem reports space that the node cannot get.
        let disk_bytes = if log.lacks_slots() { log.held_bytes() } else { disk_bytes };
        if 0 < self.backup_copies {
            // A member backs up about as much as it masters, and the old copies of moved records stay for a while.
            let free_bytes = disk_bytes.saturating_sub(log.state().held_bytes);
            return Some(live_bytes + free_bytes / (2 * self.backup_copies as u64));
        }
        let entry_bytes = log.space().map_or(Writer::capacity_bytes(log.geometry(), disk_bytes), |limit| {
            log::Space::new(log.geometry(), disk_bytes, log.limit_bytes())
                .capacity_bytes(true)
                .min(limit.capacity_bytes(false)) as u64
        });
        // Further records are assumed to be like the stored ones, or with few of those, to take as much memory as log.
        let [live, logged] = [live_bytes, self.replica.logged_bytes()]
            .map(|bytes| u128::from(bytes) + u128::from(self.slot_bytes()));
        Some(u64::try_from(u128::from(entry_bytes) * live / logged).unwrap_or(u64::MAX))
    }

    /// What a demand would take, and what is free. Without a `filesystem` only the capacity is reported.
    #[must_use]
    pub fn room_for(&self, demand: &Demand, filesystem: Option<Filesystem>) -> Room {
        let capacity = self.capacity_for(demand);
        match self.replica.journal.log().zip(filesystem) {
            Some((log, Filesystem { device, free_bytes })) => {
                // Under a quota the filesystem reports space that the node cannot get.
                let free_bytes = if log.lacks_slots() { 0 } else { free_bytes };
                Room {
                    capacity,
                    disk: Space { needed_bytes: self.log_growth(log, demand), free_bytes },
                    device,
                }
            }
            None => Room { capacity, ..Room::default() },
        }
    }

    /// The needed and free memory for a demand. With `values=disk`, the figures for `disk-mib` instead if it would be exceeded.
    fn capacity_for(&self, demand: &Demand) -> Space {
        let space = |cost: u64, free_bytes: usize| Space {
            needed_bytes: cost.saturating_add((cost / MARGIN_SHARE).min(CHUNK_BYTES as u64)),
            free_bytes: free_bytes as u64,
        };
        let Some(tiered) = self.replica.tiered() else {
            let free_bytes = self.replica.capacity_bytes().saturating_sub(self.replica.usage().live_bytes);
            return space(demand.cost(|bytes| self.replica.record_cost(bytes)), free_bytes);
        };
        let [memory_bytes, log_bytes] = tiered.free_bytes();
        let log = space(demand.cost(|bytes| bytes + ENTRY_BYTES), log_bytes);
        let memory = space(demand.cost(|bytes| tiered.memory_cost(bytes)), memory_bytes);
        if log.free_bytes < log.needed_bytes { log } else { memory }
    }

    /// The bytes of new slots. On a full disk, compaction reclaims what the log holds beyond its live entries.
    fn log_growth(&self, log: &Log, demand: &Demand) -> u64 {
        let (usage, added) = (self.replica.usage(), demand.cost(|bytes| bytes + ENTRY_BYTES));
        if added == 0 {
            return 0;
        }
        let live = usage.payload_bytes + ENTRY_BYTES * (usage.keys + usage.tombstones);
        let bytes = added.saturating_add(live as u64);
        let slots =
            bytes.saturating_add(bytes / 8 * RESERVE_EIGHTHS).div_ceil(self.slot_bytes()) + RESERVE_SLOTS;
        let growth = slots.saturating_mul(self.slot_bytes()).saturating_sub(log.state().held_bytes);
        growth.max(if log.is_full() { self.slot_bytes() } else { 0 })
    }

    /// Whether three quarters of the budget are allocated.
    #[must_use]
    pub fn is_near_memory_limit(&self) -> bool {
        self.budget.limit_bytes() / HEADROOM_SHARE * (HEADROOM_SHARE - 1) <= self.budget.used_bytes()
    }

    /// Memory in use by records, hints and the reply cache.
    pub(super) fn used_bytes(&self, usage: &Usage) -> usize {
        (self.budget.used_bytes() + usage.resident_bytes).saturating_sub(usage.held_bytes)
    }

    /// The part of `memory-mib` that the process and its threads take.
    pub(super) fn overhead_bytes(&self) -> usize {
        self.overhead_bytes
    }
}

/// How far an engine that holds `held_bytes` stays below its last chunk's end, if the budget grants chunks up to `ceiling_bytes`.
/// At most one chunk counts, because hints and cached replies that take more do so only for a while.
fn unreachable_bytes(ceiling_bytes: usize, used_bytes: usize, held_bytes: usize) -> usize {
    let in_chunks = |bytes: usize| bytes - bytes % CHUNK_BYTES;
    let reachable_bytes = held_bytes + in_chunks(ceiling_bytes.saturating_sub(used_bytes));
    in_chunks(ceiling_bytes).saturating_sub(reachable_bytes).min(CHUNK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_can_keep_the_last_chunk_out_of_reach() {
        const INDEX_BYTES: usize = 128 * 1024;
        let ceiling_bytes = 2 * CHUNK_BYTES + INDEX_BYTES;
        for held_bytes in [INDEX_BYTES, INDEX_BYTES + CHUNK_BYTES] {
            assert_eq!(unreachable_bytes(ceiling_bytes, held_bytes, held_bytes), 0);
            assert_eq!(
                unreachable_bytes(ceiling_bytes - 1, held_bytes, held_bytes),
                CHUNK_BYTES - INDEX_BYTES
            );
        }
        assert_eq!(unreachable_bytes(ceiling_bytes, ceiling_bytes + 1, 0), CHUNK_BYTES);
    }
}
