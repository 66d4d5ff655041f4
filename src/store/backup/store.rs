//! A backup's copies of other masters' segments: an index and write buffers. `disk` schedules their I/O, `reserve` accounts
//! for their space, `load` and `scrub` find damage, and `damage` quarantines it.
//!
//! Invariant: nothing is acknowledged, stored or deleted for a master once its log is fenced. A fence is not persisted,
//! because appends name the process that they are for.
//!
//! A backup acknowledges from its write buffer, which has 3/16 of the log buffer; above that the master sends the chunk
//! again. One thread writes the buffers and another fsyncs, so an fsync delays no acknowledgement.

mod damage;
mod disk;
mod load;
mod reserve;
mod scrub;
#[cfg(test)]
mod tests;

pub use damage::{Cause, Finding, read_valid_until};
pub use disk::{Lane, Task};
pub use load::UnknownFormat;
pub use reserve::DiskSpace;
pub use scrub::Piece;

use super::message::{Ack, Append, COPIES_PER_PAGE, Condition, CopyInfo, Inventory, Response};
use super::segment::{CHUNK_BYTES_MAX, CHUNK_HEAD_BYTES, Header, Kind, chunk_head, chunks};
use super::{Backup, LogId, Name, SegmentNumber};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use violet_base::inject::Bugs;
use violet_base::time::{Duration, Instant};

/// The disk thread is woken for this many bytes of one copy; less waits for its next round.
const WRITE_BYTES: usize = 192 << 10;

/// The process that runs a store.
#[derive(Clone, Copy, Debug, Default)]
pub struct Owner {
    /// This process's identity, by which masters address it.
    pub backup: Backup,
    /// The start count from which on no process on this directory has lost acknowledged data.
    pub intact_since: u64,
    /// The injected bugs.
    pub bugs: Bugs,
}

#[derive(Debug, Default)]
struct Copy {
    /// Differs from that of any earlier copy of the segment, whose disk tasks may still be running.
    serial: u64,
    /// The segment's header; `None` if it is unreadable. Its partition sizes are dropped when the trailer arrives.
    header: Option<Header>,
    header_bytes: u32,
    /// It was written while the segment was the head.
    is_original: bool,
    is_closed: bool,
    /// Its file had neither a trailer nor an end mark at startup.
    is_torn: bool,
    /// The length of its valid part, if it is quarantined.
    valid: Option<u32>,
    /// The bytes received so far, including any trailer. The file has the first `written`; `writing` and `buffer` follow.
    received: u32,
    written: u32,
    synced: u32,
    writing: Bytes,
    /// `writing` and the end mark after it, if any.
    marked: Bytes,
    buffer: Vec<u8>,
    /// Chunks that arrived out of order, by offset.
    early: BTreeMap<u32, Vec<u8>>,
    stamp: u64,
    /// When the oldest byte arrived that no fsync covers yet. `urgent` is the length that must be fsynced at once.
    dirty_since: Option<Instant>,
    urgent: u32,
}

#[derive(Debug, Default)]
struct LogState {
    is_fenced: bool,
    /// The newest head that this process has opened. A late header must not open an empty one again.
    newest_head: SegmentNumber,
    /// The highest serial number among the master's bulk requests.
    serial: u64,
}

/// All copies on this node.
#[derive(Debug)]
pub struct Store {
    /// Set when the node's own log has been replayed.
    pub owner: Owner,
    copies: BTreeMap<Name, Copy>,
    logs: BTreeMap<LogId, LogState>,
    /// Copies that are not fully fsynced, and files to delete.
    dirty: BTreeSet<Name>,
    garbage: BTreeSet<Name>,
    serials: u64,
    buffered_bytes: usize,
    buffered_bytes_max: usize,
    flush_after: Duration,
    /// A write has found the disk full, and is retried at this time.
    full_until: Option<Instant>,
    /// The last copy that each lane has served.
    turns: [Option<Name>; 2],
    /// The disk space for what is not written yet; `None` until it is measured.
    spare_bytes: Option<u64>,
    heads: load::Heads,
    scrub: scrub::Scrub,
    /// The quarantined copies, and the damage that is not logged yet.
    damaged: BTreeSet<Name>,
    findings: Vec<Finding>,
}

