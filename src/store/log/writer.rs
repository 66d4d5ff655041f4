//! Group commit as a sans-IO state machine: schedules writes and fsyncs, and recycles slots.
//!
//! Invariant: a rollover first fsyncs the next segment's header, then the old segment's last batch, which marks that
//! a successor exists, and only then writes entries to the new segment. Recovery thus detects any missing segment,
//! including the newest, and does not mistake a crash during rollover for loss.
//!
//! A new process rewrites and fsyncs the last pages, which it may have read from the page cache only. It continues in
//! the same segment if half is free, so that a crash loop does not use up slots.

mod full;
mod pinning;
mod reclaim;
mod repair;
mod retry;

use super::format::{BATCH_HEAD_BYTES, BatchHead, Head, PAGE_BYTES, Place, pages_of};
use super::load::{Epoch, Loaded};
use super::{Batch, EPOCHS_MAX, Geometry, Integrity, Log, Pressure, Space};
use crate::ids::Generation;
use crate::inject::Bugs;
use crate::sorted::CompactSort;
use crate::time::{Duration, Instant};
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

/// The log may be so many times as long as what stands.
const LOG_SHARE: usize = 2;
/// An epoch takes one part in so many of what stands: the log then has some eight epochs.
const EPOCH_SHARE: usize = 4;
/// Slots that are made ahead: so many, and one for so many that the log has. On a full disk they take what replaces something,
/// until there is enough to be had back.
const SPARE_SLOTS: usize = 3;
const SPARE_SHARE: usize = 8;
/// Zeros that are written at once.
const CLEARED_BYTES: usize = 512 << 10;
/// How often a full disk is asked for another slot.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// One thing to do on the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// Make a slot full of zeros, durable under its name. It is the next one, or replaces a damaged one.
    Make {
        /// Its number; slots are numbered from 0.
        slot: u32,
    },
    /// Write bytes.
    Write {
        /// Where.
        slot: u32,
        /// From this byte on.
        at: usize,
        /// What.
        bytes: Vec<u8>,
    },
    /// Make everything durable that was written to a slot.
    Sync {
        /// Which.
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

/// What came of a task. After any error but a full disk nobody knows what the disk holds, and the process has to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It is done.
    Done,
    /// The disk is full. After a write or an fsync, report this with [`Writer::retry`].
    NoRoom,
}

/// What follows when a task is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Then {
    Nothing,
    /// So many bytes of entries do not wait any more.
    Written(usize),
    /// The slot can be used.
    Made(u32),
    /// The free slot is no longer damaged.
    Recreated(u32),
    /// Everything that was written is durable.
    Durable,
    /// Everything is durable, and the next segment begins in this slot.
    Next(u32),
    /// This process may go on in the segment that it has found.
    Ready,
}

/// When things are due.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// What was written is durable after so long, and one sync.
    pub flush_after: Duration,
    /// For how long requests are remembered, and entries with them.
    pub keep_for: Duration,
}

/// Whether records in memory can tell one more epoch from those that there are.
fn may_begin(epochs: &VecDeque<Epoch>) -> bool {
    let span = epochs.front().zip(epochs.back()).map_or(0, |(oldest, newest)| newest.number - oldest.number);
    span + 2 < EPOCHS_MAX
}

/// A slot says no more that a segment begins in it.
fn blank(slot: u32) -> [(Task, Then); 2] {
    let write = Task::Write { slot, at: 0, bytes: vec![0; PAGE_BYTES] };
    [(write, Then::Nothing), (Task::Sync { slot }, Then::Nothing)]
}

