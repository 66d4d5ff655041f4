//! One shard of the reply cache: a linear-probing hash table of 8-byte records.
//!
//! ```text
//! fingerprint(56 bits) epoch(5) state(3)        0 is an empty slot
//! ```
//!
//! Lookups ignore expired records, and [`Table::purge`] removes them. Invariant: a purge runs before the epoch of any
//! record wraps, and at least one slot is empty.

use crate::requests::shared::progress::{Progress, STATE_BITS, STATE_MASK, decode, encode};
use violet_store::storage::cache_lines::prefetch_all;

/// A record lives for this many whole epochs after the one in which it was created.
pub(super) const EPOCHS_PER_WINDOW: u64 = 16;
pub(super) const SLOT_BYTES: usize = size_of::<u64>();
const EPOCH_MASK: u64 = 31;
const FINGERPRINT_MASK: u64 = !0xff;

#[derive(Debug, Default)]
pub(super) struct Table {
    slots: Box<[u64]>,
    /// Occupied slots, including expired records.
    len: usize,
    epoch: u64,
    purged_in: u64,
    /// The records that purges have removed since [`Table::take_expired`].
    expired: u64,
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn slots(&self) -> usize {
        self.slots.len()
    }

    /// Whether another record would raise the load factor above 7/8, where probe sequences grow beyond a few cache lines.
    pub(super) fn is_full(&self) -> bool {
        self.slots.len() * 7 < (self.len + 1) * 8
    }

    pub(super) fn epochs_since_purge(&self) -> u64 {
        self.epoch - self.purged_in
    }

    /// Moves to a later epoch.
    pub(super) fn advance(&mut self, epoch: u64) {
        debug_assert!(self.epoch <= epoch, "the epoch does not fall");
        if EPOCH_MASK < epoch - self.purged_in + EPOCHS_PER_WINDOW {
            self.purge_as_of(epoch);
        }
        self.epoch = epoch;
        debug_assert!(
            self.epochs_since_purge() + EPOCHS_PER_WINDOW <= EPOCH_MASK,
            "a purge runs before any record's epoch wraps"
        );
    }

    #[inline]
    pub(super) fn prefetch(&self, hash: u64) {
        self.slots.get(self.home(hash)).into_iter().for_each(prefetch_all);
    }

    /// The slot that has this hash, or else the empty slot where it belongs, and the state of a live record there.
    #[inline]
    pub(super) fn find(&self, hash: u64) -> (usize, Option<Progress>) {
        let index = self.probe(hash);
        let live =
            self.slots.get(index).filter(|record| **record != 0 && self.age(**record) <= EPOCHS_PER_WINDOW);
        (index, live.map(|record| decode(*record)))
    }

    /// Creates a record in the slot that [`Self::find`] returned. The table must not be full.
    #[inline]
    pub(super) fn insert(&mut self, index: usize, hash: u64, progress: Progress) {
        debug_assert!(!self.is_full(), "a full table takes no record");
        debug_assert!(
            matches!(self.find(hash), (found, None) if found == index),
            "a new record goes where lookups end, and replaces no live one"
        );
        self.len += usize::from(self.slots[index] == 0);
        self.slots[index] =
            hash & FINGERPRINT_MASK | (self.epoch & EPOCH_MASK) << STATE_BITS | encode(progress);
    }

    #[inline]
    pub(super) fn update(&mut self, index: usize, progress: Progress) {
        debug_assert!(self.slots[index] != 0, "only an occupied slot is updated");
        self.slots[index] = self.slots[index] & !STATE_MASK | encode(progress);
    }

    /// Backward-shift deletion, which leaves no marker.
    #[inline]
    pub(super) fn remove(&mut self, mut hole: usize) {
        debug_assert!(self.slots[hole] != 0, "only an occupied slot is removed");
        let mut index = self.next(hole);
        while self.slots[index] != 0 {
            if index.wrapping_sub(hole) <= index.wrapping_sub(self.home(self.slots[index])) {
                self.slots[hole] = self.slots[index];
                hole = index;
            }
            index = self.next(index);
        }
        self.slots[hole] = 0;
        self.len -= 1;
    }

    /// Removes expired records in place.
    pub(super) fn purge(&mut self) {
        if self.purged_in < self.epoch {
            self.purge_as_of(self.epoch);
        }
    }

    pub(super) fn take_expired(&mut self) -> u64 {
        std::mem::take(&mut self.expired)
    }

    fn purge_as_of(&mut self, epoch: u64) {
        self.purged_in = epoch;
        // Starting at an empty slot visits every probe sequence from its beginning.
        let start = self.slots.iter().position(|record| *record == 0).unwrap_or(0);
        for part in [start..self.slots.len(), 0..start] {
            for index in part {
                let record = self.slots[index];
                if record == 0 {
                    continue;
                }
                if EPOCHS_PER_WINDOW < self.age(record) + (epoch - self.epoch) {
                    self.slots[index] = 0;
                    self.len -= 1;
                    self.expired += 1;
                } else if self.home(record) != index {
                    self.slots[index] = 0;
                    self.slots[self.probe(record)] = record;
                }
            }
        }
        debug_assert_eq!(self.occupied(), self.len, "a purge loses no live record");
    }

    pub(super) fn resize(&mut self, slots: usize) {
        assert!(self.len < slots.max(1), "a table keeps an empty slot");
        let old = std::mem::replace(&mut self.slots, vec![0; slots].into());
        for record in old.into_iter().filter(|record| *record != 0) {
            self.slots[self.probe(record)] = record;
        }
        debug_assert_eq!(self.occupied(), self.len, "a resize loses no record");
    }

    /// Counts what `len` caches.
    fn occupied(&self) -> usize {
        self.slots.iter().filter(|record| **record != 0).count()
    }

    #[inline]
    fn probe(&self, hash: u64) -> usize {
        let mut index = self.home(hash);
        while self
            .slots
            .get(index)
            .is_some_and(|record| *record != 0 && (record ^ hash) & FINGERPRINT_MASK != 0)
        {
            index = self.next(index);
        }
        index
    }

    /// The first slot to probe for a hash. Multiplication allows any table size and preserves order, so a resize writes
    /// sequentially.
    fn home(&self, hash: u64) -> usize {
        (((hash >> 32) * self.slots.len() as u64) >> 32) as usize
    }

    fn next(&self, index: usize) -> usize {
        if index + 1 == self.slots.len() { 0 } else { index + 1 }
    }

    fn age(&self, record: u64) -> u64 {
        self.epoch.wrapping_sub(record >> STATE_BITS) & EPOCH_MASK
    }
}
