//! Group commit as a sans-IO state machine: schedules writes and fsyncs, and recycles slots.
//!
//! Invariant: a rollover first fsyncs the next segment's header, then the old segment's last batch, which marks that
//! a successor exists, and only then writes entries to the new segment. Recovery thus detects any missing segment,
//! including the newest, and does not mistake a crash during rollover for loss.
//!
//! A new process rewrites and fsyncs the last pages, which it may have read from the page cache only. It continues in
//! the same segment if half is free, so that a crash loop does not use up slots.

mod full;
mod reclaim;
mod repair;
mod retry;

use super::format::{BATCH_HEAD_BYTES, BatchHead, PAGE_BYTES, Place, SegmentHeader, pages_of};
use super::load::{Epoch, Loaded};
use super::{Batch, EPOCHS_MAX, Geometry, Integrity, Log, Pressure, Space};
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use violet_base::ids::Generation;
use violet_base::inject::Bugs;
use violet_base::sorted::CompactSort;
use violet_base::time::{Duration, Instant};

/// Compaction is due when the log exceeds this multiple of the live data.
const LOG_SHARE: usize = 2;
/// An epoch ends once it is as large as this fraction (1/n) of the live data, so a log has about eight epochs.
const EPOCH_SHARE: usize = 4;
/// The base number of preallocated free slots. On a full disk they absorb overwrites until there is enough garbage to
/// reclaim.
const SPARE_SLOTS: usize = 3;
/// One more slot is preallocated for this many segments in the log.
const SPARE_SHARE: usize = 8;
/// How many bytes one write zeroes when the rest of a segment is cleared at startup.
const CLEARED_BYTES: usize = 512 << 10;
/// The retry interval for creating a slot on a full disk.
const MAKE_SLOT_RETRY_AFTER: Duration = Duration::from_secs(1);

/// One I/O operation for the disk thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// Create a zero-filled slot, and make the file and its name durable. It is the next slot, or replaces a damaged one.
    Make {
        /// Its number; slots are numbered from 0.
        slot: u32,
    },
    /// Write bytes to a slot.
    Write {
        /// The slot's number.
        slot: u32,
        /// The offset in the slot.
        at: usize,
        /// The data to write.
        bytes: Vec<u8>,
    },
    /// Fsync a slot.
    Sync {
        /// The slot's number.
        slot: u32,
    },
    /// Delete the last slot, which is free, and fsync the directory.
    Remove {
        /// Its number.
        slot: u32,
    },
}

impl Task {
    /// The slot that it works on.
    #[must_use]
    pub fn slot(&self) -> u32 {
        let (Self::Make { slot } | Self::Write { slot, .. } | Self::Sync { slot } | Self::Remove { slot }) =
            self;
        *slot
    }
}

/// The result of a [`Task`]. After any error but a full disk, the disk's contents are unknown and the process must exit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The task succeeded.
    Done,
    /// The disk is full. After a write or an fsync, report this with [`Writer::retry`].
    NoRoom,
}

/// The state change to apply when a task succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    Nothing,
    /// A batch with this many bytes of entries is written.
    Written(usize),
    /// The slot can be used.
    Made(u32),
    /// The free slot is no longer damaged.
    Recreated(u32),
    /// Everything that was written is durable.
    Durable,
    /// Everything is durable, and the next segment begins in this slot.
    Next(u32),
    /// Startup is complete, and the writer continues in the existing newest segment.
    Ready,
}

/// The writer's fsync and retention intervals.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// How long written data may wait before its fsync starts.
    pub flush_after: Duration,
    /// How long completion records are needed, and so how long compaction normally spares an entry.
    pub keep_for: Duration,
}

/// Whether another epoch may begin without making the six-bit epoch numbers of records in memory ambiguous.
fn may_begin(epochs: &VecDeque<Epoch>) -> bool {
    let span = epochs.front().zip(epochs.back()).map_or(0, |(oldest, newest)| newest.number - oldest.number);
    span + 2 < EPOCHS_MAX
}

/// The tasks that zero a slot's segment header and fsync it.
fn blank(slot: u32) -> [(Task, Then); 2] {
    let write = Task::Write { slot, at: 0, bytes: vec![0; PAGE_BYTES] };
    [(write, Then::Nothing), (Task::Sync { slot }, Then::Nothing)]
}

