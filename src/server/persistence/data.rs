//! Read access to a data directory: advisory locks, an LRU cache of open slot files, and read-ahead.
//!
//! Invariant: one process at a time uses a directory, and its slots are numbered without gaps.

pub use super::disk::NewLog;
use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use violet_store::log::{Damage, MISSING_MAX, PAGE_BYTES, SEGMENT_BYTES, Slots, slot_name};

/// Only the node's user may read values.
const FILE_MODE: u32 = 0o600;

/// Most open slots: file descriptors are limited, and a log may have thousands of slots.
const OPEN_MAX: usize = 8;

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum DataError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("{0}: not a directory")]
    NotADirectory(PathBuf),
    #[error("{0} already exists")]
    AlreadyExists(PathBuf),
    #[error("{path}: lock cannot be opened: {source}")]
    LockFile { path: PathBuf, source: io::Error },
    #[error("{path} belongs to the running process {owner}")]
    Locked { path: PathBuf, owner: String },
    #[error("{0} belongs to a running process, whose lock was removed")]
    LockRemoved(PathBuf),
    #[error("{path}: {} is missing", slot_name(*.slot))]
    MissingSlot { path: PathBuf, slot: u32 },
    #[error("{path}: {source}")]
    Damaged { path: PathBuf, source: Damage },
    #[error("{0}: the disk is full")]
    DiskFull(PathBuf),
}

impl DataError {
    /// See [`Damage::is_repairable`].
    #[must_use]
    pub fn is_repairable(&self) -> bool {
        matches!(self, Self::MissingSlot { .. })
            || matches!(self, Self::Damaged { source, .. } if source.is_repairable())
    }

    /// The sentence to append if the error keeps a node from starting; empty unless data is lost.
    pub(crate) fn remedy(&self) -> &'static str {
        if self.is_repairable() || matches!(self, Self::Damaged { source: Damage::Unrepaired, .. }) {
            ". Restore a backup, or keep what is readable with `violet log DIR --accept-loss NEW_DIR`"
        } else {
            ""
        }
    }

    /// Adds the path to an I/O error.
    pub(crate) fn io(path: &Path, source: io::Error) -> Self {
        Self::Io { path: path.to_owned(), source }
    }
}

/// The slot files of a data directory.
#[derive(Debug)]
pub struct Files {
    directory: PathBuf,
    may_write: bool,
    count: u32,
    /// Most recently used first.
    open: VecDeque<(u32, File)>,
    /// Whether to read the next slot in the background, which takes the memory of one more slot.
    pub(crate) reads_ahead: bool,
    /// The slot that is being read ahead, and the thread that reads it. `spare` is the buffer for the next read-ahead.
    next: Option<(u32, JoinHandle<io::Result<Vec<u8>>>)>,
    spare: Vec<u8>,
    /// The locks of a directory opened read-only.
    _locks: Vec<File>,
}

/// Whether a node has ever kept its data in this directory. A copy may lack the lock, and a log to which nothing was written
/// has no slots.
#[must_use]
pub fn has_log(directory: &Path) -> bool {
    let names = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    names.into_iter().any(|path| path.ends_with("lock") || path.extension().is_some_and(|it| it == "slot"))
}

/// Whether a node with `backups` has used this directory.
#[must_use]
pub fn has_backups(directory: &Path) -> bool {
    super::backups::SegmentFiles::of(directory).exist()
}

/// Opens a directory read-only.
///
/// # Errors
/// [`DataError`] if it is locked, unreadable or lacks a slot.
pub fn files(directory: &Path) -> Result<Files, DataError> {
    Ok(Files { _locks: locks(directory)?, ..Files::open(directory, false)? })
}

/// Opens a directory read-only, even if slots are missing or unreadable.
///
/// # Errors
/// [`DataError`] if it is locked or unreadable, or lacks more than [`MISSING_MAX`] slots.
pub fn damaged_files(directory: &Path) -> Result<Files, DataError> {
    Ok(Files { _locks: locks(directory)?, ..Files::list(directory, false, MISSING_MAX)? })
}

/// Opens a directory read-only for [`PersistedState::peek`](violet_core::node::metadata::persisted_state::PersistedState::peek).
pub(crate) fn files_to_peek(directory: &Path) -> Result<Files, DataError> {
    files(directory).or_else(|_| damaged_files(directory))
}

/// Opens a directory read-only, even while a node writes to it. A read may then fail.
pub(crate) fn unlocked_files(directory: &Path) -> Result<Files, DataError> {
    Files::open(directory, false)
}

/// Like [`unlocked_files`], but tolerates missing or unreadable slots.
pub(crate) fn unlocked_damaged_files(directory: &Path) -> Result<Files, DataError> {
    Files::list(directory, false, MISSING_MAX)
}

/// Whether a running process has the directory.
pub(crate) fn is_in_use(directory: &Path) -> bool {
    matches!(locks(directory), Err(DataError::Locked { .. } | DataError::LockRemoved(_)))
}

fn locks(directory: &Path) -> Result<Vec<File>, DataError> {
    let mut lock = open_file(&directory.join("lock"), false, false).ok();
    lock.as_mut().map_or(Ok(()), |lock| take(lock, directory))?;
    Ok(lock.into_iter().chain([lock_directory(directory)?]).collect())
}

/// Takes the lock of a directory for as long as the file is open.
pub(crate) fn take(lock: &mut File, directory: &Path) -> Result<(), DataError> {
    match lock.try_lock() {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => {
            let mut owner = String::new();
            // The owner's PID is only for the message.
            let _ = lock.read_to_string(&mut owner);
            Err(DataError::Locked { path: directory.to_owned(), owner: owner.trim().to_owned() })
        }
        Err(TryLockError::Error(error)) => Err(DataError::io(directory, error)),
    }
}

