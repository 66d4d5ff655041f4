//! An append-only redo log with group commit and FIFO compaction, from which a restarted node restores its data.
//!
//! A worker appends an [`Entry`] under the lock of the record that it changes; this copies into a buffer and never
//! waits for I/O. The [`Writer`] turns the buffer into [`Task`]s for the disk thread. [`load`] replays the entries in
//! order.
//!
//! When the log is much larger than the live data, compaction appends the live records of its oldest part again and
//! frees that part. To find them, each record in memory carries the *epoch* of its last entry.
//!
//! Invariant: a value leaves the log before its tombstone does, so replay cannot resurrect a removed key.
//!
//! This module has no threads, files or clocks. See `format` for the on-disk layout.

mod background;
mod buffer;
mod entry;
mod format;
mod geometry;
mod integrity;
mod load;
mod loan;
mod location;
mod parity;
mod quarantine;
mod remote;
mod repair;
mod reservation;
mod salvage;
mod scrub;
mod segment_view;
mod space;
mod superseded;
mod sync;
#[cfg(test)]
mod tests;
mod window;
mod writer;

pub use background::Pace;
pub use entry::{Entry, Unreadable};
pub use format::{FORMAT, PAGE_BYTES, Page, SegmentHeader};
pub use geometry::{Geometry, SEGMENT_BYTES};
pub use integrity::Integrity;
pub use load::{
    Damage, Loaded, ReplayError, Slots, is_damage, load, load_windows, read_cluster_entry, read_newest_entry,
    slot_name,
};
pub use loan::Loan;
pub use location::{Location, entries_of};
pub use quarantine::ScrubTotals;
pub use repair::{MISSING_MAX, RepairPlan, RepairedSlots};
pub use reservation::Reservation;
pub use salvage::{Salvaged, salvage};
pub use scrub::{Flaw, SCRUB_PAUSE, ScrubStep, Scrubber};
pub use segment_view::{Locator, ReadSlot, SegmentReader, SegmentView};
pub use space::Space;
pub use superseded::Superseded;
pub use window::{Apply, Replay, ReplayProgress, SegmentBytes};
pub use writer::{Outcome, Task, Times, Writer};

use buffer::{Batch, Buffer, Source};
use quarantine::{Extent, Quarantine};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use sync::SyncState;
use violet_base::ids::RequestKey;
use violet_base::sync::Mutex;
use violet_wire::Key;

/// Records in memory carry their epoch in six bits.
pub const EPOCHS_MAX: u64 = 64;

/// In sync mode the commit queue gets one part in this many of the log's memory.
const COMMIT_QUEUE_SHARE: usize = 4;

/// The value of `Log::replayed` once replay has finished.
const REPLAY_DONE: u64 = u64::MAX;

/// Which writes wait because compaction needs the remaining disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pressure {
    None,
    ClientWrites,
    AllWrites,
}

/// The part of the log that all threads share: the append buffer, and the writer's progress and status.
#[derive(Debug)]
pub struct Log {
    geometry: Geometry,
    partitions_log2: u8,
    buffer: Buffer,
    /// During replay, the epoch of the entries being replayed, which are not logged again; [`REPLAY_DONE`] afterwards.
    replayed: AtomicU64,
    /// Entries that wait for the disk may take this much memory; client writes are refused from half of it on.
    buffer_bytes_max: usize,
    /// Entries up to this offset do not count against `buffer_bytes_max`; see [`Loan`].
    credit: AtomicU64,
    /// The memory limit for replies that wait for an fsync; 0 in buffered mode.
    commit_queue_bytes_max: usize,
    /// Set for `durability=sync`.
    sync: Option<SyncState>,
    /// The offset, in the units of [`Log::end`], up to which all entries are written.
    written: AtomicU64,
    /// The offset up to which all entries are fsynced.
    durable: AtomicU64,
    /// See [`Log::request_sync`].
    urgent: AtomicU64,
    /// The disk has no room for a longer log.
    is_full: AtomicBool,
    /// See [`Log::lacks_slots`].
    lacks_slots: AtomicBool,
    /// See [`Log::is_exhausted`].
    is_exhausted: AtomicBool,
    /// A [`Pressure`].
    pressure: AtomicU8,
    /// Set for `values=disk`.
    space: Option<Space>,
    /// Leaf locks.
    quarantine: Mutex<Quarantine>,
    extent: Mutex<Extent>,
    /// The log's end when [`Log::note_repaired`] was first called; `u64::MAX` until then.
    repaired_at: AtomicU64,
    is_salvaged: AtomicBool,
    /// Compaction is running and will free slots.
    is_compacting: AtomicBool,
    /// The disk has no space even for writes into existing slots.
    is_blocked: AtomicBool,
    /// The data directory was replaced or renamed, or a slot is inaccessible.
    is_detached: AtomicBool,
    /// The log's size on disk.
    held_bytes: AtomicU64,
    /// See [`LogState::compactions`].
    compactions: AtomicU64,
}

