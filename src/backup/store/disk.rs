//! The disk I/O of a [`Store`]: the scan at startup, and tasks in two lanes, so that an fsync delays no write.
//!
//! Invariant: bytes stay in memory until they are written, and are reported as fsynced only by an fsync that began later.

use super::{Copy, Store, valid_until};
use crate::backup::message::Ack;
use crate::backup::segment::{CHUNK_HEAD_BYTES, Header, Kind, chunk_bytes, chunk_head, chunks};
use crate::backup::{Name, ReadCopy};
use crate::log::Outcome;
use crate::time::{Duration, Instant};
use bytes::Bytes;
use std::ops::Bound::{Excluded, Unbounded};

/// A full disk is tried again after this long.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// No master writes a longer file; a longer one is damaged.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Each lane runs one task at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Writes and deletions.
    Write,
    /// Fsyncs.
    Sync,
}

/// One thing to do on the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Task {
    /// Writes bytes at an offset. Offset 0 replaces the file.
    Write { name: Name, serial: u64, at: u32, bytes: Bytes },
    /// Fsyncs a file of this length, and the directory if the file is new. It may have been deleted meanwhile.
    Sync { name: Name, serial: u64, length: u32, is_new: bool },
    /// Deletes a file, if it exists.
    Remove(Name),
}

/// A later release has written a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} needs a later version of Violet")]
pub struct UnknownFormat(Name);

/// An empty copy with the header at the start of these bytes; `None` if there is no valid one.
pub(super) fn with_header(name: Name, bytes: &[u8]) -> Result<Option<Copy>, UnknownFormat> {
    let Some(chunk) = chunks(name, 0, bytes).next() else { return Ok(None) };
    let header = Some(Header::decode(chunk.payload).ok_or(UnknownFormat(name))?);
    Ok(Some(Copy {
        header,
        header_bytes: chunk.end as u32,
        is_original: chunk.kind == Kind::Header,
        ..Copy::default()
    }))
}

impl Store {
    /// Adds a file that an earlier process has left. Of a closed copy it reads only both ends. An unreadable one is kept as
    /// empty, until its master or the end of its log deletes it.
    ///
    /// # Errors
    /// [`UnknownFormat`].
    pub fn load(&mut self, name: Name, file_bytes: u64, read: ReadCopy<'_>) -> Result<(), UnknownFormat> {
        let length = file_bytes.min(FILE_BYTES_MAX) as usize;
        let mut get = |at: usize, count: usize| {
            let mut bytes = vec![0; count.min(length - at)];
            read(name, at, &mut bytes).map_or(Vec::new(), |()| bytes)
        };
        let header_bytes = get(0, CHUNK_HEAD_BYTES).first_chunk().map_or(0, chunk_bytes);
        let mut copy = with_header(name, &get(0, header_bytes))?.unwrap_or_default();
        if let Some(header) = &mut copy.header {
            let trailer_at = length - CHUNK_HEAD_BYTES;
            copy.is_closed =
                get(trailer_at, CHUNK_HEAD_BYTES) == chunk_head(name, trailer_at, Kind::Trailer, &[]);
            let valid = if copy.is_closed { length } else { valid_until(name, 0, &get(0, length)) };
            header.sizes.retain(|_| !copy.is_closed);
            copy.is_torn = valid < length;
            (copy.received, copy.written, copy.synced) = (valid as u32, valid as u32, valid as u32);
        }
        self.logs.entry(name.log).or_default();
        self.insert(name, copy);
        Ok(())
    }

    /// The copy that a lane should serve now.
    #[must_use]
    pub fn due(&self, now: Instant, lane: Lane) -> Option<Name> {
        let is_due = |name: &&Name| {
            let it = &self.copies[*name];
            let is_old = it.dirty_since.is_none_or(|since| self.flush_after <= now.since(since));
            match lane {
                Lane::Write => it.written < it.received,
                Lane::Sync => it.synced < it.written && (is_old || it.synced < it.urgent),
            }
        };
        // Round robin, so that a busy master starves no other.
        let after = self.turns[lane as usize].map_or(Unbounded, Excluded);
        self.dirty.range((after, Unbounded)).chain(&self.dirty).find(is_due).copied()
    }

    /// The next task of a lane. Report it to [`Store::on_done`] before asking again.
    pub fn next_task(&mut self, now: Instant, lane: Lane) -> Option<Task> {
        if lane == Lane::Write
            && let Some(name) = self.garbage.pop_first()
        {
            return Some(Task::Remove(name));
        }
        if lane == Lane::Write && self.full_until.is_some_and(|until| now < until) {
            return None;
        }
        let Some(name) = self.due(now, lane) else {
            self.full_until = self.full_until.filter(|_| lane == Lane::Sync);
            return None;
        };
        self.turns[lane as usize] = Some(name);
        let copy = self.copies.get_mut(&name)?;
        let serial = copy.serial;
        if lane == Lane::Sync {
            copy.dirty_since = (copy.written < copy.received).then_some(now);
            return Some(Task::Sync { name, serial, length: copy.written, is_new: copy.synced == 0 });
        }
        if copy.writing.is_empty() {
            copy.writing = std::mem::take(&mut copy.buffer).into();
        }
        Some(Task::Write { name, serial, at: copy.written, bytes: copy.writing.clone() })
    }

    /// Takes the outcome of a task. Returns the report of an fsync for the master.
    pub fn on_done(&mut self, now: Instant, task: &Task, outcome: Outcome) -> Option<Ack> {
        let (&Task::Write { name, serial, .. } | &Task::Sync { name, serial, .. }) = task else {
            return None;
        };
        if matches!(task, Task::Write { .. }) {
            self.full_until = (outcome == Outcome::NoRoom).then_some(now + RETRY_AFTER);
        }
        let copy = self.copies.get_mut(&name).filter(|it| it.serial == serial && outcome == Outcome::Done)?;
        let Task::Sync { length, .. } = *task else {
            let written = std::mem::take(&mut copy.writing).len();
            copy.written += written as u32;
            self.buffered_bytes -= written;
            return None;
        };
        copy.synced = length;
        if copy.synced == copy.received {
            self.dirty.remove(&name);
        }
        let Copy { stamp, received, synced, .. } = *copy;
        let ack = Ack {
            name,
            incarnation: self.owner.backup.incarnation,
            stamp,
            received,
            synced,
            is_refused: false,
        };
        self.logs.get(&name.log).is_some_and(|log| !log.is_fenced).then_some(ack)
    }

    /// Whether the copy of a running write or fsync still exists.
    #[must_use]
    pub fn needs(&self, task: &Task) -> bool {
        let (Task::Write { name, serial, .. } | Task::Sync { name, serial, .. }) = task else { return false };
        self.copies.get(name).is_some_and(|copy| copy.serial == *serial)
    }

    /// Has everything fsynced at once. Returns whether that is done.
    pub fn flush(&mut self) -> bool {
        self.flush_after = Duration::ZERO;
        self.dirty.is_empty()
    }
}
