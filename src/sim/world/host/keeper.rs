//! The thread of a simulated process that keeps its data on the machine's disk.

use super::damage::{Scrub, repair};
use super::thread::Thread;
use super::{Host, Stepped};
use crate::disk::Disk;
use std::collections::BTreeMap;
use std::sync::Arc;
use violet_base::ids::Version;
use violet_base::time::{Duration, Instant};
use violet_core::cluster::placement::key_hash;
use violet_core::node::Node;
use violet_core::node::disk::{DiskPlane, Inline, Start};
use violet_store::log::{Damage, Entry, Log, Task, load};
use violet_wire::Key;

/// The memory budget for log entries that have not been written to disk yet.
pub const LOG_BYTES: usize = 4 << 20;
/// Partitions are restored in an order that is not the log's.
pub(super) const EXECUTOR: Inline = Inline(2);
/// The polling interval of an idle disk thread, as in the server.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(10);
/// The longest time that a write takes on a healthy disk.
pub(super) const WRITE_MAX: Duration = Duration::from_micros(500);
pub(super) const SYNC_MAX: Duration = Duration::from_millis(8);

/// A shutdown gives up on a full disk after this many tasks and waits.
const CLOSING_STEPS_MAX: usize = 2_000;

#[derive(Debug)]
pub(super) struct Keeper {
    plane: DiskPlane,
    pub(super) thread: Thread,
    /// The disk operation in progress.
    task: Option<Task>,
    scrub: Scrub,
}

impl Keeper {
    /// Restores a node; `None` when the disk has no room for a new log.
    pub(super) fn start(
        node: &Arc<Node>,
        log: Arc<Log>,
        disk: &mut Disk,
        start: Start,
        thread: Thread,
    ) -> Option<Self> {
        let now = start.now;
        let opened = DiskPlane::open(Arc::clone(node), log, disk, start);
        let mut plane = opened.unwrap_or_else(|damage| panic!("unexpected log corruption: {damage}"));
        while !plane.may_serve() {
            let task = plane.next_task(now)?;
            let outcome = disk.execute(&task);
            plane.on_done(now, task, outcome);
        }
        Some(Self { plane, thread, task: None, scrub: Scrub::default() })
    }
}

impl Host {
    /// Closes the log, completes the remaining disk tasks in no virtual time, and ends the process.
    pub fn stop(&mut self, now: Instant) {
        let mut now = self.local(now);
        if !self.flush_backups(now) {
            return self.crash();
        }
        if let Some(Keeper { plane, task, .. }) = self.process.as_mut().and_then(|it| it.keeper.as_mut()) {
            plane.close();
            for _ in 0..CLOSING_STEPS_MAX {
                match task.take().or_else(|| plane.next_task(now)) {
                    Some(task) => {
                        let outcome = self.disk.execute(&task);
                        plane.on_done(now, task, outcome);
                    }
                    None if plane.is_durable() => break,
                    // The last fsync waits for `flush-ms`.
                    None => now = now + WRITE_MAX.max(Duration::from_millis(100)),
                }
            }
        }
        self.crash();
    }

    /// Makes the disk behave like a full copy-on-write filesystem, or gives it space again.
    pub fn fill_cow_disk(&mut self, is_full: bool) {
        self.disk.limit_writes(is_full.then_some(1));
    }

    /// Whether a handler has asked for a group commit while the disk thread sleeps.
    pub fn take_disk_wakeup(&mut self) -> bool {
        let Some(process) = &mut self.process else { return false };
        process.outbox.take_commit_request()
            && process.keeper.as_ref().is_some_and(|keeper| keeper.task.is_none())
    }

    /// Ends one task and begins the next.
    pub(super) fn step_disk(&mut self, now: Instant) -> Option<Stepped> {
        if 0 < self.read_faults.eviction && self.rng.chance(self.read_faults.eviction) {
            self.empty_cache();
        }
        let local = self.local(now);
        let process = self.process.as_mut()?;
        let keeper = process.keeper.as_mut()?;
        if let Some(task) = keeper.task.take() {
            let outcome = self.disk.execute(&task);
            keeper.plane.on_done(local, task, outcome);
        }
        keeper.plane.release(&mut process.outbox, usize::MAX);
        if let Some(log) = process.node.replica().journal.local_log() {
            keeper.scrub.step(local, &self.disk, log, self.plan.config.scrub_mib_per_s);
        }
        let read = &mut |slot, at, bytes: &mut [u8]| self.disk.read_at(slot, at, bytes);
        let has_compacted = keeper.plane.compact_from_disk(local, read);
        keeper.task = keeper.plane.next_task(local);
        let slowness = self.rng.time(Duration::ZERO, self.slow_disk.0);
        let takes = match keeper.task {
            None if has_compacted => slowness + WRITE_MAX,
            None => LOOK_EVERY,
            Some(Task::Sync { .. }) => self.fsync_delay + slowness + self.rng.time(Duration::ZERO, SYNC_MAX),
            Some(Task::Write { .. } | Task::Make { .. } | Task::Remove { .. }) => {
                slowness + self.rng.time(Duration::ZERO, WRITE_MAX)
            }
        };
        Some(Stepped { leaves_at: now, next_at: now + takes, handled: None })
    }
}

/// The keys and versions in a disk's log, which the host's next process will restore.
pub(super) fn contents(disk: &mut Disk) -> Result<BTreeMap<Key, Version>, Damage> {
    let mut contents = BTreeMap::new();
    let mut apply = |entry: &Entry<'_>| match *entry {
        Entry::Record { key, version, .. } => {
            contents.insert(key, version);
        }
        Entry::Gone { key } => {
            contents.remove(&key);
        }
        Entry::Forgotten { partitions_log2, partition } => contents.retain(|key, _| {
            key_hash(key.as_bytes()) >> (64 - u32::from(partitions_log2)) != u64::from(partition)
        }),
        Entry::Done { .. }
        | Entry::Cluster { .. }
        | Entry::Strict { .. }
        | Entry::Floor { .. }
        | Entry::Unreplicated { .. }
        | Entry::Receipts { .. }
        | Entry::LateValue { .. }
        | Entry::StrictNote { .. }
        | Entry::Number { .. } => {}
    };
    let mut repaired = disk.is_harmed().then(|| disk.clone());
    repaired.iter_mut().try_for_each(|copy| repair(copy, 1))?;
    load(repaired.as_mut().unwrap_or(disk), &Log::new(LOG_BYTES, 0), &mut |entries| {
        entries.iter().for_each(&mut apply);
        Ok(())
    })?;
    Ok(contents)
}
