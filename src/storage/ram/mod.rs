//! The engine in memory: hashed indexes over chains of small blocks.
//!
//! A record is a header, its key and its value, written as one stream over 128-byte blocks that are
//! linked by number. All blocks are alike, so memory that a removed value leaves serves a value of any
//! other size: nothing fragments and nothing calcifies. Blocks come in [`Chunks`], taken when a shard
//! runs out; an overwrite reuses its own blocks first. A partition lives in one shard, and has an index,
//! a digest and a queue of tombstones of its own there, so that it can be compared, scanned and dropped
//! without a look at others. Reads and writes copy under the shard's lock, for at most some
//! microseconds; nothing is sent meanwhile.
//!
//! Log replay always fits. A running engine never holds more than [`Chunks::count_max`] chunks. At every log position a
//! replaying shard holds a subset of the records that it held originally, takes a chunk only when it has no free block,
//! and gives chunks back at the same points (when it is empty). So it never needs more chunks than it had. Replay
//! therefore checks the number of chunks alone: the size of the indexes depends on the hash seed and on history.
//!
//! Deliberately not here: eviction. At the limit a write of a new key is refused.

mod blocks;
mod partition;
mod promises;
mod shard;
mod tombstone_index;

use super::chunks::{CHUNK_BYTES, Chunks};
use super::digest::Digest;
use super::{
    Change, Cursor, Engine, Meta, PartitionSize, Precondition, Record, Scan, Usage, Visitor, Written,
};
use crate::ids::{RequestKey, Version};
use crate::log::Log;
use ahash::RandomState;
use parking_lot::{Mutex, MutexGuard};
use shard::Shard;
use std::sync::Arc;
use violet_client::Key;

/// Most shards; fewer when the memory is small, because each holds a chunk that is not full.
const SHARDS_MAX: usize = 16;
const CHUNKS_PER_SHARD_MIN: usize = 12;
/// Records of a forgotten partition whose blocks are freed before others get the lock.
const FREED_MAX: usize = 256;
/// Tombstones after which a call of [`Engine::sweep`] starts no further round over the shards: a few milliseconds.
const SWEEP_CALL_MAX: usize = 8_192;

/// Records in memory; see the module's text.
#[derive(Debug)]
pub struct Ram {
    hasher: RandomState,
    chunks: Chunks,
    replay_chunks: Chunks,
    /// Each shard with spare memory holds a clone.
    spare_token: Arc<()>,
    /// Locked one at a time.
    shards: Vec<Mutex<Shard>>,
}

impl Ram {
    /// An empty engine that takes its memory from `chunks`, and appends every change to the log, if there is one.
    #[must_use]
    pub fn new(chunks: Chunks, seed: u64, log: Option<Arc<Log>>) -> Self {
        let hasher = RandomState::with_seeds(seed, 1, 2, 3);
        let shards = (chunks.count_max() / CHUNKS_PER_SHARD_MIN).clamp(1, SHARDS_MAX);
        let shard = || Mutex::new(Shard::new(hasher.clone(), Arc::clone(chunks.budget()), log.clone()));
        let shards = (0..shards).map(|_| shard()).collect();
        Self { hasher, replay_chunks: chunks.overdrawing(), chunks, spare_token: Arc::default(), shards }
    }

    /// The shard of a partition, and its slot there.
    fn place(&self, partition: u16) -> (&Mutex<Shard>, usize) {
        let partition = usize::from(partition);
        (&self.shards[partition % self.shards.len()], partition / self.shards.len())
    }

    /// The partition in a slot of a shard.
    fn partition(&self, slot: usize, shard: usize) -> u16 {
        (slot * self.shards.len() + shard) as u16
    }

    fn hash(&self, key: &Key) -> u64 {
        self.hasher.hash_one(key.as_bytes())
    }
}

impl Engine for Ram {
    fn write(&self, partition: u16, key: &Key, record: &Record<'_>, may_use_reserve: bool) -> Written {
        let (shard, slot) = self.place(partition);
        let hash = self.hash(key);
        shard.lock().write((slot, hash), key, record, may_use_reserve, &self.chunks)
    }

    fn write_if(
        &self,
        partition: u16,
        key: &Key,
        mut record: Record<'_>,
        precondition: Precondition<'_>,
    ) -> Option<Written> {
        let (shard, slot) = self.place(partition);
        let place = (slot, self.hash(key));
        let mut shard = shard.lock();
        let old = shard.find_with_header(place, key);
        record.version = precondition(old.map(|(_, header)| header.meta()))?;
        Some(shard.write_over(place, key, old, &record, false, &self.chunks))
    }

    fn rewrite(
        &self,
        partition: u16,
        (key, request): (&Key, RequestKey),
        may_use_reserve: bool,
        change: Change<'_>,
        set: &mut Vec<u8>,
    ) -> Written {
        let (shard, slot) = self.place(partition);
        let hash = self.hash(key);
        shard.lock().rewrite((slot, hash), (key, request), may_use_reserve, (change, set), &self.chunks)
    }

