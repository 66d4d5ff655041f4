//! Estimates the rate of a policer, which drops the excess traffic without queueing it.
//!
//! [Heavy loss](super::loss) starts the estimate at what was delivered. It falls while the loss lasts, and doubles after each
//! round without loss. If that brings the loss back, the policer is real: the estimate is restored, and then rises in small steps.
//!
//! Invariant: loss that a much lower rate does not end is random, and limits nothing.

use super::loss::{FREQUENT_SHARE, HEAVY_SHARE};
use violet_base::time::{Duration, Instant};

/// The rate estimate falls no lower than this fraction (1/n) of the first one. Loss that persists at that rate is random.
const RANDOM_BELOW_SHARE: u64 = 3;
/// How long traffic gets to slow down to the estimate before loss is judged random, because admitted work drains first.
const DRAINED_WITHIN: Duration = Duration::from_secs(3);
/// The bounds on how long loss is ignored once it is judged random. The time doubles with each such judgement.
const IGNORED_MIN: Duration = Duration::from_secs(8);
const IGNORED_MAX: Duration = Duration::from_secs(128);
/// Behind a real policer, the nth round in a row without loss raises the rate estimate by `n / GROWTH_SHARE` of itself.
const GROWTH_SHARE: u64 = 128;
/// After this time the policer may be gone, and the estimate doubles again.
const SMALL_STEPS_FOR: Duration = Duration::from_secs(5);

/// The traffic between two probes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) frames: u64,
    pub(super) arrived: u64,
    pub(super) bytes: u64,
    pub(super) millis: u64,
}

impl Round {
    /// Whether the round lost more frames than the background loss of a WAN path explains.
    pub(super) fn is_lossy(&self) -> bool {
        const LOSS_SHARE: u32 = 24;
        self.has_lost_over(LOSS_SHARE)
    }

    /// Whether more than this fraction (1/n) of the frames was lost.
    fn has_lost_over(&self, share: u32) -> bool {
        self.frames / u64::from(share) < self.frames - self.arrived
    }

    /// The bytes per second that arrived during the round.
    pub(super) fn delivery_rate(&self) -> u64 {
        self.bytes / self.frames * self.arrived * 1_000 / self.millis
    }
}

/// How the estimate rises after a round without loss.
#[derive(Clone, Copy, Debug, Default)]
enum Growth {
    /// It will double. The loss may be a passing fault.
    #[default]
    Untested,
    /// It has doubled from this rate, and will double again.
    DoubledFrom(u64),
    /// Doubling has brought the loss back. It has taken `steps` small ones in a row.
    SmallSteps { steps: u64, until: Instant },
}

/// One link's estimate of a policer on its path.
#[derive(Debug, Default)]
pub(super) struct Policer {
    /// The estimated rate in bytes per second; `None` while no policer is suspected.
    pub(super) rate: Option<u64>,
    first_rate: u64,
    /// The start of the estimate, or the last round without loss.
    clean_at: Instant,
    growth: Growth,
    ignored_for: Duration,
    ignored_until: Instant,
}

impl Policer {
    /// Starts the estimate at the delivered `rate`, in bytes per second, unless there is one or loss is being ignored.
    pub(super) fn on_heavy_loss(&mut self, now: Instant, rate: u64) {
        if self.rate.is_none() && self.ignored_until <= now {
            (self.rate, self.first_rate, self.growth, self.clean_at) =
                (Some(rate), rate, Growth::Untested, now);
        }
    }

    /// Updates the estimate after a round whose loss, if any, no standing queue explains. `is_limiting` means that the
    /// link had more to send.
    pub(super) fn on_round(&mut self, now: Instant, round: Round, is_limiting: bool) {
        let (Some(rate), lowest) = (self.rate, self.first_rate / RANDOM_BELOW_SHARE) else { return };
        let has_slowed = round.bytes * 1_000 / round.millis <= self.first_rate / 2
            || DRAINED_WITHIN <= now.since(self.clean_at);
        if matches!(self.growth, Growth::SmallSteps { until, .. } if until <= now) {
            self.growth = Growth::Untested;
        }
        // Light loss stops only small steps, or a path that always has some would never get rid of its limit.
        let is_lossy = match self.growth {
            Growth::SmallSteps { .. } => round.is_lossy(),
            Growth::Untested | Growth::DoubledFrom(_) => round.has_lost_over(FREQUENT_SHARE),
        };
        self.rate = if !is_lossy {
            // This rate works, so later loss is judged from here.
            self.first_rate = rate.clamp(self.first_rate * 7 / 8, self.first_rate);
            self.clean_at = now;
            Some(if is_limiting { self.raised(rate) } else { rate })
        } else if let Growth::DoubledFrom(before) = self.growth
            && round.has_lost_over(HEAVY_SHARE)
        {
            self.growth = Growth::SmallSteps { steps: 0, until: now + SMALL_STEPS_FOR };
            // The policer's burst allowance may have hidden an earlier doubling too.
            Some(before.min(round.delivery_rate()).max(lowest))
        } else if rate <= lowest && has_slowed {
            self.ignored_for = (2 * self.ignored_for).clamp(IGNORED_MIN, IGNORED_MAX);
            self.ignored_until = now + self.ignored_for;
            None
        } else {
            if let Growth::SmallSteps { steps, .. } = &mut self.growth {
                *steps = 0;
            }
            Some((rate * round.arrived / round.frames).max(rate * 3 / 4).max(lowest))
        };
    }

    fn raised(&mut self, rate: u64) -> u64 {
        if let Growth::SmallSteps { steps, .. } = &mut self.growth {
            *steps += 1;
            return rate + rate * *steps / GROWTH_SHARE;
        }
        self.growth = Growth::DoubledFrom(rate);
        // The path delivered the first rate even during the loss.
        (2 * rate).max(self.first_rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimates of 60 rounds in which 300 frames of 1,000 bytes are offered.
    fn estimates(arrived: impl Fn(u64) -> u64) -> Vec<Option<u64>> {
        let mut policer = Policer::default();
        let step = |number: u64| {
            let now = Instant::from_nanos(number * 100_000_000);
            policer.on_heavy_loss(now, arrived(300) * 10_000);
            let frames = policer.rate.map_or(300, |rate| rate / 10_000);
            policer.on_round(
                now,
                Round { frames, arrived: arrived(frames), bytes: 1_000 * frames, millis: 100 },
                true,
            );
            policer.rate
        };
        (0..60).map(step).collect()
    }

    #[test]
    fn only_a_policer_limits_the_rate_for_long() {
        let policed = estimates(|frames| frames.min(100));
        assert_eq!(policed[..2], [Some(2_000_000), Some(1_000_000)]);
        assert!(policed[2..51].iter().all(|rate| matches!(rate, Some(900_000..1_150_000))), "{policed:?}");
        assert_eq!(estimates(|frames| frames * 7 / 10).iter().flatten().count(), 4);
    }

    #[test]
    fn the_first_round_without_loss_restores_the_delivered_rate() {
        let (mut policer, now) = (Policer::default(), Instant::ZERO);
        let round = |arrived| Round { frames: 100, arrived, bytes: 100_000, millis: 100 };
        policer.on_heavy_loss(now, 200_000);
        (0..5).for_each(|_| policer.on_round(now, round(20), true));
        assert_eq!(policer.rate, Some(200_000 / RANDOM_BELOW_SHARE));
        policer.on_round(now, round(100), true);
        assert_eq!(policer.rate, Some(200_000 * 7 / 8));
    }
}
