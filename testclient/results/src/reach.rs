//! Whether servers kept up with the rate that was asked of them.
//!
//! Only correct replies within the measurement window count: a server that drains its backlog afterwards has not kept
//! up. Even one that keeps up has requests in flight when the window ends. The allowance for them derives from the
//! second with the lowest latency, because a growing queue inflates all the others.

use crate::result::{Arrivals, Loop, Phase, Second};

/// The fraction of the target rate that counts as reaching it.
const REACHED_SHARE: f64 = 0.99;
/// The tolerance for a Poisson count, in standard deviations (square roots of its mean).
const SIGMAS: f64 = 4.0;
/// The largest fraction of requests excused as in flight at the window's end. With more, the window is too short to
/// tell.
const IN_FLIGHT_SHARE_MAX: f64 = 0.25;

/// A median send delay above this means that the generator did not keep up.
const LATENESS_MS_MAX: f64 = 10.0;
/// A p99 send delay above this means that the generator stalled and then sent a burst.
const STALL_MS_MAX: f64 = 50.0;
/// The fraction of scheduled requests that a generator may skip because it fell behind.
const SKIPPED_LATE_SHARE_MAX: f64 = 0.01;

impl Phase {
    /// Replies per second within the measurement window.
    pub fn answered_per_second(&self) -> f64 {
        self.per_second(self.in_window.map_or(self.counts.answered, |inside| inside.answered))
    }

    /// Correct replies per second within the measurement window (goodput).
    pub fn good_per_second(&self) -> f64 {
        self.per_second(self.in_window.map_or(self.counts.good, |inside| inside.good))
    }

    /// Divides `count` by the length of the measurement window.
    pub fn per_second(&self, count: u64) -> f64 {
        count as f64 / self.window_seconds.max(f64::MIN_POSITIVE)
    }

    /// Whether an open loop's target rate was both offered and answered correctly, outside injected faults. Always true
    /// for a closed loop.
    pub fn is_rate_reached(&self) -> bool {
        let Loop::Open { rate, arrivals } = self.timing else { return true };
        let due = rate * self.window_seconds;
        let chance = match arrivals {
            Arrivals::Constant => 1.0,
            Arrivals::Poisson => SIGMAS * due.sqrt(),
        };
        let offered = self.counts.offered as f64;
        if !self.faulty_seconds.is_empty() && !self.seconds_by_start.is_empty() {
            let is_calm =
                |second: &&Second| !self.faulty_seconds.iter().any(|span| span.contains(&second.at));
            let sum = |count: fn(&Second) -> u64| {
                self.seconds_by_start.iter().filter(is_calm).map(count).sum::<u64>() as f64
            };
            return REACHED_SHARE * due - chance <= offered
                && REACHED_SHARE * sum(|it| it.offered) <= sum(|it| it.good);
        }
        let good = self.counts.good as f64;
        let inside = self.in_window.map_or(good, |inside| inside.good as f64 + self.under_way(rate));
        REACHED_SHARE * due - chance <= offered && REACHED_SHARE * offered <= good.min(inside)
    }

    /// Whether the generator was so late in an open loop that its failures say nothing about the servers.
    pub fn is_spoiled(&self) -> bool {
        let generator = &self.generator;
        let skipped = generator.skipped_late as f64 / self.counts.offered.max(1) as f64;
        LATENESS_MS_MAX < generator.lateness_p50_ms
            || STALL_MS_MAX < generator.lateness_p99_ms
            || SKIPPED_LATE_SHARE_MAX < skipped
    }

    /// How many requests may be in flight at the end of the window if no queue is building up.
    fn under_way(&self, rate: f64) -> f64 {
        let seconds = self.seconds.iter().filter(|second| 0 < second.answered);
        // The median alone would be too low, because some servers may have a much higher RTT than others.
        let usual_ms = seconds.map(|second| (second.p50_ms + second.p99_ms) / 2.0).reduce(f64::min);
        let expected = rate * usual_ms.unwrap_or(0.0) / 1e3;
        (expected + SIGMAS * expected.sqrt()).min(IN_FLIGHT_SHARE_MAX * self.counts.offered as f64)
    }
}

#[cfg(test)]
mod tests {
    use crate::fake;
    use crate::result::{InWindow, Phase, Second};

    /// Ten seconds at 500 requests a second, all answered well in the end, so many of them in time; the best second
    /// had this latency.
    fn phase(inside: u64, ms: f64) -> Phase {
        let mut phase = fake::phase(500.0, 5_000, 0);
        phase.window_seconds = 10.0;
        phase.in_window = Some(InWindow { answered: inside, good: inside });
        let second = |at: u64| Second {
            at,
            answered: 1,
            p50_ms: ms * (at + 1) as f64,
            p99_ms: ms * (at + 1) as f64,
            ..Second::default()
        };
        phase.seconds = (0..11).map(second).collect();
        phase
    }

    #[test]
    fn a_queue_that_is_worked_off_after_the_window_is_no_rate_that_was_reached() {
        assert!(!phase(4_500, 100.0).is_rate_reached());
        assert_eq!(phase(4_500, 100.0).good_per_second(), 450.0);
    }

    #[test]
    fn what_is_under_way_at_the_end_is_allowed_for() {
        assert!(phase(4_750, 500.0).is_rate_reached(), "half a second is the way there and back");
        assert!(!phase(4_750, 50.0).is_rate_reached());
        assert!(phase(4_998, 0.1).is_rate_reached());
        assert!(!phase(0, 60_000.0).is_rate_reached(), "nothing was answered in time");
    }

    #[test]
    fn a_part_of_a_second_counts_as_such() {
        let mut phase = phase(750, 1.0);
        (phase.window_seconds, phase.counts.offered, phase.counts.good) = (1.5, 750, 750);
        assert_eq!((phase.good_per_second(), phase.is_rate_reached()), (500.0, true));
    }
}
