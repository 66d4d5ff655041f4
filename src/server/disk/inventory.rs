//! Detects a data directory or slot that was deleted, replaced, renamed or truncated under a running node.
//!
//! Writes and fsyncs keep succeeding on an unlinked file, so only a lookup by path shows whether the next process would
//! find the data. Contents are not checked here; replay verifies them.

use crate::log::slot_name;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io, mem};

/// The files that belong to the log.
#[derive(Debug)]
pub(super) struct Inventory {
    path: PathBuf,
    directory: Seen,
    slots: Vec<Seen>,
}

impl Inventory {
    /// Records the directory, without slots.
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), directory: Seen::at(path)?, slots: Vec::new() })
    }

    /// Records the next slot.
    pub(super) fn add_slot(&mut self) -> io::Result<()> {
        self.slots.push(Seen::at(&self.path.join(slot_name(self.slots.len() as u32)))?);
        Ok(())
    }

    /// Forgets the last slot.
    pub(super) fn remove_slot(&mut self) {
        self.slots.pop();
    }

    /// Checks the directory and those of these slots that were recorded; the error names the first difference.
    pub(super) fn check(&self, slots: impl IntoIterator<Item = u32>) -> Result<(), Loss> {
        self.directory.check(&self.path).map_err(Loss::Directory)?;
        for slot in slots {
            let (Some(seen), name) = (self.slots.get(slot as usize), slot_name(slot)) else { continue };
            seen.check(&self.path.join(&name)).map_err(|source| Loss::Slot { slot, source })?;
        }
        Ok(())
    }

    /// Accepts a slot's current length, after the node itself has resized it.
    pub(super) fn note_resized(&mut self, slot: u32, bytes: u64) {
        self.slots[slot as usize].bytes = bytes;
    }
}

/// A file that the next process would not find intact.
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
    /// 0 for a directory.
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
        inventory.add_slot().unwrap();
        change(&data, &slot).unwrap();
        inventory.check(0..2).err().map(|loss| loss.to_string()).unwrap_or_default()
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
