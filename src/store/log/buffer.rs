//! The log buffer: striped for appends, and merged into one sequence of batches for the writer.
//!
//! An append locks one stripe and draws its log offset from an atomic counter under that lock. A merge locks all
//! stripes just long enough to swap their contents out, so it sees a range of offsets without gaps. The log thus has one
//! total order, whichever stripes the entries took: an append that returns before another starts precedes it.

use super::format::BATCH_HEAD_BYTES;
use super::{Entry, Geometry};
use crossbeam_utils::CachePadded;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

/// The room that a recycled buffer has beyond a full batch, for the entry that ends it.
const LAST_ENTRY_BYTES: usize = 64 << 10;
/// Storage shards beyond this number share stripes.
const STRIPES: usize = 32;
/// The append that fills a stripe this far merges, which keeps stripes small while the writer waits for the disk.
const STRIPE_BYTES: usize = 12 << 10;

/// Lock order: `merged`, then the stripes in ascending order.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    geometry: Geometry,
    stripes: Box<[CachePadded<Mutex<Stripe>>; STRIPES]>,
    /// Bytes ever appended.
    end: CachePadded<AtomicU64>,
    /// The epoch of new entries. It changes only while all stripes are locked.
    epoch: AtomicU64,
    merged: CachePadded<Mutex<Merged>>,
}

#[derive(Debug, Default)]
struct Stripe {
    bytes: Vec<u8>,
    marks: Vec<Mark>,
}

/// Describes one encoded entry of a stripe.
#[derive(Clone, Copy, Debug)]
struct Mark {
    offset: u64,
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
    /// The log offset after its last entry.
    pub(super) end: u64,
    pub(super) latest: u64,
    pub(super) wiped_at: u64,
}

impl Buffer {
    pub(super) fn new(geometry: Geometry) -> Self {
        Self { geometry, ..Self::default() }
    }

    /// Returns the entry's epoch.
    pub(super) fn append(&self, stripe: usize, entry: &Entry<'_>) -> u64 {
        let (time, changes_data) = match entry {
            Entry::Record { version, .. } => (version.time, true),
            Entry::Gone { .. } | Entry::Forgotten { .. } => (0, true),
            Entry::Done { .. }
            | Entry::Cluster { .. }
            | Entry::Strict { .. }
            | Entry::Floor { .. }
            | Entry::StrictNote { .. }
            | Entry::Number { .. } => (0, false),
        };
        let mut stripe = self.stripes[stripe % STRIPES].lock();
        let start = stripe.bytes.len();
        entry.encode(&mut stripe.bytes);
        let bytes = (stripe.bytes.len() - start) as u32;
        let offset = self.end.fetch_add(bytes.into(), Ordering::AcqRel);
        stripe.marks.push(Mark { offset, time, bytes, changes_data });
        let (epoch, is_full) = (self.epoch.load(Ordering::Relaxed), STRIPE_BYTES <= stripe.bytes.len());
        drop(stripe);
        if is_full && let Some(mut merged) = self.merged.try_lock() {
            self.merge(&mut merged, |epoch| epoch);
        }
        epoch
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

    /// The batch headers of later entries name no wipeout.
    pub(super) fn clear_wiped(&self) {
        self.up_to_date().wiped_at = 0;
    }

    /// Changes the epoch of later entries and returns it.
    pub(super) fn change_epoch(&self, change: impl FnOnce(u64) -> u64) -> u64 {
        let mut merged = self.merged.lock();
        self.merge(&mut merged, change);
        self.epoch.load(Ordering::Relaxed)
    }

    /// The entries to write next. Without any, returns an empty batch only if there `must` be one.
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
        let locked = self.stripes.each_ref().map(|stripe| stripe.lock());
        let epoch = self.epoch.load(Ordering::Relaxed);
        self.epoch.store(next_epoch(epoch), Ordering::Relaxed);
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
    fn clear(&mut self) {
        if 4 * STRIPE_BYTES < self.bytes.capacity() {
            *self = Self::default();
        }
        self.bytes.clear();
        self.marks.clear();
    }
}

impl Merged {
    /// Appends the entries of non-empty stripes in offset order.
    fn interleave(&mut self, stripes: &[Stripe], epoch: u64, batch_bytes_max: usize) {
        // For each stripe, the offset of its next entry, and the marks and bytes consumed.
        let (mut offsets, mut consumed) = ([0; STRIPES], [(0, 0); STRIPES]);
        let offsets = &mut offsets[..stripes.len()];
        offsets.iter_mut().zip(stripes).for_each(|(offset, stripe)| *offset = stripe.marks[0].offset);
        for _ in 0..stripes.iter().map(|stripe| stripe.marks.len()).sum() {
            let next = offsets.iter().position(|offset| *offset == self.end).expect("offsets have no gaps");
            let (stripe, (index, start)) = (&stripes[next], consumed[next]);
            let mark = stripe.marks[index];
            let end = start + mark.bytes as usize;
            self.push(epoch, mark, &stripe.bytes[start..end], batch_bytes_max);
            consumed[next] = (index + 1, end);
            offsets[next] = stripe.marks.get(index + 1).map_or(u64::MAX, |mark| mark.offset);
        }
    }

