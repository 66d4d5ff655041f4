//! The engine of `values=disk`: keys and hot values in memory, all values in the log, as in Bitcask.
//!
//! It is [`Ram`] with other read and write paths, so the default mode pays nothing for it. It does no I/O: a read of a
//! cold value returns a [`ColdValue`], and the caller [installs](Tiered::install) the bytes.
//!
//! A value is *hot* once the disk thread has written it and stored its location in the record. It becomes *cold* when
//! the cache, a CLOCK with read counts, drops it. A cold record keeps the location, the length and a hash, and takes 73
//! bytes with its key. New keys leave an eighth of the record memory to the cache, and overwrites a sixteenth, so a
//! read always finds room. A restarted node has an empty cache. PUT and REMOVE need no read, unless a sibling set must
//! be merged with the old value.

use super::pool::Limit;
use super::shard::Totals;
use super::{Ram, limit};
use crate::log::{Location, SegmentBytes, Space};
use crate::storage::digest::Digest;
use crate::storage::retained::RetainedTombstones;
use crate::storage::running_checksum::{Arrivals, Checkpoint, RunningChecksum};
use crate::storage::{
    Budget, Change, ColdValue, Cursor, Engine, Expired, Intent, Logged, Meta, PageId, PartitionSize,
    Precondition, Record, Scan, Tombstone, Usage, Visitor, Written,
};
use std::ops::Range;
use std::sync::Arc;
use violet_base::ids::{RequestKey, Version};
use violet_base::sync::Mutex;
use violet_wire::KEY_BYTES_MAX;
use violet_wire::Key;

/// Hot values keep one part in this many of the memory, however much hints and the reply cache want.
const CACHE_SHARE_MIN: usize = 16;
/// The time constant, in sweeps, with which the charge for outgrown indexes decays: five seconds.
const GROWTH_SWEEPS: usize = 50;
/// With few records, the capacity is estimated as if this many bytes of large values were stored too.
const PRIOR_BYTES: usize = 64 << 10;
/// The memory and the disk space that [`PRIOR_BYTES`] of large values would take.
const PRIOR_USED_BYTES: [usize; 2] = [PRIOR_BYTES / 128, PRIOR_BYTES];

/// The storage engine of `values=disk`, which keeps all values in the log and caches hot ones in memory.
#[derive(Debug)]
pub struct Tiered {
    ram: Ram,
    totals: Arc<Totals>,
    /// A leaf lock.
    growth: Mutex<IndexGrowth>,
}

/// The allocator keeps the memory of outgrown indexes for a while, so recent growth is charged twice.
#[derive(Debug, Default)]
struct IndexGrowth {
    index_bytes: Option<usize>,
    charged_bytes: usize,
}

impl IndexGrowth {
    fn update(&mut self, index_bytes: usize, budget: &Budget) {
        let grown = index_bytes.saturating_sub(self.index_bytes.replace(index_bytes).unwrap_or(index_bytes));
        let decayed = self.charged_bytes.div_ceil(GROWTH_SWEEPS);
        budget.charge(grown);
        budget.give(decayed);
        self.charged_bytes = self.charged_bytes + grown - decayed;
    }
}

impl Tiered {
    /// Takes over an empty engine that has a log.
    #[must_use]
    pub fn new(ram: Ram, space: Space) -> Self {
        let totals = Arc::new(Totals::new(Arc::clone(&ram.pool), space));
        ram.shards.iter().for_each(|shard| shard.lock().enable_tier(Arc::clone(&totals)));
        Self { ram, totals, growth: Mutex::default() }
    }

    /// The length of the log entries of all records.
    #[must_use]
    pub fn live_log_bytes(&self) -> usize {
        self.totals.used()[1]
    }

    /// The memory and the log bytes that new keys can still take.
    #[must_use]
    pub fn free_bytes(&self) -> [usize; 2] {
        let (used, limits) = (self.totals.used(), self.totals.limits(self.ram.pool.room_bytes(), false));
        [0, 1].map(|at| limits[at].saturating_sub(used[at]))
    }

