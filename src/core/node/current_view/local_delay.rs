//! The recent queueing delay on this node. A peer's reply may be waiting unread for that long.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use violet_base::time::{Duration, Instant};

/// How long a local queueing delay extends the suspicion timeout.
const LOCAL_DELAY_WINDOW: Duration = Duration::from_secs(1);

/// The highest recent delay of a datagram and when it occurred, in nanoseconds.
#[derive(Debug, Default)]
pub(super) struct LocalDelay {
    highest: AtomicU64,
    at: AtomicU64,
}

impl LocalDelay {
    #[inline]
    pub(super) fn note(&self, now: Instant, waited: Duration) {
        let waited = u64::try_from(waited.as_nanos()).unwrap_or(u64::MAX);
        if self.highest.load(Relaxed) <= waited || !self.is_recent(now) {
            self.highest.store(waited, Relaxed);
            self.at.store(now.as_nanos(), Relaxed);
        }
    }

    #[inline]
    pub(super) fn recent(&self, now: Instant) -> Duration {
        if self.is_recent(now) { Duration::from_nanos(self.highest.load(Relaxed)) } else { Duration::ZERO }
    }

    #[inline]
    fn is_recent(&self, now: Instant) -> bool {
        now.since(Instant::from_nanos(self.at.load(Relaxed))) < LOCAL_DELAY_WINDOW
    }
}
