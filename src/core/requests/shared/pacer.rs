//! A leaky bucket (GCRA) for a table whose entries expire after a fixed time.
//!
//! A table that admits entries until it is full then admits none until the first expire. The pacer spreads the same
//! capacity evenly over their lifetime.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use violet_base::time::{Duration, Instant};

/// A burst may take this fraction (1/n) of a lifetime's entries: about a second's worth by default.
const BURST_SHARE: u32 = 12;

/// The rate limiter of one table. Racing threads may each exceed it by one request.
#[derive(Debug)]
pub struct Pacer {
    burst: Duration,
    interval_nanos: AtomicU64,
    /// GCRA's theoretical arrival time, in nanoseconds.
    paced_until: AtomicU64,
}

impl Pacer {
    /// A pacer for entries that live this long. It charges nothing before it has a capacity.
    #[must_use]
    pub fn new(lifetime: Duration) -> Self {
        Self { burst: lifetime / BURST_SHARE, interval_nanos: 0.into(), paced_until: 0.into() }
    }

    /// Sets the rate so that a lifetime and a burst add this many entries.
    pub fn set_capacity(&self, entries: usize) {
        let nanos = (self.burst * (BURST_SHARE + 1)).as_nanos() as u64;
        self.interval_nanos.store(nanos.div_ceil(entries.max(1) as u64), Relaxed);
    }

    /// Until when the entries are ahead of the rate by more than this many thousandths of a burst.
    #[inline]
    #[must_use]
    pub fn exceeded_until(&self, burst_permille: u64) -> Instant {
        let allowed = self.burst.as_nanos() as u64 / 1_000 * burst_permille;
        Instant::from_nanos(self.paced_until.load(Relaxed).saturating_sub(allowed))
    }

    /// Accounts for new entries.
    #[inline]
    pub fn charge(&self, now: Instant, entries: usize) {
        let nanos = self.interval_nanos.load(Relaxed) * entries as u64;
        self.paced_until.update(Relaxed, Relaxed, |until| until.max(now.as_nanos()) + nanos);
    }
}
