//! A master's side of its log: group commit in rounds, and the change of the head.
//!
//! A round takes all entries so far. It ends when the head's backups have them and have answered a frame that was sent after
//! its start, so a round without entries still proves that the master was not deposed when it began.
//!
//! Invariant: entries that a failed head has not committed go to the next one, in order.
//!
//! One round runs at a time, which batches under load. Entries that wait for it may take 1/8 of the log buffer, and
//! replies 1/16; further ones are dropped, and the client retries. A segment has 1/128 of `memory-mib`, and at most
//! 8 MiB.

use super::closed::ClosedSegments;
use super::message::Ack;
use super::rollover::{Rollover, Step};
use super::scatter::{Candidate, Scatter};
use super::segment::{CHUNK_BYTES_MAX, Digest, Header, Kind};
use super::stream::{Entries, Stream, Transport};
use super::{Id, LogId, Name, SegmentNumber, Size};
use crate::log::Log;
use bytes::Bytes;
use std::collections::VecDeque;
use violet_base::inject::Bugs;
use violet_base::time::{Duration, Instant};

/// The settings of a log.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The number of copies of each segment.
    pub backups: usize,
    /// Whether backups acknowledge only after fsync.
    pub is_sync: bool,
    /// A head is closed at this length.
    pub segment_bytes: usize,
    /// How long a request may be retried.
    pub reply_window: Duration,
    /// The injected bugs.
    pub bugs: Bugs,
}

/// Replicates one of this node's logs to its backups.
#[derive(Debug)]
pub struct Replicator {
    /// The log's ID.
    pub id: LogId,
    /// The segments before the head.
    pub closed: ClosedSegments,
    /// Chooses backups.
    pub scatter: Scatter,
    settings: Settings,
    rollover: Rollover,
    /// The head segment's stream and digest. `previous` holds the former head until it is closed.
    head: Option<(Stream, Digest)>,
    previous: Option<Stream>,
    /// The head takes no further chunk, and is closed once it has drained.
    is_retired: bool,
    /// The head's digest is to name this as the first segment.
    first: SegmentNumber,
    /// Entries of the round that are in no segment yet.
    queue: VecDeque<Entries>,
    stamp: u64,
    /// The running round's stamp, and its end in the log.
    round: Option<(u64, u64)>,
    /// The log offsets that were taken, committed and fsynced.
    taken: u64,
    committed: u64,
    synced: u64,
    /// For each commit after `synced`: its segment, that segment's committed length, and the log offset.
    unsynced: VecDeque<(SegmentNumber, u32, u64)>,
}

impl Replicator {
    /// A log without a segment. It begins with the entries after this offset.
    #[must_use]
    pub fn new(id: LogId, offset: u64, settings: Settings, scatter: Scatter) -> Self {
        Self {
            id,
            closed: ClosedSegments::new(id, settings.backups),
            scatter,
            settings,
            rollover: Rollover::default(),
            head: None,
            previous: None,
            is_retired: false,
            first: 0,
            queue: VecDeque::new(),
            stamp: 1,
            round: None,
            taken: offset,
            committed: offset,
            synced: offset,
            unsynced: VecDeque::new(),
        }
    }

    fn injected(&self) -> &Bugs {
        &self.settings.bugs
    }

    /// The newest segment.
    #[must_use]
    pub fn head(&self) -> SegmentNumber {
        self.rollover.head()
    }

    /// Whether the head takes entries.
    #[must_use]
    pub fn is_writable(&self) -> bool {
        self.rollover.step() == Step::Write && self.head.as_ref().is_some_and(|(head, _)| !head.has_failed())
    }

