//! What is under one lock: the blocks of some partitions, their slots, and what all this costs.

mod gc;
mod scan;

use super::blocks::{BLOCK_BYTES, Blocks, Header, NIL, blocks_of};
use super::partition::Partition;
use super::promises::Promises;
use crate::ids::{RequestKey, Version};
use crate::log::{Entry, Log};
use crate::storage::chunks::Chunks;
use crate::storage::digest::Digest;
use crate::storage::siblings::{self, Joined, Siblings};
use crate::storage::{Budget, Change, Existing, Meta, PartitionSize, Record, Usage, Written};
use ahash::RandomState;
use std::cmp::Ordering;
use std::sync::Arc;
use violet_client::{Key, Value};

/// Entries of tombstones looked at in one sweep of one shard.
pub(super) const SWEEP_MAX: usize = 256;
/// When there is no other memory, tombstones older than this go. Frames between members are refused
/// when they are older, so only a hint could still bring back what such a tombstone removed.
pub(super) const TOMBSTONE_NANOS_MIN: u64 = 5_000_000_000;

/// A shard; its bytes return to the budget when it is dropped.
#[derive(Debug)]
pub(super) struct Shard {
    hasher: RandomState,
    budget: Arc<Budget>,
    /// Every change is appended to it before the lock is free.
    log: Option<Arc<Log>>,
    blocks: Blocks,
    /// Slots, up to the last partition that was ever used. Few enough to walk over: a sweep does.
    partitions: Vec<Partition>,
    /// Bytes taken from the budget, without the chunks, which do so themselves.
    charged_bytes: usize,
    /// Room that is kept for writes to come.
    promises: Promises,
    /// Records of forgotten partitions, whose blocks are not free yet.
    doomed: Vec<u32>,
    /// Where the next sweep starts.
    sweep_slot: usize,
    /// No tombstone that all owners hold is older than this. It spares a full shard that refuses writes
    /// a search for tombstones before each.
    due_from: u64,
    /// The horizon of the last background sweep if that left a backlog, else 0.
    backlog_before: u64,
    /// It has held a set of siblings.
    has_held_sets: bool,
    /// Sets that were forgotten without something newer in their place, at least.
    losses: u64,
    /// Distinguishes this shard's cursors from those of its predecessors and of other processes.
    cursor_salt: u32,
    /// The version time of the newest tombstone that was garbage-collected.
    purged_until: u64,
    usage: Usage,
}

impl Drop for Shard {
    fn drop(&mut self) {
        self.budget.give(self.charged_bytes);
    }
}

impl Shard {
    pub(super) fn new(hasher: RandomState, budget: Arc<Budget>, log: Option<Arc<Log>>) -> Self {
        Self {
            cursor_salt: hasher.hash_one(0_u32) as u32,
            purged_until: 0,
            hasher,
            budget,
            log,
            blocks: Blocks::new(),
            partitions: Vec::new(),
            charged_bytes: 0,
            promises: Promises::default(),
            doomed: Vec::new(),
            sweep_slot: 0,
            due_from: u64::MAX,
            backlog_before: 0,
            has_held_sets: false,
            losses: 0,
            usage: Usage::default(),
        }
    }

    /// An empty shard for the same partitions, after this one.
    pub(super) fn successor(&self) -> Self {
        let losses = self.losses + u64::from(self.has_held_sets);
        let mut successor = Self::new(self.hasher.clone(), Arc::clone(&self.budget), self.log.clone());
        successor.losses = losses;
        successor.cursor_salt = self.hasher.hash_one(self.cursor_salt) as u32;
        successor.purged_until = self.purged_until;
        successor
    }

    /// Keeps a record if it is newer than what is there, with blocks of old tombstones if there are no
    /// others. A set on either side is joined with the other.
    pub(super) fn write(
        &mut self,
        place: (usize, u64),
        key: &Key,
        record: &Record<'_>,
        may_use_reserve: bool,
        chunks: &Chunks,
    ) -> Written {
        self.write_over(place, key, self.find_with_header(place, key), record, may_use_reserve, chunks)
    }

