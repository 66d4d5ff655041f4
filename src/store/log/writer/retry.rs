//! Retries writes that fail for lack of space.
//!
//! A copy-on-write filesystem needs new blocks to overwrite a slot, so any write can fail with `ENOSPC`. The log is then
//! read-only, and the same bytes are written to the same place until that succeeds. A crash in between leaves an
//! ordinary torn tail. A failed fsync may discard dirty pages, so it can be retried only during startup, when the writer
//! can repeat every write that the fsync covered.

use super::{Log, Outcome, Task, Then, Writer};
use crate::log::Pressure;
use violet_base::time::{Duration, Instant};

/// Pause between attempts.
const RETRY_AFTER: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Retry {
    /// The writer makes no progress until space is freed.
    pub(super) is_blocked: bool,
    failed_at: Option<Instant>,
    /// During startup, the last write.
    startup_write: Option<Task>,
}

impl Retry {
    pub(super) fn is_waiting(&self, now: Instant) -> bool {
        self.failed_at.is_some_and(|at| now.since(at) < RETRY_AFTER)
    }

    pub(super) fn on_task(&mut self, task: &Task, is_starting: bool) {
        self.failed_at = None;
        if matches!(task, Task::Write { .. }) {
            self.startup_write = is_starting.then(|| task.clone());
        }
    }
}

impl Writer {
    /// Takes back the last task, which failed for lack of space. Call it instead of [`Writer::on_done`].
    ///
    /// # Panics
    /// If the task is an fsync and the writer [is ready](Writer::is_ready).
    pub fn retry(&mut self, now: Instant, log: &Log, task: Task) {
        if matches!(task, Task::Make { .. }) {
            return self.on_done(now, log, Outcome::NoRoom);
        }
        let then = self.running.take().expect("a task was handed out");
        let is_fsync = matches!(task, Task::Sync { .. });
        assert!(self.is_new || !is_fsync, "a failed fsync is fatal after startup");
        if then == Then::Ready {
            // This fsync covered all the zeros, which are planned again.
            self.cleared = 0;
        } else {
            self.tasks.push_front((task, then));
            if is_fsync && let Some(write) = self.retry.startup_write.take() {
                self.tasks.push_front((write, Then::Nothing));
            }
        }
        if !self.retry.is_blocked
            && self.unsynced_since.is_some()
            && let Some(&slot) = self.segments.back()
        {
            // Earlier batches must not wait for space to become durable.
            self.tasks.push_front((Task::Sync { slot }, Then::Nothing));
        }
        (self.retry.is_blocked, self.retry.failed_at) = (true, Some(now));
        log.note_read_only(&log.is_blocked, true);
        log.note_space(true, true, Pressure::AllWrites);
    }

    /// Whether the log has a segment. A new one has none until the writer is ready.
    #[must_use]
    pub fn has_segments(&self) -> bool {
        !self.segments.is_empty()
    }

    pub(super) fn update_blocked(&mut self, log: &Log, outcome: Outcome, then: Then) {
        self.retry.is_blocked = match (outcome, then) {
            // A missing spare slot blocks nothing; a missing slot for the next segment does.
            (Outcome::NoRoom, _) => self.is_new || self.next.is_some(),
            (Outcome::Done, Then::Written(_) | Then::Next(_) | Then::Ready) => false,
            (Outcome::Done, Then::Nothing | Then::Made(_) | Then::Recreated(_) | Then::Durable) => {
                self.retry.is_blocked
            }
        };
        log.note_read_only(&log.is_blocked, self.retry.is_blocked);
    }
}