/// The state machine that plans the log's writes, fsyncs and slot reuse.
#[derive(Debug)]
pub struct Writer {
    geometry: Geometry,
    log: u64,
    /// The generation of this process.
    generation: Generation,
    /// The generation of the process that began the newest segment.
    begun_by: Generation,
    times: Times,
    /// Entries stay for [`Times::keep_for`] even on a full disk, unless their completion records were logged again.
    pub never_compacts_early: bool,
    /// The completion records in the segments before this one have been logged again.
    completions_from: u64,
    /// The log has only cluster state, as with `backups`. It then alternates between two slots, and needs no further disk space.
    pub has_no_records: bool,
    /// The slots of the segments that are needed, the oldest first.
    segments: VecDeque<u32>,
    /// The bytes of entries in each segment.
    filled: VecDeque<usize>,
    /// When each segment but the newest was closed.
    closed_at: VecDeque<Instant>,
    /// The number of the oldest needed segment.
    pub(super) first: u64,
    free: Vec<u32>,
    made: u32,
    /// Where the next batch of the newest segment goes.
    at: usize,
    /// Whether the writer is still starting: it has neither begun a segment nor prepared the existing one for appends.
    is_new: bool,
    /// The offset up to which the unused rest of the newest segment was zeroed at startup.
    cleared: usize,
    /// The pending rewrite of the log's last pages, which the previous process may not have fsynced.
    tail: Option<Task>,
    /// The offset at which `tail` ends and zeroing begins.
    tail_end: usize,
    /// Whether the newest segment already ends with a batch that announces a successor.
    is_followed: bool,
    /// The header of the last batch.
    last_batch: BatchHead,
    /// How much of the log is written, as [`Log::end`] counts.
    written: u64,
    unsynced_since: Option<Instant>,
    /// In sync mode, the end of the log when the group that is being written began.
    group_end: u64,
    /// Planned tasks, which run in order before any more are planned.
    tasks: VecDeque<(Task, Then)>,
    running: Option<Then>,
    /// Entries that did not fit into the last segment.
    next: Option<Batch>,
    /// The epochs that the log has, the oldest first.
    epochs: VecDeque<Epoch>,
    /// A pending release as (segment, log offset): the batch that reaches the offset drops all earlier segments from
    /// the log.
    release: Option<(u64, u64)>,
    /// Slots that no segment needs, once the last batch is durable.
    leaving: Vec<u32>,
    /// The log counts as compacted once more when this segment is freed.
    compaction_end: Option<u64>,
    live_entry_bytes: usize,
    /// Set for `values=disk`.
    space: Option<Space>,
    /// When the disk had no room for another slot.
    refused_at: Option<Instant>,
    retry: retry::Retry,
    repair: repair::Repair,
    passes: full::Passes,
    /// Whether a final batch must still be written, to record that all earlier ones are fsynced.
    is_closing: bool,
    /// Injected bugs, to prove that tests find them.
    pub(super) bugs: Bugs,
}

impl Writer {
    /// Starts a new log with this ID, in `slots` existing slots that hold no entries.
    #[must_use]
    pub fn begin(log: &Log, (id, slots): (u64, u32), now: Instant, times: Times) -> Self {
        log.open(1, 0, 0);
        let mut writer = Self::new(log, id, now.as_millis(), times);
        (writer.made, writer.free) = (slots, (0..slots).collect());
        // An earlier process that lost all its writes may have left segment headers in these slots.
        writer.tasks = (0..slots).flat_map(blank).collect();
        writer.epochs.push_back(Epoch { number: 1, segment: 1, begun_at: now });
        writer
    }

    /// Continues a log after its replay. A torn write may follow the last batch, so the rest of the segment is zeroed,
    /// or the next segment is begun if little is left. The last pages are rewritten unchanged, because they may have
    /// been read from the page cache and not be on disk. Everything that was replayed is durable once
    /// [`Writer::is_ready`] holds.
    #[must_use]
    pub fn resume(log: &Log, loaded: Loaded, now: Instant, times: Times) -> Self {
        let integrity = loaded.integrity();
        log.is_salvaged.store(integrity == Integrity::Salvaged, Relaxed);
        let mut epochs: VecDeque<Epoch> = loaded.epochs.into();
        // The previous process's clock may have been ahead.
        epochs.iter_mut().for_each(|epoch| epoch.begun_at = epoch.begun_at.min(now));
        let epoch = epochs.back().map_or(1, |last| last.number);
        log.open(epoch, loaded.last_batch.latest, loaded.last_batch.wiped_at);
        let (at, bytes) = loaded.tail;
        let slot = *loaded.segments.last().expect("there is a newest segment");
        Self {
            tasks: loaded.stale.into_iter().flat_map(blank).collect(),
            repair: repair::Repair::after(integrity),
            tail_end: at + bytes.len(),
            tail: (!bytes.is_empty()).then_some(Task::Write { slot, at, bytes }),
            closed_at: vec![
                Instant::from_nanos(loaded.last_batch.latest).min(now);
                loaded.segments.len() - 1
            ]
            .into(),
            segments: loaded.segments.into(),
            filled: loaded.filled.into(),
            first: loaded.first,
            free: loaded.free,
            made: loaded.made,
            at: loaded.end,
            is_followed: loaded.last_batch.is_last,
            last_batch: BatchHead { integrity, is_gap: false, ..loaded.last_batch },
            epochs,
            begun_by: loaded.newest.generation,
            // The clock may have been set back.
            ..Self::new(log, loaded.newest.log, now.as_millis().max(loaded.generation + 1), times)
        }
    }