impl Copy {
    fn length(&self) -> u32 {
        self.valid.unwrap_or(self.received - if self.is_closed { CHUNK_HEAD_BYTES as u32 } else { 0 })
    }

    /// Whether its file ends with an end mark once all is written.
    fn is_marked(&self) -> bool {
        self.is_original && !self.is_closed && !self.is_torn
    }

    fn memory_bytes(&self) -> usize {
        self.writing.len() + self.buffer.len() + self.early.values().map(Vec::len).sum::<usize>()
    }

    /// Appends whole chunks.
    fn extend(&mut self, now: Instant, name: Name, bytes: &[u8]) {
        debug_assert!(self.valid.is_none(), "a quarantined copy does not grow");
        // A trailer travels alone, so a value that ends with the same bytes cannot pass for one.
        self.is_closed = bytes.len() == CHUNK_HEAD_BYTES
            && bytes == chunk_head(name, self.received as usize, Kind::Trailer, &[]);
        if self.buffer.len() < CHUNK_BYTES_MAX && CHUNK_BYTES_MAX / 2 <= bytes.len() {
            // More is likely to follow, and growing would copy it all again.
            self.buffer.reserve_exact(2 * WRITE_BYTES - self.buffer.len());
        }
        self.buffer.extend_from_slice(bytes);
        self.received += bytes.len() as u32;
        debug_assert_eq!(
            self.written as usize + self.writing.len() + self.buffer.len(),
            self.received as usize,
            "each received byte is in the file or in a buffer"
        );
        self.dirty_since.get_or_insert(now);
        if self.is_closed {
            self.urgent = self.received;
            self.header.iter_mut().for_each(|header| header.sizes = Vec::new());
        }
    }
}

impl Store {
    /// The bytes that are not yet in the files.
    pub fn write_buffers(&self) -> impl Iterator<Item = &[u8]> {
        self.copies.values().flat_map(|copy| [&copy.writing[..], &copy.buffer])
    }

    /// An empty store that buffers this many bytes, and fsyncs them after this time.
    #[must_use]
    pub fn new(buffered_bytes_max: usize, flush_after: Duration) -> Self {
        let (owner, copies, logs, dirty, garbage) = Default::default();
        Self {
            owner,
            copies,
            logs,
            dirty,
            garbage,
            serials: 0,
            buffered_bytes: 0,
            buffered_bytes_max,
            flush_after,
            full_until: None,
            turns: [None; 2],
            spare_bytes: None,
            heads: load::Heads::default(),
            scrub: scrub::Scrub::default(),
            damaged: BTreeSet::new(),
            findings: Vec::new(),
        }
    }

    fn injected(&self) -> &Bugs {
        &self.owner.bugs
    }

