//! The two threads of a simulated process that write and fsync other masters' segments.

use super::keeper::{LOOK_EVERY, SYNC_MAX, WRITE_MAX};
use super::thread::Thread;
use super::{DiskState, Host, Stepped};
use crate::segment_disk::SegmentDisk;
use violet_base::time::{Duration, Instant};
use violet_core::node::Node;
use violet_store::backup::store::{Lane, Task};
use violet_store::log::Outcome;

const LANES: [Lane; 2] = [Lane::Write, Lane::Sync];
/// The disk's space is measured this often.
const MEASURE_EVERY: Duration = Duration::from_millis(50);

/// Both threads.
#[derive(Debug)]
pub(super) struct BackupThreads {
    pub(super) thread: Thread,
    measured_at: Instant,
    /// Each lane's task, and when it ends.
    tasks: [Option<(Task, Instant)>; 2],
}

impl BackupThreads {
    /// Tells a node with `backups` of its files.
    pub(super) fn start(node: &Node, disk: &SegmentDisk, now: Instant) -> Option<Self> {
        for (name, bytes) in disk.list() {
            node.load_copy(name, bytes as u64, &mut |name, at, bytes| disk.read(name, at, bytes))
                .expect("it has written the file");
        }
        node.backups.load_heads(&disk.heads);
        (0 < node.backups.copies()).then(|| Self {
            thread: Thread::new(now),
            measured_at: Instant::ZERO,
            tasks: [None, None],
        })
    }

    /// Measures the disk, saves the heads file and scrubs, in no virtual time.
    fn do_housekeeping(&mut self, node: &Node, disk: &mut SegmentDisk, local: Instant) {
        if MEASURE_EVERY <= local.since(self.measured_at) {
            (self.measured_at, disk.reserve_bytes) = (local, node.backups.on_backup_space(disk.space()));
        }
        if let Some(heads) = node.backups.take_heads() {
            disk.heads = heads;
        }
        node.backups.scrub_segments(local, &mut |name, at, bytes| disk.read(name, at, bytes));
    }
}

fn execute(node: &Node, disk: &mut SegmentDisk, task: &Task) -> Outcome {
    if disk.has_lost(task) {
        node.backups.on_backup_file_lost(task);
    }
    disk.execute(task)
}

impl Host {
    /// Its segment files.
    pub fn segments(&mut self) -> &mut SegmentDisk {
        &mut self.disk.segments
    }

    /// Whether a segment that it backs up contains these bytes.
    #[must_use]
    pub fn backs_up(&self, value: &[u8]) -> bool {
        let contains = |bytes: &[u8]| !value.is_empty() && bytes.windows(value.len()).any(|it| it == value);
        self.disk.segments.contents().any(contains)
            || self.process.as_ref().is_some_and(|process| process.node.backups.any_backup_buffer(contains))
    }

    /// Whether a handler has asked for a write.
    pub fn take_backup_wakeup(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.outbox.take_backup_request())
    }

    /// Ends the tasks that are due, and begins the next.
    pub(super) fn step_backups(&mut self, now: Instant) -> Option<Stepped> {
        let local = self.local(now);
        let process = self.process.as_mut()?;
        let mut next_at = now + LOOK_EVERY;
        for (lane, running) in LANES.into_iter().zip(&mut process.backups.as_mut()?.tasks) {
            if let Some((_, ends_at)) = running.as_mut().filter(|_| self.disk_state == DiskState::Hung) {
                *ends_at = now + LOOK_EVERY;
            }
            if let Some((task, _)) = running.take_if(|(_, ends_at)| *ends_at <= now) {
                process.node.backups.on_backup_task(
                    local,
                    &task,
                    execute(&process.node, &mut self.disk.segments, &task),
                    &mut process.outbox,
                );
            }
            if running.is_none()
                && let Some(task) = process.node.backups.next_backup_task(local, lane)
            {
                let (delay, longest) = if lane == Lane::Sync {
                    (self.fsync_delay, SYNC_MAX)
                } else {
                    (Duration::ZERO, WRITE_MAX)
                };
                let bytes = if let Task::Write { bytes, .. } = &task { bytes.len() } else { 0 };
                let takes = delay
                    + self.rng.time(Duration::ZERO, self.slow_disk.0)
                    + self.rng.time(Duration::ZERO, longest);
                *running = Some((task, self.resources.write(now, bytes) + takes));
            }
            next_at = running.as_ref().map_or(next_at, |(_, ends_at)| next_at.min(*ends_at));
        }
        process.backups.as_mut()?.do_housekeeping(&process.node, &mut self.disk.segments, local);
        Some(Stepped { leaves_at: now, next_at, handled: None })
    }

    /// Writes and fsyncs all segments in no virtual time. Returns whether the disk had room.
    pub(super) fn flush_backups(&mut self, local: Instant) -> bool {
        let Some(process) = &mut self.process else { return true };
        let Some(BackupThreads { tasks, .. }) = &mut process.backups else { return true };
        while !process.node.backups.flush_backups() {
            let next = |(lane, running): (Lane, &mut Option<(Task, _)>)| {
                running.take().map(|it| it.0).or_else(|| process.node.backups.next_backup_task(local, lane))
            };
            let Some(task) = LANES.into_iter().zip(&mut *tasks).find_map(next) else { return false };
            let outcome = execute(&process.node, &mut self.disk.segments, &task);
            process.node.backups.on_backup_task(local, &task, outcome, &mut process.outbox);
            if outcome == Outcome::NoRoom {
                return false;
            }
        }
        true
    }
}