/// Keeps the log on the disk.
#[derive(Debug)]
pub struct Writer {
    geometry: Geometry,
    log: u64,
    /// This start of the process, and the one that began the newest segment.
    generation: Generation,
    begun_by: Generation,
    times: Times,
    /// Entries stay for [`Times::keep_for`] even on a full disk, unless their completion records were logged again.
    pub never_compacts_early: bool,
    /// That was done for the segments before this one.
    completions_from: u64,
    /// The log has only cluster state, as with `backups`. It then alternates between two slots, and needs no further disk space.
    pub has_no_records: bool,
    /// The slots of the segments that are needed, the oldest first.
    segments: VecDeque<u32>,
    /// Bytes of entries in each of them.
    filled: VecDeque<usize>,
    /// When each of them but the newest was closed.
    closed_at: VecDeque<Instant>,
    /// The number of the first of them.
    pub(super) first: u64,
    free: Vec<u32>,
    /// Slots that would be free if no snapshot had pinned them.
    withheld: Vec<u32>,
    made: u32,
    /// Where the next batch of the newest segment goes.
    at: usize,
    /// This process has not begun a segment yet.
    is_new: bool,
    /// Up to where the rest of the segment that it has found is zeros.
    cleared: usize,
    /// What is written once more before.
    tail: Option<Task>,
    /// Where that ends, and the zeros begin.
    tail_end: usize,
    /// The newest segment says already that another one follows.
    is_followed: bool,
    /// What the last batch said.
    said: BatchHead,
    /// How much of the log is written, as [`Log::end`] counts.
    written: u64,
    unsynced_since: Option<Instant>,
    /// In sync mode, the end of the log when the group that is being written began.
    group_end: u64,
    /// Tasks that follow each other in any case.
    tasks: VecDeque<(Task, Then)>,
    running: Option<Then>,
    /// Entries that did not fit into the last segment.
    next: Option<Batch>,
    /// The epochs that the log has, the oldest first.
    epochs: VecDeque<Epoch>,
    /// All segments before this one can go as soon as a batch behind that place of the log says so.
    release: Option<(u64, u64)>,
    /// Slots that no segment needs, once the last batch is durable.
    leaving: Vec<u32>,
    /// The log counts as compacted once more when this segment is freed.
    compaction_end: Option<u64>,
    standing_bytes: usize,
    /// The segments up to this number are compacted however short the log is.
    rewritten: u64,
    /// Set for `values=disk`.
    space: Option<Space>,
    /// When the disk had no room for another slot.
    refused_at: Option<Instant>,
    retry: retry::Retry,
    repair: repair::Repair,
    passes: full::Passes,
    /// A batch has to say that everything before it is durable.
    is_closing: bool,
    /// Planted, for proving that tests find them.
    pub(super) bugs: Bugs,
}

impl Writer {
    /// Begins a log, in these slots that hold nothing yet.
    #[must_use]
    pub fn begin(log: &Log, (id, slots): (u64, u32), now: Instant, times: Times) -> Self {
        log.open(1, 0, 0);
        let mut writer = Self::new(log, id, now.as_millis(), times);
        (writer.made, writer.free) = (slots, (0..slots).collect());
        // One that has lost everything may have begun some of them.
        writer.tasks = (0..slots).flat_map(blank).collect();
        writer.epochs.push_back(Epoch { number: 1, segment: 1, begun_at: now });
        writer
    }

