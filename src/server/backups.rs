//! The files of other masters' segments, in `backups/` of the data directory, and the two threads that write and fsync them.
//! What is written and when is decided in [`crate::backup::store`].
//!
//! Invariant: a failed write or fsync is never reported as done. A full disk is retried; any other error ends the process.

use super::data::{DataError, open_file};
use super::disk::{DISK_STATUS, create};
use super::job::Runner;
use super::logging::stderr;
use super::spawn;
use crate::backup::Name;
use crate::backup::store::{Lane, Task};
use crate::log::Outcome;
use crate::node::Node;
use crossbeam_utils::sync::{Parker, Unparker};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use violet_cli_support::text::shown;

/// How long a thread sleeps unless it is woken.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// A shutdown waits for this many of those.
const LAST_LOOKS_MAX: usize = 1_000;

/// The directory of the segments.
#[derive(Clone, Debug)]
pub(super) struct SegmentFiles(PathBuf);

impl SegmentFiles {
    /// Those of a data directory.
    pub(super) fn of(data: &Path) -> Self {
        Self(data.join("backups"))
    }

    /// Whether a node has created the directory, which has no files until another member writes.
    pub(super) fn exist(&self) -> bool {
        self.0.is_dir()
    }

    /// Creates the directory, and tells the node of the files in it. Files with other names are left alone.
    pub(super) fn load(&self, node: &Node, on_progress: &dyn Fn()) -> Result<(), DataError> {
        let fail = |error| DataError::io(&self.0, error);
        create(&self.0).map_err(fail)?;
        for entry in fs::read_dir(&self.0).map_err(fail)? {
            let entry = entry.map_err(fail)?;
            let Some(name) = entry.file_name().to_str().and_then(Name::parse) else { continue };
            // A file that cannot be opened is a mistake of the operator, and must not pass for a damaged copy.
            let file = open_file(&entry.path(), false, false)
                .map_err(|error| DataError::io(&entry.path(), error))?;
            let read = &mut |_, at, bytes: &mut [u8]| file.read_exact_at(bytes, at as u64);
            node.load_copy(name, file.metadata().map_err(fail)?.len(), read)
                .map_err(|error| fail(io::Error::other(error)))?;
            on_progress();
        }
        Ok(())
    }

    pub(super) fn read(&self, name: Name, at: usize, bytes: &mut [u8]) -> io::Result<()> {
        open_file(&self.0.join(name.to_string()), false, false)?.read_exact_at(bytes, at as u64)
    }

    /// Files are opened for each task, so that any number of masters takes no descriptors.
    fn run(&self, task: &Task) -> io::Result<()> {
        let (Task::Write { name, .. } | Task::Sync { name, .. } | Task::Remove(name)) = task;
        let path = self.0.join(name.to_string());
        match task {
            Task::Write { at, bytes, .. } => {
                let file = open_file(&path, true, *at == 0)?;
                if *at == 0 {
                    file.set_len(0)?;
                }
                file.write_all_at(bytes, (*at).into())
            }
            Task::Sync { is_new, .. } => {
                open_file(&path, true, false)?.sync_data()?;
                if *is_new { File::open(&self.0)?.sync_all() } else { Ok(()) }
            }
            Task::Remove(_) => fs::remove_file(path)
                .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) }),
        }
    }

    fn fail(&self, why: &str) -> ! {
        stderr::write(format!("violet: data: {}: {why}\n", shown(&self.0.to_string_lossy())));
        stderr::finish();
        std::process::exit(DISK_STATUS);
    }
}

/// The running threads.
#[derive(Debug)]
pub(super) struct BackupThreads {
    node: Arc<Node>,
    files: SegmentFiles,
    is_stopping: Arc<AtomicBool>,
    threads: Vec<(Unparker, JoinHandle<()>)>,
}

impl BackupThreads {
    /// Starts the writer, which sleeps on `parker`, and the thread that fsyncs.
    pub(super) fn start(
        node: &Arc<Node>,
        files: SegmentFiles,
        parker: Parker,
        runners: Vec<Runner>,
    ) -> io::Result<Self> {
        let (is_stopping, syncer) = (Arc::new(AtomicBool::new(false)), Parker::new());
        let lanes = [
            (Lane::Write, "v-backup-write", parker, Some(syncer.unparker().clone())),
            (Lane::Sync, "v-backup-sync", syncer, None),
        ];
        let mut threads = Vec::new();
        for ((lane, name, parker, syncer), mut runner) in lanes.into_iter().zip(runners) {
            let (node, files, is_stopping, unparker) =
                (Arc::clone(node), files.clone(), Arc::clone(&is_stopping), parker.unparker().clone());
            let run = move || {
                let wake_syncer =
                    |now| syncer.iter().filter(|_| node.is_backup_sync_due(now)).for_each(Unparker::unpark);
                while !is_stopping.load(Ordering::Acquire) {
                    while let Some(task) = node.next_backup_task(runner.clock.now(), lane) {
                        let outcome = execute(&node, &files, &task);
                        node.on_backup_task(runner.clock.now(), &task, outcome, &mut runner.outbox);
                        runner.flush();
                        wake_syncer(runner.clock.now());
                    }
                    wake_syncer(runner.clock.now());
                    parker.park_timeout(LOOK_EVERY);
                }
                Ok(())
            };
            threads.push((unparker, spawn(name.into(), run)?));
        }
        Ok(Self { node: Arc::clone(node), files, is_stopping, threads })
    }

    /// Returns once all segments are fsynced; exits the process if they cannot be.
    pub(super) fn stop(self) {
        let is_flushed = (0..LAST_LOOKS_MAX).any(|_| {
            self.node.flush_backups() || {
                std::thread::sleep(LOOK_EVERY);
                false
            }
        });
        if !is_flushed {
            self.files.fail(
                "timed out flushing the segments at shutdown; is the disk full? The other backups have them",
            );
        }
        self.is_stopping.store(true, Ordering::Release);
        for (unparker, thread) in self.threads {
            unparker.unpark();
            super::join(thread);
        }
    }
}

fn execute(node: &Node, files: &SegmentFiles, task: &Task) -> Outcome {
    match (files.run(task).map_err(|error| (error.kind(), error)), task) {
        (Ok(()), _) => Outcome::Done,
        (Err((ErrorKind::StorageFull | ErrorKind::QuotaExceeded, _)), Task::Write { .. }) => Outcome::NoRoom,
        (Err((ErrorKind::NotFound, _)), Task::Sync { .. }) if !node.needs_backup_task(task) => Outcome::Done,
        (Err((_, error)), _) => files.fail(&format!(
            "{error}; exiting because other members' segments may not be on disk. Check the disk"
        )),
    }
}
