//! Everything under one lock: the records of some partitions, their indexes and their memory accounting.

mod evict;
mod gc;
mod intake;
mod located;
mod scan;
mod tier;
mod victims;
mod write;

pub(super) use tier::{Tier, Totals};

use super::index::Index;
use super::layout::Header;
use super::partition::Partition;
use super::pool::Pool;
use super::promises::Promises;
use super::slabs::Slabs;
use super::{KeyHasher, Place};
use crate::log::{Entry, Log};
use crate::storage::cache_lines::prefetch;
use crate::storage::digest::Digest;
use crate::storage::retained::Marker;
use crate::storage::{Meta, PartitionSize, Record, Tombstone, Usage};
use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;
use violet_base::ids::Version;
use violet_wire::Key;

/// The most tombstone index entries that one sweep of one shard examines.
pub(super) const SWEEP_MAX: usize = 256;
/// Cache lines of a record to prefetch: enough for an item with the longest key and a value of about 100 bytes.
const PREFETCHED_LINES: usize = 4;

/// A shard. Dropping it returns its index memory to the budget.
#[derive(Debug)]
pub(super) struct Shard {
    number: usize,
    hasher: KeyHasher,
    pool: Arc<Pool>,
    /// Every change is appended to this log before the shard's lock is released.
    log: Option<Arc<Log>>,
    slabs: Slabs,
    /// The partitions by slot, up to the highest slot ever used. They are few enough for a sweep to visit all.
    partitions: Vec<Partition>,
    /// Bytes of slots, indexes and digests, charged to the budget.
    charged_bytes: usize,
    /// Memory reservations for upcoming writes.
    promises: Promises,
    /// Indexes of dropped partitions whose records are not free yet, each with the position where freeing continues.
    doomed: Vec<(Index, usize)>,
    /// Where the next search for memory in other shards starts.
    reclaim_shard: usize,
    /// Where the next sweep starts.
    sweep_slot: usize,
    /// Where the next search for evicted records starts.
    eviction_page: u32,
    /// By kind: no collectable tombstone is older than this. It spares a full shard a search before each refused write.
    due_from: [u64; Tombstone::ALL.len()],
    /// See [`Engine::set_departures`](crate::storage::Engine::set_departures).
    departures: Vec<Range<u64>>,
    /// Present while tombstones are retained for an absent member.
    marker: Option<Box<Marker>>,
    /// The horizon of the last background sweep if that left a backlog, else 0.
    backlog_before: u64,
    /// Whether the shard has stored a sibling set since it was created or wiped.
    has_held_siblings: bool,
    /// Increases whenever sibling sets may have been dropped without a newer record replacing them.
    losses: u64,
    /// Distinguishes this shard's cursors from those of its predecessors and of other processes.
    cursor_salt: u32,
    /// The version time of the newest tombstone that was garbage-collected.
    purged_until: u64,
    usage: Usage,
    intake: intake::Intake,
    /// Set for `values=disk`.
    tier: Option<Box<Tier>>,
}

/// The result of a lookup, valid until the shard changes.
#[derive(Clone, Copy)]
pub(super) struct Found {
    /// In the partition's index.
    position: usize,
    head: u32,
    pub(super) header: Header,
}

impl Found {
    fn is_value(self) -> bool {
        !self.header.is_removed()
    }
}

impl Drop for Shard {
    fn drop(&mut self) {
        self.pool.budget().give(self.charged_bytes);
    }
}

impl Shard {
    pub(super) fn new(number: usize, hasher: KeyHasher, pool: Arc<Pool>, log: Option<Arc<Log>>) -> Self {
        Self {
            cursor_salt: hasher.hash(&[]),
            purged_until: 0,
            hasher,
            number,
            log,
            slabs: Slabs::new(Arc::clone(&pool)),
            pool,
            reclaim_shard: 0,
            partitions: Vec::new(),
            charged_bytes: 0,
            promises: Promises::default(),
            doomed: Vec::new(),
            sweep_slot: 0,
            eviction_page: 0,
            due_from: [u64::MAX; _],
            departures: Vec::new(),
            marker: None,
            backlog_before: 0,
            has_held_siblings: false,
            losses: 0,
            usage: Usage::default(),
            intake: intake::Intake::default(),
            tier: None,
        }
    }