    fn new(log: &Log, id: u64, generation: Generation, times: Times) -> Self {
        Self {
            geometry: log.geometry,
            log: id,
            generation,
            begun_by: generation,
            times,
            never_compacts_early: false,
            completions_from: 0,
            has_no_records: false,
            segments: VecDeque::new(),
            filled: VecDeque::new(),
            closed_at: VecDeque::new(),
            space: log.space(),
            first: 1,
            free: Vec::new(),
            made: 0,
            at: log.geometry.segment_bytes(),
            is_new: true,
            cleared: 0,
            tail: None,
            tail_end: 0,
            is_followed: false,
            last_batch: BatchHead::default(),
            written: 0,
            unsynced_since: None,
            group_end: 0,
            tasks: VecDeque::new(),
            running: None,
            next: None,
            epochs: VecDeque::new(),
            release: None,
            leaving: Vec::new(),
            compaction_end: None,
            live_entry_bytes: 0,
            refused_at: None,
            retry: retry::Retry::default(),
            repair: repair::Repair::default(),
            passes: full::Passes::default(),
            is_closing: false,
            bugs: Bugs::default(),
        }
    }

    fn injected(&self) -> &Bugs {
        &self.bugs
    }

    fn segment_bytes(&self) -> usize {
        self.geometry.segment_bytes()
    }

    /// The number of the segment that is written to.
    fn newest(&self) -> u64 {
        self.first + self.segments.len() as u64 - 1
    }

