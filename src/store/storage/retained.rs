//! The collected tombstones that an absent member may still need, because no receipt covers its value of their key.
//!
//! A *window* is a range of version times that such a member may have without a receipt. The engine *marks* a key when it replaces a
//! version from a window, and *retains* the key's tombstone here when it collects it. See "Retained tombstones" in
//! docs/internals/repair.md.
//!
//! Behind a network partition, a member also accepts writes that no other node knows of. While there is room, the table therefore
//! retains the later tombstones of unmarked keys too.
//!
//! Invariant: the table is no part of any digest or of the engine's quota. Replicas therefore need not agree on it, and it refuses no
//! write. A missing entry can let a deleted key return, but loses no data.

use super::annex::Annex;
use super::running_checksum::Checkpoint;
use crate::log::{self, Log};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use violet_base::peer::PartitionSet;
use violet_base::sync::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// The table has one entry, of about 55 bytes, per this many bytes of the node's capacity.
const CAPACITY_PER_ENTRY: usize = 2_048;
/// Bounds what each compaction must log again, to about 4 MB.
const ENTRIES_MAX: usize = 1 << 17;
/// Unmarked keys get an entry only while less than this fraction (1/n) of the table is used.
const UNMARKED_SHARE: usize = 4;

/// The version times for which tombstones are retained.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    /// The windows of all absent members.
    pub windows: Vec<Range<u64>>,
    /// The start of the first window whose member may still be running.
    pub apart_since: Option<u64>,
}

impl Scope {
    fn is_apart_at(&self, time: u64) -> bool {
        self.apart_since.is_some_and(|since| since <= time)
    }

    fn has_mark(&self, entry: &Entry) -> bool {
        self.windows
            .iter()
            .any(|window| entry.first.time() < window.end && window.start < entry.last.plus(1).time())
    }

    fn includes(&self, other: &Self) -> bool {
        let stays =
            |old: &Range<u64>| self.windows.iter().any(|new| new.start <= old.start && old.end <= new.end);
        other.windows.iter().all(stays) && other.apart_since.is_none_or(|since| self.is_apart_at(since))
    }
}

/// What remains of a collected tombstone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collected {
    /// Its version time; 0 if there was none.
    pub time: u64,
    /// When it was collected. From then on, `load` can bring back an older value.
    pub at: Checkpoint,
}

/// The entry of a key. It is logged and sent in `postcard`'s encoding, with the key's hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    partition: u16,
    /// The checkpoints before the key's first and last versions that were in a window. Without a mark, `first` is the later one.
    first: Checkpoint,
    last: Checkpoint,
    /// The fields of [`Collected`], which take less memory here.
    time: u64,
    collected_at: Checkpoint,
    #[serde(skip)]
    is_unlogged: bool,
}

/// Entries with the hashes of their keys.
pub type Page = Vec<(u64, Entry)>;

/// Appends entries to the log.
pub fn log_page(log: &Log, page: &[(u64, Entry)]) {
    log.append(&log::Entry::Receipts { note: &Annex::RetainedTombstones.encode(&page) });
}

/// The entries that [`log_page`] has put into a log entry; `None` for any other.
#[must_use]
pub fn page_in(entry: &log::Entry<'_>) -> Option<Page> {
    Annex::RetainedTombstones.decode(entry)
}

impl Entry {
    /// An entry without a tombstone, which is marked at a version time if one is given.
    fn new(partition: u16, mark: Option<u64>) -> Self {
        let (first, last) =
            mark.map(Checkpoint::before).map_or((Checkpoint::MAX, Checkpoint::ZERO), |at| (at, at));
        Self { partition, first, last, time: 0, collected_at: Checkpoint::ZERO, is_unlogged: false }
    }

    /// Keeps the newer tombstone, or the earlier collection of the same one.
    fn merged(self, other: Self) -> Self {
        let newest =
            if (self.time, other.collected_at) < (other.time, self.collected_at) { other } else { self };
        Self {
            first: self.first.min(other.first),
            last: self.last.max(other.last),
            is_unlogged: self.is_unlogged,
            ..newest
        }
    }
}

/// The table of one node. A leaf lock.
#[derive(Debug, Default)]
pub struct RetainedTombstones(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    scope: Scope,
    now: Checkpoint,
    entries: BTreeMap<u64, Entry>,
    entries_max: usize,
    /// The entries with a tombstone.
    tombstones: usize,
    /// The partitions of the entries with a tombstone.
    partitions: PartitionSet,
    /// The hashes of the entries that have changed since they were logged.
    unlogged: Vec<u64>,
    /// The entries that did not fit since the count was last taken.
    refused: u64,
}