/// A snapshot of a log's size, backlog and health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogState {
    /// The log's size on disk.
    pub held_bytes: u64,
    /// How often compaction has replaced all segments, in this process.
    pub compactions: u64,
    /// Bytes of entries that are not written yet.
    pub waiting_bytes: u64,
    /// The bytes of entries that are not fsynced yet, including unwritten ones. A power cut could lose them.
    pub unsynced_bytes: u64,
    /// The disk has no room for a longer log.
    pub is_full: bool,
    /// All writes are refused; see [`Log::is_read_only`].
    pub is_read_only: bool,
    /// The data directory was replaced or renamed, or a slot is inaccessible.
    pub is_detached: bool,
    /// The slots with known damage that are not replaced yet.
    pub damaged_slots: usize,
    /// See [`Log::is_salvaged`].
    pub is_salvaged: bool,
    /// The counters of the scrub, and of damaged slots.
    pub scrub: ScrubTotals,
}

impl LogState {
    /// Whether any damage awaits its repair.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        0 < self.damaged_slots || self.is_salvaged
    }
}

impl Log {
    /// A log that is being read ([`load`]) until [`Log::open`] is called.
    #[must_use]
    pub fn new(limit_bytes: usize, partitions_log2: u8) -> Self {
        Self::with_geometry(Geometry::STANDARD, limit_bytes, partitions_log2)
    }

    /// [`Log::new`] for [`Slots`] of this geometry.
    #[must_use]
    pub fn with_geometry(geometry: Geometry, limit_bytes: usize, partitions_log2: u8) -> Self {
        Self {
            geometry,
            partitions_log2,
            buffer: Buffer::new(geometry),
            replayed: AtomicU64::new(0),
            buffer_bytes_max: limit_bytes,
            credit: AtomicU64::new(0),
            commit_queue_bytes_max: 0,
            sync: None,
            written: AtomicU64::new(0),
            durable: AtomicU64::new(0),
            urgent: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
            lacks_slots: AtomicBool::new(false),
            is_exhausted: AtomicBool::new(false),
            pressure: AtomicU8::new(Pressure::None as u8),
            space: None,
            quarantine: Mutex::default(),
            extent: Mutex::default(),
            repaired_at: AtomicU64::new(u64::MAX),
            is_salvaged: AtomicBool::new(false),
            is_compacting: AtomicBool::new(false),
            is_blocked: AtomicBool::new(false),
            is_detached: AtomicBool::new(false),
            held_bytes: AtomicU64::new(0),
            compactions: AtomicU64::new(0),
        }
    }

    /// Configures a new log for `durability=sync` if `is_sync`: the [`Writer`] then fsyncs as soon as it has written.
    #[must_use]
    pub fn in_sync_mode(self, is_sync: bool) -> Self {
        let commit_queue_bytes_max = if is_sync { self.limit_bytes() / COMMIT_QUEUE_SHARE } else { 0 };
        let buffer_bytes_max = self.limit_bytes() - commit_queue_bytes_max;
        Self { buffer_bytes_max, commit_queue_bytes_max, sync: is_sync.then(SyncState::new), ..self }
    }

    /// Configures a new log for `values=disk` if `disk_bytes` is set. A limit of 0 leaves only the filesystem's limit.
    #[must_use]
    pub fn with_values_on_disk(self, disk_bytes: Option<u64>) -> Self {
        Self { space: disk_bytes.map(|bytes| Space::new(self.geometry, bytes, self.limit_bytes())), ..self }
    }

    /// The log's segment size, and the sizes derived from it.
    #[must_use]
    pub fn geometry(&self) -> Geometry {
        self.geometry
    }

    /// The disk limits, if values are kept on disk.
    #[must_use]
    pub fn space(&self) -> Option<Space> {
        self.space
    }

    /// See [`Log::in_sync_mode`].
    #[inline]
    #[must_use]
    pub fn is_sync(&self) -> bool {
        self.sync.is_some()
    }

    /// The memory limit for replies that wait for an fsync.
    #[must_use]
    pub fn commit_queue_bytes_max(&self) -> usize {
        self.commit_queue_bytes_max
    }

