//! An index of a partition's tombstones by age, for garbage collection.
//!
//! An entry is a tombstone's time and key hash. Entries form a min-heap, because tombstones from other members arrive
//! in any order. Each partition has its own heap, because its tombstones share an age limit and a GC watermark: if the
//! oldest must stay, all must, and no other partition is blocked. An overwritten tombstone leaves a stale entry, which
//! is skipped when popped. The heap is rebuilt when most entries are stale, so that they do not pile up while GC waits.

use super::KeyHasher;
use super::slabs::Slabs;
use crate::storage::Tombstone;
use crate::storage::cache_lines::prefetch;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The heap is rebuilt once its stale entries outnumber the live ones by more than this.
const VOID_MAX: usize = 32;
/// When the heap's capacity exceeds this multiple of its length, it shrinks to [`SPARSE_AFTER`] times the length.
const SPARSE: usize = 8;
const SPARSE_AFTER: usize = 2;

/// Identifies a tombstone, unless the entry is stale. It holds no address, because records move.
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
    /// Indexes a new tombstone.
    pub(super) fn add(&mut self, entry: Entry) {
        if self.heap.len() == self.heap.capacity() {
            // Deletes are never refused, so doubling could take a full node far beyond its budget.
            self.heap.reserve_exact(self.heap.len() / 4 + 4);
        }
        self.heap.push(Reverse(entry));
        self.tombstones += 1;
    }

    /// Prefetches the oldest entry, and the place of the next one.
    #[inline]
    pub(super) fn prefetch(&self) {
        if let entries @ [oldest, ..] = self.heap.as_slice() {
            prefetch(oldest);
            prefetch(entries.as_ptr_range().end);
            prefetch(&entries[(entries.len() - 1) / 2]);
        }
    }

    /// Decrements the tombstone count. The tombstone's entry may remain in the heap as a stale one.
    pub(super) fn count_out(&mut self) {
        self.tombstones -= 1;
    }

    /// The number of tombstones, excluding stale entries.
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

    /// Drops stale entries if there are many. `matches` counts the tombstones that match an entry.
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

    /// The memory of the index, including unused heap capacity.
    pub(super) fn held_bytes(&self) -> usize {
        size_of::<Self>() + self.heap.capacity() * size_of::<Reverse<Entry>>()
    }
}
