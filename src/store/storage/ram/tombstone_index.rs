//! When the tombstones of a partition were written, so that the old ones are found.
//!
//! An entry is a tombstone's time and key hash. Entries are kept in a heap with the oldest on top, because
//! tombstones of other members come in any order. Each partition has its own heap, because its tombstones all wait for
//! the same two times: when the oldest must stay, all of the partition must, and it stands in no other partition's way.
//! A tombstone that is overwritten leaves its entry in the heap, to be found void when it comes up. Lest that add up
//! where the wait is long, the heap is gone through when most of it must be void.

use super::KeyHasher;
use super::slabs::Slabs;
use crate::storage::Tombstone;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Void entries that are not worth the work of going through the heap.
const VOID_MAX: usize = 32;
/// Places of the heap per entry from which it is made smaller, and what it is then made for.
const SPARSE: usize = 8;
const SPARSE_AFTER: usize = 2;

/// Identifies a tombstone, unless the entry is void. It holds no address, because records move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(4))]
pub(super) struct Entry {
    /// The time of its version.
    pub(super) time: u64,
    /// The index hash of its key.
    pub(super) hash: u32,
}

impl Entry {
    /// Whether the record at `head` is a tombstone of this kind, with this time and hash.
    pub(super) fn matches(self, kind: Tombstone, head: u32, slabs: &Slabs, hasher: &KeyHasher) -> bool {
        let header = slabs.header(head);
        header.is_removed()
            && header.tombstone() == kind
            && header.version.time == self.time
            && hasher.hash(slabs.key_bytes(head)) == self.hash
    }
}

/// A partition's tombstones of one kind, by age.
#[derive(Debug, Default)]
pub(super) struct TombstoneIndex {
    heap: BinaryHeap<Reverse<Entry>>,
    tombstones: usize,
}

impl TombstoneIndex {
    /// Takes note of a tombstone.
    pub(super) fn add(&mut self, entry: Entry) {
        if self.heap.len() == self.heap.capacity() {
            // Deletes are never refused, so doubling could take a full node far beyond its budget.
            self.heap.reserve_exact(self.heap.len() / 4 + 4);
        }
        self.heap.push(Reverse(entry));
        self.tombstones += 1;
    }

    /// Takes note that a tombstone is gone, with or without its entry.
    pub(super) fn count_out(&mut self) {
        self.tombstones -= 1;
    }

    /// Tombstones that there are, void entries left out.
    pub(super) fn len(&self) -> usize {
        self.tombstones
    }

    /// The time of the oldest entry.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse(entry)| entry.time)
    }

    /// Takes the oldest entry out.
    pub(super) fn pop(&mut self) -> Option<Entry> {
        self.heap.pop().map(|Reverse(entry)| entry)
    }

    /// Drops void entries if there are many. `matches` counts the tombstones that match an entry.
    pub(super) fn shrink(&mut self, matches: impl Fn(Entry) -> usize) {
        if 2 * self.tombstones + VOID_MAX < self.heap.len() {
            let mut entries = std::mem::take(&mut self.heap).into_vec();
            // Equal entries come from one tombstone that was written twice, or from two whose hashes collide.
            entries.sort_unstable();
            entries.dedup();
            self.heap =
                entries.into_iter().flat_map(|entry| std::iter::repeat_n(entry, matches(entry.0))).collect();
        }
        if SPARSE * self.heap.len() < self.heap.capacity() {
            self.heap.shrink_to(SPARSE_AFTER * self.heap.len());
        }
    }

    /// Bytes of all this.
    pub(super) fn held_bytes(&self) -> usize {
        size_of::<Self>() + self.heap.capacity() * size_of::<Reverse<Entry>>()
    }
}