    /// Empties the shard. Returns the old indexes, for the caller to drop after unlocking.
    pub(super) fn wipe(&mut self) -> Self {
        // Pages go back before their quota does.
        self.slabs = Slabs::new(Arc::clone(&self.pool));
        self.pool.give(self.quota_bytes());
        let mut successor =
            Self::new(self.number, self.hasher.clone(), Arc::clone(&self.pool), self.log.clone());
        successor.losses = self.losses + u64::from(self.has_held_siblings);
        successor.cursor_salt = self.hasher.hash(&self.cursor_salt.to_le_bytes());
        successor.purged_until = self.purged_until;
        successor.marker = self.marker.take();
        successor.departures = std::mem::take(&mut self.departures);
        successor.intake = std::mem::take(&mut self.intake);
        successor.tier = self.tier.take().map(Tier::emptied);
        std::mem::replace(self, successor)
    }

    #[inline(always)]
    pub(super) fn find(&self, place: Place, key: &Key) -> Option<Found> {
        let index = &self.partitions.get(place.slot)?.index;
        let key = key.as_bytes();
        let (position, head) = index.find(
            place.hash,
            #[inline(always)]
            |head| self.slabs.key_bytes(head) == key,
        )?;
        Some(Found { position, head, header: self.slabs.header(head) })
    }

    #[inline]
    pub(super) fn prefetch_partition(&self, place: Place) {
        prefetch(self.partitions.as_ptr().wrapping_add(place.slot));
    }

    #[inline]
    pub(super) fn prefetch_bucket(&self, place: Place, written: Option<&Key>) {
        if let Some(partition) = self.partitions.get(place.slot) {
            partition.prefetch(place.hash, written);
        }
    }

    /// The first record with a matching tag, which is nearly always the right one.
    #[inline]
    fn likely_record(&self, place: Place) -> Option<u32> {
        Some(self.partitions.get(place.slot)?.index.find(place.hash, |_| true)?.1)
    }

    #[inline]
    pub(super) fn prefetch_record(&self, place: Place) {
        self.likely_record(place).into_iter().for_each(|head| self.slabs.prefetch(head, PREFETCHED_LINES));
    }

    #[inline]
    pub(super) fn prefetch_tombstones(&self, place: Place) {
        self.partitions.get(place.slot).into_iter().for_each(Partition::prefetch_tombstones);
    }

    /// Whether any value is too long for the head of its record.
    pub(super) fn has_pieces(&self) -> bool {
        self.slabs.has_pieces()
    }

    /// Prefetches the rest of a record whose header is cached.
    pub(super) fn prefetch_pieces(&self, place: Place) {
        self.likely_record(place).into_iter().for_each(|head| self.slabs.prefetch_pieces(head));
    }