/// Locks the directory itself while the file is open, in case a running process's lock file was deleted.
pub(crate) fn lock_directory(directory: &Path) -> Result<File, DataError> {
    let itself = File::open(directory).map_err(|error| DataError::io(directory, error))?;
    match itself.try_lock() {
        Err(TryLockError::WouldBlock) => Err(DataError::LockRemoved(directory.to_owned())),
        // Some file systems lock only what can be written.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(itself),
    }
}

impl Files {
    pub(crate) fn open(directory: &Path, may_write: bool) -> Result<Self, DataError> {
        let mut files = Self::list(directory, may_write, 0)?;
        files.skip_unfinished().map_err(|source| DataError::Damaged {
            path: directory.to_owned(),
            source: Damage::Unreadable { slot: files.count.saturating_sub(1), source },
        })?;
        Ok(files)
    }

    fn list(directory: &Path, may_write: bool, missing_max: u32) -> Result<Self, DataError> {
        let entries = fs::read_dir(directory).map_err(|error| DataError::io(directory, error))?.flatten();
        let count = entries.filter_map(|entry| slot_of(&entry.path())).max().map_or(0, |last| last + 1);
        let mut missing = (0..count).filter(|slot| !directory.join(slot_name(*slot)).exists()).peekable();
        if let Some(&slot) = missing.peek()
            && missing.nth(missing_max as usize).is_some()
        {
            return Err(DataError::MissingSlot { path: directory.to_owned(), slot });
        }
        Ok(Self {
            directory: directory.to_owned(),
            may_write,
            count,
            open: VecDeque::new(),
            reads_ahead: false,
            next: None,
            spare: Vec::new(),
            _locks: Vec::new(),
        })
    }

    /// Ignores a last slot whose creation was interrupted; it will be created again.
    fn skip_unfinished(&mut self) -> io::Result<()> {
        let Some(last) = self.count.checked_sub(1) else { return Ok(()) };
        let file = self.get(last)?;
        let is_short = file.metadata()?.len() < SEGMENT_BYTES as u64;
        let mut page = Vec::new();
        read_at_most(file, PAGE_BYTES, &mut page)?;
        if is_short && page.iter().all(|byte| *byte == 0) {
            self.open.clear();
            self.count = last;
        }
        Ok(())
    }

    /// Whether [`Files::get`] has the slot's file open already.
    pub(crate) fn is_open(&self, slot: u32) -> bool {
        self.open.iter().any(|(open, _)| *open == slot)
    }

    /// The file of a slot.
    pub(crate) fn get(&mut self, slot: u32) -> io::Result<&File> {
        let place = self.open.iter().position(|(other, _)| *other == slot);
        let used = match place.and_then(|place| self.open.remove(place)) {
            Some(used) => used,
            None => (slot, open_file(&self.directory.join(slot_name(slot)), self.may_write, false)?),
        };
        self.open.truncate(OPEN_MAX - 1);
        self.open.push_front(used);
        Ok(&self.open[0].1)
    }

    /// Closes the last slot, which was deleted.
    pub(crate) fn remove(&mut self) {
        self.count -= 1;
        self.close(self.count);
    }

    /// Closes a slot whose file is about to be replaced.
    pub(crate) fn close(&mut self, slot: u32) {
        self.open.retain(|(open, _)| *open != slot);
    }

    /// Adds a newly created slot.
    pub(crate) fn add(&mut self, slot: u32, file: File) {
        self.open.truncate(OPEN_MAX - 1);
        self.open.push_front((slot, file));
        self.count = self.count.max(slot + 1);
    }
}

impl Slots for Files {
    fn count(&self) -> u32 {
        self.count
    }

    fn read(&mut self, slot: u32, bytes: usize, read: &mut Vec<u8>) -> io::Result<()> {
        match self.next.take_if(|(next, _)| *next == slot && bytes == SEGMENT_BYTES) {
            Some((_, thread)) => thread.join().expect("reading does not panic").map(|next| {
                self.spare = std::mem::replace(read, next);
            }),
            None => self.get(slot).and_then(|file| read_at_most(file, bytes, read)),
        }
    }

    fn read_page(&mut self, slot: u32, at: usize, page: &mut [u8]) -> bool {
        self.get(slot).and_then(|file| file.read_exact_at(page, at as u64)).is_ok()
    }

    fn prepare(&mut self, slot: u32) {
        if !self.reads_ahead {
            return;
        }
        // If no descriptor or thread is available, the slot is read on demand instead.
        let Ok(file) = self.get(slot).and_then(File::try_clone) else { return };
        let mut read = std::mem::take(&mut self.spare);
        let thread = std::thread::Builder::new()
            .spawn(move || read_at_most(&file, SEGMENT_BYTES, &mut read).map(|()| read));
        self.next = thread.ok().map(|thread| (slot, thread));
    }
}

/// The slot whose exact name a file has; `0001 (copy).slot` has none.
fn slot_of(path: &Path) -> Option<u32> {
    let slot = path.file_stem()?.to_str()?.parse::<u32>().ok()?.checked_sub(1)?;
    path.ends_with(slot_name(slot)).then_some(slot)
}

pub(crate) fn open_file(path: &Path, may_write: bool, may_create: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(may_write).create(may_create).truncate(false).mode(FILE_MODE).open(path)
}

fn read_at_most(file: &File, bytes: usize, read: &mut Vec<u8>) -> io::Result<()> {
    read.resize(bytes, 0);
    let mut at = 0;
    while at < bytes {
        match file.read_at(&mut read[at..], at as u64) {
            Ok(0) => break,
            Ok(count) => at += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    read.truncate(at);
    Ok(())
}
