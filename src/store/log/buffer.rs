//! The log buffer: striped for appends, and merged into one sequence of batches for the writer.
//!
//! An append locks one stripe and advances the log's end under that lock, unless its thread has a [`Reservation`]. A merge locks
//! all stripes just long enough to swap their contents out, and sorts the entries by [`Position`].
//!
//! Invariant: an append that returns before another starts precedes it. The only exception is a pair of entries for different
//! stripes in the reservations of two threads, whose batches are concurrent.

use super::format::BATCH_HEAD_BYTES;
use super::reservation::{Reservation, Reserved};
use super::{Entry, Geometry};
use crossbeam_utils::CachePadded;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use violet_base::sync::{Mutex, MutexGuard};

/// The room that a recycled buffer has beyond a full batch, for the entry that ends it.
const LAST_ENTRY_BYTES: usize = 64 << 10;
/// Storage shards beyond this number share stripes.
const STRIPES: usize = 32;
/// A stripe of this size triggers a merge, which keeps stripes small while the writer waits for the disk.
const STRIPE_BYTES: usize = 12 << 10;

/// Where an entry comes from.
#[derive(Clone, Copy, Debug)]
pub(super) enum Source {
    /// The entry concerns only this storage shard, so it may use reserved space.
    Shard(usize),
    /// The entry is ordered against all other entries.
    Other { stripe: usize },
}

/// The entries that the writer has not taken yet. Lock order: `merged`, then the stripes in ascending order.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    geometry: Geometry,
    stripes: Box<[CachePadded<Mutex<Stripe>>; STRIPES]>,
    /// Bytes ever appended or reserved.
    end: CachePadded<AtomicU64>,
    /// The epoch of new entries. It changes only while all stripes are locked.
    epoch: AtomicU64,
    /// The number of merges so far. It changes only while all stripes are locked.
    merges: AtomicU64,
    merged: CachePadded<Mutex<Merged>>,
}

#[derive(Debug, Default)]
struct Stripe {
    bytes: Vec<u8>,
    marks: Vec<Mark>,
}

/// The order of an entry in the log.
#[derive(Clone, Copy, Debug)]
struct Position {
    /// The log's end when the entry was appended. It is durable once this offset is.
    end: u64,
    /// Orders the entries with one `end`: a Lamport clock over their threads and stripes. It is 0 for the entry that set `end`.
    rank: u32,
}

/// Describes one encoded entry of a stripe.
#[derive(Clone, Copy, Debug)]
struct Mark {
    position: Position,
    /// A record's version time, else 0.
    time: u64,
    bytes: u32,
    changes_data: bool,
}

#[derive(Debug, Default)]
struct Merged {
    /// Batches that the writer has not taken yet, oldest first.
    batches: VecDeque<Batch>,
    /// Empty stripes whose allocations the next merge swaps in.
    spare: Vec<Stripe>,
    /// Written batches' buffers. Otherwise workers would allocate what the disk thread frees, and each worker's heap would keep
    /// about a MiB of it.
    recycled: Vec<Vec<u8>>,
    /// The size of the last batch taken, as an estimate for the next.
    last_bytes: usize,
    end: u64,
    /// `end` after the last entry that changed a record.
    data_end: u64,
    latest: u64,
    wiped_at: u64,
}

/// Entries for one write.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) epoch: u64,
    /// Space for the batch header, then the entries.
    pub(super) bytes: Vec<u8>,
    /// The log offset that this batch completes: all entries of later batches have higher offsets.
    pub(super) end: u64,
    pub(super) latest: u64,
    pub(super) wiped_at: u64,
}

impl Buffer {
    pub(super) fn new(geometry: Geometry) -> Self {
        Self { geometry, ..Self::default() }
    }

    pub(super) fn reserve(&self, records: usize) -> Reservation {
        Reservation::new(std::ptr::from_ref(self).addr(), records)
    }