    /// Reads the record at `head`, copying its value into `bytes`. The value must be in memory.
    fn record<'a>(&self, head: u32, header: &Header, bytes: &'a mut Vec<u8>) -> Record<'a> {
        self.value(head, header, bytes).expect("the caller has excluded cold values");
        Record::of(&header.meta(), bytes)
    }

    /// Drops a record unless it is newer than `version`. Returns whether it was dropped.
    pub(super) fn undo(&mut self, place: Place, key: &Key, version: Version) -> bool {
        let Some(old) = self.find(place, key).filter(|old| old.header.version <= version) else {
            return false;
        };
        self.losses += u64::from(old.header.is_siblings());
        self.remove(place, old.position, old.head);
        true
    }

    /// Looks a key up and appends its value.
    #[inline]
    pub(super) fn read(&self, place: Place, key: &Key, value: &mut Vec<u8>) -> Option<Meta> {
        let Found { head, header, .. } = self.find(place, key)?;
        // The first branch is compiled without the cases of sets and items.
        if header.is_plain() {
            self.slabs.read(head, &header.known_plain(), value);
            return Some(header.known_plain().meta());
        }
        self.slabs.read(head, &header, value);
        Some(header.meta())
    }

    pub(super) fn digest(&self, slot: usize) -> Digest {
        self.partitions.get(slot).map_or_else(Digest::default, Partition::digest)
    }

    pub(super) fn size(&self, slot: usize) -> PartitionSize {
        self.partitions.get(slot).map_or_else(PartitionSize::default, Partition::size)
    }

    pub(super) fn purged_until(&self) -> u64 {
        self.purged_until
    }

    /// Slots with records.
    pub(super) fn held(&self) -> impl Iterator<Item = usize> {
        self.partitions
            .iter()
            .enumerate()
            .filter(|(_, partition)| !partition.is_empty())
            .map(|(slot, _)| slot)
    }

    /// Raises a partition's GC watermark: all replicas have every write up to `up_to`.
    pub(super) fn agree(&mut self, slot: usize, up_to: u64) {
        self.change(slot, |partition, _, _| partition.agree(up_to));
    }

    /// Empties a partition. Its records are freed by [`free_doomed`](Self::free_doomed).
    pub(super) fn forget(&mut self, slot: usize, partition: u16) {
        if slot < self.partitions.len() {
            self.log_forgotten(partition);
            // From now on the index is not charged to the budget, although `free_doomed` has yet to free it.
            let index = self.change(slot, |partition, _, _| partition.take());
            self.losses += u64::from(self.has_held_siblings && 0 < index.len());
            self.doomed.push((index, 0));
        }
    }

    /// Frees records of dropped partitions, and then their index, one per step. Returns the steps taken.
    pub(super) fn free_doomed(&mut self, steps_max: usize) -> usize {
        for steps in 0..steps_max {
            let Some((index, next)) = self.doomed.last_mut() else { return steps };
            let found = index.positions_from(*next).find_map(|(position, head)| Some((position, head?)));
            if let Some((position, head)) = found {
                *next = position;
                index.remove(self.hasher.hash(self.slabs.key_bytes(head)), position);
                self.release(head);
            } else {
                self.doomed.pop();
            }
        }
        steps_max
    }

    /// [Pre-sizes](Partition::presize) the index of each non-empty partition.
    pub(super) fn presize(&mut self, records: usize, bytes_max: usize) {
        for slot in self.held().collect::<Vec<_>>() {
            self.change(slot, |partition, slabs, hasher| {
                partition.presize(records, bytes_max, slabs, hasher)
            });
        }
    }

    /// See [`Partition::end_presizing`].
    pub(super) fn end_presizing(&mut self) {
        for slot in 0..self.partitions.len() {
            self.change(slot, Partition::end_presizing);
        }
    }

    /// See [`Slabs::evacuate`].
    pub(super) fn evacuate(&mut self, chunks: usize, pages_max: usize) {
        self.slabs.evacuate(chunks, pages_max);
    }

    /// Logs that all records of a partition were dropped.
    pub(super) fn log_forgotten(&self, partition: u16) {
        if let Some(log) = &self.log {
            log.append_from(
                self.number,
                &Entry::Forgotten { partitions_log2: log.partitions_log2(), partition },
            );
        }
    }

    /// Record counts and memory use, without the pool's chunks.
    pub(super) fn usage(&self) -> Usage {
        let live_bytes = self.usage.live_bytes + self.charged_bytes;
        let usage =
            Usage { held_bytes: self.charged_bytes, live_bytes, resident_bytes: live_bytes, ..self.usage };
        let usage = self.tier.as_ref().map_or(usage, |tier| tier.complete(usage));
        Usage {
            held_bytes: usage.held_bytes + self.slabs.charged_bytes(),
            tombstones: usage.by_kind.iter().sum(),
            ..usage
        }
    }

    /// The quota that records and reservations hold.
    fn quota_bytes(&self) -> usize {
        self.usage.live_bytes + self.promises.bytes()
    }

    /// Changes a partition's indexes, then shrinks them and charges the difference to the budget.
    fn change<T>(&mut self, slot: usize, change: impl FnOnce(&mut Partition, &Slabs, &KeyHasher) -> T) -> T {
        let slot_bytes = |partitions: &Vec<Partition>| partitions.capacity() * size_of::<Partition>();
        let mut before = 0;
        let mut after = 0;
        if self.partitions.len() <= slot {
            before += slot_bytes(&self.partitions);
            self.partitions.resize_with(slot + 1, Partition::default);
            after += slot_bytes(&self.partitions);
        }
        let partition = &mut self.partitions[slot];
        before += partition.held_bytes();
        self.usage.reclaimable_bytes -= partition.reclaimable_bytes();
        let result = change(partition, &self.slabs, &self.hasher);
        partition.shrink(&self.slabs, &self.hasher);
        after += partition.held_bytes();
        if partition.has_tombstones() {
            self.usage.reclaimable_bytes += partition.reclaimable_bytes();
            for (due_from, kind) in self.due_from.iter_mut().zip(Tombstone::ALL) {
                *due_from = partition.due_from(kind).unwrap_or(u64::MAX).min(*due_from);
            }
        }
        // Most writes change nothing here, and all shards share the budget.
        match after.cmp(&before) {
            Ordering::Greater => self.pool.budget().charge(after - before),
            Ordering::Less => self.pool.budget().give(before - after),
            Ordering::Equal => {}
        }
        self.charged_bytes = self.charged_bytes + after - before;
        result
    }

    /// Drops a record without leaving a tombstone.
    fn remove(&mut self, place: Place, position: usize, head: u32) {
        let (key, header) = (self.slabs.key(head), self.slabs.header(head));
        if let Some(log) = &self.log {
            log.append_from(self.number, &Entry::Gone { key });
        }
        self.change(place.slot, |partition, _, _| partition.remove(place.hash, &key, position, &header));
        self.release(head);
    }

    /// Frees a record that is in no index, and returns its quota.
    fn release(&mut self, head: u32) {
        let header = self.slabs.header(head);
        if self.tier.is_some() {
            self.count_out_of_tier(head, &header);
        }
        self.free_cells(head);
        self.count_out(&header);
        self.pool.give(header.cost());
    }

    /// Frees a record's memory, and updates the index entry of the record that takes its place.
    fn free_cells(&mut self, head: u32) {
        let Some(from) = self.slabs.free(head) else { return };
        let hash = self.hasher.hash(self.slabs.key_bytes(head));
        let is_updated = self.partitions[self.slabs.header(head).slot()].index.relocate(hash, from, head)
            || self.doomed.iter_mut().any(|(index, _)| index.relocate(hash, from, head));
        assert!(is_updated, "every record is indexed");
    }

    #[inline(always)]
    fn count_in(&mut self, new: &Header) {
        self.usage.payload_bytes += new.payload_bytes();
        self.usage.live_bytes += new.cost();
        *self.kind_count(new) += 1;
    }

    #[inline(always)]
    fn count_out(&mut self, old: &Header) {
        self.usage.payload_bytes -= old.payload_bytes();
        self.usage.live_bytes -= old.cost();
        *self.kind_count(old) -= 1;
    }

    #[inline(always)]
    fn kind_count(&mut self, header: &Header) -> &mut usize {
        if header.is_removed() {
            &mut self.usage.by_kind[header.tombstone() as usize]
        } else {
            &mut self.usage.keys
        }
    }
}

fn entry_of<'a>(key: &Key, record: &Record<'a>) -> Entry<'a> {
    let Record { version, value, form, request } = *record;
    Entry::Record { key: *key, version, value, form, request }
}
