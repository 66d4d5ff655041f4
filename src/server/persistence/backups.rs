//! The files of other masters' segments, in `backups/` of the data directory, and the threads that write, fsync and scrub them.
//! What is written and when is decided in [`violet_store::backup::store`].
//!
//! Invariant: a failed write or fsync is never reported to a master as done. A full disk is retried, a lost file is quarantined,
//! and any other error ends the process.

mod reserve;

use super::data::{DataError, open_file};
use super::disk::{DISK_STATUS, create, report};
use crate::data_plane::job::Runner;
use crate::logging::stderr;
use crate::spawn;
use crate::system::page_cache::open_uncached;
use crossbeam_utils::sync::{Parker, Unparker};
use reserve::Reserve;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use violet_base::metrics::times::Timer;
use violet_base::time::Instant;
use violet_core::node::Node;
use violet_store::backup::Name;
use violet_store::backup::store::{Lane, Task};
use violet_store::log::Outcome;

/// How long a thread sleeps unless it is woken.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// The most [`LOOK_EVERY`] intervals that a shutdown waits for the segments to be fsynced.
const LAST_LOOKS_MAX: usize = 1_000;
/// The disk's space is measured this often.
const MEASURE_EVERY: Duration = Duration::from_millis(50);
/// Direct I/O needs offsets, lengths and addresses that are multiples of this.
const BLOCK_BYTES: usize = 4 << 10;
/// See `BackupService::take_heads`.
const HEADS_FILE: &str = "heads";

/// The directory of the segments.
#[derive(Clone, Debug)]
pub(crate) struct SegmentFiles(PathBuf);

impl SegmentFiles {
    /// The segment files of a data directory.
    pub(crate) fn of(data: &Path) -> Self {
        Self(data.join("backups"))
    }

    /// Whether a node has created the directory, which has no files until another member writes.
    pub(crate) fn exist(&self) -> bool {
        self.0.is_dir()
    }

    /// Creates the directory, and tells the node of the files in it. Files with other names are left alone.
    pub(crate) fn load(&self, node: &Node, on_progress: &dyn Fn()) -> Result<(), DataError> {
        create(&self.0).map_err(|error| DataError::io(&self.0, error))?;
        self.load_existing(node, on_progress)
    }

    /// Like [`Self::load`], but does not create the directory.
    pub(crate) fn load_existing(&self, node: &Node, on_progress: &dyn Fn()) -> Result<(), DataError> {
        if self.0.symlink_metadata().is_err() {
            return Ok(());
        }
        let fail = |error| DataError::io(&self.0, error);
        for entry in fs::read_dir(&self.0).map_err(fail)? {
            let entry = entry.map_err(fail)?;
            let Some(name) = entry.file_name().to_str().and_then(Name::parse) else { continue };
            // A file that cannot be opened is quarantined like one that cannot be read.
            let file = open_file(&entry.path(), false, false)
                .inspect_err(|error| report(&entry.path(), &error.to_string()))
                .ok();
            let length = file.as_ref().and_then(|file| file.metadata().ok()).map_or(0, |it| it.len());
            let read = &mut |_, at, bytes: &mut [u8]| {
                file.as_ref().ok_or(ErrorKind::NotFound)?.read_exact_at(bytes, at as u64)
            };
            node.load_copy(name, length, read).map_err(|error| fail(io::Error::other(error)))?;
            on_progress();
        }
        node.backups.load_heads(&fs::read(self.0.join(HEADS_FILE)).unwrap_or_default());
        Ok(())
    }

    /// Creates the directory again if it was deleted, but not the data directory.
    fn recreate(&self) -> io::Result<()> {
        if !self.exist() && self.0.parent().is_some_and(Path::is_dir) { create(&self.0) } else { Ok(()) }
    }

    /// Writes the heads file. It only adds evidence of damage, so it is not fsynced, and an error is ignored.
    fn save_heads(&self, node: &Node) {
        if let Some(bytes) = node.backups.take_heads() {
            let _ =
                open_file(&self.0.join(HEADS_FILE), true, true).and_then(|file| file.write_all_at(&bytes, 0));
        }
    }