impl Table {
    /// Returns the key's entry if it has changed.
    fn merge(&mut self, hash: u64, new: Entry) -> Option<Entry> {
        let old = self.entries.get(&hash).copied();
        let merged = old.map_or(new, |old| old.merged(new));
        let has_spare_room = self.entries.len() < self.entries_max / UNMARKED_SHARE;
        if !(old.is_some()
            || self.scope.has_mark(&new)
            || (has_spare_room && self.scope.is_apart_at(new.time)))
        {
            return None;
        }
        if old.is_none() && self.entries_max <= self.entries.len() {
            self.refused += 1;
        } else if old != Some(merged) {
            self.tombstones += usize::from(merged.time != 0 && old.is_none_or(|old| old.time == 0));
            self.partitions.extend((merged.time != 0).then_some(merged.partition));
            self.unlogged.extend(old.is_none_or(|old| !old.is_unlogged).then_some(hash));
            self.entries.insert(hash, Entry { is_unlogged: true, ..merged });
            return Some(merged);
        }
        None
    }
}

impl RetainedTombstones {
    /// Replaces the scope, and drops the entries outside it.
    pub fn set_scope(&self, scope: &Scope, capacity_bytes: usize) {
        let table = &mut *self.0.lock();
        table.entries_max = (capacity_bytes / CAPACITY_PER_ENTRY).min(ENTRIES_MAX);
        if !scope.includes(&std::mem::replace(&mut table.scope, scope.clone())) {
            table.entries.retain(|_, entry| scope.has_mark(entry) || scope.is_apart_at(entry.time));
            let partitions =
                table.entries.values().filter(|entry| entry.time != 0).map(|entry| entry.partition);
            (table.tombstones, table.partitions) = (partitions.clone().count(), partitions.collect());
            table.unlogged.retain(|hash| table.entries.contains_key(hash));
            table.unlogged.shrink_to_fit();
        }
    }

    /// Sets the cluster time. Returns how many entries did not fit since the last call.
    pub fn tick(&self, time: u64) -> u64 {
        let mut table = self.0.lock();
        table.now = Checkpoint::before(time);
        std::mem::take(&mut table.refused)
    }

    /// Retains a tombstone of this version time if it or its key's mark is in scope. Call it before the record is dropped, so
    /// that the entry precedes the drop in the log, and a crash cannot lose both the record and its entry.
    pub fn on_collected(&self, log: Option<&Log>, partition: u16, key: &[u8], time: u64) {
        let mut table = self.0.lock();
        if table.scope.windows.is_empty() {
            return;
        }
        let mark = table.scope.windows.iter().any(|window| window.contains(&time)).then_some(time);
        // A replay collects before the first tick.
        let (hash, collected_at) = (xxh3_64(key), table.now.max(Checkpoint::before(time)));
        let changed = table.merge(hash, Entry { time, collected_at, ..Entry::new(partition, mark) });
        drop(table);
        // The entry also waits for the next tick's page, because a log takes nothing while it is replayed.
        if let Some((entry, log)) = changed.zip(log) {
            log_page(log, &[(hash, entry)]);
        }
    }

    /// The retained tombstone of a key, or the default.
    #[must_use]
    pub fn of(&self, key: &[u8]) -> Collected {
        let entry = self.0.lock().entries.get(&xxh3_64(key)).copied();
        entry.map(|entry| Collected { time: entry.time, at: entry.collected_at }).unwrap_or_default()
    }

    /// The number of retained tombstones.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.lock().tombstones
    }

    /// The partitions that have a retained tombstone.
    #[must_use]
    pub fn partitions(&self) -> PartitionSet {
        self.0.lock().partitions.clone()
    }

    /// Whether the table has no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.lock().entries.is_empty()
    }

    /// Visits up to `count` entries from a hash on. Returns those of the wanted partitions, and the hash at which to continue.
    pub fn page(&self, from: u64, count: usize, is_wanted: impl Fn(u16) -> bool) -> (Page, Option<u64>) {
        let table = self.0.lock();
        let mut entries = table.entries.range(from..).map(|(hash, entry)| (*hash, *entry));
        let page = entries.by_ref().take(count).filter(|(_, entry)| is_wanted(entry.partition)).collect();
        (page, entries.next().map(|(hash, _)| hash))
    }

    /// Adds those entries of the log or of another member that are in scope.
    pub fn merge(&self, page: Page) {
        let mut table = self.0.lock();
        for (hash, entry) in page {
            table.merge(hash, entry);
        }
    }

    /// Takes up to `count` of the entries that the log lacks.
    pub fn take_unlogged(&self, count: usize) -> Page {
        let Table { entries, unlogged, .. } = &mut *self.0.lock();
        let take = |hash| {
            let entry = entries.get_mut(&hash)?;
            entry.is_unlogged = false;
            Some((hash, *entry))
        };
        unlogged.drain(unlogged.len().saturating_sub(count)..).filter_map(take).collect()
    }

    /// Has all entries logged again, after those that are waiting already.
    pub fn mark_all_unlogged(&self) {
        let table = &mut *self.0.lock();
        let logged = table
            .entries
            .iter_mut()
            .filter_map(|(hash, entry)| (!std::mem::replace(&mut entry.is_unlogged, true)).then_some(*hash));
        table.unlogged.splice(..0, logged);
    }
}

