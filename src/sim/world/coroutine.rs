//! Runs a handler that can stop at a [lock point](violet_base::sync) and continue later.
//!
//! The handler gets a thread for its stack and its thread-local state. Invariant: that thread runs only while the caller waits
//! for it, and holds no lock while it is stopped. So a run stays deterministic.

use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use violet_base::sync::set_lock_hook;

/// A handler that has stopped. Dropping it runs the rest, and discards the result.
#[derive(Debug)]
pub(crate) struct Coroutine<T> {
    resume: Sender<()>,
    thread: Option<JoinHandle<T>>,
}

/// How far a handler has run.
pub(crate) enum Ran<T> {
    Finished(T),
    Stopped(Coroutine<T>),
}

impl<T: Send + 'static> Coroutine<T> {
    /// Runs `work`, and subtracts its lock points from `points_left`. It stops at the one that leaves none.
    pub(crate) fn start(points_left: &mut usize, work: impl FnOnce() -> T + Send + 'static) -> Ran<T> {
        let ((resume, resumed), (reach, reached)) = (channel(), channel());
        let mut countdown = (0..*points_left).rev();
        let hook = move || {
            if let Some(left) = countdown.next()
                && reach.send(()).is_ok()
                && left == 0
            {
                let _ = resumed.recv();
            }
        };
        let thread = std::thread::spawn(|| {
            set_lock_hook(Box::new(hook));
            work()
        });
        let coroutine = Self { resume, thread: Some(thread) };
        // The end of the thread drops the hook, which closes the channel.
        *points_left -= reached.iter().take(*points_left).count();
        if *points_left == 0 { Ran::Stopped(coroutine) } else { Ran::Finished(coroutine.finish()) }
    }

    /// Runs the rest of the handler. Its panic becomes the caller's.
    pub(crate) fn finish(mut self) -> T {
        self.join().expect("it is joined once").unwrap_or_else(|cause| std::panic::resume_unwind(cause))
    }
}

impl<T> Coroutine<T> {
    fn join(&mut self) -> Option<std::thread::Result<T>> {
        let _ = self.resume.send(());
        self.thread.take().map(JoinHandle::join)
    }
}

impl<T> Drop for Coroutine<T> {
    fn drop(&mut self) {
        self.join();
    }
}