    /// Handles a chunk of a head, or a probe. Returns the answer, and whether to wake the disk thread.
    pub fn append(&mut self, now: Instant, append: &Append, chunk: &[u8]) -> (Ack, bool) {
        let Append { name, incarnation, at, stamp, wants_sync } = *append;
        let ack = Ack {
            name,
            incarnation: self.owner.backup.incarnation,
            stamp,
            received: 0,
            synced: 0,
            is_refused: false,
        };
        let (is_full, has_room) = (!self.has_space(chunk.len()), self.has_room(chunk.len()));
        let is_other_process = incarnation != ack.incarnation;
        let log = self.logs.entry(name.log).or_default();
        if log.is_fenced || is_other_process || is_full {
            return (Ack { is_refused: true, ..ack }, false);
        }
        let is_new = log.newest_head < name.segment && !self.copies.contains_key(&name);
        if is_new
            && at == 0
            && has_room
            && let Some(copy) = load::with_header(name, chunk).ok().flatten()
        {
            log.newest_head = name.segment;
            self.insert(name, copy);
        }
        let Some(copy) = self.copies.get_mut(&name) else {
            return (Ack { is_refused: !is_new, ..ack }, false);
        };
        let cannot_sync = wants_sync && self.full_until.is_some() && copy.written < copy.received;
        if copy.valid.is_some() || cannot_sync {
            return (Ack { is_refused: true, ..ack }, false);
        }
        let before = copy.memory_bytes();
        if at == copy.received && has_room && !chunk.is_empty() && !copy.is_closed {
            copy.extend(now, name, chunk);
            while let Some(early) = copy.early.first_entry().filter(|early| *early.key() <= copy.received) {
                let (at, chunk) = early.remove_entry();
                if at == copy.received {
                    copy.extend(now, name, &chunk);
                }
            }
            self.dirty.insert(name);
        } else if copy.received < at && !chunk.is_empty() && self.buffered_bytes < self.buffered_bytes_max / 2
        {
            copy.early.insert(at, chunk.to_vec());
        }
        self.buffered_bytes = self.buffered_bytes + copy.memory_bytes() - before;
        (copy.stamp, copy.urgent) =
            (copy.stamp.max(stamp), if wants_sync { copy.received } else { copy.urgent });
        let wakes = !has_room || copy.synced < copy.urgent || WRITE_BYTES <= copy.buffer.len();
        (Ack { received: copy.received, synced: copy.synced, ..ack }, wakes)
    }

    /// Whether the write buffers accept `bytes` more. They always do if nothing is left to write, as waiting would not help.
    fn has_room(&self, bytes: usize) -> bool {
        self.buffered_bytes + bytes <= self.buffered_bytes_max
            || self.dirty.iter().all(|it| self.copies[it].written == self.copies[it].received)
    }

    fn insert(&mut self, name: Name, copy: Copy) {
        self.remove(name);
        self.garbage.remove(&name);
        self.serials += 1;
        self.copies.insert(name, Copy { serial: self.serials, ..copy });
    }

    fn remove(&mut self, name: Name) {
        if let Some(copy) = self.copies.remove(&name) {
            self.buffered_bytes -= copy.memory_bytes();
            self.dirty.remove(&name);
            self.damaged.remove(&name);
            self.heads.forget(name);
            self.garbage.insert(name);
        }
    }

    fn of_log(
        &self,
        log: LogId,
        segments: Range<SegmentNumber>,
    ) -> impl DoubleEndedIterator<Item = (&Name, &Copy)> {
        self.copies.range(
            Name { log, segment: segments.start.min(segments.end) }..Name { log, segment: segments.end },
        )
    }

    /// Whether a master's bulk request is its newest, and its log is not fenced.
    fn admits(&mut self, log: LogId, serial: u64) -> bool {
        let log = self.logs.entry(log).or_default();
        let is_newest = log.serial < serial;
        log.serial = log.serial.max(serial);
        is_newest && !log.is_fenced
    }

    /// Buffers chunks of a segment that is being re-replicated.
    pub fn write(&mut self, now: Instant, (name, at, serial): (Name, u32, u64), bytes: &[u8]) -> Response {
        if !self.admits(name.log, serial) || !self.has_space(bytes.len()) {
            return Response::Refused;
        }
        if !self.has_room(bytes.len()) {
            return Response::Busy;
        }
        if at == 0
            && let Some(copy) = load::with_header(name, bytes).ok().flatten()
        {
            self.insert(name, copy);
        }
        let Some(copy) = self
            .copies
            .get_mut(&name)
            .filter(|it| it.received == at && !it.is_original && !it.is_closed && it.valid.is_none())
        else {
            return Response::Refused;
        };
        copy.extend(now, name, bytes);
        self.buffered_bytes += bytes.len();
        self.dirty.insert(name);
        Response::Written
    }

    /// See [`Request::Audit`](super::message::Request::Audit).
    pub fn audit(
        &mut self,
        (log, serial): (LogId, u64),
        range: Range<SegmentNumber>,
        keep: &[(SegmentNumber, u32)],
    ) -> Response {
        if !self.admits(log, serial) {
            return Response::Refused;
        }
        let is_kept = |name: &Name| keep.binary_search_by_key(&name.segment, |(segment, _)| *segment).is_ok();
        let extra: Vec<Name> =
            self.of_log(log, range).map(|(name, _)| *name).filter(|it| !is_kept(it)).collect();
        extra.into_iter().for_each(|name| self.remove(name));
        let lacking =
            keep.iter().filter(|(segment, length)| !self.confirm(Name { log, segment: *segment }, *length));
        Response::Missing(lacking.map(|(segment, _)| *segment).collect())
    }

