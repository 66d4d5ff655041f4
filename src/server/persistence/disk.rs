//! The log's I/O thread, with group commit to preallocated files. Invariant: a failed write or fsync is never
//! reported as done.
//!
//! Every slot is a preallocated file, so that a write needs no directory fsync and, except on copy-on-write filesystems,
//! no new space. While writes fail for lack of space, or the directory is moved away, the node is read-only:
//! its memory may hold the only copy of the data. The process exits if the directory itself is deleted, and after any other
//! I/O error, which leaves the state of the disk unknown. What is written and when is decided in [`violet_store::log`].
//!
//! `O_DIRECT` is not used, because this thread would wait for every write.
//!
//! A read-only node serves reads of the partitions in which it has skipped no write, and confirms no handoff.

mod inventory;
mod progress;
mod repair;
mod replay_threads;
mod scrub;
mod zero_ahead;

pub(crate) use repair::{plan_repair, repair};

use super::backups::SegmentFiles;
use super::data::{DataError, Files, lock_directory, open_file, take};
use super::readers::OpenSlots;
use crate::data_plane::job::Runner;
use crate::logging::stderr;
use crate::persistence::progress::ReportingSlots;
use crate::spawn;
use crate::system::clock::Clock;
use crate::system::page_cache;
use crossbeam_utils::sync::{Parker, Unparker};
use inventory::{Inventory, Loss};
use progress::ProgressLines;
use replay_threads::ReplayThreads;
use rustix::fs::{Access, FallocateFlags, access, fallocate};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use violet_base::config::Config;
use violet_base::metrics::Sheet;
use violet_base::metrics::times::Timer;
use violet_base::time::{Duration, Instant};
use violet_cli_support::text::shown;
use violet_core::node::Node;
use violet_core::node::disk::{DiskPlane, Restored, Start};
use violet_core::node::metadata::persisted_state::PersistedState;
use violet_store::log::{
    Damage, Entry, Log, Outcome, SEGMENT_BYTES, Slots, Superseded, Task, Times, Writer, slot_name,
};
use zero_ahead::ZeroAhead;

/// How long entries are batched before a write, normally and under load. Under load they are written while still in
/// the CPU cache.
const WRITE_EVERY: Duration = Duration::from_millis(10);
const WRITE_SOON: Duration = Duration::from_millis(1);
const MANY_BYTES: usize = 64 * 1024;
/// Writeback starts whenever this much of a slot is complete, which leaves little for the fsync to wait for.
const WRITEBACK_BYTES: usize = 1 << 20;
/// Buffer size of a log that is written without a node.
const LOG_BYTES: usize = 32 << 20;
/// Longest wait for the disk when the node ends.
const LAST_WRITES_MAX: Duration = Duration::from_secs(10);
/// The longest time that a shutdown spends repairing damaged slots, before its last writes.
const LAST_REPAIR_MAX: Duration = Duration::from_secs(5);
/// How often the files are looked up by path.
const CHECK_FILES_EVERY: Duration = Duration::from_secs(1);
/// The exit status after a disk failure.
pub(crate) const DISK_STATUS: i32 = 5;
/// Only the node's user may read values.
const DIRECTORY_MODE: u32 = 0o700;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// A data directory that belongs to this process.
#[derive(Debug)]
struct Directory {
    path: PathBuf,
    files: Files,
    inventory: Inventory,
    /// The slot files, shared with other threads.
    open_slots: Arc<OpenSlots>,
    /// Set in sync mode.
    zero_ahead: Option<ZeroAhead>,
    /// The directory and its lock file; each holds a lock while it is open.
    itself: File,
    _lock: File,
}

