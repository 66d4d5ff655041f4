//! The workers that wait for a job.
//!
//! The channel's own blocking receive wakes the thread that has waited longest, and holds a lock during that system call. Here the
//! last thread to fall asleep wakes first, because its caches are warm, and several wakeups can run at once.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread::{self, Thread};
use violet_base::time::Duration;

/// A stack of parked threads.
#[derive(Default)]
pub(super) struct Sleepers {
    stack: Mutex<Vec<Thread>>,
    count: AtomicUsize,
}

impl Sleepers {
    pub(super) fn count(&self) -> usize {
        self.count.load(SeqCst)
    }

    /// Parks the calling thread if it still `has_no_work` once it is counted, so that a producer sees either the sleeper or its
    /// work taken. Returns `false` if it had a timeout and was not woken. It may return early.
    pub(super) fn sleep(&self, timeout: Option<Duration>, has_no_work: impl FnOnce() -> bool) -> bool {
        let me = thread::current();
        self.change(|stack| stack.push(me.clone()));
        let parks = has_no_work();
        if parks {
            timeout.map_or_else(thread::park, thread::park_timeout);
        }
        let was_woken = self.change(|stack| stack.extract_if(.., |it| it.id() == me.id()).count() == 0);
        was_woken || !parks || timeout.is_none()
    }

    /// Returns whether any thread was asleep.
    pub(super) fn wake_one(&self) -> bool {
        self.change(Vec::pop).map(|thread| thread.unpark()).is_some()
    }

    fn change<T>(&self, change: impl FnOnce(&mut Vec<Thread>) -> T) -> T {
        let mut stack = self.stack.lock();
        let result = change(&mut stack);
        self.count.store(stack.len(), SeqCst);
        result
    }
}