    /// Records whether client writes must be shed because too many replies wait for an fsync.
    pub fn note_commit_queue_crowded(&self, is_crowded: bool) {
        self.sync.iter().for_each(|sync| sync.is_queue_crowded.store(is_crowded, Ordering::Relaxed));
    }

    /// In sync mode, an offset that covers the last change of a key.
    #[inline]
    #[must_use]
    pub fn offset_of(&self, key: &Key) -> u64 {
        self.sync.as_ref().map_or(0, |sync| sync.offset_of(key))
    }

    /// Takes back the buffer of a written batch. It keeps as many as client writes can fill without a [`Loan`].
    pub fn recycle(&self, bytes: Vec<u8>) {
        self.buffer.recycle(bytes, self.client_bytes_max());
    }

    /// The backlog at which client writes are shed.
    #[inline]
    fn client_bytes_max(&self) -> usize {
        self.buffer_bytes_max / 2
    }

    /// The memory limit for the log buffer and the commit queue together.
    #[must_use]
    pub fn limit_bytes(&self) -> usize {
        self.buffer_bytes_max + self.commit_queue_bytes_max
    }

    /// The base-2 logarithm of the number of partitions.
    #[must_use]
    pub fn partitions_log2(&self) -> u8 {
        self.partitions_log2
    }

    /// Reserves space for a batch that this thread is about to store. A wrong number of `records` costs only speed. Not for a
    /// [remote](Log::remote) log, whose offsets must have no gaps.
    pub fn reserve(&self, records: usize) -> Reservation {
        self.buffer.reserve(records)
    }

    /// Appends an entry that comes from no storage shard, and returns its epoch.
    #[inline]
    pub fn append(&self, entry: &Entry<'_>) -> u64 {
        // All workers log request outcomes, so those are spread over the stripes.
        let stripe = if let Entry::Done { request, .. } = entry { request.0 as usize } else { 0 };
        self.append_change(Source::Other { stripe }, entry)
    }

    /// Appends an entry and returns its epoch. Call it under the shard's lock, which orders the changes of a record.
    #[inline]
    pub fn append_from(&self, shard: usize, entry: &Entry<'_>) -> u64 {
        self.append_change(Source::Shard(shard), entry)
    }

    #[inline]
    fn append_change(&self, source: Source, entry: &Entry<'_>) -> u64 {
        let epoch = self.push(source, entry);
        if let Some(sync) = &self.sync {
            sync.note(entry, self.end());
        }
        epoch
    }

    /// [`Log::append_from`] for compaction. Reads do not wait for the entry, because an earlier one says the same.
    #[inline]
    pub fn append_unchanged(&self, shard: usize, entry: &Entry<'_>) -> u64 {
        self.push(Source::Shard(shard), entry)
    }

    #[inline]
    fn push(&self, source: Source, entry: &Entry<'_>) -> u64 {
        match self.replayed.load(Ordering::Acquire) {
            REPLAY_DONE => self.buffer.append(source, entry),
            epoch => epoch,
        }
    }

    /// Records the time of a wipeout with the entries that follow.
    pub fn note_wiped(&self, time: u64) {
        self.buffer.raise_times(0, time);
    }

    /// Withdraws [`Log::note_wiped`] with the entries that follow.
    pub fn clear_wiped(&self) {
        self.buffer.clear_wiped();
    }

    /// Records the current time with the entries that follow.
    pub fn note_time(&self, time: u64) {
        self.buffer.raise_times(time, 0);
    }