    /// [`Self::write`] after the lookup.
    #[inline(always)]
    pub(super) fn write_over(
        &mut self,
        place: (usize, u64),
        key: &Key,
        mut old: Option<(u32, Header)>,
        record: &Record<'_>,
        may_use_reserve: bool,
        chunks: &Chunks,
    ) -> Written {
        loop {
            let written = match old {
                Some(old) if record.is_set || old.1.is_set() => {
                    self.join_if_room(place, key, old, record, may_use_reserve, chunks)
                }
                Some((_, old)) if record.version <= old.version => {
                    return Written::Older { existed: !old.removed };
                }
                _ => self.put_if_room(place, key, old, record, may_use_reserve, chunks),
            };
            // Removal marks must not hold the space of what they removed.
            if written != Written::NoSpace
                || self.lacks_disk(old, record, may_use_reserve)
                || !self.sweep_for(record.version)
            {
                return written;
            }
            old = self.find_with_header(place, key);
        }
    }

    /// Changes a key to a set; `set` gets its bytes.
    pub(super) fn rewrite(
        &mut self,
        place: (usize, u64),
        (key, request): (&Key, RequestKey),
        may_use_reserve: bool,
        (change, set): (Change<'_>, &mut Vec<u8>),
        chunks: &Chunks,
    ) -> Written {
        let old = self.find_with_header(place, key);
        let mut bytes = Vec::new();
        let meta = old.map(|(_, old)| old.meta());
        let siblings = old.and_then(|(head, old)| Siblings::of_record(&self.record(head, &old, &mut bytes)));
        let siblings = siblings.unwrap_or_default();
        let Some((version, siblings)) = change(Existing { meta, siblings, losses: self.losses }) else {
            return Written::Older { existed: meta.is_some_and(|meta| !meta.removed) };
        };
        siblings.encode(set);
        let value = Some(Value { bytes: set, version: 0 });
        let record = Record { version, value, is_set: true, request };
        loop {
            let old = self.find_with_header(place, key);
            let written = self.put_if_room(place, key, old, &record, may_use_reserve, chunks);
            if written != Written::NoSpace
                || self.lacks_disk(old, &record, may_use_reserve)
                || !self.sweep_for(version)
            {
                return written;
            }
        }
    }

    /// Keeps room for the next write of a key, so that it may have a value of this length then; see
    /// [`Engine::reserve_memory`](crate::storage::Engine::keep_room).
    pub(super) fn reserve_memory(
        &mut self,
        (slot, hash): (usize, u64),
        key: &Key,
        value_bytes: usize,
        now: u64,
        chunks: &Chunks,
    ) -> bool {
        self.promises.end((slot, hash), now);
        let old = self.find(slot, hash, key).map(|head| self.blocks.header(head));
        let have = old.map_or(0, |old| old.blocks());
        let is_urgent = old.is_some_and(|old| !old.removed);
        let blocks = blocks_of(key.as_bytes().len(), value_bytes).saturating_sub(have);
        let version = Version { time: now, writer: 0 };
        while !self.blocks.make_room(blocks, self.promises.blocks(), chunks, is_urgent) {
            if !self.sweep_for(version) {
                return false;
            }
        }
        self.promises.make((slot, hash), blocks, now);
        true
    }

    fn join_if_room(
        &mut self,
        place: (usize, u64),
        key: &Key,
        (head, old): (u32, Header),
        record: &Record<'_>,
        may_use_reserve: bool,
        chunks: &Chunks,
    ) -> Written {
        let mut bytes = Vec::new();
        let joined = siblings::join(&self.record(head, &old, &mut bytes), record);
        let mut set = Vec::new();
        let record = match joined {
            Joined::Old => return Written::Older { existed: !old.removed },
            Joined::New => *record,
            Joined::Both { version, siblings } => {
                siblings.encode(&mut set);
                let value = Some(Value { bytes: &set, version: 0 });
                Record { version, value, is_set: true, request: record.request }
            }
        };
        self.put_if_room(place, key, Some((head, old)), &record, may_use_reserve, chunks)
    }

    /// Writes a record over what is there, whatever that is.
    fn put_if_room(
        &mut self,
        (slot, hash): (usize, u64),
        key: &Key,
        old: Option<(u32, Header)>,
        record: &Record<'_>,
        may_use_reserve: bool,
        chunks: &Chunks,
    ) -> Written {
        let mut new = Header::of(key, record);
        let (old_head, old) = old.unzip();
        let existed = old.is_some_and(|header| !header.removed);
        let is_urgent = may_use_reserve || existed || new.removed;
        let have = old.map_or(0, |header| header.blocks());
        self.promises.end((slot, hash), record.version.time);
        let promised = self.promises.blocks();
        if !self.blocks.make_room(new.blocks().saturating_sub(have), promised, chunks, is_urgent) {
            return Written::NoSpace;
        }
        if let Some(log) = &self.log {
            if !is_urgent && log.is_full() {
                return Written::NoSpace;
            }
            new = new.in_epoch(log.append(&entry_of(key, record)));
        }
        let value = record.value.unwrap_or_default();
        let head = self.blocks.write(old_head.unwrap_or(NIL), &new, key, value);
        self.has_held_sets |= record.is_set;
        match &old {
            Some(old) if existed && !new.removed => self.partitions[slot].overwrite(key, old, &new),
            Some(old) => self.change(slot, |partition, _, _| partition.replace(head, key, old, &new)),
            None => {
                self.change(slot, |partition, blocks, hasher| partition.insert(hash, head, blocks, hasher))
            }
        }
        self.account(old.as_ref(), Some(&new));
        if new.removed && self.backlog_before != 0 {
            self.assist_sweep(slot);
        }
        Written::Stored { existed }
    }

    pub(super) fn find_with_header(&self, (slot, hash): (usize, u64), key: &Key) -> Option<(u32, Header)> {
        let head = self.find(slot, hash, key)?;
        Some((head, self.blocks.header(head)))
    }

    fn record<'a>(&self, head: u32, header: &Header, bytes: &'a mut Vec<u8>) -> Record<'a> {
        self.blocks.read(head, header, bytes);
        let Meta { version, removed, client_version, .. } = header.meta();
        let value = Value { bytes, version: client_version };
        let value = (!removed).then_some(value);
        Record { version, value, is_set: header.is_set(), ..Record::default() }
    }

    /// Whether a full disk refuses this write, so that freeing memory would not help.
    fn lacks_disk(&self, old: Option<(u32, Header)>, record: &Record<'_>, may_use_reserve: bool) -> bool {
        let is_new_key = record.value.is_some() && old.is_none_or(|(_, old)| old.removed);
        is_new_key && !may_use_reserve && self.log.as_ref().is_some_and(|log| log.is_full())
    }

    /// Forgets a record if it is not newer than `version`.
    pub(super) fn undo(&mut self, (slot, hash): (usize, u64), key: &Key, version: Version) {
        if let Some(head) = self.find(slot, hash, key)
            && self.blocks.header(head).version <= version
        {
            self.log_gone(key);
            self.losses += u64::from(self.blocks.header(head).is_set());
            self.change(slot, |partition, blocks, _| partition.remove(hash, head, blocks));
            self.release(head);
        }
    }

    /// What is known of a key; appends its value's bytes to `value`, if that is asked for.
    pub(super) fn read(
        &self,
        (slot, hash): (usize, u64),
        key: &Key,
        value: Option<&mut Vec<u8>>,
    ) -> Option<Meta> {
        let head = self.find(slot, hash, key)?;
        let header = self.blocks.header(head);
        if let Some(value) = value {
            self.blocks.read(head, &header, value);
        }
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

    /// All owners hold what was written up to this time.
    pub(super) fn agree(&mut self, slot: usize, up_to: u64) {
        self.change(slot, |partition, _, _| partition.agree(up_to));
    }

    /// Empties a partition. Its blocks are freed by [`free_doomed`](Self::free_doomed).
    pub(super) fn forget(&mut self, slot: usize, partition: u16) {
        if slot < self.partitions.len() {
            self.log_forgotten(partition);
            // For moments this list is not charged to the budget; the index that it replaces was larger.
            let heads = self.change(slot, |partition, _, _| partition.take());
            self.losses += u64::from(self.has_held_sets && !heads.is_empty());
            self.doomed.extend(heads);
        }
    }

    /// Frees at most `records_max` records of forgotten partitions; says whether there are more.
    pub(super) fn free_doomed(&mut self, records_max: usize) -> bool {
        for _ in 0..records_max.min(self.doomed.len()) {
            let head = self.doomed.pop().expect("counted");
            self.release(head);
        }
        if self.doomed.is_empty() {
            self.doomed = Vec::new();
        }
        !self.doomed.is_empty()
    }

    /// See [`Engine::replay`](crate::storage::Engine::replay).
    pub(super) fn replay(
        &mut self,
        place: (usize, u64),
        key: &Key,
        record: &Record<'_>,
        chunks: &Chunks,
    ) -> bool {
        let old = self.find_with_header(place, key);
        self.put_if_room(place, key, old, record, true, chunks) != Written::NoSpace
    }

    /// Gives up the last chunk of an empty shard, as a wipeout did; returns the bytes of the remaining chunks.
    pub(super) fn trim_after_replay(&mut self) -> usize {
        self.blocks.trim_if_empty(0);
        self.blocks.held_bytes()
    }

    /// See [`Blocks::report_spare`].
    pub(super) fn report_spare(&mut self, token: &Arc<()>) {
        self.blocks.report_spare(token);
    }

    fn log_gone(&self, key: &Key) {
        if let Some(log) = &self.log {
            log.append(&Entry::Gone { key: *key });
        }
    }

    /// Takes note in the log that nothing stands in a partition any more.
    pub(super) fn log_forgotten(&self, partition: u16) {
        if let Some(log) = &self.log {
            log.append(&Entry::Forgotten { partitions_log2: log.partitions_log2(), partition });
        }
    }

    /// How much is held.
    pub(super) fn usage(&self) -> Usage {
        Usage {
            held_bytes: self.blocks.held_bytes() + self.charged_bytes,
            live_bytes: self.usage.live_bytes + self.charged_bytes,
            ..self.usage
        }
    }

    fn find(&self, slot: usize, hash: u64, key: &Key) -> Option<u32> {
        self.partitions.get(slot)?.find(hash, key, &self.blocks)
    }

    /// Changes a partition's indexes, then shrinks them and charges the difference to the budget.
    fn change<T>(
        &mut self,
        slot: usize,
        change: impl FnOnce(&mut Partition, &Blocks, &RandomState) -> T,
    ) -> T {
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
        let result = change(partition, &self.blocks, &self.hasher);
        partition.shrink(&self.blocks, &self.hasher);
        after += partition.held_bytes();
        self.due_from = self.due_from.min(partition.due_from().unwrap_or(u64::MAX));
        // Most writes change nothing here, and all shards share the budget.
        match after.cmp(&before) {
            Ordering::Greater => self.budget.charge(after - before),
            Ordering::Less => self.budget.give(before - after),
            Ordering::Equal => {}
        }
        self.charged_bytes = self.charged_bytes + after - before;
        result
    }

    /// Frees the blocks of a record that no index leads to any more.
    fn release(&mut self, head: u32) {
        let header = self.blocks.header(head);
        self.blocks.free(head);
        // One chunk stays, or a single key that comes and goes would map and unmap it each time.
        self.blocks.trim_if_empty(self.promises.blocks().max(1));
        self.account(Some(&header), None);
    }

    fn account(&mut self, old: Option<&Header>, new: Option<&Header>) {
        if let Some(old) = old {
            self.usage.payload_bytes -= old.payload_bytes();
            self.usage.live_bytes -= old.blocks() * BLOCK_BYTES;
            *self.kind_count(old.removed) -= 1;
        }
        if let Some(new) = new {
            self.usage.payload_bytes += new.payload_bytes();
            self.usage.live_bytes += new.blocks() * BLOCK_BYTES;
            *self.kind_count(new.removed) += 1;
        }
    }

    fn kind_count(&mut self, removed: bool) -> &mut usize {
        if removed { &mut self.usage.tombstones } else { &mut self.usage.keys }
    }
}

fn entry_of<'a>(key: &Key, record: &Record<'a>) -> Entry<'a> {
    let Record { version, value, is_set, request } = *record;
    Entry::Record { key: *key, version, value, is_set, request }
}