    /// Appends an entry to its stripe, and returns the entry's epoch.
    pub(super) fn append(&self, source: Source, entry: &Entry<'_>) -> u64 {
        let (stripe, reserved) = match source {
            Source::Shard(shard) => (shard, Reserved::load(std::ptr::from_ref(self).addr())),
            Source::Other { stripe } => (stripe, None),
        };
        let (time, changes_data) = match entry {
            Entry::Record { version, .. } => (version.time, true),
            Entry::Gone { .. } | Entry::Forgotten { .. } => (0, true),
            Entry::Done { .. }
            | Entry::Cluster { .. }
            | Entry::Strict { .. }
            | Entry::Floor { .. }
            | Entry::Unreplicated { .. }
            | Entry::Receipts { .. }
            | Entry::LateValue { .. }
            | Entry::StrictNote { .. }
            | Entry::Number { .. } => (0, false),
        };
        let mut stripe = self.stripes[stripe % STRIPES].lock();
        let start = stripe.bytes.len();
        entry.encode(&mut stripe.bytes);
        let bytes = (stripe.bytes.len() - start) as u32;
        let position = match reserved {
            None => self.advance(bytes),
            Some(mut reserved) => {
                let position = match reserved.spend(self.merges.load(Ordering::Relaxed), bytes, changes_data)
                {
                    0 => Position { end: self.end(), rank: reserved.rank.max(stripe.rank()) + 1 },
                    more_bytes => self.advance(more_bytes),
                };
                reserved.rank = position.rank;
                reserved.store();
                position
            }
        };
        stripe.marks.push(Mark { position, time, bytes, changes_data });
        let (epoch, is_full) = (self.epoch.load(Ordering::Relaxed), STRIPE_BYTES <= stripe.bytes.len());
        drop(stripe);
        if is_full && let Some(mut merged) = self.merged.try_lock() {
            self.merge(&mut merged, |epoch| epoch);
        }
        epoch
    }

    #[inline]
    fn advance(&self, bytes: u32) -> Position {
        Position { end: self.end.fetch_add(bytes.into(), Ordering::AcqRel) + u64::from(bytes), rank: 0 }
    }

    #[inline]
    pub(super) fn end(&self) -> u64 {
        self.end.load(Ordering::Acquire)
    }

    /// The offset after the last entry that changed a record.
    pub(super) fn data_end(&self) -> u64 {
        self.up_to_date().data_end
    }

    /// Raises the times in the batch headers of later entries.
    pub(super) fn raise_times(&self, latest: u64, wiped_at: u64) {
        let mut merged = self.up_to_date();
        (merged.latest, merged.wiped_at) = (merged.latest.max(latest), merged.wiped_at.max(wiped_at));
    }

    /// Clears the wipeout time in the batch headers of later entries.
    pub(super) fn clear_wiped(&self) {
        self.up_to_date().wiped_at = 0;
    }

    /// Changes the epoch of later entries and returns it.
    pub(super) fn change_epoch(&self, change: impl FnOnce(u64) -> u64) -> u64 {
        let mut merged = self.merged.lock();
        self.merge(&mut merged, change);
        self.epoch.load(Ordering::Relaxed)
    }

    /// Takes the next batch to write. If there are no entries, returns an empty batch if `must` is set, and otherwise
    /// `None`.
    pub(super) fn take(&self, must: bool) -> Option<Batch> {
        let mut merged = self.up_to_date();
        let Merged { end, latest, wiped_at, .. } = *merged;
        let epoch = self.epoch.load(Ordering::Relaxed);
        let batch = merged.batches.pop_front();
        merged.last_bytes = batch.as_ref().map_or(0, Batch::entry_bytes);
        batch.or_else(|| must.then(|| Batch { end, latest, wiped_at, ..Batch::new(epoch, Vec::new()) }))
    }

    /// Keeps the buffer of a written batch for a later one, unless those kept already hold `limit_bytes`.
    pub(super) fn recycle(&self, mut bytes: Vec<u8>, limit_bytes: usize) {
        let batch_bytes = self.geometry.batch_bytes_max();
        if batch_bytes + LAST_ENTRY_BYTES < bytes.len() {
            return;
        }
        bytes.clear();
        bytes.reserve_exact(batch_bytes + LAST_ENTRY_BYTES);
        let recycled = &mut self.merged.lock().recycled;
        if recycled.len() * batch_bytes < limit_bytes {
            recycled.push(bytes);
        }
    }

    fn up_to_date(&self) -> MutexGuard<'_, Merged> {
        let mut merged = self.merged.lock();
        if merged.end < self.end() {
            self.merge(&mut merged, |epoch| epoch);
        }
        merged
    }

    fn merge(&self, merged: &mut Merged, next_epoch: impl FnOnce(u64) -> u64) {
        let mut taken = std::mem::take(&mut merged.spare);
        taken.resize_with(STRIPES, Stripe::default);
        debug_assert!(
            taken.iter().all(|it| it.bytes.is_empty() && it.marks.is_empty()),
            "spare stripes are empty"
        );
        let locked = self.stripes.each_ref().map(|stripe| stripe.lock());
        let epoch = self.epoch.load(Ordering::Relaxed);
        self.epoch.store(next_epoch(epoch), Ordering::Relaxed);
        self.merges.fetch_add(1, Ordering::Relaxed);
        let mut count = 0;
        for mut stripe in locked.into_iter().filter(|stripe| !stripe.marks.is_empty()) {
            std::mem::swap(&mut *stripe, &mut taken[count]);
            count += 1;
        }
        merged.interleave(&taken[..count], epoch, self.geometry.batch_bytes_max());
        taken[..count].iter_mut().for_each(Stripe::clear);
        merged.spare = taken;
    }
}