    /// Bytes that are appended or reserved, but not written.
    #[inline]
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        // Read first, so that it cannot exceed the end.
        let written = self.written();
        (self.end() - written) as usize
    }

    /// The offset after everything appended so far, to be compared with [`Log::durable_offset`].
    #[inline]
    #[must_use]
    pub fn end(&self) -> u64 {
        self.buffer.end()
    }

    /// The offset up to which all entries are fsynced.
    #[inline]
    #[must_use]
    pub fn durable_offset(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    /// Has all entries so far fsynced without waiting for `flush-ms`, and returns their end.
    pub fn request_sync(&self) -> u64 {
        let end = self.end();
        self.urgent.fetch_max(end, Ordering::Relaxed);
        end
    }

    /// The offset up to which all entries are written. They survive a process crash, but may not be fsynced yet.
    #[inline]
    #[must_use]
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Whether unwritten entries fill any [`Loan`] and at least half of the buffer.
    #[inline]
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.has_backlog_of(self.client_bytes_max())
    }

    #[inline]
    fn is_stuck(&self) -> bool {
        self.pressure.load(Ordering::Relaxed) == Pressure::AllWrites as u8
    }

    /// Whether client writes must be shed: the buffer or commit queue is crowded, disk space is short, or the log is
    /// read-only.
    #[inline]
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.is_crowded()
            || self.pressure.load(Ordering::Relaxed) != Pressure::None as u8
            || self.is_read_only()
            || self.sync.as_ref().is_some_and(|sync| sync.is_queue_crowded.load(Ordering::Relaxed))
    }

    /// Whether writes from other members must be skipped, too: the buffer is at its limit, or the disk has no space
    /// beyond what compaction needs.
    #[inline]
    #[must_use]
    pub fn is_saturated(&self) -> bool {
        self.has_backlog_of(self.buffer_bytes_max) || self.is_stuck() || self.is_read_only()
    }

    /// Whether nothing can be written until an operator frees disk space or puts the data directory back.
    #[inline]
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed) || self.is_detached.load(Ordering::Relaxed)
    }

    /// Whether every change of a record is fsynced.
    #[must_use]
    pub fn is_data_durable(&self) -> bool {
        self.buffer.data_end() <= self.durable_offset()
    }

    /// Records whether compaction is running.
    pub fn note_compacting(&self, is_compacting: bool) {
        self.is_compacting.store(is_compacting, Ordering::Relaxed);
    }

    /// Records whether the log's files are missing from the data directory.
    pub fn note_detached(&self, is_detached: bool) {
        self.note_read_only(&self.is_detached, is_detached);
    }

    fn note_read_only(&self, cause: &AtomicBool, applies: bool) {
        if !cause.swap(applies, Ordering::Relaxed) && applies {
            // Even old entries may not be durable now. This no-op keeps `durable` below `end`, so that no member is told
            // that it may drop its copy.
            self.append(&Entry::Done { request: RequestKey(0), time: 0, status: 0 });
        }
    }

    /// Whether the disk has no room for more live data. New keys are then refused, as when memory is full.
    #[inline]
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Whether the disk has refused a slot that the log wants as a spare. Compaction then frees one, unless the log [is full](Self::is_full).
    #[must_use]
    pub fn lacks_slots(&self) -> bool {
        self.lacks_slots.load(Ordering::Relaxed)
    }

    /// Whether the disk is so full that even overwrites with longer values are refused.
    #[must_use]
    pub fn is_exhausted(&self) -> bool {
        self.is_exhausted.load(Ordering::Relaxed)
    }

    /// The log's current size, backlog and health.
    #[must_use]
    pub fn state(&self) -> LogState {
        let quarantine = self.quarantine.lock();
        LogState {
            held_bytes: self.held_bytes(),
            compactions: self.compactions.load(Ordering::Relaxed),
            waiting_bytes: self.waiting_bytes() as u64,
            unsynced_bytes: self.end().saturating_sub(self.durable_offset()),
            is_full: self.is_full(),
            is_read_only: self.is_read_only(),
            is_detached: self.is_detached.load(Ordering::Relaxed),
            damaged_slots: quarantine.slots.len(),
            is_salvaged: self.is_salvaged(),
            scrub: quarantine.totals,
        }
    }

    /// The log's size on disk.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Ordering::Relaxed)
    }

    /// Records the log's size on disk.
    pub fn note_held(&self, bytes: u64) {
        self.held_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Sets the epoch of the entries that are replayed next.
    fn replay(&self, epoch: u64) {
        self.replayed.store(epoch, Ordering::Release);
    }

    /// Ends replay, or opens a new log. From now on appended entries are written, starting in this epoch.
    fn open(&self, epoch: u64, latest: u64, wiped_at: u64) {
        self.buffer.change_epoch(|_| epoch);
        self.buffer.raise_times(latest, wiped_at);
        self.replayed.store(REPLAY_DONE, Ordering::Release);
    }

    /// Starts a new epoch for later entries, and returns its number.
    pub fn begin_epoch(&self) -> u64 {
        self.buffer.change_epoch(|epoch| epoch + 1)
    }

    fn note_written(&self, end: u64) {
        self.written.store(end, Ordering::Release);
    }

    fn note_durable(&self, end: u64) {
        self.durable.store(end, Ordering::Release);
    }

    fn note_space(&self, is_full: bool, lacks_slots: bool, pressure: Pressure) {
        self.lacks_slots.store(lacks_slots, Ordering::Relaxed);
        self.is_full.store(is_full, Ordering::Relaxed);
        self.pressure.store(pressure as u8, Ordering::Relaxed);
    }
}
