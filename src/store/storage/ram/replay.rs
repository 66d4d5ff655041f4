//! Log replay into one shard, with staged prefetch, and index pre-sizing.
//!
//! Entries are applied in small groups. The log bytes, index buckets and old records of a group are prefetched before
//! they are needed, so that their cache misses overlap.

use super::{FREED_MAX, Place, Ram, Shard};
use crate::log::{Entry, Location, SegmentBytes};
use crate::storage::cache_lines::prefetch;
use crate::storage::{Logged, Record, Written};
use violet_base::ids::Version;
use violet_wire::Key;

/// Entries that are prefetched together; two groups fit the L1 cache.
const GROUP_ENTRIES: usize = 16;
/// The hardware prefetcher takes over in longer entries.
const PREFETCHED_BYTES_MAX: usize = 1_280;
const CACHE_LINE_BYTES: usize = 64;

impl Ram {
    /// See [`Engine::replay_shard`](crate::storage::Engine::replay_shard). `store` applies a record.
    pub(super) fn replay_in_groups(
        &self,
        segment: &SegmentBytes,
        entries: &[Logged],
        store: impl Fn(&mut Shard, Place, &Key, &Record<'_>, Location) -> Written,
    ) -> bool {
        let Some(first) = entries.first() else { return true };
        let number = self.shard_number(first.partition);
        let mut shard = self.shards[number].lock();
        let mut ahead = entries.iter().skip(GROUP_ENTRIES);
        let mut decoded = Vec::with_capacity(GROUP_ENTRIES);
        for group in entries.chunks(GROUP_ENTRIES) {
            decoded.clear();
            decoded.extend(group.iter().map(|logged| (Place::default(), segment.entry(logged.at as usize))));
            for (logged, (place, entry)) in group.iter().zip(&mut decoded) {
                assert_eq!(self.shard_number(logged.partition), number, "all entries are of one shard");
                if let Entry::Record { key, .. } | Entry::Gone { key } = entry {
                    *place = self.locate(logged.partition, key).1;
                    shard.prefetch_bucket(*place, Some(key));
                } else {
                    place.slot = self.place(logged.partition).1;
                }
            }
            decoded.iter().for_each(|(place, _)| shard.prefetch_record(*place));
            for (logged, (place, entry)) in group.iter().zip(&decoded) {
                ahead.next().into_iter().for_each(|logged| prefetch_entry(segment, logged));
                let store = |shard: &mut Shard, key: &Key, record: &Record<'_>| {
                    store(shard, *place, key, record, segment.location(logged.at))
                };
                if !apply(&mut shard, *place, entry, store) {
                    return false;
                }
            }
        }
        true
    }

    /// See [`Engine::presize`](crate::storage::Engine::presize).
    pub(super) fn presize_indexes(&self, records: usize, bytes_max: usize) {
        let held = self.shards.iter().map(|shard| shard.lock().held().count()).sum::<usize>().max(1);
        for shard in &self.shards {
            shard.lock().presize(records / held, bytes_max / held);
        }
    }
}

fn prefetch_entry(segment: &SegmentBytes, logged: &Logged) {
    let start = segment.bytes_from(logged.at as usize).as_ptr();
    let end = usize::from(logged.bytes).min(PREFETCHED_BYTES_MAX) + start.addr() % CACHE_LINE_BYTES;
    (0..end).step_by(CACHE_LINE_BYTES).for_each(|at| prefetch(start.wrapping_add(at)));
}

/// Applies one log entry to a shard. Returns `false` if the operating system has no memory.
#[inline]
fn apply(
    shard: &mut Shard,
    place: Place,
    entry: &Entry<'_>,
    store: impl Fn(&mut Shard, &Key, &Record<'_>) -> Written,
) -> bool {
    match *entry {
        Entry::Record { ref key, version, value, form, request } => {
            let record = Record { version, value, form, request };
            return store(shard, key, &record) != Written::NoSpace;
        }
        Entry::Gone { ref key } => _ = shard.undo(place, key, Version::MAX),
        Entry::Forgotten { partition, .. } => {
            shard.forget(place.slot, partition);
            while shard.free_doomed(FREED_MAX) == FREED_MAX {}
        }
        Entry::Done { .. }
        | Entry::Cluster { .. }
        | Entry::Strict { .. }
        | Entry::Floor { .. }
        | Entry::Unreplicated { .. }
        | Entry::Receipts { .. }
        | Entry::LateValue { .. }
        | Entry::StrictNote { .. }
        | Entry::Number { .. } => {}
    }
    true
}
