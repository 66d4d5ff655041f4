//! The disk I/O of a [`Store`]: tasks in two lanes, so that an fsync delays no write.
//!
//! Invariant: bytes stay in memory until they are written, and are reported as fsynced only by an fsync that began later.

use super::{Copy, Store};
use crate::backup::Name;
use crate::backup::message::Ack;
use crate::backup::segment::{CHUNK_HEAD_BYTES, end_mark};
use crate::log::Outcome;
use bytes::Bytes;
use std::ops::Bound::{Excluded, Unbounded};
use violet_base::time::{Duration, Instant};

/// A full disk is tried again after this long.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A queue of disk tasks. Each lane runs one task at a time.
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
    /// Fsyncs a copy of this length, and the directory if the file is new. It may have been deleted meanwhile.
    Sync { name: Name, serial: u64, length: u32, is_new: bool },
    /// Deletes a file, if it exists.
    Remove(Name),
}

impl Store {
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
            debug_assert!(!self.copies.contains_key(&name), "the file of a listed copy is not deleted");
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
            let (length, mut bytes) = (copy.buffer.len(), std::mem::take(&mut copy.buffer));
            if copy.is_marked() {
                bytes.reserve_exact(CHUNK_HEAD_BYTES);
                bytes.extend_from_slice(&end_mark(name, copy.received as usize));
            }
            copy.marked = bytes.into();
            copy.writing = copy.marked.slice(..length);
        }
        Some(Task::Write { name, serial, at: copy.written, bytes: copy.marked.clone() })
    }

    /// Records the outcome of a task. After an fsync, returns the acknowledgement for the master, unless its log is fenced.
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
            copy.marked = Bytes::new();
            self.buffered_bytes -= written;
            self.spare_bytes = self.spare_bytes.map(|spare| spare.saturating_sub(written as u64));
            return None;
        };
        copy.synced = length;
        debug_assert!(
            copy.synced <= copy.written && copy.written <= copy.received,
            "bytes are received, then written, then fsynced"
        );
        if copy.is_marked() {
            self.heads.record(name, length)
        } else {
            self.heads.forget(name)
        }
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

    /// Makes all fsyncs due immediately from now on. Returns whether everything is fsynced.
    pub fn flush(&mut self) -> bool {
        self.flush_after = Duration::ZERO;
        self.dirty.is_empty()
    }
}
