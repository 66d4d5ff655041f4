//! Parallel log replay into the storage engine.
//!
//! The entries of a window are bucketed by partition with a stable counting sort, so that each index and digest is
//! visited once per window. Each thread applies the buckets of its own shards.
//!
//! Invariant: each partition replays its entries in log order, so after each window the engine holds what sequential
//! replay would. See "Replay" in docs/internals/storage.md.
//!
//! Within a window, a write may precede the delete that made room for it, so a window takes at most half of the free
//! record memory. After each one, replay checks only the total cost of the records, which never exceeds what the node
//! once held. After `memory-mib` was lowered, an earlier state may not fit although the last one does. The node then
//! replays the log without the superseded records.

use super::Replica;
use crate::cluster::ClusterView;
use crate::cluster::placement::key_hash;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use violet_base::ids::Version;
use violet_base::sorted::VecMap;
use violet_base::time::Instant;
use violet_store::log::{Entry, Log, Replay, ReplayError, ReplayProgress, SegmentBytes};
use violet_store::storage::digest::ALL_LEAVES;
use violet_store::storage::{Logged, Tombstone};

/// About 20 ms of CPU time. Heartbeats are sent between windows, and other members must get them from a starved node too.
const WINDOW_ENTRIES_MAX: usize = 16_384;
/// The window of a full node, which bounds how far reordering can overshoot the memory limit.
const WINDOW_BYTES_MIN: usize = 256 << 10;
/// The log buffer is idle during replay. The window and the pre-sized indexes each borrow this fraction (1/n) of it.
const LOG_BUFFER_SHARE: usize = 4;
/// Records from which the final count is extrapolated.
const SAMPLE_RECORDS_MIN: usize = 4_096;

/// Applies one part of a window, given the part's number.
pub type ReplayTask = Arc<dyn Fn(usize) + Send + Sync>;

/// A fork-join executor supplied by the shell.
pub trait Executor {
    /// The number of parts in a task; at least 1.
    fn parts(&self) -> usize;

    /// Runs all parts, in parallel or in sequence, and waits for them.
    fn run(&self, task: &ReplayTask);
}

/// Runs this many parts on the calling thread, the last one first.
#[derive(Clone, Copy, Debug)]
pub struct Inline(pub usize);

impl Executor for Inline {
    fn parts(&self) -> usize {
        self.0
    }

    fn run(&self, task: &ReplayTask) {
        (0..self.0).rev().for_each(|part| task(part));
    }
}

/// Replays a log into a replica. Call [`Restorer::finish`] at the end.
pub struct Restorer<'a> {
    replica: &'a Arc<Replica>,
    view: &'a ClusterView,
    executor: &'a dyn Executor,
    /// The local time at which the replay began.
    now: Instant,
    /// The partitions of each shard.
    shards: Vec<Vec<u16>>,
    /// The entries that wait to be applied, in log order.
    window: Vec<Logged>,
    window_entries_max: usize,
    /// Bytes of entries that the window can still take.
    window_room_bytes: usize,
    /// The window ends with a `Forgotten` entry of another partition count: its `partitions_log2` and partition.
    forgotten: Option<(u8, u16)>,
    /// The memory for pre-sized indexes, until it is used.
    presize_bytes: Option<usize>,
}

impl<'a> Restorer<'a> {
    /// A restorer for an empty replica.
    #[must_use]
    pub fn new(
        replica: &'a Arc<Replica>,
        view: &'a ClusterView,
        log: &Log,
        executor: &'a dyn Executor,
        now: Instant,
    ) -> Self {
        let mut shards: VecMap<usize, Vec<u16>> = VecMap::new();
        for partition in 0..view.partitions() {
            shards.entry(replica.engine.shard_of(partition)).or_default().push(partition);
        }
        let spare_bytes = log.limit_bytes() / LOG_BUFFER_SHARE;
        Self {
            replica,
            view,
            executor,
            now,
            shards: shards.into_values().collect(),
            window: Vec::new(),
            // Sorting needs a second copy.
            window_entries_max: (spare_bytes / (2 * size_of::<Logged>())).min(WINDOW_ENTRIES_MAX),
            window_room_bytes: WINDOW_BYTES_MIN,
            forgotten: None,
            presize_bytes: Some(spare_bytes),
        }
    }

    /// Ends the replay, and frees the memory that only it needed.
    pub fn finish(self) {
        self.replica.engine.finish_replay();
        self.replica.restart_sweep();
    }

    /// Empties the window. Returns its entries sorted stably by shard and partition, and the range of each shard.
    fn take_sorted(&mut self) -> (Vec<Logged>, Vec<Range<usize>>) {
        let mut cursors = vec![0_u32; usize::from(self.view.partitions())];
        self.window.iter().for_each(|logged| cursors[usize::from(logged.partition)] += 1);
        let (mut ranges, mut end) = (Vec::new(), 0);
        for partitions in &self.shards {
            let start = end;
            for partition in partitions {
                let count = std::mem::replace(&mut cursors[usize::from(*partition)], end);
                end += count;
            }
            ranges.push(start as usize..end as usize);
        }
        let mut sorted = vec![Logged::default(); self.window.len()];
        for logged in self.window.drain(..) {
            let cursor = &mut cursors[usize::from(logged.partition)];
            sorted[*cursor as usize] = logged;
            *cursor += 1;
        }
        (sorted, ranges)
    }

