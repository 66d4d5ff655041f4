//! Quarantines a damaged copy of a segment, however the damage was found. The copy then refuses appends, fails its audit, and
//! is no proof of where its log ends. Its master therefore opens a new segment and replaces the copy. Until then a recovery
//! can read its valid part.

use super::{Store, Task, valid_until};
use crate::backup::message::Ack;
use crate::backup::{Name, ReadCopy};
use std::fmt;
use std::ops::Range;

/// The bytes that are read and verified at once. Every chunk is shorter.
pub(super) const PIECE_BYTES: u32 = 256 << 10;

/// The kind of damage that was detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A chunk is invalid, or cannot be read.
    Checksum,
    /// The copy is shorter than its recorded length.
    Short,
    /// Its file is gone, or is not the one that was written.
    Missing,
}

/// A report of a damaged copy, for the event log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The segment whose copy is damaged.
    pub name: Name,
    /// The length of its valid part.
    pub valid: u32,
    /// What is wrong with the rest.
    pub cause: Cause,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, valid, cause } = self;
        match cause {
            Cause::Checksum => write!(f, "{name} is damaged or unreadable from byte {valid} on"),
            Cause::Short => write!(f, "{name} is damaged: it ends early, at byte {valid}"),
            Cause::Missing => write!(f, "{name} is damaged or missing"),
        }
    }
}

impl Store {
    /// Quarantines a copy that is valid up to this offset at most.
    pub fn quarantine(&mut self, name: Name, valid: u32, cause: Cause) {
        let Some(copy) = self.copies.get_mut(&name) else { return };
        let valid = valid.min(copy.length()).min(copy.written);
        self.buffered_bytes -= copy.memory_bytes();
        (copy.writing, copy.marked, copy.buffer, copy.early) = Default::default();
        // The new serial voids its running tasks.
        self.serials += 1;
        (copy.valid, copy.serial) = (Some(valid), self.serials);
        self.dirty.remove(&name);
        if self.damaged.insert(name) {
            self.findings.push(Finding { name, valid, cause });
        }
    }

    /// A task has found its file deleted, truncated or inaccessible. Call this before [`Store::on_done`].
    pub fn on_file_lost(&mut self, task: &Task) {
        if let Task::Write { name, .. } | Task::Sync { name, .. } = task
            && self.needs(task)
        {
            self.quarantine(*name, u32::MAX, Cause::Missing);
        }
    }

    /// Whether a copy that its master expects with this length is intact, as far as is known.
    pub(super) fn confirm(&mut self, name: Name, length: u32) -> bool {
        match self.copies.get(&name) {
            Some(copy) if length <= copy.length() => return copy.valid.is_none(),
            Some(_) => self.quarantine(name, length, Cause::Short),
            None => self.findings.push(Finding { name, valid: 0, cause: Cause::Missing }),
        }
        false
    }

    /// The damage since the last call.
    pub fn take_findings(&mut self) -> Vec<Finding> {
        std::mem::take(&mut self.findings)
    }

    /// The number of quarantined copies.
    #[must_use]
    pub fn damaged(&self) -> usize {
        self.damaged.len()
    }

    /// A refusal of the newest quarantined copy of each log. Its master answers that with an audit.
    #[must_use]
    pub fn damage_notices(&self) -> Vec<Ack> {
        let mut names: Vec<Name> = self.damaged.iter().rev().copied().collect();
        names.dedup_by_key(|name| name.log);
        let incarnation = self.owner.backup.incarnation;
        let refusal = |name| Ack { name, incarnation, stamp: 0, received: 0, synced: 0, is_refused: true };
        names.into_iter().map(refusal).collect()
    }
}

/// The offset after the chunks at the start of a range of a file that can be read and are valid.
pub fn read_valid_until(name: Name, range: Range<u32>, read: ReadCopy<'_>) -> u32 {
    let (mut at, mut bytes) = (range.start as usize, Vec::new());
    loop {
        bytes.resize((range.end as usize - at).min(PIECE_BYTES as usize), 0);
        // After a read error, halving the read length finds the longest readable prefix.
        let (mut readable, mut step) = (0, bytes.len());
        while 0 < step {
            let is_read = read(name, at + readable, &mut bytes[readable..][..step]).is_ok();
            readable += if is_read { step } else { 0 };
            step = if is_read { step.min(bytes.len() - readable) } else { step / 2 };
        }
        let valid = valid_until(name, at, &bytes[..readable]);
        if valid == at || readable < bytes.len() || at + readable == range.end as usize {
            return valid as u32;
        }
        at = valid;
    }
}