    /// Goes on with a log that was read. Behind the last batch there may be something that was torn, so zeros are written over the
    /// rest of the segment, or the next one is begun if little is left of it. The last pages are written once more, byte for byte:
    /// they may have been read from the system's memory and not be on the disk. Everything that was read is durable when
    /// [`Writer::is_ready`] says so.
    #[must_use]
    pub fn resume(log: &Log, loaded: Loaded, now: Instant, times: Times) -> Self {
        let integrity = loaded.integrity();
        log.is_salvaged.store(integrity == Integrity::Salvaged, Relaxed);
        let mut epochs: VecDeque<Epoch> = loaded.epochs.into();
        // Its clock may have been ahead.
        epochs.iter_mut().for_each(|epoch| epoch.begun_at = epoch.begun_at.min(now));
        let epoch = epochs.back().map_or(1, |last| last.number);
        log.open(epoch, loaded.said.latest, loaded.said.wiped_at);
        let (at, bytes) = loaded.tail;
        let slot = *loaded.segments.last().expect("there is a newest segment");
        Self {
            tasks: loaded.stale.into_iter().flat_map(blank).collect(),
            repair: repair::Repair::after(integrity),
            tail_end: at + bytes.len(),
            tail: (!bytes.is_empty()).then_some(Task::Write { slot, at, bytes }),
            closed_at: vec![Instant::from_nanos(loaded.said.latest).min(now); loaded.segments.len() - 1]
                .into(),
            segments: loaded.segments.into(),
            filled: loaded.filled.into(),
            first: loaded.first,
            free: loaded.free,
            made: loaded.made,
            at: loaded.end,
            is_followed: loaded.said.is_last,
            said: BatchHead { integrity, is_gap: false, ..loaded.said },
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
            withheld: Vec::new(),
            made: 0,
            at: log.geometry.segment_bytes(),
            is_new: true,
            cleared: 0,
            tail: None,
            tail_end: 0,
            is_followed: false,
            said: BatchHead::default(),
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
            standing_bytes: 0,
            rewritten: 0,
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

    /// Whether this process has begun a segment. Before that the node may only serve reads.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        !self.is_new
    }

    /// Bytes that the log takes on the disk, free slots included.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        u64::from(self.made) * self.segment_bytes() as u64
    }

    /// Says how many bytes of the log's entries stand in memory.
    pub fn note_standing(&mut self, bytes: usize) {
        self.standing_bytes = bytes;
    }

    /// Has one more batch written, which says that everything before it is durable: what is damaged is known by that.
    pub fn close(&mut self) {
        self.is_closing = true;
    }