    /// The approximate memory, not freeable by eviction, that a new record with this length of key plus value takes.
    #[must_use]
    pub fn memory_cost(&self, payload_bytes: usize) -> usize {
        self.ram.record_cost(payload_bytes.min(KEY_BYTES_MAX + ColdValue::BYTES))
    }

    /// The number of values and tombstones in a partition. Unlike [`Engine::size`], it locks one shard.
    #[must_use]
    pub fn records_in(&self, partition: u16) -> usize {
        self.ram.size(partition).records
    }

    /// The memory for records.
    #[must_use]
    pub fn memory_capacity_bytes(&self) -> usize {
        self.ram.capacity_bytes()
    }

    /// The key's value, if it is only on disk.
    #[must_use]
    pub fn cold(&self, partition: u16, key: &Key) -> Option<ColdValue> {
        let (shard, place) = self.ram.locate(partition, key);
        let shard = shard.lock();
        shard.cold(shard.find(place, key))
    }

    /// Caches a value that was read from disk, if `read` is still the key's [`ColdValue`]. It may have another one by now.
    pub fn install(&self, partition: u16, key: &Key, value: &[u8], read: &ColdValue) {
        let (shard, place) = self.ram.locate(partition, key);
        shard.lock().install(place, key, value, read);
    }

    /// Evicts about this many bytes of values, evenly from all shards.
    pub fn evict(&self, bytes: usize) {
        for shard in &self.ram.shards {
            shard.lock().evict(bytes.div_ceil(self.ram.shards.len()));
        }
    }

    /// Records where an entry was written. Call it for all entries, in log order.
    pub fn place(&self, partition: u16, key: &Key, logged: &Record<'_>, location: Location) {
        let (shard, place) = self.ram.locate(partition, key);
        shard.lock().place(place, key, logged, location);
    }

    /// Log compaction: appends a record to the log again if the entry at `location` is its latest.
    pub fn relog(&self, partition: u16, key: &Key, logged: &Record<'_>, location: Location) {
        let (shard, place) = self.ram.locate(partition, key);
        shard.lock().relog(place, key, logged, location);
    }

    /// Compacts a log slot that cannot be read, one page of a partition at a time. Appends the slot's hot values again,
    /// and also its resident records if the flag is set. Adds its cold values to `cold`. Returns where to continue, or
    /// `None` at the end.
    pub fn relocate_by_index(
        &self,
        (partition, cursor): (u16, Cursor),
        slot_and_with_residents: (u32, bool),
        cold: &mut Vec<(Key, ColdValue)>,
    ) -> Option<Cursor> {
        let (shard, slot) = self.ram.place(partition);
        shard.lock().relocate_by_index((slot, cursor), slot_and_with_residents, cold)
    }

    /// The cache fills all free memory, so it must shrink when the indexes, hints or the reply cache grow.
    fn yield_memory(&self) {
        let (pool, usage) = (&self.ram.pool, self.ram.usage());
        let index_bytes = usage.held_bytes.saturating_sub(pool.held_bytes());
        self.growth.lock().update(index_bytes, pool.budget());
        let cached_bytes = usage.resident_bytes.saturating_sub(index_bytes + self.totals.used()[0]);
        let spare_bytes = cached_bytes.saturating_sub(pool.capacity_bytes() / CACHE_SHARE_MIN);
        let wanted_bytes = Some(pool.wanted_back_bytes()).filter(|bytes| *bytes <= spare_bytes);
        self.evict(wanted_bytes.unwrap_or(0).max(pool.overdrawn_bytes()));
    }
}