impl Stripe {
    fn rank(&self) -> u32 {
        self.marks.last().map_or(0, |mark| mark.position.rank)
    }

    fn clear(&mut self) {
        if 4 * STRIPE_BYTES < self.bytes.capacity() {
            *self = Self::default();
        }
        self.bytes.clear();
        self.marks.clear();
    }
}

/// A tournament tree with one leaf per stripe. Node `n` holds the minimum of nodes `2n` and `2n + 1`.
struct Tournament([u64; 2 * STRIPES]);

impl Tournament {
    fn least(&self) -> u64 {
        self.0[1]
    }

    #[inline]
    fn set(&mut self, leaf: usize, mut key: u64) {
        let mut node = STRIPES + leaf % STRIPES;
        for _ in 0..STRIPES.ilog2() {
            self.0[node] = key;
            key = key.min(self.0[node ^ 1]);
            node /= 2;
        }
        self.0[node] = key;
    }
}

impl Merged {
    /// Appends the entries of non-empty stripes in the order of their positions.
    fn interleave(&mut self, stripes: &[Stripe], epoch: u64, batch_bytes_max: usize) {
        // The position and the stripe of an entry as one number. A merge covers far less than 4 GiB.
        let base = self.end;
        debug_assert!(
            stripes.iter().all(|stripe| base < stripe.marks[0].position.end),
            "no entry gets an offset that an earlier merge has passed"
        );
        let key_of = |stripe: usize, index: usize| {
            stripes[stripe].marks.get(index).map_or(u64::MAX, |Mark { position, .. }| {
                ((position.end - base) << u32::BITS)
                    + u64::from(position.rank) * STRIPES as u64
                    + stripe as u64
            })
        };
        let mut heads = Tournament([u64::MAX; 2 * STRIPES]);
        (0..stripes.len()).for_each(|stripe| heads.set(stripe, key_of(stripe, 0)));
        // For each stripe, the marks and bytes consumed.
        let mut consumed = [(0, 0); STRIPES];
        while heads.least() != u64::MAX {
            let next = heads.least() as usize % STRIPES;
            let (stripe, (index, start)) = (&stripes[next], consumed[next]);
            let mark = stripe.marks[index];
            let end = start + mark.bytes as usize;
            self.push(epoch, mark, &stripe.bytes[start..end], batch_bytes_max);
            consumed[next] = (index + 1, end);
            heads.set(next, key_of(next, index + 1));
        }
        debug_assert!(
            stripes.iter().zip(consumed).all(|(it, done)| done == (it.marks.len(), it.bytes.len())),
            "a merge takes every entry of its stripes"
        );
    }

    fn push(&mut self, epoch: u64, mark: Mark, entry: &[u8], batch_bytes_max: usize) {
        debug_assert!(self.end <= mark.position.end, "entries are merged in the order of their offsets");
        self.latest = self.latest.max(mark.time);
        self.end = mark.position.end;
        if mark.changes_data {
            self.data_end = self.end;
        }
        let has_room = |batch: &Batch| batch.epoch == epoch && batch.bytes.len() < batch_bytes_max;
        if !self.batches.back().is_some_and(has_room) {
            if let Some(full) = self.batches.back_mut() {
                // The full batch may hold only some of the entries that share this offset.
                full.end = full.end.min(self.end - 1);
            }
            // The batches of a backlog fill up, and growing each by doubling would fragment the heap.
            let capacity = if 1 < self.batches.len() {
                batch_bytes_max + LAST_ENTRY_BYTES
            } else {
                BATCH_HEAD_BYTES + self.last_bytes
            };
            let bytes = self.recycled.pop().unwrap_or_else(|| Vec::with_capacity(capacity));
            self.batches.push_back(Batch::new(epoch, bytes));
        }
        let batch = self.batches.back_mut().expect("there is one now");
        batch.bytes.extend_from_slice(entry);
        (batch.end, batch.latest, batch.wiped_at) = (self.end, self.latest, self.wiped_at);
    }
}

impl Batch {
    fn new(epoch: u64, mut bytes: Vec<u8>) -> Self {
        debug_assert!(bytes.is_empty(), "a recycled buffer keeps nothing of its last batch");
        bytes.resize(BATCH_HEAD_BYTES, 0);
        Self { epoch, bytes, ..Self::default() }
    }

    pub(super) fn entry_bytes(&self) -> usize {
        self.bytes.len() - BATCH_HEAD_BYTES
    }
}

#[cfg(test)]
mod tests;