    fn reserve_memory(&self, partition: u16, key: &Key, value_bytes: usize, now: u64) -> bool {
        let (shard, slot) = self.place(partition);
        let hash = self.hash(key);
        shard.lock().reserve_memory((slot, hash), key, value_bytes, now, &self.chunks)
    }

    fn is_short(&self) -> bool {
        self.chunks.are_short() && Arc::strong_count(&self.spare_token) - 1 < self.shards.len()
    }

    fn read(&self, partition: u16, key: &Key, value: &mut Vec<u8>) -> Option<Meta> {
        let (shard, slot) = self.place(partition);
        let hash = self.hash(key);
        shard.lock().read((slot, hash), key, Some(value))
    }

    fn meta(&self, partition: u16, key: &Key) -> Option<Meta> {
        let (shard, slot) = self.place(partition);
        let hash = self.hash(key);
        shard.lock().read((slot, hash), key, None)
    }

    fn undo(&self, partition: u16, key: &Key, version: Version) {
        let (shard, slot) = self.place(partition);
        let hash = self.hash(key);
        shard.lock().undo((slot, hash), key, version);
    }

    fn wipe(&self) {
        for (index, shard) in self.shards.iter().enumerate() {
            let mut held = shard.lock();
            let slots: Vec<usize> = held.held().collect();
            slots.into_iter().for_each(|slot| held.log_forgotten(self.partition(slot, index)));
            let new = held.successor();
            let old = std::mem::replace(&mut *held, new);
            drop(held);
            // The lock is free again while the memory goes back.
            drop(old);
        }
    }

    fn digest(&self, partition: u16) -> Digest {
        let (shard, slot) = self.place(partition);
        shard.lock().digest(slot)
    }

    fn scan(&self, partition: u16, leaves: u32, visit: &mut dyn FnMut(&Key, &Meta)) {
        let (shard, slot) = self.place(partition);
        shard.lock().scan(slot, leaves, visit);
    }

    fn scan_page(&self, partition: u16, scan: Scan, visit: Visitor<'_>) -> Option<Cursor> {
        let (shard, slot) = self.place(partition);
        shard.lock().scan_page(slot, scan, visit)
    }

    fn size(&self, partition: u16) -> PartitionSize {
        let (shard, slot) = self.place(partition);
        shard.lock().size(slot)
    }

    fn capacity_bytes(&self) -> usize {
        let bytes = self.chunks.count_max() * CHUNK_BYTES;
        bytes - bytes / blocks::RESERVE_SHARE
    }

    fn purged_until(&self) -> u64 {
        self.shards.iter().map(|shard| shard.lock().purged_until()).max().unwrap_or(0)
    }

    fn forget_partition(&self, partition: u16) {
        let (shard, slot) = self.place(partition);
        shard.lock().forget(slot, partition);
        while shard.lock().free_doomed(FREED_MAX) {}
    }

    fn partitions_held(&self) -> Vec<u16> {
        let mut held = Vec::new();
        for (index, shard) in self.shards.iter().enumerate() {
            held.extend(shard.lock().held().map(|slot| self.partition(slot, index)));
        }
        held.sort_unstable();
        held
    }

    fn agree(&self, partition: u16, up_to: u64) {
        let (shard, slot) = self.place(partition);
        shard.lock().agree(slot, up_to);
    }

    fn sweep(&self, older_than: u64) {
        let (mut swept, mut has_backlog) = (0, true);
        while has_backlog && swept < SWEEP_CALL_MAX {
            has_backlog = false;
            for shard in &self.shards {
                let mut shard = shard.lock();
                let count = shard.sweep_in_background(older_than);
                shard.report_spare(&self.spare_token);
                // A waiting worker gets the lock before the next round does.
                MutexGuard::unlock_fair(shard);
                has_backlog |= count == shard::SWEEP_MAX;
                swept += count;
            }
        }
    }

    fn compact(&self, partition: u16, epoch: u64, cursor: Cursor) -> Option<Cursor> {
        let (shard, slot) = self.place(partition);
        shard.lock().compact(slot, epoch, cursor)
    }

    fn replay(&self, partition: u16, key: &Key, record: &Record<'_>) -> bool {
        let (shard, slot) = self.place(partition);
        let hash = self.hash(key);
        shard.lock().replay((slot, hash), key, record, &self.replay_chunks)
    }

    fn replay_fits(&self) -> bool {
        let bytes: usize = self.shards.iter().map(|shard| shard.lock().trim_after_replay()).sum();
        bytes <= self.chunks.count_max() * CHUNK_BYTES
    }

    fn shard_of(&self, partition: u16) -> usize {
        usize::from(partition) % self.shards.len()
    }

    fn usage(&self) -> Usage {
        self.shards.iter().fold(Usage::default(), |sum, shard| {
            let one = shard.lock().usage();
            Usage {
                keys: sum.keys + one.keys,
                tombstones: sum.tombstones + one.tombstones,
                payload_bytes: sum.payload_bytes + one.payload_bytes,
                held_bytes: sum.held_bytes + one.held_bytes,
                live_bytes: sum.live_bytes + one.live_bytes,
            }
        })
    }
}

#[cfg(test)]
mod tests;
