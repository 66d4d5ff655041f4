//! Detects a data directory or slot that was deleted, replaced, renamed or truncated under a running node.
//!
//! Writes and fsyncs keep succeeding on an unlinked file, so only a lookup by path shows whether the next process would
//! find the data. Contents are not checked here; the scrub verifies them.

use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io, mem};
use violet_store::log::slot_name;

/// The slots that one periodic check looks up, besides the one being written. A TiB takes 17 minutes.
const CHECKED_SLOTS_MAX: usize = 128;

/// The files that belong to the log.
#[derive(Debug)]
pub(super) struct Inventory {
    path: PathBuf,
    directory: Seen,
    slots: Vec<Seen>,
    /// Where the next periodic check begins.
    next: usize,
}

impl Inventory {
    /// Records the directory, without slots.
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), directory: Seen::at(path)?, slots: Vec::new(), next: 0 })
    }

    /// Records the next slot, or one that was recreated.
    pub(super) fn record(&mut self, slot: u32) -> io::Result<()> {
        let seen = Seen::at(&self.path.join(slot_name(slot)))?;
        match self.slots.get_mut(slot as usize) {
            Some(known) => *known = seen,
            None => self.slots.push(seen),
        }
        Ok(())
    }

    /// The slots whose turn it is to be checked.
    pub(super) fn take_due(&mut self) -> Range<u32> {
        let start = if self.next < self.slots.len() { self.next } else { 0 };
        self.next = self.slots.len().min(start + CHECKED_SLOTS_MAX);
        start as u32..self.next as u32
    }

    /// Forgets the last slot.
    pub(super) fn remove_slot(&mut self) {
        self.slots.pop();
    }

    /// Returns those of these slots whose recorded file is gone or truncated. The error is for what the node cannot repair.
    pub(super) fn check(&self, slots: impl IntoIterator<Item = u32>) -> Result<Vec<(u32, Change)>, Loss> {
        let change = |slot: u32| {
            Some((slot, self.slots.get(slot as usize)?.check(&self.path.join(slot_name(slot))).err()?))
        };
        let changes: Vec<_> = slots.into_iter().filter_map(change).collect();
        // Checked last, because moving the directory makes all slots look deleted.
        self.directory.check(&self.path).map_err(Loss::Directory)?;
        let repairable = |(slot, source)| match source {
            Change::Inaccessible(_) => Err(Loss::Slot { slot, source }),
            Change::Replaced | Change::Truncated | Change::Deleted => Ok((slot, source)),
        };
        changes.into_iter().map(repairable).collect()
    }
}

/// Why the node is read-only.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Loss {
    #[error("the directory {0}")]
    Directory(#[source] Change),
    #[error("{} {source}", slot_name(*.slot))]
    Slot { slot: u32, source: Change },
}

/// What happened to a file.
#[derive(Debug, thiserror::Error)]
pub(super) enum Change {
    #[error("was replaced")]
    Replaced,
    #[error("was truncated")]
    Truncated,
    #[error("was deleted or renamed")]
    Deleted,
    #[error("is inaccessible: {0}")]
    Inaccessible(#[source] io::Error),
}

/// I/O errors compare by errno, so that a persistent one is logged once.
impl PartialEq for Change {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Inaccessible(a), Self::Inaccessible(b)) => a.raw_os_error() == b.raw_os_error(),
            _ => mem::discriminant(self) == mem::discriminant(other),
        }
    }
}

#[derive(Debug)]
struct Seen {
    /// Device, inode and, because inode numbers are reused, birth time.
    identity: (u64, u64, Option<SystemTime>),
    /// The file's length; 0 for a directory.
    bytes: u64,
}

impl Seen {
    fn at(path: &Path) -> io::Result<Self> {
        let file = fs::metadata(path)?;
        let bytes = if file.is_dir() { 0 } else { file.len() };
        Ok(Self { identity: (file.dev(), file.ino(), file.created().ok()), bytes })
    }

    fn check(&self, path: &Path) -> Result<(), Change> {
        match Self::at(path) {
            Ok(now) if now.identity != self.identity => Err(Change::Replaced),
            Ok(now) if now.bytes < self.bytes => Err(Change::Truncated),
            Ok(_) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Change::Deleted),
            Err(error) => Err(Change::Inaccessible(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(change: impl Fn(&Path, &Path) -> io::Result<()>) -> String {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        let slot = data.join(slot_name(0));
        fs::create_dir(&data).and_then(|()| fs::write(&slot, "old")).unwrap();
        let mut inventory = Inventory::new(&data).unwrap();
        inventory.record(0).unwrap();
        change(&data, &slot).unwrap();
        match inventory.check(0..2) {
            Ok(changes) => {
                changes.into_iter().map(|(slot, source)| Loss::Slot { slot, source }.to_string()).collect()
            }
            Err(loss) => loss.to_string(),
        }
    }

    #[test]
    fn many_slots_are_checked_in_turns() {
        let (data, limit) = (tempfile::tempdir().unwrap(), CHECKED_SLOTS_MAX as u32);
        let mut inventory = Inventory::new(data.path()).unwrap();
        for slot in 0..=limit {
            fs::write(data.path().join(slot_name(slot)), "").and_then(|()| inventory.record(slot)).unwrap();
        }
        assert_eq!([(); 3].map(|()| inventory.take_due()), [0..limit, limit..limit + 1, 0..limit]);
    }

    #[test]
    fn each_way_of_losing_a_file_is_named() {
        let move_away = |path: &Path| fs::rename(path, path.with_extension("old"));
        assert_eq!(check(|_, slot| fs::write(slot, "new")), "");
        assert_eq!(check(|data, _| fs::remove_dir_all(data)), "the directory was deleted or renamed");
        assert_eq!(
            check(|data, _| move_away(data).and_then(|()| fs::create_dir(data))),
            "the directory was replaced"
        );
        assert_eq!(check(|_, slot| fs::remove_file(slot)), "0001.slot was deleted or renamed");
        assert_eq!(
            check(|_, slot| move_away(slot).and_then(|()| fs::write(slot, "old"))),
            "0001.slot was replaced"
        );
        assert_eq!(check(|_, slot| fs::write(slot, "")), "0001.slot was truncated");
    }
}
