//! The segment files on a machine's disk. A power cut may take whatever was not fsynced: any part of a file's end, or a
//! whole new file.

use crate::backup::Name;
use crate::backup::store::Task;
use crate::log::{Outcome, PAGE_BYTES};
use std::collections::BTreeMap;
use std::io;
use violet_link::Rng;

#[derive(Clone, Debug, Default)]
struct File {
    bytes: Vec<u8>,
    synced: usize,
    /// Its directory entry is fsynced.
    is_linked: bool,
}

/// The `backups` directory.
#[derive(Clone, Debug, Default)]
pub struct SegmentDisk {
    files: BTreeMap<Name, File>,
    /// Writes fail.
    pub is_full: bool,
}

impl SegmentDisk {
    /// Does a task.
    pub fn obey(&mut self, task: &Task) -> Outcome {
        match task {
            Task::Write { .. } if self.is_full => return Outcome::NoRoom,
            Task::Write { name, at, bytes, .. } => {
                let file = self.files.entry(*name).or_default();
                file.bytes.resize(*at as usize, 0);
                file.synced = file.synced.min(file.bytes.len());
                file.bytes.extend_from_slice(bytes);
            }
            Task::Sync { name, length, is_new, .. } => {
                if let Some(file) = self.files.get_mut(name) {
                    (file.synced, file.is_linked) =
                        (file.bytes.len().min(*length as usize), file.is_linked || *is_new);
                }
            }
            Task::Remove(name) => _ = self.files.remove(name),
        }
        Outcome::Done
    }

    /// The files and their lengths.
    pub fn list(&self) -> impl Iterator<Item = (Name, usize)> {
        self.files.iter().map(|(name, file)| (*name, file.bytes.len()))
    }

    /// The contents of the files.
    pub fn contents(&self) -> impl Iterator<Item = &[u8]> {
        self.files.values().map(|file| &file.bytes[..])
    }

    /// Reads from an offset of a file.
    ///
    /// # Errors
    /// The file is missing or too short.
    pub fn read(&self, name: Name, at: usize, bytes: &mut [u8]) -> io::Result<()> {
        let file = self.files.get(&name).ok_or(io::ErrorKind::NotFound)?;
        bytes.copy_from_slice(file.bytes.get(at..at + bytes.len()).ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    /// The bytes of a file, to damage them.
    pub fn bytes_mut(&mut self, name: Name) -> Option<&mut Vec<u8>> {
        self.files.get_mut(&name).map(|file| &mut file.bytes)
    }

    /// Flips a bit of some file, or cuts off some of its end.
    pub fn rot(&mut self, rng: &mut Rng) {
        let index = rng.index(self.files.len().max(1));
        let Some(File { bytes, .. }) = self.files.values_mut().nth(index).filter(|it| !it.bytes.is_empty())
        else {
            return;
        };
        match rng.index(bytes.len()) {
            // Odd, because a cut between two chunks looks like a clean end, and is noticed only beside another copy.
            at if rng.chance(300_000) => bytes.truncate(bytes.len().saturating_sub(at | 1)),
            at => bytes[at] ^= 1,
        }
    }

    /// See the module's text.
    pub fn lose_power(&mut self, rng: &mut Rng) {
        self.files.retain(|_, File { bytes, synced, is_linked }| {
            let mut some = |bytes: &[u8]| {
                (*synced).min(bytes.len()) + rng.index(bytes.len().saturating_sub(*synced) + 1)
            };
            bytes.truncate(some(bytes).max(some(bytes)));
            let hole = some(bytes);
            if rng.chance(300_000) {
                bytes.iter_mut().skip(hole).take(PAGE_BYTES).for_each(|byte| *byte = 0);
            }
            *synced = bytes.len();
            std::mem::replace(is_linked, true) || rng.chance(500_000)
        });
    }
}