    /// Reads from the device, or from the page cache if the filesystem has no direct I/O.
    fn read_uncached(&self, name: Name, at: usize, bytes: &mut [u8]) -> io::Result<()> {
        let skip = at % BLOCK_BYTES;
        let length = (skip + bytes.len()).next_multiple_of(BLOCK_BYTES);
        let mut buffer = vec![0; length + BLOCK_BYTES];
        let start = buffer.as_ptr().align_offset(BLOCK_BYTES);
        let blocks = &mut buffer[start..][..length];
        let file = open_uncached(&self.0.join(name.to_string()));
        match file.and_then(|file| file.read_at(blocks, (at - skip) as u64)) {
            Ok(count) => {
                bytes.copy_from_slice(
                    blocks[..count].get(skip..skip + bytes.len()).ok_or(ErrorKind::UnexpectedEof)?,
                );
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::InvalidInput => self.read(name, at, bytes),
            Err(error) => Err(classify(error)),
        }
    }

    pub(crate) fn read(&self, name: Name, at: usize, bytes: &mut [u8]) -> io::Result<()> {
        open_file(&self.0.join(name.to_string()), false, false)
            .map_err(classify)?
            .read_exact_at(bytes, at as u64)
    }

    /// Files are opened for each task, so that any number of masters takes no descriptors.
    fn run(&self, task: &Task) -> io::Result<()> {
        let (Task::Write { name, .. } | Task::Sync { name, .. } | Task::Remove(name)) = task;
        let path = self.0.join(name.to_string());
        match task {
            Task::Write { at: 0, bytes, .. } => {
                // A new file gets other blocks than a damaged one.
                remove(&path)?;
                self.recreate()?;
                open_file(&path, true, true)?.write_all_at(bytes, 0)
            }
            Task::Write { at, bytes, .. } => {
                let mut file = open_file(&path, true, false)?;
                if file.seek(SeekFrom::End(0))? < u64::from(*at) {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
                file.write_all_at(bytes, (*at).into())
            }
            Task::Sync { is_new, .. } => {
                open_file(&path, true, false)?.sync_data()?;
                if *is_new { File::open(&self.0)?.sync_all() } else { Ok(()) }
            }
            Task::Remove(_) => remove(&path),
        }
    }

    fn fail(&self, why: &str) -> ! {
        report(&self.0, why);
        stderr::finish();
        std::process::exit(DISK_STATUS);
    }
}

/// The running threads.
#[derive(Debug)]
pub(crate) struct BackupThreads {
    node: Arc<Node>,
    files: SegmentFiles,
    is_stopping: Arc<AtomicBool>,
    threads: Vec<(Unparker, JoinHandle<()>)>,
}

impl BackupThreads {
    /// Starts the writer, which sleeps on `parker`, and the threads that fsync and scrub.
    pub(crate) fn start(
        node: &Arc<Node>,
        files: SegmentFiles,
        parker: Parker,
        runners: Vec<Runner>,
    ) -> io::Result<Self> {
        let mut all =
            Self { node: Arc::clone(node), files, is_stopping: Arc::default(), threads: Vec::new() };
        if let Some(clock) = runners.first().map(|runner| runner.clock) {
            all.spawn("v-backup-scrub", Parker::new(), move |node, files| {
                let read = &mut |name, at, bytes: &mut [u8]| files.read_uncached(name, at, bytes);
                node.backups.scrub_segments(clock.now(), read).since(clock.now())
            })?;
        }
        let syncer = Parker::new();
        let waker = syncer.unparker().clone();
        let lanes = [(Lane::Write, "v-backup-write", parker), (Lane::Sync, "v-backup-sync", syncer)];
        for ((lane, name, parker), runner) in lanes.into_iter().zip(runners) {
            let mut worker = Worker { lane, runner, syncer: waker.clone(), housekeeping_due: Instant::ZERO };
            all.spawn(name, parker, move |node, files| worker.step(node, files))?;
        }
        Ok(all)
    }

    /// Starts a thread that repeats a step, and sleeps for as long as that returns.
    fn spawn(
        &mut self,
        name: &str,
        parker: Parker,
        mut step: impl FnMut(&Node, &SegmentFiles) -> Duration + Send + 'static,
    ) -> io::Result<()> {
        let (node, files, is_stopping) =
            (Arc::clone(&self.node), self.files.clone(), Arc::clone(&self.is_stopping));
        let unparker = parker.unparker().clone();
        let run = move || {
            while !is_stopping.load(Ordering::Acquire) {
                let pause = step(&node, &files);
                if !pause.is_zero() {
                    parker.park_timeout(pause);
                }
            }
            Ok(())
        };
        self.threads.push((unparker, spawn(name.into(), run)?));
        Ok(())
    }

    /// Returns once all segments are fsynced; exits the process if they cannot be.
    pub(crate) fn stop(self) {
        let is_flushed = (0..LAST_LOOKS_MAX).any(|_| {
            self.node.backups.flush_backups() || {
                std::thread::sleep(LOOK_EVERY);
                false
            }
        });
        if !is_flushed {
            self.files.fail(
                "timed out flushing the segments at shutdown; their latest writes are not on this disk. Check it",
            );
        }
        self.is_stopping.store(true, Ordering::Release);
        for (unparker, thread) in self.threads {
            unparker.unpark();
            crate::join(thread);
        }
        self.files.save_heads(&self.node);
    }
}

/// The state of the thread that writes segments, or of the one that fsyncs them.
struct Worker {
    lane: Lane,
    runner: Runner,
    syncer: Unparker,
    /// When the writer next measures the disk, or the other thread saves the heads file.
    housekeeping_due: Instant,
}

impl Worker {
    /// Does one task, and returns how long to sleep.
    fn step(&mut self, node: &Node, files: &SegmentFiles) -> Duration {
        let clock = self.runner.clock;
        let now = clock.now();
        match self.lane {
            _ if now < self.housekeeping_due => {}
            Lane::Write => {
                if files.recreate().is_ok() {
                    Reserve::of(&files.0).adjust(node);
                }
                self.housekeeping_due = clock.now() + MEASURE_EVERY;
            }
            Lane::Sync => {
                files.save_heads(node);
                self.housekeeping_due = clock.now() + LOOK_EVERY;
            }
        }
        let task = node.backups.next_backup_task(now, self.lane);
        if let Some(task) = &task {
            let began = clock.now();
            let outcome = execute(node, files, task);
            if matches!(task, Task::Sync { .. }) {
                self.runner.outbox.record(Timer::Fsync, clock.now().since(began));
            }
            node.backups.on_backup_task(clock.now(), task, outcome, &mut self.runner.outbox);
            self.runner.flush();
        }
        if self.lane == Lane::Write && node.backups.is_backup_sync_due(clock.now()) {
            self.syncer.unpark();
        }
        if task.is_some() { Duration::ZERO } else { LOOK_EVERY }
    }
}

fn execute(node: &Node, files: &SegmentFiles, task: &Task) -> Outcome {
    use ErrorKind::{NotFound, PermissionDenied, QuotaExceeded, StorageFull, UnexpectedEof};
    while let Err(error) = files.run(task) {
        match (error.kind(), task) {
            (StorageFull | QuotaExceeded, Task::Write { bytes, .. }) => {
                if !Reserve::of(&files.0).release(bytes.len()) {
                    return Outcome::NoRoom;
                }
            }
            (
                NotFound | PermissionDenied | UnexpectedEof,
                Task::Write { at: 1.., .. } | Task::Sync { .. },
            ) => {
                node.backups.on_backup_file_lost(task);
                break;
            }
            _ => files.fail(&format!(
                "{error}; exiting because other members' segments may not be on disk. Check the disk"
            )),
        }
    }
    Outcome::Done
}

/// Keeps a lack of descriptors or memory from counting as damage; see [`ReadCopy`](violet_store::backup::ReadCopy).
fn classify(error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::EINTR) => ErrorKind::ResourceBusy.into(),
        _ => error,
    }
}

fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
        .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