    /// Applies the window's entries on the executor. Returns `false` if the operating system has no memory.
    fn apply_buckets(&mut self, segment: &SegmentBytes) -> bool {
        let ((sorted, ranges), parts) = (self.take_sorted(), self.executor.parts());
        let has_failed = Arc::new(AtomicBool::new(false));
        let (replica, segment, failed) = (Arc::clone(self.replica), segment.clone(), Arc::clone(&has_failed));
        let task: ReplayTask = Arc::new(move |part| {
            let mut own = ranges.iter().skip(part).step_by(parts);
            if !own.all(|range| replica.engine.replay_shard(&segment, &sorted[range.clone()])) {
                failed.store(true, Ordering::Release);
            }
        });
        self.executor.run(&task);
        !has_failed.load(Ordering::Acquire)
    }

    /// Sizes the indexes, once, and the next window.
    fn plan(&mut self, ReplayProgress { done_bytes, total_bytes }: ReplayProgress) {
        let engine = &self.replica.engine;
        let usage = engine.usage();
        let records = usage.keys + usage.tombstones;
        if let Some(bytes_max) = self.presize_bytes.take_if(|_| SAMPLE_RECORDS_MIN <= records) {
            let in_log = records as u128 * u128::from(total_bytes) / u128::from(done_bytes);
            let in_memory = engine.capacity_bytes() / (usage.live_bytes / records);
            engine.presize(in_log.min(in_memory as u128) as usize, bytes_max);
        }
        // A write may be applied before the delete that made room for it, so the whole window must fit the free memory.
        // A record takes less than twice the bytes of its entry.
        let free_bytes = engine.capacity_bytes().saturating_sub(usage.live_bytes);
        self.window_room_bytes = (free_bytes / 2).max(WINDOW_BYTES_MIN);
    }
}

impl Replay for Restorer<'_> {
    #[inline]
    fn add(&mut self, entry: &Entry<'_>, bytes: Range<usize>) -> bool {
        let partition = match *entry {
            Entry::Record { ref key, .. } | Entry::Gone { ref key } => self.view.partition_of(key.as_bytes()),
            Entry::Forgotten { partitions_log2, partition }
                if self.view.partitions() == 1 << partitions_log2 =>
            {
                partition
            }
            // It belongs to no single bucket, so it is applied after all of them.
            Entry::Forgotten { partitions_log2, partition } => {
                self.forgotten = Some((partitions_log2, partition));
                return true;
            }
            Entry::Done { .. }
            | Entry::Cluster { .. }
            | Entry::Strict { .. }
            | Entry::Floor { .. }
            | Entry::Unreplicated { .. }
            | Entry::Receipts { .. }
            | Entry::LateValue { .. }
            | Entry::StrictNote { .. }
            | Entry::Number { .. } => return false,
        };
        self.window.push(Logged {
            at: bytes.start as u32,
            bytes: bytes.len().try_into().unwrap_or(u16::MAX),
            partition,
        });
        self.window_room_bytes = self.window_room_bytes.saturating_sub(bytes.len());
        self.window_room_bytes == 0 || self.window_entries_max <= self.window.len()
    }

    fn apply(&mut self, segment: &SegmentBytes, progress: ReplayProgress) -> Result<(), ReplayError> {
        let is_allocated = self.window.is_empty() || self.apply_buckets(segment);
        if let Some((partitions_log2, partition)) = self.forgotten.take() {
            self.replica.restore_forgotten(self.view, partitions_log2, partition);
        }
        if !self.replica.engine.replay_fits() {
            self.replica.drop_replayed_expired(self.now);
            self.replica.evict_replayed();
            if !self.replica.engine.replay_fits() {
                return Err(ReplayError::MemoryLimit);
            }
        }
        if !is_allocated {
            return Err(ReplayError::Allocation);
        }
        self.plan(progress);
        Ok(())
    }
}

impl Replica {
    /// Drops expired items and their tombstones from a replay that does not fit otherwise. Only the local clock is known, but
    /// nothing is logged or replicated, so the other replicas restore what a wrong clock has dropped.
    pub fn drop_replayed_expired(&self, now: Instant) {
        self.drop_expired(now.as_millis());
        while 0 < self.engine.collect(Tombstone::Expiry, u64::MAX) {}
    }

    /// Drops a partition of another partition count. Only the partitions that overlap its hash range are scanned.
    fn restore_forgotten(&self, view: &ClusterView, partitions_log2: u8, partition: u16) {
        let count = u64::from(view.partitions());
        let first = (u64::from(partition) * count) >> partitions_log2;
        let overlapping = (count >> partitions_log2).max(1);
        for held in (first..first + overlapping).map(|held| held as u16) {
            let mut keys = Vec::new();
            self.engine.scan(held, ALL_LEAVES, &mut |key, _| {
                let hash = key_hash(key.as_bytes());
                if hash.unbounded_shr(64 - u32::from(partitions_log2)) == u64::from(partition) {
                    keys.push(*key);
                }
            });
            keys.iter().for_each(|key| _ = self.engine.undo(held, key, Version::MAX));
        }
    }

    /// Restores the time of the last wipeout, up to which versions are rejected. It drops no records.
    pub fn restore_wiped(&self, time: u64) {
        self.wipe_floor.fetch_max(time, Ordering::AcqRel);
    }
}