impl Directory {
    fn open(path: &Path) -> Result<Self, DataError> {
        let fail = |error| DataError::io(path, error);
        create(path).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => DataError::NotADirectory(path.to_owned()),
            _ => fail(error),
        })?;
        access(path, Access::WRITE_OK).map_err(|error| fail(error.into()))?;
        let mut lock = open_file(&path.join("lock"), true, true)
            .map_err(|source| DataError::LockFile { path: path.to_owned(), source })?;
        take(&mut lock, path)?;
        let itself = lock_directory(path)?;
        // The PID is only for messages, and a full disk may have no space for it.
        let _ = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
        let (files, inventory) = (Files::open(path, true)?, Inventory::new(path).map_err(fail)?);
        Ok(Self {
            path: path.to_owned(),
            files,
            inventory,
            open_slots: OpenSlots::new(path),
            zero_ahead: None,
            itself,
            _lock: lock,
        })
    }

    /// Does a task. A full disk is an outcome, not an error, wherever the task can be retried.
    fn execute(&mut self, task: &Task, may_retry_fsync: bool) -> io::Result<Outcome> {
        let may_retry = match task {
            Task::Make { .. } | Task::Write { .. } => true,
            Task::Sync { .. } => may_retry_fsync,
            Task::Remove { .. } => false,
        };
        match self.run(task) {
            Ok(()) => Ok(Outcome::Done),
            Err(error) if may_retry && is_full(&error) => Ok(Outcome::NoRoom),
            Err(error) => Err(error),
        }
    }

    fn run(&mut self, task: &Task) -> io::Result<()> {
        match task {
            Task::Make { slot } => self.make(*slot),
            Task::Write { slot, at, bytes } => {
                if *at == 0
                    && (self.is_lost(*slot)
                        || self.files.get(*slot)?.metadata()?.len() < SEGMENT_BYTES as u64)
                {
                    // The slot was deleted or truncated while it was free.
                    self.make(*slot)?;
                }
                if self.is_out_of_reach(*slot) {
                    return Ok(());
                }
                let file = self.files.get(*slot)?;
                if let Some(zeros) = &mut self.zero_ahead {
                    zeros.prepare(file, *slot, *at..at + bytes.len())?;
                }
                file.write_all_at(bytes, *at as u64)?;
                let [from, to] = [*at, at + bytes.len()].map(|offset| offset - offset % WRITEBACK_BYTES);
                if from < to {
                    page_cache::start_writeback(file, from, to - from);
                }
                Ok(())
            }
            Task::Sync { slot } if self.is_out_of_reach(*slot) => Ok(()),
            Task::Sync { slot } => self.files.get(*slot)?.sync_data(),
            Task::Remove { slot } => {
                match fs::remove_file(self.path.join(slot_name(*slot))) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    removed => removed?,
                }
                self.files.remove();
                self.inventory.remove_slot();
                self.open_slots.close(*slot);
                // Otherwise a power cut could keep this slot and lose the one before it.
                self.itself.sync_all()
            }
        }
    }

    fn is_lost(&self, slot: u32) -> bool {
        self.inventory.check([slot]).is_ok_and(|changes| !changes.is_empty())
    }

    /// Whether a slot's file is gone and closed. The tasks that end its segment are skipped, as if they had gone to the
    /// unlinked file: opening by path must not reach a file that has taken its place.
    fn is_out_of_reach(&self, slot: u32) -> bool {
        !self.files.is_open(slot) && self.is_lost(slot)
    }

    /// Records the existing slots in the inventory, and allocates the holes that a sparse copy has.
    fn adopt_slots(&mut self, on_progress: &dyn Fn()) -> io::Result<()> {
        for slot in 0..self.files.count() {
            let file = self.files.get(slot)?;
            if file.metadata()?.blocks() * BLOCK_BYTES < SEGMENT_BYTES as u64 {
                match fallocate(file, FallocateFlags::empty(), 0, SEGMENT_BYTES as u64) {
                    // Without preallocation a later write may find the disk full; it is retried then.
                    Ok(())
                    | Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::NOSPC | Errno::DQUOT | Errno::INTR) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            self.inventory.record(slot)?;
            on_progress();
        }
        Ok(())
    }

    /// Creates the next slot, or recreates a free one.
    fn make(&mut self, slot: u32) -> io::Result<()> {
        self.files.close(slot);
        self.open_slots.close(slot);
        let path = self.path.join(slot_name(slot));
        let file = open_file(&path, true, true)?;
        let made = preallocate(&file).and_then(|()| File::open(&self.path)?.sync_all());
        if made.is_err() && slot == self.files.count() {
            // A partial slot only wastes space; the next process would ignore it.
            let _ = fs::remove_file(&path);
            return made;
        }
        self.files.add(slot, file);
        self.zero_ahead.iter_mut().for_each(|zeros| zeros.note_created(slot));
        self.inventory.record(slot).and(made)
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Creates a directory durably.
pub(crate) fn create(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|directory| !directory.exists()).collect();
    fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Makes a directory's entry durable by fsyncing its parent.
fn sync_parent(directory: &Path) -> io::Result<()> {
    let parent = directory.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Preallocates a zeroed slot.
fn preallocate(file: &File) -> io::Result<()> {
    file.set_len(0)?;
    fallocate(file, FallocateFlags::empty(), 0, SEGMENT_BYTES as u64)
        .or_else(|error| allocate_by_writing(file, error))?;
    file.sync_all()
}

/// Fills a slot with zeros, unless `fallocate` has failed because of the disk.
fn allocate_by_writing(file: &File, error: Errno) -> io::Result<()> {
    const PIECE_BYTES: usize = 256 << 10;
    // Some filesystems allocate space only on write. An interrupted call is not retried, because tmpfs undoes its progress,
    // so the profiler's timer could starve it.
    if !matches!(error, Errno::OPNOTSUPP | Errno::NOSYS | Errno::INTR) {
        return Err(error.into());
    }
    (0..SEGMENT_BYTES as u64).step_by(PIECE_BYTES).try_for_each(|at| file.write_all_at(&[0; PIECE_BYTES], at))
}

/// A log that is written without a node.
#[derive(Debug)]
pub struct NewLog {
    /// Renamed to `path` when complete, because a partial log looks valid.
    directory: Directory,
    path: PathBuf,
    log: Log,
    writer: Writer,
    now: Instant,
}

impl NewLog {
    /// Creates an empty log with this ID and latest version time, in a directory that must not exist.
    ///
    /// # Errors
    /// [`DataError`] if the directory cannot be written.
    pub fn create(path: &Path, (id, latest): (u64, u64)) -> Result<Self, DataError> {
        // This strips a trailing slash.
        let path: PathBuf = path.components().collect();
        let mut unfinished = path.clone().into_os_string();
        unfinished.push(".unfinished");
        let unfinished = PathBuf::from(unfinished);
        if let Some(known) = [&path, &unfinished].into_iter().find(|path| path.exists()) {
            return Err(DataError::AlreadyExists(known.clone()));
        }
        let (directory, now) = (Directory::open(&unfinished)?, Instant::from_nanos(latest));
        let log = Log::new(LOG_BYTES, 0);
        let times = Times { flush_after: Duration::ZERO, keep_for: Duration::ZERO };
        let writer = Writer::begin(&log, (id, 0), now, times);
        log.note_time(latest);
        Ok(Self { directory, path, log, writer, now })
    }

    /// Appends an entry.
    ///
    /// # Errors
    /// [`DataError`] if the directory cannot be written.
    pub fn append(&mut self, entry: &Entry<'_>) -> Result<(), DataError> {
        self.log.append(entry);
        if self.log.is_crowded() { self.write() } else { Ok(()) }
    }

    /// Everything up to this time was wiped.
    pub fn note_wiped(&self, time: u64) {
        self.log.note_wiped(time);
    }

    /// Fsyncs the log and renames it into place.
    ///
    /// # Errors
    /// [`DataError`] if the directory cannot be written.
    pub fn finish(mut self) -> Result<(), DataError> {
        self.writer.close();
        while !(self.writer.is_ready()
            && self.writer.is_settled()
            && self.log.end() <= self.log.durable_offset())
        {
            self.write()?;
        }
        let named = fs::rename(&self.directory.path, &self.path).and_then(|()| sync_parent(&self.path));
        named.map_err(|error| DataError::io(&self.path, error))
    }

    fn write(&mut self) -> Result<(), DataError> {
        while let Some(task) = self.writer.next_task(self.now, &self.log) {
            let outcome = self
                .directory
                .execute(&task, false)
                .map_err(|error| DataError::io(&self.directory.path, error))?;
            if outcome == Outcome::NoRoom {
                return Err(DataError::DiskFull(self.directory.path.clone()));
            }
            self.writer.on_done(self.now, &self.log, outcome);
        }
        Ok(())
    }
}

/// The disk's thread.
#[derive(Debug)]
pub(crate) struct Disk {
    thread: JoinHandle<()>,
    /// Delivers the thread's [`Runner`]. The thread ends when this is dropped.
    runners: flume::Sender<Runner>,
    waker: Unparker,
    pub(crate) open_slots: Arc<OpenSlots>,
    /// The scrub ends when this is dropped.
    scrub: Option<flume::Sender<()>>,
}

/// How a directory is opened.
#[derive(Clone, Copy)]
pub(crate) struct Opening<'a> {
    pub(crate) config: &'a Config,
    /// The ID of a log that does not exist yet.
    pub(crate) seed: u64,
    pub(crate) superseded: &'a Superseded,
    /// Whether a node with this state may start from a salvaged log.
    pub(crate) may_heal: &'a dyn Fn(&PersistedState) -> bool,
}

impl Opening<'_> {
    /// Replays the slots into the node, and writes nothing.
    pub(crate) fn replay(
        self,
        (path, slots): (&Path, &mut dyn Slots),
        node: &Arc<Node>,
        log: &Arc<Log>,
        clock: Clock,
        on_progress: &dyn Fn(),
    ) -> Result<DiskPlane, DataError> {
        let Self { config, seed, superseded, may_heal } = self;
        let threads = ReplayThreads::start(crate::cores());
        let mut lines = ProgressLines::new(clock.now());
        let on_window = &mut |progress| {
            lines.line(clock.now(), progress).into_iter().for_each(stderr::write);
            on_progress();
        };
        let begin = Start {
            id: seed,
            now: clock.now(),
            flush_after: Duration::from_millis(config.flush_ms),
            executor: &threads,
            superseded,
            on_progress: on_window,
        };
        let slots = &mut ReportingSlots { slots, on_read: on_progress };
        let opened = DiskPlane::open(Arc::clone(node), Arc::clone(log), slots, begin);
        drop(threads);
        let plane = opened.map_err(|source| DataError::Damaged { path: path.to_owned(), source })?;
        if log.is_salvaged() && !may_heal(&node.metadata.persisted()) {
            return Err(DataError::Damaged { path: path.to_owned(), source: Damage::Unrepaired });
        }
        Ok(plane)
    }
}

impl Disk {
    /// Restores the node from its directory, and keeps its data there from now on. It calls `on_progress` after each step.
    ///
    /// # Errors
    /// [`DataError`]; no slot was modified.
    pub(crate) fn start(
        path: &Path,
        node: &Arc<Node>,
        log: &Arc<Log>,
        opening: Opening<'_>,
        clock: Clock,
        on_progress: &dyn Fn(),
    ) -> Result<(Self, Restored), DataError> {
        let (config, mut directory) = (opening.config, Directory::open(path)?);
        let fail = |error| DataError::io(path, error);
        directory.files.reads_ahead = 2 * SEGMENT_BYTES <= log.limit_bytes();
        directory.zero_ahead = log.is_sync().then(ZeroAhead::default);
        let mut plane = opening.replay((path, &mut directory.files), node, log, clock, on_progress)?;
        if 0 < node.backups.copies() {
            SegmentFiles::of(path).load(node, on_progress)?;
        }
        directory.adopt_slots(on_progress).map_err(fail)?;
        while !plane.may_serve() {
            let task = plane.next_task(clock.now()).ok_or_else(|| DataError::DiskFull(path.to_owned()))?;
            let outcome = directory.execute(&task, true).map_err(fail)?;
            plane.on_done(clock.now(), task, outcome);
        }
        let restored = plane.restored();
        let start_scrub = || scrub::start(path.to_owned(), Arc::clone(log), config.scrub_mib_per_s);
        let scrub = (0 < config.scrub_mib_per_s).then(start_scrub).transpose().map_err(fail)?;
        let (log, open_slots) = (Arc::clone(log), Arc::clone(&directory.open_slots));
        let ((runners, received), parker) = (flume::bounded(1), Parker::new());
        let mut worker = Worker {
            received,
            plane,
            directory,
            log,
            clock,
            sheet: node.metrics().sheet(),
            checked_at: clock.now(),
            loss: None,
            postponed: None,
            written_slot: 0,
            repairs_until: None,
            runner: None,
        };
        let waker = parker.unparker().clone();
        let run = move || {
            while !worker.received.is_disconnected() {
                parker.park_timeout(if worker.run_due_tasks() < MANY_BYTES {
                    WRITE_EVERY
                } else {
                    WRITE_SOON
                });
            }
            worker.close();
            Ok(())
        };
        let thread = spawn("v-disk".into(), run).map_err(fail)?;
        Ok((Self { thread, runners, waker, open_slots, scrub }, restored))
    }

    /// A handle that wakes the disk thread for an immediate group commit.
    pub(crate) fn waker(&self) -> Unparker {
        self.waker.clone()
    }

    /// Gives the thread the sockets for the replies that wait for its fsyncs.
    pub(crate) fn send_with(&self, runner: Runner) {
        // It fails only if the thread has ended, and with it the process.
        let _ = self.runners.send(runner);
    }

    /// Returns once all changes are durable.
    pub(crate) fn stop(self) {
        drop((self.scrub, self.runners));
        self.waker.unpark();
        crate::join(self.thread);
    }
}

/// The state of the disk thread.
struct Worker {
    plane: DiskPlane,
    directory: Directory,
    log: Arc<Log>,
    clock: Clock,
    sheet: Arc<Sheet>,
    checked_at: Instant,
    /// What is missing from the directory. No task runs meanwhile.
    loss: Option<Loss>,
    /// The task that was next when the loss was found.
    postponed: Option<Task>,
    /// The slot of the last write.
    written_slot: u32,
    /// Set while a shutdown waits for a repair.
    repairs_until: Option<Instant>,
    /// Delivers the runner, and disconnects when the node stops.
    received: flume::Receiver<Runner>,
    /// Set in sync mode.
    runner: Option<Runner>,
}

impl Worker {
    /// Does all tasks that are due; returns the bytes written.
    fn run_due_tasks(&mut self) -> usize {
        let mut written = 0;
        while let Some(task) = self.next_task() {
            let began = self.clock.now();
            let outcome = self.directory.execute(&task, !self.plane.is_ready()).unwrap_or_else(|error| {
                fail_with(
                    &self.directory,
                    &format!(
                        "{error}; exiting because recent writes may not be on disk. Check the disk, \
                        then verify the directory with `violet log`"
                    ),
                )
            });
            if let Task::Write { slot, bytes, .. } = &task {
                self.written_slot = *slot;
                written += bytes.len();
            }
            let was_fsync = matches!(task, Task::Sync { .. });
            let now = self.clock.now();
            self.plane.on_done(now, task, outcome);
            if was_fsync {
                self.sheet.add_samples(Timer::Fsync, now.since(began), 1);
                self.plane.note_fsync(now, now.since(began));
                self.send_committed();
            }
        }
        self.send_committed();
        written
    }

    fn send_committed(&mut self) {
        if self.runner.is_none() {
            self.runner = self.received.try_recv().ok();
        }
        let Some(runner) = &mut self.runner else { return };
        loop {
            let has_more = self.plane.release(&mut runner.outbox, runner.outbox_bytes_max);
            runner.flush();
            if !has_more {
                return;
            }
        }
    }

    fn next_task(&mut self) -> Option<Task> {
        let now = self.clock.now();
        if CHECK_FILES_EVERY <= now.since(self.checked_at) {
            self.checked_at = now;
            let due = self.directory.inventory.take_due();
            self.check_files(due.chain([self.written_slot]));
        }
        if self.loss.is_some() || self.repairs_until.is_some_and(|until| until < now) {
            return None;
        }
        let task = self.postponed.take().or_else(|| self.plan())?;
        // These tasks open a file by its path.
        if !self.directory.files.is_open(task.slot()) || matches!(task, Task::Make { .. }) {
            self.check_files([task.slot()]);
        }
        if self.loss.is_some() {
            self.postponed = Some(task);
            return None;
        }
        Some(task)
    }

    /// The writer's next task. Until there is one, compaction continues.
    fn plan(&mut self) -> Option<Task> {
        loop {
            let (now, files) = (self.clock.now(), &mut self.directory.files);
            let read = &mut |slot, at, bytes: &mut [u8]| files.get(slot)?.read_exact_at(bytes, at as u64);
            let may_compact = !self.received.is_disconnected() || self.repairs_until.is_some();
            let has_compacted = may_compact && self.plane.compact_from_disk(now, read);
            let task = self.plane.next_task(now);
            if task.is_some() || !has_compacted {
                return task;
            }
        }
    }

    /// Quarantines the given slots if their files are gone. Makes the node read-only while the directory is gone or a
    /// slot is inaccessible.
    fn check_files(&mut self, slots: impl IntoIterator<Item = u32>) {
        let inaccessible = if let Some(Loss::Slot { slot, .. }) = self.loss { Some(slot) } else { None };
        let checked = self.directory.inventory.check(inaccessible.into_iter().chain(slots));
        for (slot, change) in checked.iter().flatten().filter(|(slot, _)| self.log.note_damaged_slot(*slot)) {
            report_damage(&self.directory.path, *slot, change);
        }
        for slot in self.log.take_failed_reads() {
            report_damage(&self.directory.path, slot, &"is damaged or unreadable");
        }
        let loss = checked.err();
        if loss.is_some() && self.directory.itself.metadata().is_ok_and(|itself| itself.nlink() == 0) {
            fail_with(
                &self.directory,
                "the directory was deleted, so this node exits. Restart it to copy the data from other replicas, or restore a backup",
            );
        }
        if loss == self.loss {
            return;
        }
        self.log.note_detached(loss.is_some());
        let text = loss.as_ref().map_or_else(|| "the files are back; writes resume".to_owned(), |loss| {
            format!("{loss}; this node is read-only. Move it back, or save the data with `violet-client dump` and restart with an empty directory")
        });
        report(&self.directory.path, &text);
        self.loss = loss;
    }

    /// Replaces the damaged slots while memory still has their records, if that does not take long.
    fn finish_repair(&mut self) {
        let until = *self.repairs_until.insert(self.clock.now() + LAST_REPAIR_MAX);
        while self.plane.hurry_repair() && !self.log.is_read_only() && self.clock.now() < until {
            self.run_due_tasks();
            std::thread::sleep(WRITE_SOON);
        }
        self.repairs_until = None;
        if self.log.state().is_damaged() {
            let text = "the log is still damaged; the next start needs other replicas, or `violet log --accept-loss`";
            report(&self.directory.path, text);
        }
    }

    /// Returns when all data is durable; exits the process if it cannot be made so.
    fn close(&mut self) {
        self.check_files(0..self.directory.files.count());
        self.finish_repair();
        self.plane.close();
        let until = self.clock.now() + LAST_WRITES_MAX;
        loop {
            self.run_due_tasks();
            if let Some(loss) = &self.loss {
                fail_with(&self.directory, &format!("{loss}; the data of this node is not saved there"));
            }
            let is_full = self.log.is_read_only();
            if self.plane.is_durable() || (is_full && self.log.is_data_durable()) {
                return;
            }
            if until < self.clock.now() {
                let cause = if is_full { "the disk is full: " } else { "" };
                let why = "timed out flushing the log at shutdown; the latest writes may be lost";
                fail_with(&self.directory, &format!("{cause}{why}"));
            }
            std::thread::sleep(WRITE_SOON);
        }
    }
}

/// Logs a line about a path.
pub(crate) fn report(directory: &Path, text: &str) {
    stderr::write(format!("violet: data: {}: {text}\n", shown(&directory.to_string_lossy())));
}

fn report_damage(directory: &Path, slot: u32, what: &dyn std::fmt::Display) {
    report(directory, &format!("{} {what}; replacing it. Check the disk", slot_name(slot)));
}

fn fail_with(directory: &Directory, why: &str) -> ! {
    // A direct write could block on stderr and keep the node alive without a disk.
    report(&directory.path, why);
    stderr::finish();
    std::process::exit(DISK_STATUS);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_fallocate_is_no_disk_failure() {
        let file = tempfile::tempfile().unwrap();
        assert!(allocate_by_writing(&file, Errno::IO).is_err());
        assert!(is_full(&allocate_by_writing(&file, Errno::NOSPC).unwrap_err()));
        allocate_by_writing(&file, Errno::INTR).unwrap();
        assert_eq!(file.metadata().unwrap().len(), SEGMENT_BYTES as u64);
    }
}