    fn push(&mut self, epoch: u64, mark: Mark, entry: &[u8], batch_bytes_max: usize) {
        self.latest = self.latest.max(mark.time);
        self.end += u64::from(mark.bytes);
        if mark.changes_data {
            self.data_end = self.end;
        }
        let has_room = |batch: &Batch| batch.epoch == epoch && batch.bytes.len() < batch_bytes_max;
        if !self.batches.back().is_some_and(has_room) {
            let bytes =
                self.recycled.pop().unwrap_or_else(|| Vec::with_capacity(BATCH_HEAD_BYTES + self.last_bytes));
            self.batches.push_back(Batch::new(epoch, bytes));
        }
        let batch = self.batches.back_mut().expect("there is one now");
        batch.bytes.extend_from_slice(entry);
        (batch.end, batch.latest, batch.wiped_at) = (self.end, self.latest, self.wiped_at);
    }
}

impl Batch {
    fn new(epoch: u64, mut bytes: Vec<u8>) -> Self {
        bytes.resize(BATCH_HEAD_BYTES, 0);
        Self { epoch, bytes, ..Self::default() }
    }

    pub(super) fn entry_bytes(&self) -> usize {
        self.bytes.len() - BATCH_HEAD_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::RequestKey;

    #[test]
    fn written_buffers_are_reused_up_to_the_limit() {
        let buffer = Buffer::default();
        let batch_bytes = buffer.geometry.batch_bytes_max();
        (0..5).for_each(|_| buffer.recycle(vec![7; 100], 2 * batch_bytes));
        assert_eq!(buffer.merged.lock().recycled.len(), 2);
        buffer.append(0, &done(0, 1));
        let batch = buffer.take(false).unwrap();
        assert_eq!(
            (batch.bytes.capacity(), batch.entry_bytes() as u64),
            (batch_bytes + LAST_ENTRY_BYTES, buffer.end())
        );
    }

    fn done(thread: usize, time: u64) -> Entry<'static> {
        Entry::Done { request: RequestKey(thread as u128), time, status: 0 }
    }

    #[test]
    fn concurrent_appends_keep_their_order_and_epoch_across_stripes() {
        let buffer = &Buffer::default();
        let (mut written, mut end) = ([const { Vec::new() }; 4], 0);
        let appended = std::thread::scope(|scope| {
            let threads = [0, 1, 2, 3].map(|thread| {
                let append = move |time| {
                    if time % 5_000 == 0 {
                        buffer.change_epoch(|epoch| epoch + 1);
                    }
                    (time, buffer.append(time as usize % 7, &done(thread, time)))
                };
                scope.spawn(move || (0..50_000).map(append).collect::<Vec<_>>())
            });
            while !threads.iter().all(|thread| thread.is_finished()) || end < buffer.end() {
                let batch = buffer.take(true).expect("it must return one");
                end += batch.entry_bytes() as u64;
                assert_eq!(batch.end, end);
                let mut bytes = &batch.bytes[BATCH_HEAD_BYTES..];
                while let Ok(Some(Entry::Done { request, time, .. })) = Entry::decode(&mut bytes) {
                    written[request.0 as usize].push((time, batch.epoch));
                }
            }
            threads.map(|thread| thread.join().expect("no panic"))
        });
        assert!(appended == written);
    }

    #[test]
    fn a_wipeout_is_not_recorded_with_earlier_entries() {
        let buffer = Buffer::default();
        buffer.append(1, &done(0, 0));
        buffer.raise_times(0, 9);
        assert_eq!(buffer.take(false).map(|batch| batch.wiped_at), Some(0));
        buffer.append(2, &done(0, 0));
        assert_eq!(buffer.take(false).map(|batch| batch.wiped_at), Some(9));
    }
}