    /// Whether everything that was written is durable.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        !self.is_closing && self.unsynced_since.is_none()
    }

    /// The next thing to do, if there is one now. Tell [`Writer::on_done`] what came of it before you ask again.
    pub fn next_task(&mut self, now: Instant, log: &Log) -> Option<Task> {
        assert!(self.running.is_none(), "one task at a time");
        if self.retry.is_waiting(now) {
            return None;
        }
        if self.tasks.is_empty() {
            self.update_pins(now, log);
            self.plan(now, log);
        }
        let (task, then) = self.tasks.pop_front()?;
        self.running = Some(then);
        self.retry.on_task(&task, self.is_new);
        Some(task)
    }

    /// The last task is done, or had no room.
    pub fn on_done(&mut self, now: Instant, log: &Log, outcome: Outcome) {
        let then = self.running.take().expect("a task was handed out");
        match (outcome, then) {
            (Outcome::NoRoom, _) => self.refused_at = Some(now),
            (Outcome::Done, Then::Nothing) => {}
            (Outcome::Done, Then::Written(_)) => log.note_written(self.written),
            (Outcome::Done, Then::Made(slot)) => {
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
        // The slots of a dropped pin stand in for the one that could not be made.
        let outcome = if self.withhold_pinned(log) { Outcome::Done } else { outcome };
        if self.spares() <= self.free.len() {
            self.refused_at = None;
        }
        self.update_blocked(log, outcome, then);
        let is_full = self.refused_at.is_some() || self.retry.is_blocked;
        self.review_passes();
        let pressure = match &self.space {
            Some(space) if !self.retry.is_blocked => self.pressure(space),
            _ if is_full && self.free.len() <= self.oldest_segments() => self.pressure_without_spares(),
            _ => Pressure::None,
        };
        log.note_full(is_full, pressure);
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
        let is_written = |until| (1..=self.written).contains(&until).then_some(0);
        if log.rewrite_until.try_update(Relaxed, Relaxed, is_written).is_ok() {
            self.rewritten = self.newest();
        }
        if self.rewritten == self.newest() && !self.free.is_empty() && self.refused_at.is_none() {
            return self.turn(now);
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
        // The next process needs one, also if the disk is full by then.
        let is_soon = self.free.is_empty() || self.segment_bytes() / 2 <= self.at || 1 < self.epochs.len();
        // Only another attempt shows whether a full disk has space again.
        if (is_soon || self.refused_at.is_some()) && self.free.len() < self.spares() {
            self.make_slot(now);
        }
    }

    fn write(&mut self, now: Instant, log: &Log, batch: Batch) {
        // The page behind it is for the batch that ends the segment.
        let end = self.at + pages_of(batch.entry_bytes());
        if self.segment_bytes() - PAGE_BYTES < end || self.has_damage_from(self.newest()) {
            self.next = Some(batch);
            return self.turn(now);
        }
        let written = batch.entry_bytes();
        let Batch { epoch, latest, wiped_at, bytes, end: log_end } = batch;
        self.written = log_end;
        // Entries need another batch behind them that says that they are durable.
        self.is_closing &= self.unsynced_since.is_some() || 0 < written;
        self.let_go(log);
        self.filled.iter_mut().last().into_iter().for_each(|filled| *filled += written);
        let integrity = self.integrity(log);
        let head =
            BatchHead { first: self.first, epoch, latest, wiped_at, integrity, is_last: false, ..self.said };
        self.push_batch(head, bytes, Then::Written(written));
        self.at = end;
        self.unsynced_since.get_or_insert(now);
    }

    fn push_batch(&mut self, head: BatchHead, mut bytes: Vec<u8>, then: Then) {
        let position = self.geometry.position(self.newest(), self.at);
        let slot = *self.segments.back().expect("there is a segment");
        head.complete(Place { log: self.log, generation: self.begun_by, position }, &mut bytes);
        self.said = head;
        self.tasks.push_back((Task::Write { slot, at: self.at, bytes }, then));
    }

    /// Whether a process that starts goes on in the newest segment. A start must not cost a slot: on a full disk there are few.
    fn has_room_left(&self) -> bool {
        !self.segments.is_empty() && !self.is_followed && self.at <= self.segment_bytes() / 2
    }

    /// A piece after the other, and then all of it is durable.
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

    /// What the last pages say is free may be used again only when they are durable.
    fn write_tail(&mut self) {
        if let Some(Task::Write { slot, at, bytes }) = self.tail.take()
            && !inject!(self, loaded_log_is_assumed_durable)
        {
            self.tasks.push_back((Task::Write { slot, at, bytes }, Then::Nothing));
            self.tasks.push_back((Task::Sync { slot }, Then::Nothing));
        }
    }

    /// The next segment is begun, if there is a slot for it.
    fn turn(&mut self, now: Instant) {
        if self.space.is_some() && !self.is_new {
            self.free.compact_sort_by(|a, b| b.cmp(a));
        }
        let Some(slot) = self.free.pop() else { return self.make_slot(now) };
        self.write_tail();
        let segment = self.first + self.segments.len() as u64;
        let head = Head { log: self.log, segment, generation: self.generation };
        self.tasks.push_back((Task::Write { slot, at: 0, bytes: head.encode() }, Then::Nothing));
        let Some(&old) = self.segments.back() else {
            return self.tasks.push_back((Task::Sync { slot }, Then::Next(slot)));
        };
        self.tasks.push_back((Task::Sync { slot }, Then::Nothing));
        if !self.is_followed {
            let head = BatchHead { is_last: true, ..self.said };
            self.push_batch(head, vec![0; BATCH_HEAD_BYTES], Then::Nothing);
        }
        let last = if inject!(self, segments_do_not_wait) { slot } else { old };
        self.tasks.push_back((Task::Sync { slot: last }, Then::Next(slot)));
    }

    fn make_slot(&mut self, now: Instant) {
        if self.refused_at.is_none_or(|at| ASK_AGAIN <= now.since(at)) {
            self.tasks.push_back((Task::Make { slot: self.made }, Then::Made(self.made)));
        }
    }

    /// Segments that take everything from the oldest epoch. What still stands from it has to find room before its own can go.
    fn oldest_segments(&self) -> usize {
        let Some(next) = self.epochs.get(1) else { return 0 };
        let count = next.segment.saturating_sub(self.first) as usize;
        self.filled.iter().take(count).sum::<usize>().div_ceil(self.segment_bytes())
    }

    /// Slots that should be free.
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
        self.said.durable = self.geometry.position(self.newest(), self.at);
        log.note_durable(self.written);
    }

    /// After a new segment was begun: begins a new epoch, if the last one is long enough.
    fn follow_epochs(&mut self, now: Instant, log: &Log) {
        let newest = self.newest();
        let begun = self.epochs.back().map_or(newest, |last| last.segment);
        let bytes = newest.saturating_sub(begun) as usize * self.segment_bytes();
        let is_long = 0 < bytes && self.standing_bytes / EPOCH_SHARE <= bytes;
        if (is_long || begun <= self.rewritten || self.has_damage_from(begun)) && may_begin(&self.epochs) {
            self.epochs.push_back(Epoch { number: log.begin_epoch(), segment: newest, begun_at: now });
        }
    }

    /// The epoch that should go, if the log is too long. Append its live records again, then call
    /// [`Writer::release`].
    #[must_use]
    pub fn epoch_to_go(&self, now: Instant) -> Option<u64> {
        self.due_epoch(now, self.may_compact_early(self.epochs.get(1)?.segment))
    }

    /// Whether compaction must not wait for other writers: the log is far too long, or has damage.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        let bytes_max = self.geometry.log_bytes_min() + (LOG_SHARE + 1) * self.standing_bytes;
        bytes_max < self.segments.len() * self.segment_bytes() || self.must_pass_damage()
    }

    fn due_epoch(&self, now: Instant, may_be_early: bool) -> Option<u64> {
        let (log_bytes, limit) = (
            self.segments.len() * self.segment_bytes(),
            self.geometry.log_bytes_min().max(LOG_SHARE * self.standing_bytes),
        );
        // On a full disk less is worth the work, but not nothing.
        let waste = self.filled.iter().sum::<usize>().saturating_sub(self.standing_bytes);
        // Each process begins a segment, and some end soon.
        let segments = 2 + (self.standing_bytes + self.standing_bytes / 8).div_ceil(self.segment_bytes());
        let has_waste =
            self.segment_bytes() + self.standing_bytes / 16 < waste || segments < self.segments.len();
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
        ((is_long || oldest.segment <= self.rewritten || self.must_pass_damage())
            && is_old
            && self.release.is_none())
        .then_some(oldest.number)
    }

    /// Nothing stands any more whose last entry is from the oldest epoch.
    pub fn release(&mut self, log: &Log) {
        self.epochs.pop_front();
        self.release = self.epochs.front().map(|oldest| (oldest.segment, log.end()));
    }

    /// Whether slots of a released epoch are about to become free.
    #[must_use]
    pub fn is_releasing(&self) -> bool {
        self.release.is_some() || !self.leaving.is_empty()
    }

    /// Lets segments go that are not needed when everything that is written by now can be read.
    fn let_go(&mut self, log: &Log) {
        let Some((first, _)) = self.release.take_if(|(_, after)| *after <= self.written) else { return };
        let count = first.min(self.newest()).saturating_sub(self.first) as usize;
        self.leaving.extend(self.segments.drain(..count));
        self.filled.drain(..count);
        self.closed_at.drain(..count);
        self.first += count as u64;
        if self.compaction_end.take_if(|end| *end < self.first).is_some() {
            log.compactions.fetch_add(1, Relaxed);
        }
        self.compaction_end = self.compaction_end.or(Some(self.newest()));
        if inject!(self, slots_are_free_too_soon) {
            self.free.append(&mut self.leaving);
        }
    }
}
