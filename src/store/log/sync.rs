//! What the log tracks for `durability=sync`: the offset that must be fsynced before a key may be read.
//!
//! Keys share a fixed table by hash. Invariant: a key's offset is raised under its shard's lock, so a reader that has seen a
//! change also sees an offset that covers it.

use super::Entry;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use violet_wire::Key;
use xxhash_rust::xxh3::xxh3_64;

/// The size of the offset table. With 256 writes pending, collisions make 1.6% of the reads of other keys wait too.
const KEY_SLOTS: usize = 16_384;

#[derive(Debug)]
pub(super) struct SyncState {
    by_key: Box<[AtomicU64]>,
    /// The offset after the last entry that dropped a partition. It applies to every key.
    all_keys: AtomicU64,
    /// Whether the replies that wait for an fsync fill half of the commit queue.
    pub(super) is_queue_crowded: AtomicBool,
}

impl SyncState {
    pub(super) fn new() -> Self {
        let by_key = (0..KEY_SLOTS).map(|_| AtomicU64::new(0)).collect();
        Self { by_key, all_keys: AtomicU64::new(0), is_queue_crowded: AtomicBool::new(false) }
    }

    /// Records an entry that ends at or before `end`.
    #[inline(never)]
    pub(super) fn note(&self, entry: &Entry<'_>, end: u64) {
        let offset = match entry {
            Entry::Record { key, .. } | Entry::Gone { key } => self.slot(key),
            Entry::Forgotten { .. } => &self.all_keys,
            Entry::Done { .. }
            | Entry::Cluster { .. }
            | Entry::Strict { .. }
            | Entry::Floor { .. }
            | Entry::Unreplicated { .. }
            | Entry::Receipts { .. }
            | Entry::LateValue { .. }
            | Entry::StrictNote { .. }
            | Entry::Number { .. } => return,
        };
        offset.fetch_max(end, Ordering::Release);
    }

    #[inline]
    pub(super) fn offset_of(&self, key: &Key) -> u64 {
        self.slot(key).load(Ordering::Acquire).max(self.all_keys.load(Ordering::Acquire))
    }

    fn slot(&self, key: &Key) -> &AtomicU64 {
        &self.by_key[xxh3_64(key.as_bytes()) as usize % KEY_SLOTS]
    }
}