    /// Whether the log has ever taken entries and no backup has failed since; a normal rollover does not change that.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        let is_closing = self.previous.as_ref().is_some_and(|it| !it.has_failed());
        self.is_writable() || (is_closing && self.head.as_ref().is_some_and(|(head, _)| !head.has_failed()))
    }

    /// The bytes of all segments.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.closed.bytes() + self.head.as_ref().map_or(0, |(head, _)| head.committed().into())
    }

    /// The log offset up to which the remaining copies are fsynced.
    #[must_use]
    pub fn synced(&self) -> u64 {
        self.synced
    }

    /// The log offset that rounds have taken.
    #[must_use]
    pub fn taken(&self) -> u64 {
        self.taken
    }

    /// The head that the register must name, and its backups.
    #[must_use]
    pub fn wanted_anchor(&self) -> Option<(SegmentNumber, Vec<Id>)> {
        let (head, _) = self.head.as_ref().filter(|_| self.rollover.step() == Step::Anchor)?;
        Some((self.head(), head.followers.iter().map(|it| it.backup.id).collect()))
    }

    /// Applies the layout register's current anchor for this log and its list of active members.
    pub fn follow(&mut self, now: Instant, anchor: SegmentNumber, members: &[Candidate]) {
        self.rollover.on_anchor(anchor);
        let streams = self.head.iter_mut().map(|(head, _)| head).chain(&mut self.previous);
        for follower in streams.flat_map(|stream| &mut stream.followers) {
            follower.has_failed |= members.iter().all(|it| it.backup != follower.backup);
        }
        let is_leaving = |id: Id| members.iter().any(|it| it.backup.id == id && it.is_leaving);
        let has_others = self.settings.backups <= members.iter().filter(|it| !it.is_leaving).count();
        self.is_retired |= has_others
            && self.head.iter().flat_map(|(head, _)| &head.followers).any(|it| is_leaving(it.backup.id));
        self.closed.follow(now, members);
    }

    /// No segment before this one is needed any more. The next digest says so, and then they are freed.
    pub fn release_before(&mut self, first: SegmentNumber) {
        self.is_retired |= self.first < first;
        self.first = self.first.max(first);
    }

    /// Whether released segments are not freed yet, because no fsynced digest excludes them.
    #[must_use]
    pub fn is_releasing(&self) -> bool {
        self.closed.has_before(self.first)
    }

    /// Changes the length at which a head is closed.
    pub fn set_segment_bytes(&mut self, bytes: usize) {
        let is_long = self.head.as_ref().is_some_and(|(head, _)| bytes <= head.length() as usize);
        self.is_retired |= is_long && bytes < self.settings.segment_bytes;
        self.settings.segment_bytes = bytes;
    }

    /// Whether [`Replicator::open_head`] is due.
    #[must_use]
    pub fn needs_head(&self) -> bool {
        self.head.as_ref().is_none_or(|(head, _)| {
            head.has_failed() || (self.is_retired && head.is_drained() && self.rollover.step() == Step::Write)
        })
    }

    /// Begins a new head, if enough members can back it up.
    pub fn open_head(
        &mut self,
        now: Instant,
        members: &[Candidate],
        sizes: impl FnOnce() -> Vec<(u16, Size)>,
    ) {
        debug_assert!(self.needs_head(), "a head is replaced only when it has failed or drained");
        let followers = || self.head.iter().flat_map(|(head, _)| &head.followers);
        followers().filter(|it| it.has_failed).for_each(|it| self.scatter.avoid(now, it.backup.id));
        let load = |id| self.closed.held_by(id) + followers().filter(|it| it.backup.id == id).count();
        let Some(backups) = self.scatter.choose(now, members, (self.settings.backups, &[]), load) else {
            return;
        };
        debug_assert_eq!(backups.len(), self.settings.backups, "a head has all its backups");
        (self.previous, self.is_retired) = (None, false);
        if let Some((mut old, _)) = self.head.take().filter(|_| self.rollover.step() == Step::Write) {
            old.take_uncommitted().rev().for_each(|entries| self.queue.push_front(entries));
            self.closed.push(now, &old, self.committed);
            self.closed.follow(now, members);
            self.previous = Some(old).filter(|old| !old.has_failed());
        }
        let name = Name { log: self.id, segment: self.rollover.begin() };
        let recent = self.closed.first_closed_after(now - self.settings.reply_window).unwrap_or(name.segment);
        let digest = Digest { first: self.first, recent, previous: self.closed.last() };
        let header = Header { digest, backups, sizes: sizes() };
        self.head =
            Some((Stream::new(name, &header.backups, header.encode(), self.settings.is_sync), header.digest));
    }

    /// Whether a round is running.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.round.is_some()
    }

    /// Whether the log has entries that no round has taken.
    #[must_use]
    pub fn has_news(&self, log: &Log) -> bool {
        self.taken < log.end()
    }

    /// Begins a round with all entries so far.
    pub fn begin_round(&mut self, log: &Log) {
        debug_assert!(!self.is_busy(), "one round runs at a time");
        let end = log.end();
        while self.taken < end
            && let Some((mut entries, batch_end)) = log.take_entries()
        {
            while !entries.is_empty() {
                let chunk = entries.split_to(Log::whole_entries(&entries, CHUNK_BYTES_MAX));
                self.queue.push_back((chunk, batch_end - entries.len() as u64));
            }
            self.taken = batch_end;
        }
        self.stamp += 1;
        self.round = Some((self.stamp, self.taken));
    }

    /// Handles a backup's acknowledgement.
    pub fn on_ack(&mut self, now: Instant, from: Id, ack: &Ack) {
        if ack.name.log == self.id {
            let streams = self.head.iter_mut().map(|(head, _)| head).chain(&mut self.previous);
            streams.filter(|it| it.name == ack.name).for_each(|it| it.on_ack(now, from, ack));
            self.closed.on_ack(from, ack);
        }
    }

    /// Takes the steps that the acknowledgements allow, and tells the log. Returns whether that has ended the round.
    pub fn advance(&mut self, log: &Log) -> bool {
        self.roll_over();
        let quorum = if inject!(self, one_backup_commits) { 1 } else { self.settings.backups };
        let Some((head, digest)) = self.head.as_mut().filter(|_| self.rollover.step() == Step::Write) else {
            return false;
        };
        debug_assert!(
            self.previous.is_none(),
            "a head takes writes only after its predecessor is closed or abandoned"
        );
        debug_assert_eq!(head.name.segment, self.rollover.head(), "only the newest segment takes writes");
        if let Some(end) = head.commit(quorum) {
            debug_assert!(end <= self.taken, "only entries that a round has taken are committed");
            self.committed = end;
            self.unsynced.push_back((head.name.segment, head.committed(), end));
            log.note_replicated(end);
        }
        let synced = head.followers.iter().map(|it| it.synced).min().unwrap_or(0);
        if 0 < synced {
            self.closed.free_before(digest.first);
        }
        let is_synced = |(segment, length, _): &mut (SegmentNumber, u32, u64)| {
            if *segment == head.name.segment { *length <= synced } else { self.closed.is_synced(*segment) }
        };
        while let Some((.., end)) = self.unsynced.pop_front_if(is_synced) {
            self.synced = end;
        }
        if self.closed.newest_lost().is_none() {
            log.note_fsynced(self.synced);
        }
        // A head gets at least one chunk, however long its header is.
        while !self.is_retired
            && let Some((entries, end)) = self.queue.pop_front()
        {
            head.push(Kind::Entries, entries, Some(end));
            self.is_retired = self.settings.segment_bytes <= head.length() as usize;
        }
        self.round
            .take_if(|(stamp, end)| *end <= self.committed && quorum <= head.confirmations(*stamp))
            .is_some()
    }

    fn roll_over(&mut self) {
        let Some((head, _)) = self.head.as_mut().filter(|_| self.rollover.step() != Step::Write) else {
            return;
        };
        if self.previous.as_ref().is_none_or(Stream::has_failed) {
            self.rollover.on_close_failed();
        }
        head.commit(self.settings.backups);
        if self.rollover.step() == Step::Open && head.is_drained() {
            self.rollover.on_opened();
            self.previous.iter_mut().for_each(|previous| previous.push(Kind::Trailer, Bytes::new(), None));
        }
        if let Some(previous) = self.previous.as_mut().filter(|_| self.rollover.step() == Step::Close) {
            previous.commit(self.settings.backups);
            if previous.is_drained() {
                self.rollover.on_closed();
            }
        }
        if matches!(self.rollover.step(), Step::Anchor | Step::Write) {
            self.previous = None;
        }
    }

    /// Sends what is due. Returns whether a backup is awaited, so that this must be called again soon.
    pub fn send(&mut self, now: Instant, wants_sync: bool, transport: &mut impl Transport) -> bool {
        let Some((head, _)) = &mut self.head else { return false };
        let wanted = self.round.filter(|_| self.rollover.step() == Step::Write).map_or(0, |(stamp, _)| stamp);
        let mut is_waiting = head.send(now, &mut self.stamp, (wanted, wants_sync), transport);
        if let Some(previous) = &mut self.previous {
            is_waiting |= previous.send(now, &mut self.stamp, (0, false), transport);
        }
        is_waiting
    }

    /// Asks for the fsyncs whose acknowledgement may have been lost.
    pub fn poll_fsyncs(&self, transport: &mut impl Transport) {
        self.closed.poll_fsyncs(transport);
        self.head.iter().for_each(|(head, _)| head.poll_fsyncs(transport));
    }
}
