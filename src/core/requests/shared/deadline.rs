//! A timer that any thread may bring forward.

use std::sync::atomic::{AtomicU64, Ordering};
use violet_base::time::Instant;

/// The earliest requested time. It starts as due.
#[derive(Debug, Default)]
pub(crate) struct Deadline(AtomicU64);

impl Deadline {
    #[inline]
    pub(crate) fn get(&self) -> Instant {
        Instant::from_nanos(self.0.load(Ordering::SeqCst))
    }

    /// Moves the deadline to `time` if that is earlier. It reads first: most calls change nothing, and a read does not
    /// take the cache line from other workers.
    #[inline]
    pub(crate) fn wake_at(&self, time: Instant) {
        if time < self.get() {
            self.0.fetch_min(time.as_nanos(), Ordering::SeqCst);
        }
    }

    /// Cancels the deadline. Call it before the work that was due, so that a deadline requested meanwhile is not lost.
    pub(crate) fn clear(&self) {
        self.0.store(Instant::FAR.as_nanos(), Ordering::SeqCst);
    }
}
