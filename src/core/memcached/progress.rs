//! Whether a client keeps up the minimum transfer rate. Each byte that it moves buys time, as in a token bucket.
//!
//! Invariant: progress is cumulative, so the size of single reads and writes does not matter.

use violet_base::time::{Duration, Instant};

/// The slowest transfer that counts as progress.
const BYTES_PER_SECOND_MIN: u64 = 16 * 1024;
/// A client that is this far behind the minimum rate is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// How far behind a client can fall. A trickle stays stalled, and one that resumes need not make up for its whole pause.
const ARREARS_MAX: Duration = Duration::from_millis(1_250);
/// How far ahead a download may get. TCP reopens a slow reader's window in steps of about 128 KiB, which take this long.
const LEAD_MAX: Duration = Duration::from_secs(8);
/// How far ahead a download may get at its start. A client that never reads keeps its buffer for this much longer.
const FIRST_LEAD_MAX: Duration = Duration::from_secs(2);

/// The progress of one connection.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The moment up to which the client has kept the rate. A download can put it in the future.
    paid_until: Instant,
    /// The time of the last write, if that left output unsent.
    full_since: Option<Instant>,
    /// How long the client has been reading from a full socket. A download's lead grows with it, because the kernel takes
    /// the first bytes even for a client that never reads.
    read_for: Duration,
}

impl Progress {
    /// Forgives any arrears, because the connection has completed a step.
    pub(super) fn renew(&mut self, now: Instant) {
        self.paid_until = self.paid_until.max(now);
    }

    pub(super) fn on_received(&mut self, now: Instant, bytes: usize) {
        self.credit(now, bytes, Duration::ZERO);
    }

    /// The socket has taken these bytes. `has_more` says that output remains.
    pub(super) fn on_sent(&mut self, now: Instant, bytes: usize, has_more: bool) {
        let full_since = std::mem::replace(&mut self.full_since, has_more.then_some(now));
        if has_more || full_since.is_some() {
            self.read_for += now.since(full_since.unwrap_or(now));
            self.credit(now, bytes, LEAD_MAX.min(FIRST_LEAD_MAX + self.read_for));
        }
        if !has_more {
            self.renew(now);
        }
    }

    fn credit(&mut self, now: Instant, bytes: usize, lead_max: Duration) {
        let from = self.paid_until + now.since(self.paid_until).saturating_sub(ARREARS_MAX);
        let bought = Duration::from_micros(bytes as u64 * 1_000_000 / BYTES_PER_SECOND_MIN);
        self.paid_until = self.paid_until.max((from + bought).min(now + lead_max));
    }

    /// When the client last made progress.
    pub(super) fn last(&self) -> Instant {
        self.paid_until
    }

    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        self.paid_until + STALLED_AFTER <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The millisecond at which a client stalls that moves `bytes` every `every_ms`, from 0 to `until_ms`.
    fn stalls_at(is_upload: bool, bytes: usize, every_ms: u64, until_ms: u64) -> u64 {
        let mut progress = Progress::default();
        let is_stalled = |ms: &u64| {
            let now = Instant::ZERO + Duration::from_millis(*ms);
            match ms.is_multiple_of(every_ms) && *ms <= until_ms {
                true if is_upload => progress.on_received(now, bytes),
                true => progress.on_sent(now, bytes, true),
                false => {}
            }
            progress.is_stalled(now)
        };
        (0..100_000).find(is_stalled).unwrap()
    }

    #[test]
    fn a_client_stalls_only_below_the_minimum_rate() {
        for is_upload in [true, false] {
            for (bytes, every_ms) in [(17, 1), (4_000, 200), (10_000, 600)] {
                assert!(60_000 < stalls_at(is_upload, bytes, every_ms, 60_000));
                assert!(stalls_at(is_upload, bytes / 2, every_ms, 60_000) < 3_000);
            }
        }
    }

    #[test]
    fn a_burst_buys_limited_time() {
        assert_eq!(stalls_at(true, 1 << 20, 500, 30_000), 31_000);
        assert_eq!(stalls_at(false, 1 << 20, 1, 0), 3_000);
        assert_eq!(stalls_at(false, 1 << 20, 1_500, 30_000), 39_000);
    }
}
