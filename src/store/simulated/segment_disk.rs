//! The segment files on a machine's disk. A power cut may take whatever was not fsynced: any part of a file's end, or a
//! whole new file. It always takes the heads file.

use crate::backup::Name;
use crate::backup::segment::{CHUNK_HEAD_BYTES, chunks};
use crate::backup::store::{DiskSpace, Task};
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
    is_unreadable: bool,
}

/// A kind of damage to a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// A bit is flipped.
    Flip,
    /// The file is truncated at any offset.
    Truncate,
    /// The file is truncated at a chunk boundary.
    Shorten,
    /// It is deleted.
    Unlink,
    /// Reads of it fail.
    Spoil,
}

/// The `backups` directory.
#[derive(Clone, Debug, Default)]
pub struct SegmentDisk {
    files: BTreeMap<Name, File>,
    /// The heads file.
    pub heads: Vec<u8>,
    /// The size of the reserve.
    pub reserve_bytes: u64,
    /// The space for the segments and the reserve, if it is limited.
    size_bytes: Option<u64>,
}

impl SegmentDisk {
    /// Sets the disk's size, shrinking the reserve if necessary; `None` is unlimited.
    pub fn resize(&mut self, size_bytes: Option<u64>) {
        self.size_bytes = size_bytes;
        self.reserve_bytes = self.reserve_bytes.min(self.available_bytes());
    }

    /// With `is_full`, simulates other programs taking all free space. Otherwise makes the disk unlimited.
    pub fn fill(&mut self, is_full: bool) {
        self.resize(is_full.then(|| self.used_bytes() + self.reserve_bytes));
    }

    /// The current size of the reserve and the free space.
    #[must_use]
    pub fn space(&self) -> DiskSpace {
        DiskSpace {
            reserve_bytes: self.reserve_bytes,
            free_bytes: self.available_bytes() - self.reserve_bytes,
        }
    }

    fn used_bytes(&self) -> u64 {
        self.files.values().map(|file| file.bytes.len() as u64).sum()
    }

    fn available_bytes(&self) -> u64 {
        self.size_bytes.map_or(u64::MAX, |size| size.saturating_sub(self.used_bytes()))
    }

    /// Whether the file that a task continues was deleted or truncated.
    #[must_use]
    pub fn has_lost(&self, task: &Task) -> bool {
        match task {
            Task::Write { name, at, .. } => {
                self.files.get(name).map_or(0, |it| it.bytes.len()) < *at as usize
            }
            Task::Sync { name, .. } => !self.files.contains_key(name),
            Task::Remove(_) => false,
        }
    }

    /// Executes a write, fsync or deletion.
    pub fn execute(&mut self, task: &Task) -> Outcome {
        match task {
            _ if self.has_lost(task) => {}
            Task::Write { bytes, .. } if self.available_bytes() < bytes.len() as u64 => {
                return Outcome::NoRoom;
            }
            Task::Write { name, at, bytes, .. } => {
                let file = self.files.entry(*name).or_default();
                file.bytes.resize(*at as usize, 0);
                file.synced = file.synced.min(file.bytes.len());
                file.bytes.extend_from_slice(bytes);
                file.is_unreadable &= 0 < *at;
                self.resize(self.size_bytes);
            }
            Task::Sync { name, length, is_new, .. } => {
                if let Some(file) = self.files.get_mut(name) {
                    (file.synced, file.is_linked) = (
                        file.bytes.len().min(*length as usize + CHUNK_HEAD_BYTES),
                        file.is_linked || *is_new,
                    );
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
    /// The file is missing, unreadable or too short.
    pub fn read(&self, name: Name, at: usize, bytes: &mut [u8]) -> io::Result<()> {
        let file = self.files.get(&name).filter(|it| !it.is_unreadable).ok_or(io::ErrorKind::NotFound)?;
        bytes.copy_from_slice(file.bytes.get(at..at + bytes.len()).ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    /// The bytes of a file, to damage them.
    pub fn bytes_mut(&mut self, name: Name) -> Option<&mut Vec<u8>> {
        self.files.get_mut(&name).map(|file| &mut file.bytes)
    }

    /// Damages a file at this offset, which it must have.
    pub fn damage(&mut self, name: Name, at: usize, damage: Damage) {
        let Some(File { bytes, is_unreadable, .. }) = self.files.get_mut(&name) else { return };
        match damage {
            Damage::Flip => bytes[at] ^= 1,
            Damage::Truncate => bytes.truncate(at),
            Damage::Shorten => {
                bytes.truncate(chunks(name, 0, &bytes[..at]).last().map_or(0, |chunk| chunk.end))
            }
            Damage::Unlink => _ = self.files.remove(&name),
            Damage::Spoil => *is_unreadable = true,
        }
    }

    /// Applies random damage to a random segment, and sometimes also to the heads file, unless segments have no other copies.
    /// A sole copy that is truncated and has no heads file looks like the result of a power cut.
    pub fn rot(&mut self, has_other_copies: bool, rng: &mut Rng) {
        const KINDS: [Damage; 5] =
            [Damage::Flip, Damage::Truncate, Damage::Shorten, Damage::Unlink, Damage::Spoil];
        let file = self.list().nth(rng.index(self.files.len().max(1)));
        if let Some((name, length @ 1..)) = file {
            self.damage(name, rng.index(length), KINDS[rng.index(KINDS.len())]);
        }
        if rng.chance(200_000) && has_other_copies {
            self.heads.pop();
        }
    }

    /// Simulates a power cut. The heads file is lost, and data or new files that were not fsynced may be.
    pub fn lose_power(&mut self, rng: &mut Rng) {
        self.heads.clear();
        self.files.retain(|_, File { bytes, synced, is_linked, .. }| {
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