impl Engine for Tiered {
    fn write(&self, partition: u16, key: &Key, record: &Record<'_>, may_use_reserve: bool) -> Written {
        let (shard, place) = self.ram.locate(partition, key);
        let mut shard = shard.lock();
        let old = shard.find(place, key);
        shard.write_in_tier(place, key, old, record, limit(may_use_reserve), &self.ram.shards)
    }

    fn write_copy(&self, partition: u16, key: &Key, record: &Record<'_>) -> Written {
        let (shard, place) = self.ram.locate(partition, key);
        shard.lock().copying(|shard| {
            shard.write_in_tier(place, key, shard.find(place, key), record, limit(true), &self.ram.shards)
        })
    }

    fn write_unless(
        &self,
        partition: u16,
        key: &Key,
        record: &Record<'_>,
        may_use_reserve: bool,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Option<Written> {
        let (shard, place) = self.ram.locate(partition, key);
        let mut shard = shard.lock();
        if is_cancelled() {
            return None;
        }
        let old = shard.find(place, key);
        Some(shard.write_in_tier(place, key, old, record, limit(may_use_reserve), &self.ram.shards))
    }

    fn close_checkpoint(&self, checkpoint: Checkpoint) -> Arrivals {
        self.ram.close_checkpoint(checkpoint)
    }

    fn checksum(&self, partition: u16) -> RunningChecksum {
        self.ram.checksum(partition)
    }

    fn restart_checksum(&self, partition: u16) {
        self.ram.restart_checksum(partition);
    }

    fn write_if(
        &self,
        partition: u16,
        key: &Key,
        mut record: Record<'_>,
        precondition: Precondition<'_>,
    ) -> Option<Written> {
        let (shard, place) = self.ram.locate(partition, key);
        let mut shard = shard.lock();
        let old = shard.find(place, key);
        record.version = precondition(old.map(|old| old.header.meta()))?;
        Some(shard.write_in_tier(place, key, old, &record, Limit::Normal, &self.ram.shards))
    }

    fn rewrite(
        &self,
        partition: u16,
        key_and_request: (&Key, RequestKey),
        may_use_reserve: bool,
        change: Change<'_>,
        set: &mut Vec<u8>,
    ) -> Result<Written, ColdValue> {
        self.ram.rewrite(partition, key_and_request, may_use_reserve, change, set)
    }

    /// Reserves nothing: a write can always evict, so a margin below the limits is enough.
    fn reserve_memory(&self, partition: u16, key: &Key, value_bytes: usize, _: u64) -> bool {
        let (shard, place) = self.ram.locate(partition, key);
        shard.lock().has_room(place, key, value_bytes)
    }

    fn is_short(&self) -> bool {
        self.totals.is_short()
    }

    fn read(&self, partition: u16, key: &Key, value: &mut Vec<u8>) -> Result<Option<Meta>, ColdValue> {
        let (shard, place) = self.ram.locate(partition, key);
        shard.lock().read_cached(place, key, value)
    }

    /// Assumes that the partition's records are of average size.
    fn size(&self, partition: u16) -> PartitionSize {
        let (records, usage) = (self.ram.size(partition).records, self.ram.usage());
        PartitionSize {
            records,
            live_bytes: (usage.live_bytes - usage.reclaimable_bytes) / (usage.keys + usage.tombstones).max(1)
                * records,
        }
    }

    /// Assumes that further records are like those that are stored.
    fn capacity_bytes(&self) -> usize {
        let (usage, [pinned_bytes, log_bytes]) = (self.ram.usage(), self.totals.used());
        let index_bytes = usage.held_bytes.saturating_sub(self.ram.pool.held_bytes());
        let record_bytes = (usage.live_bytes.saturating_sub(index_bytes) + PRIOR_BYTES) as u128;
        let limits = self.totals.limits(self.ram.pool.room_bytes(), false);
        let at_limit = |(at, used): (usize, usize)| {
            record_bytes * limits[at] as u128 / (used + PRIOR_USED_BYTES[at]) as u128
        };
        at_limit((0, pinned_bytes)).min(at_limit((1, log_bytes))) as usize + index_bytes
    }

    fn sweep(&self, older_than: u64, count_max: usize) -> usize {
        self.yield_memory();
        self.ram.sweep(older_than, count_max)
    }

    /// Records carry no epoch here; see [`Tiered::relog`].
    fn compact(&self, _: u16, _: u64, _: Cursor) -> Option<Cursor> {
        unreachable!("this log is compacted by segment")
    }

    fn replay_shard(&self, segment: &SegmentBytes, entries: &[Logged]) -> bool {
        self.ram.replay_in_groups(segment, entries, |shard, place, key, record, location| {
            shard.restore(place, key, record, location)
        })
    }

    fn tiered(&self) -> Option<&Self> {
        Some(self)
    }

    fn prefetch(&self, keys: &[(u16, &Key)], intent: Intent) {
        self.ram.prefetch(keys, intent);
    }

    fn meta(&self, partition: u16, key: &Key) -> Option<Meta> {
        self.ram.meta(partition, key)
    }

    fn undo(&self, partition: u16, key: &Key, version: Version) -> bool {
        self.ram.undo(partition, key, version)
    }

    fn drop_older(&self, shard: &mut usize, floor: &dyn Fn() -> u64) -> Option<usize> {
        self.ram.drop_older(shard, floor)
    }

    fn list_expired(&self, from: PageId, now_ms: u64, expired: &mut Vec<Expired>) -> Option<PageId> {
        self.ram.list_expired(from, now_ms, expired)
    }

    fn wipe(&self) {
        self.ram.wipe();
    }

    fn digest(&self, partition: u16) -> Digest {
        self.ram.digest(partition)
    }

    fn scan(&self, partition: u16, leaves: u32, visit: &mut dyn FnMut(&Key, &Meta)) {
        self.ram.scan(partition, leaves, visit);
    }

    fn scan_page(&self, partition: u16, scan: Scan, visit: Visitor<'_>) -> Option<Cursor> {
        self.ram.scan_page(partition, scan, visit)
    }

    fn record_cost(&self, payload_bytes: usize) -> usize {
        self.ram.record_cost(payload_bytes)
    }

    fn purged_until(&self) -> u64 {
        self.ram.purged_until()
    }

    fn forget_partition(&self, partition: u16) {
        self.ram.forget_partition(partition);
    }

    fn detach_partition(&self, partition: u16) {
        self.ram.detach_partition(partition);
    }

    fn free_detached(&self, steps_max: usize) -> usize {
        self.ram.free_detached(steps_max)
    }

    fn partitions_held(&self) -> Vec<u16> {
        self.ram.partitions_held()
    }

    fn agree(&self, partition: u16, up_to: u64) {
        self.ram.agree(partition, up_to);
    }

    fn collect(&self, kind: Tombstone, older_than: u64) -> usize {
        self.ram.collect(kind, older_than)
    }

    fn agreed(&self, partition: u16) -> u64 {
        self.ram.agreed(partition)
    }

    fn acknowledge_tombstones(&self, partition: u16, older_than: u64) -> usize {
        self.ram.acknowledge_tombstones(partition, older_than)
    }

    fn retain_tombstones_in(&self, table: &Arc<RetainedTombstones>) {
        self.ram.retain_tombstones_in(table);
    }

    fn set_departures(&self, departures: &[Range<u64>]) {
        self.ram.set_departures(departures);
    }

    fn presize(&self, records: usize, bytes_max: usize) {
        self.ram.presize(records, bytes_max);
    }

    fn finish_replay(&self) {
        self.ram.finish_replay();
    }

    fn replay_fits(&self) -> bool {
        self.ram.replay_fits()
    }

    fn shard_of(&self, partition: u16) -> usize {
        self.ram.shard_of(partition)
    }

    fn usage(&self) -> Usage {
        self.ram.usage()
    }
}