    /// Whether the writer has a segment that it can append to. Before that the node may only serve reads.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        !self.is_new
    }

    /// Bytes that the log takes on the disk, free slots included.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        u64::from(self.made) * self.segment_bytes() as u64
    }

    /// Records the size of the log's live entries.
    pub fn note_standing(&mut self, bytes: usize) {
        self.live_entry_bytes = bytes;
    }

    /// Requests a final batch, which records that all earlier ones are fsynced. Recovery can then tell damage from a
    /// torn write.
    pub fn close(&mut self) {
        self.is_closing = true;
    }

    /// Whether everything that was written is durable.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        !self.is_closing && self.unsynced_since.is_none()
    }

    /// The next I/O task, if one is due. Report its result to [`Writer::on_done`] before calling this again.
    pub fn next_task(&mut self, now: Instant, log: &Log) -> Option<Task> {
        assert!(self.running.is_none(), "one task at a time");
        if self.retry.is_waiting(now) {
            return None;
        }
        if self.tasks.is_empty() {
            self.plan(now, log);
        }
        let (task, then) = self.tasks.pop_front()?;
        self.running = Some(then);
        self.retry.on_task(&task, self.is_new);
        Some(task)
    }

    /// Handles the result of the task that [`Writer::next_task`] last returned.
    pub fn on_done(&mut self, now: Instant, log: &Log, outcome: Outcome) {
        let then = self.running.take().expect("a task was handed out");
        match (outcome, then) {
            (Outcome::NoRoom, _) => self.refused_at = Some(now),
            (Outcome::Done, Then::Nothing) => {}
            (Outcome::Done, Then::Written(_)) => log.note_written(self.written),
            (Outcome::Done, Then::Made(slot)) => {
                debug_assert_eq!(slot, self.made, "slots are numbered without gaps");
                (self.made, self.refused_at) = (slot + 1, None);
                self.free.push(slot);
            }
            (Outcome::Done, Then::Recreated(slot)) => self.on_recreated(log, slot),
            (Outcome::Done, Then::Durable) => self.note_durable(log),
            (Outcome::Done, Then::Ready) => {
                self.is_new = false;
                self.note_durable(log);
            }
            (Outcome::Done, Then::Next(slot)) => {
                self.closed_at.extend(self.segments.back().map(|_| now));
                self.end_quarantine(log, slot);
                self.segments.push_back(slot);
                self.filled.push_back(0);
                self.begun_by = self.generation;
                (self.at, self.is_new, self.is_followed) = (PAGE_BYTES, false, false);
                self.note_durable(log);
                self.follow_epochs(now, log);
            }
        }
        debug_assert_eq!(self.filled.len(), self.segments.len(), "each segment has a size");
        debug_assert_eq!(
            self.closed_at.len(),
            self.segments.len().saturating_sub(1),
            "all segments but the newest are closed"
        );
        if self.spares() <= self.free.len() {
            self.refused_at = None;
        }
        self.update_blocked(log, outcome, then);
        let lacks_slots = self.refused_at.is_some() || self.retry.is_blocked;
        self.review_passes();
        let pressure = match &self.space {
            Some(space) if !self.retry.is_blocked => self.pressure(space),
            _ if lacks_slots && self.free.len() <= self.oldest_segments() => self.pressure_without_spares(),
            _ => Pressure::None,
        };
        log.note_space(self.is_full(), lacks_slots, pressure);
        log.is_exhausted.store(self.is_exhausted(), Relaxed);
    }

    /// The bytes of entries in the running task, if it writes a new batch.
    #[must_use]
    pub fn running_entry_bytes(&self) -> Option<usize> {
        if let Some(Then::Written(bytes)) = self.running { Some(bytes) } else { None }
    }

    fn plan(&mut self, now: Instant, log: &Log) {
        if self.is_new {
            return if self.has_room_left() { self.clear_rest() } else { self.turn(now) };
        }
        if self.unsynced_since.is_none() {
            self.group_end = log.end();
        }
        // Entries that arrive while a group is written and fsynced form the next one.
        let is_due = |since| {
            if log.is_sync() {
                self.group_end <= self.written
            } else {
                let urgent = log.urgent.load(Relaxed);
                self.times.flush_after <= now.since(since)
                    || (log.durable_offset() < urgent && urgent <= self.written)
            }
        };
        if self.unsynced_since.is_some_and(is_due) {
            let slot = *self.segments.back().expect("something was written to it");
            return self.tasks.push_back((Task::Sync { slot }, Then::Durable));
        }
        if self.plan_repair(now, log) {
            return;
        }
        let is_released = self.release.is_some_and(|(_, after)| after <= self.written);
        let must =
            is_released || self.has_outdated_mark(log) || (self.is_closing && self.unsynced_since.is_none());
        if let Some(batch) = self.next.take().or_else(|| log.buffer.take(must)) {
            return self.write(now, log, batch);
        }
        if let Some(space) = self.space {
            return self.adjust_slots(now, &space);
        }
        // A restart may need a free slot, even if the disk is full by then.
        let is_soon = self.free.is_empty() || self.segment_bytes() / 2 <= self.at || 1 < self.epochs.len();
        // Only another attempt shows whether a full disk has space again.
        if (is_soon || self.refused_at.is_some()) && self.free.len() < self.spares() {
            self.make_slot(now);
        }
    }

    fn write(&mut self, now: Instant, log: &Log, batch: Batch) {
        debug_assert!(!self.is_new, "no entry is written before startup is complete");
        debug_assert!(!self.is_followed, "no batch follows the one that ends a segment");
        // The last page is reserved for the batch that ends the segment.
        let end = self.at + pages_of(batch.entry_bytes());
        if self.segment_bytes() - PAGE_BYTES < end || self.has_damage_from(self.newest()) {
            self.next = Some(batch);
            return self.turn(now);
        }
        let written = batch.entry_bytes();
        let Batch { epoch, latest, wiped_at, bytes, end: log_end } = batch;
        debug_assert!(self.written <= log_end, "batches are written in the order of their offsets");
        self.written = log_end;
        // When closing, entries need a later batch that records that they are fsynced.
        self.is_closing &= self.unsynced_since.is_some() || 0 < written;
        self.let_go(log);
        self.filled.iter_mut().last().into_iter().for_each(|filled| *filled += written);
        let integrity = self.integrity(log);
        let head = BatchHead {
            first: self.first,
            epoch,
            latest,
            wiped_at,
            integrity,
            is_last: false,
            ..self.last_batch
        };
        self.push_batch(head, bytes, Then::Written(written));
        self.at = end;
        self.unsynced_since.get_or_insert(now);
    }

    fn push_batch(&mut self, head: BatchHead, mut bytes: Vec<u8>, then: Then) {
        let position = self.geometry.position(self.newest(), self.at);
        let slot = *self.segments.back().expect("there is a segment");
        head.complete(Place { log: self.log, generation: self.begun_by, position }, &mut bytes);
        self.last_batch = head;
        self.tasks.push_back((Task::Write { slot, at: self.at, bytes }, then));
    }

    /// Whether a restarted writer can continue in the newest segment. That saves a slot, of which a full disk has few.
    fn has_room_left(&self) -> bool {
        !self.segments.is_empty() && !self.is_followed && self.at <= self.segment_bytes() / 2
    }

    /// Plans the next step of zeroing the rest of the newest segment at startup: one chunk, or the final fsync.
    fn clear_rest(&mut self) {
        self.write_tail();
        let slot = *self.segments.back().expect("it has room left");
        let at = self.cleared.max(self.tail_end);
        if at == self.segment_bytes() {
            return self.tasks.push_back((Task::Sync { slot }, Then::Ready));
        }
        let bytes = vec![0; CLEARED_BYTES.min(self.segment_bytes() - at)];
        self.cleared = at + bytes.len();
        self.tasks.push_back((Task::Write { slot, at, bytes }, Then::Nothing));
    }

    /// Plans the rewrite and fsync of the last pages. The slots that they declare free may be reused only after that.
    fn write_tail(&mut self) {
        if let Some(Task::Write { slot, at, bytes }) = self.tail.take() {
            self.tasks.push_back((Task::Write { slot, at, bytes }, Then::Nothing));
            self.tasks.push_back((Task::Sync { slot }, Then::Nothing));
        }
    }

    /// Plans the rollover to the next segment, or the creation of a slot if none is free.
    fn turn(&mut self, now: Instant) {
        if self.space.is_some() && !self.is_new {
            self.free.compact_sort_by(|a, b| b.cmp(a));
        }
        let Some(slot) = self.free.pop() else { return self.make_slot(now) };
        debug_assert!(!self.segments.contains(&slot), "a needed segment is not overwritten");
        debug_assert!(
            !self.free.contains(&slot) && !self.leaving.contains(&slot),
            "an unused slot is listed once"
        );
        self.write_tail();
        let segment = self.first + self.segments.len() as u64;
        let head = SegmentHeader { log: self.log, segment, generation: self.generation };
        self.tasks.push_back((Task::Write { slot, at: 0, bytes: head.encode() }, Then::Nothing));
        let Some(&old) = self.segments.back() else {
            return self.tasks.push_back((Task::Sync { slot }, Then::Next(slot)));
        };
        self.tasks.push_back((Task::Sync { slot }, Then::Nothing));
        if !self.is_followed {
            let head = BatchHead { is_last: true, ..self.last_batch };
            self.push_batch(head, vec![0; BATCH_HEAD_BYTES], Then::Nothing);
        }
        let last = if inject!(self, segments_do_not_wait) { slot } else { old };
        self.tasks.push_back((Task::Sync { slot: last }, Then::Next(slot)));
    }

    fn make_slot(&mut self, now: Instant) {
        if self.refused_at.is_none_or(|at| MAKE_SLOT_RETRY_AFTER <= now.since(at)) {
            self.tasks.push_back((Task::Make { slot: self.made }, Then::Made(self.made)));
        }
    }

    /// How many segments the entries of the oldest epoch fill. Its live records need up to this much room before it can
    /// be freed.
    fn oldest_segments(&self) -> usize {
        let Some(next) = self.epochs.get(1) else { return 0 };
        let count = next.segment.saturating_sub(self.first) as usize;
        self.filled.iter().take(count).sum::<usize>().div_ceil(self.segment_bytes())
    }

    /// How many slots should be kept free.
    fn spares(&self) -> usize {
        match &self.space {
            Some(space) => space.spare_slots(self.segments.len()),
            None if self.has_no_records => usize::from(self.made < 2),
            None => SPARE_SLOTS + self.segments.len() / SPARE_SHARE + self.slots_for_an_epoch(),
        }
    }

    fn note_durable(&mut self, log: &Log) {
        self.unsynced_since = None;
        self.free.append(&mut self.leaving);
        self.publish_extent(log);
        self.last_batch.durable = self.geometry.position(self.newest(), self.at);
        log.note_durable(self.written);
    }

    /// After a new segment was begun: begins a new epoch, if the last one is long enough.
    fn follow_epochs(&mut self, now: Instant, log: &Log) {
        let newest = self.newest();
        let begun = self.epochs.back().map_or(newest, |last| last.segment);
        let bytes = newest.saturating_sub(begun) as usize * self.segment_bytes();
        let is_long = 0 < bytes && self.live_entry_bytes / EPOCH_SHARE <= bytes;
        if (is_long || self.has_damage_from(begun)) && may_begin(&self.epochs) {
            self.epochs.push_back(Epoch { number: log.begin_epoch(), segment: newest, begun_at: now });
        }
    }

    /// The epoch to compact, if compaction is due. Append its live records again, then call [`Writer::release`].
    #[must_use]
    pub fn epoch_to_go(&self, now: Instant) -> Option<u64> {
        self.due_epoch(now, self.may_compact_early(self.epochs.get(1)?.segment))
    }

    /// Whether compaction must not wait for other writers: it is far behind, or the log has damage.
    ///
    /// Only the epochs that wait for it count: not those that the reply window retains, and not the one that it is copying.
    #[must_use]
    pub fn is_overdue(&self, now: Instant) -> bool {
        let is_old = |epoch: &&Epoch| self.times.keep_for <= now.since(epoch.begun_at);
        let waiting = self.epochs.get(1).zip(self.epochs.iter().rfind(is_old));
        let segments = waiting.map_or(0, |(first, end)| end.segment.saturating_sub(first.segment)) as usize;
        let bytes_max = self.geometry.log_bytes_min() + (LOG_SHARE + 1) * self.live_entry_bytes;
        bytes_max < segments * self.segment_bytes() || self.must_pass_damage()
    }

    fn due_epoch(&self, now: Instant, may_be_early: bool) -> Option<u64> {
        let (log_bytes, limit) = (
            self.segments.len() * self.segment_bytes(),
            self.geometry.log_bytes_min().max(LOG_SHARE * self.live_entry_bytes),
        );
        // On a full disk, less garbage justifies compaction, but there must be some.
        let waste = self.filled.iter().sum::<usize>().saturating_sub(self.live_entry_bytes);
        // Restarts can leave partly filled segments, so an excess of segments counts as waste too.
        let segments = 2 + (self.live_entry_bytes + self.live_entry_bytes / 8).div_ceil(self.segment_bytes());
        let has_waste =
            self.segment_bytes() + self.live_entry_bytes / 16 < waste || segments < self.segments.len();
        let is_long = limit < log_bytes
            || (self.refused_at.is_some() && has_waste)
            || (self.is_starved() && !self.is_releasing());
        let (oldest, next) = (self.epochs.front()?, self.epochs.get(1)?);
        if self.has_no_records && self.release.is_none() {
            return Some(oldest.number);
        }
        let is_old = self.times.keep_for <= now.since(next.begun_at)
            || self.is_hurried()
            || (self.refused_at.is_some() && may_be_early);
        ((is_long || self.must_pass_damage()) && is_old && self.release.is_none()).then_some(oldest.number)
    }

    /// Schedules the oldest epoch's segments to be freed. No live record may have its last entry in that epoch any more.
    pub fn release(&mut self, log: &Log) {
        self.epochs.pop_front();
        self.release = self.epochs.front().map(|oldest| (oldest.segment, log.end()));
    }

    /// Whether slots of a released epoch are about to become free.
    #[must_use]
    pub fn is_releasing(&self) -> bool {
        self.release.is_some() || !self.leaving.is_empty()
    }

    /// Drops released segments from the log with the batch that completes their copy. Their slots are free after the
    /// next fsync.
    fn let_go(&mut self, log: &Log) {
        let Some((first, _)) = self.release.take_if(|(_, after)| *after <= self.written) else { return };
        let count = first.min(self.newest()).saturating_sub(self.first) as usize;
        self.leaving.extend(self.segments.drain(..count));
        self.filled.drain(..count);
        self.closed_at.drain(..count);
        self.first += count as u64;
        debug_assert!(!self.segments.is_empty(), "the newest segment is never released");
        if self.compaction_end.take_if(|end| *end < self.first).is_some() {
            log.compactions.fetch_add(1, Relaxed);
        }
        self.compaction_end = self.compaction_end.or(Some(self.newest()));
        if inject!(self, slots_are_free_too_soon) {
            self.free.append(&mut self.leaving);
        }
    }
}
