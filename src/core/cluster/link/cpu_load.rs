//! Chooses between witnessed writes (fewer hops) and chained writes (fewer packets) on links with an RTT of a few
//! milliseconds.
//!
//! Witnesses save a write one hop, and double its packets. That pays until datagrams queue for the CPU. Queueing delay also
//! shows a machine that is saturated by other processes, which this node's own CPU time would not.
//!
//! Invariant: under a steady load the choice settles. Chains may shorten the queue themselves, so each return to witnesses that
//! fails makes the next one wait four times as long.

use crossbeam_utils::CachePadded;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};

/// A link with at least this RTT saves hops rather than packets, however busy the CPU is.
pub(super) const WIDE_AREA_FROM: Duration = Duration::from_millis(25);
/// A datagram that waits this long for the CPU counts as queued. On an idle CPU it waits a tenth of this time.
const QUEUED_FROM: Duration = Duration::from_millis(1);
const PERIOD: Duration = Duration::from_millis(500);
/// A period with fewer datagrams never counts as busy: so little traffic leaves no CPU time to save.
const DATAGRAMS_MIN: u64 = 48;
/// The CPU counts as busy once this fraction (1/n) of the datagrams has queued in two periods in a row.
const BUSY_SHARE: u64 = 3;
/// A period counts as calm if less than this fraction (1/n) of its datagrams has queued.
const CALM_SHARE: u64 = 10;
/// The bounds on the hold time: how long the CPU must stay calm before writes use witnesses again.
const HOLD_MIN: Duration = Duration::from_secs(5);
const HOLD_MAX: Duration = Duration::from_secs(600);
/// [`HOLD_MIN`] applies once traffic falls below this fraction (1/n) of the traffic that made the CPU busy.
const QUIET_SHARE: u64 = 4;

/// Estimates CPU load from how long this node's incoming datagrams wait to be handled.
#[derive(Debug, Default)]
pub(super) struct CpuLoad {
    /// Whether any link has an RTT at which CPU load decides the write path. If not, datagrams are not counted.
    pub(super) is_needed: AtomicBool,
    /// The datagram counts of the current period: `[not queued, queued]`.
    counts: CachePadded<[AtomicU64; 2]>,
    /// A leaf lock.
    choice: Mutex<Choice>,
}

#[derive(Debug, Default)]
struct Choice {
    is_busy: bool,
    period_from: Instant,
    was_queueing: bool,
    changed_at: Instant,
    calm_since: Instant,
    hold: Duration,
    /// The number of datagrams in the period in which the CPU last became busy.
    busy_datagrams: u64,
}

impl CpuLoad {
    #[inline]
    pub(super) fn note(&self, waited: Duration) {
        if self.is_needed.load(Relaxed) {
            self.counts[usize::from(QUEUED_FROM <= waited)].fetch_add(1, Relaxed);
        }
    }

    /// Whether the CPU is busy, and whether that has just changed.
    pub(super) fn review(&self, now: Instant) -> (bool, bool) {
        let choice = &mut *self.choice.lock();
        let was_busy = choice.is_busy;
        if PERIOD <= now.since(choice.period_from) {
            let [prompt, queued] = self.counts.each_ref().map(|count| count.swap(0, Relaxed));
            choice.end_period(now, prompt + queued, queued);
        }
        (choice.is_busy, choice.is_busy != was_busy)
    }
}

impl Choice {
    fn end_period(&mut self, now: Instant, datagrams: u64, queued: u64) {
        let exceeds = |share| DATAGRAMS_MIN <= datagrams && datagrams <= share * queued;
        self.period_from = now;
        if exceeds(CALM_SHARE) {
            self.calm_since = now;
        }
        let keeps_queueing =
            std::mem::replace(&mut self.was_queueing, exceeds(BUSY_SHARE)) && self.was_queueing;
        let hold = if QUIET_SHARE * datagrams < self.busy_datagrams { HOLD_MIN } else { self.hold };
        if !self.is_busy && keeps_queueing {
            let has_failed = now.since(self.changed_at) < 2 * self.hold;
            self.hold = if has_failed { (4 * self.hold).min(HOLD_MAX) } else { HOLD_MIN };
            (self.is_busy, self.changed_at, self.busy_datagrams) = (true, now, datagrams);
        } else if self.is_busy && hold <= now.since(self.calm_since) {
            (self.is_busy, self.changed_at, self.hold) = (false, now, hold);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The periods with witnesses, among so many. `load` gives the datagrams and the queued ones, with and without chains.
    fn idle_periods(choice: &mut Choice, periods: usize, load: impl Fn(bool) -> (u64, u64)) -> usize {
        let step = |_: &usize| {
            let (datagrams, queued) = load(choice.is_busy);
            choice.end_period(choice.period_from + PERIOD, datagrams, queued);
            !choice.is_busy
        };
        (0..periods).filter(step).count()
    }

    #[test]
    fn a_load_that_only_chains_can_carry_stays_on_them_until_it_ends() {
        let (choice, load) =
            (&mut Choice::default(), |has_chains| if has_chains { (500, 0) } else { (1_000, 900) });
        assert_eq!(idle_periods(choice, 7_200, load), 19);
        assert_eq!(choice.hold, HOLD_MAX);
        assert_eq!(idle_periods(choice, 20, |_| (100, 0)), 20);
    }

    #[test]
    fn one_stall_or_little_traffic_changes_nothing() {
        let choice = &mut Choice::default();
        assert_eq!(idle_periods(choice, 1, |_| (1_000, 1_000)), 1);
        assert_eq!(idle_periods(choice, 50, |_| (DATAGRAMS_MIN - 1, DATAGRAMS_MIN - 1)), 50);
    }
}
