//! How often the controller works.
//!
//! A full tick looks at every member, and may send to each. All nodes of a machine have such work at the same time, and if it
//! starves them of CPU they fence themselves, which makes more of it.
//!
//! Full ticks are rare in a cluster of any size while it is calm.
//!
//! Invariant: in a large cluster, the later the controller is scheduled, the less it does. The light ticks in between, which
//! detect pauses and isolation, keep their interval.

use super::TICK_EVERY;
use std::ops::RangeInclusive;
use violet_base::time::{Duration, Instant};

/// The interval of light ticks. Gossip wakes the controller as often.
const LIGHT_EVERY: Duration = Duration::from_millis(100);
/// The interval of full ticks grows by this much per member.
const FULL_EVERY_PER_MEMBER: Duration = Duration::from_millis(2);
/// The bounds and the growth of that interval while there is nothing to do.
const CALM_EVERY: RangeInclusive<Duration> = Duration::from_millis(500)..=Duration::from_secs(1);
const CALM_EVERY_PER_MEMBER: Duration = Duration::from_millis(10);
/// The slowdown factor of periodic work rises by one for each multiple of this in the average scheduling delay.
const DELAY_STEP: Duration = Duration::from_millis(15);
/// The cap on one sample of scheduling delay, so that one pause does not look like lasting CPU starvation.
const DELAY_MAX: Duration = Duration::from_millis(240);

/// The schedule of one controller.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The member count of a large cluster; 0 in a small one, whose ticks keep their shortest interval.
    pub(super) members: u32,
    /// The last full tick found nothing to do, and nothing has changed since.
    pub(super) is_calm: bool,
    pub(super) ticked_at: Instant,
    pub(super) full_at: Instant,
    /// A moving average of how late the ticks were.
    delay: Duration,
}

impl Pace {
    /// The factor by which periodic work is slowed down.
    pub(super) fn stretch(&self) -> u32 {
        if self.members == 0 { 1 } else { 1 + self.delay.div_duration_f32(DELAY_STEP) as u32 }
    }

    fn full_every(&self) -> Duration {
        let every = TICK_EVERY.max(FULL_EVERY_PER_MEMBER * self.members) * self.stretch();
        if self.is_calm {
            every.max((CALM_EVERY_PER_MEMBER * self.members).clamp(*CALM_EVERY.start(), *CALM_EVERY.end()))
        } else {
            every
        }
    }

    /// When the next tick is due. A node that has lost the majority ticks at the highest rate, to detect the heal.
    pub(super) fn next_tick_at(&self, is_connected: bool) -> Instant {
        let may_slow_down = is_connected && 0 < self.members;
        self.ticked_at + if may_slow_down { self.full_every().min(LIGHT_EVERY) } else { TICK_EVERY }
    }

    /// Begins a tick if one is due, and returns whether it did. A tick may run a little early, to share a gossip
    /// timer's wakeup.
    pub(super) fn begin_tick(&mut self, now: Instant, is_connected: bool) -> bool {
        let due = self.next_tick_at(is_connected);
        let is_due = (self.ticked_at + TICK_EVERY).max(due - TICK_EVERY / 2) <= now;
        if is_due && std::mem::replace(&mut self.ticked_at, now) != Instant::ZERO {
            self.delay = (7 * self.delay + now.since(due).min(DELAY_MAX)) / 8;
        }
        is_due
    }

    /// Whether the tick that has begun is a full one.
    pub(super) fn is_full(&self) -> bool {
        self.full_every() <= self.ticked_at.since(self.full_at) + TICK_EVERY / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ticks and the full ticks of ten seconds in which each comes this late.
    fn ticks(pace: &mut Pace, late_ms: u64) -> (usize, usize) {
        let (until, mut counts) = (pace.ticked_at + Duration::from_secs(10), (0, 0));
        while pace.ticked_at < until {
            assert!(pace.begin_tick(pace.next_tick_at(true) + Duration::from_millis(late_ms), true));
            counts.0 += 1;
            if pace.is_full() {
                (pace.full_at, counts.1) = (pace.ticked_at, counts.1 + 1);
            }
        }
        counts
    }

    #[test]
    fn a_calm_small_cluster_keeps_its_light_ticks() {
        assert_eq!(ticks(&mut Pace { is_calm: true, ..Pace::default() }, 0), (200, 20));
    }

    #[test]
    fn only_a_large_cluster_works_less_while_it_is_starved() {
        assert_eq!(ticks(&mut Pace::default(), 50), (100, 100));
        assert_eq!(ticks(&mut Pace { members: 100, is_calm: true, ..Pace::default() }, 0), (100, 10));
        let pace = &mut Pace { members: 100, ..Pace::default() };
        assert!(matches!(ticks(pace, 100), (50, ..=12)));
        ticks(pace, 0);
        assert_eq!(ticks(pace, 0), (100, 50));
    }
}