/// A shard's handle to the table. It has a copy of the windows, so that most writes take no further lock.
#[derive(Debug)]
pub(super) struct Marker {
    table: Arc<RetainedTombstones>,
    windows: Vec<Range<u64>>,
    shard: usize,
    shard_count: usize,
}

impl Marker {
    /// `None` while the table has no window.
    pub(super) fn new(
        table: &Arc<RetainedTombstones>,
        shard: usize,
        shard_count: usize,
    ) -> Option<Box<Self>> {
        let windows = table.0.lock().scope.windows.clone();
        (!windows.is_empty())
            .then(|| Box::new(Self { table: Arc::clone(table), windows, shard, shard_count }))
    }

    /// Marks a key if its record of this version time is from a window.
    pub(super) fn on_replaced(&self, slot: usize, key: &[u8], time: u64) {
        if self.windows.iter().any(|window| window.contains(&time)) {
            self.table.0.lock().merge(xxh3_64(key), Entry::new(self.partition(slot), Some(time)));
        }
    }

    /// See [`RetainedTombstones::on_collected`].
    pub(super) fn on_collected(&self, log: Option<&Log>, slot: usize, key: &[u8], time: u64) {
        self.table.on_collected(log, self.partition(slot), key, time);
    }

    fn partition(&self, slot: usize) -> u16 {
        (slot * self.shard_count + self.shard) as u16
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1 << 30;
    const WINDOWS: [Range<u64>; 2] = [10 * SECOND..12 * SECOND, 20 * SECOND..22 * SECOND];

    fn table_for(capacity_bytes: usize) -> Arc<RetainedTombstones> {
        let table = Arc::new(RetainedTombstones::default());
        table.set_scope(&Scope { windows: WINDOWS.to_vec(), apart_since: None }, capacity_bytes);
        table
    }

    #[test]
    fn a_tombstone_stays_while_any_window_of_its_key_is_open() {
        let table = table_for(usize::MAX);
        let marker = Marker::new(&table, 0, 1).unwrap();
        for (key, second) in [(b"a", 9), (b"b", 11), (b"c", 11), (b"c", 21)] {
            marker.on_replaced(0, key, second * SECOND);
        }
        assert_eq!(table.count(), 0);
        for (key, second) in [(b"a", 30), (b"b", 30), (b"c", 30), (b"d", 10)] {
            marker.on_collected(None, 0, key, second * SECOND);
        }
        let retained = || ([b"a", b"b", b"c", b"d"].map(|key| table.of(key).time / SECOND), table.count());
        assert_eq!(retained(), ([0, 30, 30, 10], 3));
        table.set_scope(&Scope { windows: WINDOWS[1..].to_vec(), apart_since: None }, usize::MAX);
        assert_eq!((retained(), table.take_unlogged(9).len()), (([0, 0, 30, 0], 1), 1));
    }

    #[test]
    fn unmarked_keys_get_only_spare_room_and_only_while_a_member_may_be_running() {
        let (table, capacity_bytes) = (RetainedTombstones::default(), 40 * CAPACITY_PER_ENTRY);
        let scope = Scope { windows: WINDOWS.to_vec(), apart_since: Some(10 * SECOND) };
        table.set_scope(&scope, capacity_bytes);
        (0..50).for_each(|key| table.on_collected(None, 0, &[key], 30 * SECOND));
        (50..80).for_each(|key| table.on_collected(None, 0, &[key], 10 * SECOND));
        assert_eq!((table.count(), table.tick(0)), (40, 0));
        table.set_scope(&Scope { apart_since: None, ..scope }, capacity_bytes);
        assert_eq!(table.count(), 30);
    }

    #[test]
    fn above_its_limits_a_table_counts_what_it_refuses() {
        for (capacity_bytes, limit) in [(10 * CAPACITY_PER_ENTRY, 10), (usize::MAX, ENTRIES_MAX)] {
            let table = table_for(capacity_bytes);
            (0..limit + 3).for_each(|key| table.on_collected(None, 0, &key.to_le_bytes(), 10 * SECOND));
            assert_eq!((table.count(), table.tick(0)), (limit, 3));
        }
    }

    #[test]
    fn a_copy_has_the_wanted_partitions_and_the_earliest_collection() {
        let [source, target] = [usize::MAX; 2].map(table_for);
        source.tick(40 * SECOND);
        target.tick(50 * SECOND);
        (0..10).for_each(|key: u8| source.on_collected(None, (key % 2).into(), &[key], 10 * SECOND));
        target.on_collected(None, 0, &[0], 10 * SECOND);
        let mut next = Some(0);
        while let Some(from) = next {
            let (page, rest) = source.page(from, 3, |partition| partition == 0);
            target.merge(page);
            next = rest;
        }
        assert_eq!((target.count(), target.of(&[0]).at), (5, Checkpoint(40)));
    }
}