    /// Fences a log and lists its copies.
    pub fn fence(&mut self, log: LogId, from: SegmentNumber) -> Inventory {
        self.logs.entry(log).or_default().is_fenced = true;
        let mut copies =
            self.of_log(log, from..SegmentNumber::MAX).filter_map(|(name, copy)| self.describe(*name, copy));
        let page = copies.by_ref().take(COPIES_PER_PAGE).collect();
        let last =
            self.of_log(log, from..SegmentNumber::MAX).rev().find_map(|(_, copy)| copy.header.as_ref());
        let sizes = last.map(|header| header.sizes.clone()).unwrap_or_default();
        Inventory { copies: page, next: copies.next().map(|it| it.segment), sizes, free_bytes: 0 }
    }

    fn describe(&self, name: Name, copy: &Copy) -> Option<CopyInfo> {
        let (header, Owner { backup: me, intact_since, .. }) = (copy.header.as_ref()?, &self.owner);
        let continues = |it: &Backup| {
            (it.id, it.directory) == (me.id, me.directory) && (*intact_since..me.starts).contains(&it.starts)
        };
        let is_intact = header.backups.iter().any(|it| it == me || continues(it))
            || inject!(self, crashed_backups_are_trusted);
        let condition = match copy {
            Copy { is_closed: true, .. } => Condition::Closed,
            Copy { is_original: true, valid: None, is_torn, .. } if is_intact => {
                if *is_torn {
                    Condition::Torn
                } else {
                    Condition::Open
                }
            }
            Copy { .. } => Condition::Unproven,
        };
        let backups =
            header.backups.iter().filter(|_| condition == Condition::Torn).map(|it| it.id).collect();
        let (length, digest) = (copy.length(), header.digest.clone());
        Some(CopyInfo {
            segment: name.segment,
            length,
            has_entries: copy.header_bytes < copy.received,
            condition,
            digest,
            backups,
        })
        .filter(|_| 0 < length)
    }

    /// Prepares the read of a range of a copy: returns the bytes at its end that the file may lack. `None` if the copy is
    /// shorter.
    #[must_use]
    pub fn unwritten(&self, name: Name, range: Range<u32>) -> Option<Vec<u8>> {
        let copy =
            self.copies.get(&name).filter(|it| range.start <= range.end && range.end <= it.length())?;
        let [start, end] = [range.start, range.end].map(|at| at.saturating_sub(copy.written) as usize);
        let (first, split) = (&copy.writing, copy.writing.len());
        Some(
            [
                &first[start.min(split)..end.min(split)],
                &copy.buffer[start.saturating_sub(split)..end.saturating_sub(split)],
            ]
            .concat(),
        )
    }

    /// Deletes the logs that are neither live nor being recovered.
    pub fn collect(&mut self, is_gone: impl Fn(LogId) -> bool) {
        let gone: Vec<LogId> = self.logs.extract_if(.., |log, _| is_gone(*log)).map(|(log, _)| log).collect();
        let names: Vec<Name> = gone
            .iter()
            .flat_map(|log| self.of_log(*log, 0..SegmentNumber::MAX))
            .map(|(name, _)| *name)
            .collect();
        names.into_iter().for_each(|name| self.remove(name));
    }

    /// The number of copies, and their bytes.
    #[must_use]
    pub fn usage(&self) -> (usize, u64) {
        (self.copies.len(), self.copies.values().map(|it| u64::from(it.received)).sum())
    }
}

/// The offset after the valid chunks of bytes that begin at `at`.
#[must_use]
pub fn valid_until(name: Name, at: usize, bytes: &[u8]) -> usize {
    chunks(name, at, bytes).last().map_or(at, |chunk| chunk.end)
}
