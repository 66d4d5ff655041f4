//! Estimates the rate of a policer, which drops the excess traffic without queueing it.
//!
//! Heavy loss starts the estimate at what was delivered. It falls while the loss lasts, and rises ever faster without loss.
//!
//! Invariant: loss that a much lower rate does not end is random, and limits nothing.

use crate::time::{Duration, Instant};

/// Loss is heavy above this fraction (1/n) of the frames.
const HEAVY_LOSS_SHARE: u64 = 5;
/// A link that sends fewer frames per second congests nothing.
const FRAME_RATE_MIN: u64 = 150;
/// The loss is random if it lasts at this fraction (1/n) of the first estimate.
const RANDOM_BELOW_SHARE: u64 = 3;
/// Such loss is then ignored for a time between these bounds, which doubles with each verdict.
const IGNORED_MIN: Duration = Duration::from_secs(8);
const IGNORED_MAX: Duration = Duration::from_secs(128);
/// The nth round without loss raises the estimate by n times this fraction.
const GROWTH_SHARE: u64 = 128;

/// The traffic between two probes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub(super) frames: u64,
    pub(super) arrived: u64,
    pub(super) bytes: u64,
    pub(super) millis: u64,
}

impl Round {
    /// Whether it has lost more than the background rate of a wide-area path.
    pub(super) fn is_lossy(&self) -> bool {
        const LOSS_SHARE: u64 = 24;
        self.frames / LOSS_SHARE < self.frames - self.arrived
    }

    /// In bytes per second.
    pub(super) fn delivery_rate(&self) -> u64 {
        self.bytes / self.frames * self.arrived * 1_000 / self.millis
    }
}

/// What one link has shown of a policer.
#[derive(Debug, Default)]
pub(super) struct Policer {
    /// In bytes per second, while there seems to be one.
    pub(super) rate: Option<u64>,
    first_rate: u64,
    had_heavy_loss: bool,
    clean_rounds: u64,
    ignored_for: Duration,
    ignored_until: Instant,
}

impl Policer {
    /// Takes a round without a standing queue. It `is_limiting` if the link had more to send.
    pub(super) fn on_round(&mut self, now: Instant, round: Round, is_limiting: bool) {
        let is_heavy = round.frames / HEAVY_LOSS_SHARE < round.frames - round.arrived
            && FRAME_RATE_MIN * round.millis <= 1_000 * round.frames;
        // An outage spoils only one round, because no probe returns during it.
        let stays_heavy = std::mem::replace(&mut self.had_heavy_loss, is_heavy) && is_heavy;
        self.rate = match self.rate {
            None if stays_heavy && self.ignored_until <= now => {
                (self.first_rate, self.clean_rounds) = (round.delivery_rate(), 0);
                Some(self.first_rate)
            }
            Some(rate) if round.is_lossy() && rate <= self.first_rate / RANDOM_BELOW_SHARE => {
                self.ignored_for = (2 * self.ignored_for).clamp(IGNORED_MIN, IGNORED_MAX);
                self.ignored_until = now + self.ignored_for;
                None
            }
            Some(rate) if round.is_lossy() => {
                self.clean_rounds = 0;
                Some((rate * round.arrived / round.frames).max(rate * 3 / 4))
            }
            Some(rate) if is_limiting => {
                // This rate works, so later loss is judged from here.
                self.first_rate = rate.min(self.first_rate).max(self.first_rate * 7 / 8);
                self.clean_rounds = (self.clean_rounds + 1).min(GROWTH_SHARE / 4);
                Some(rate + rate * self.clean_rounds / GROWTH_SHARE)
            }
            unchanged => unchanged,
        };
    }

    pub(super) fn forget(&mut self) {
        (self.rate, self.had_heavy_loss) = (None, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimates of 60 rounds in which 3 MB/s are offered.
    fn estimates(arrived: impl Fn(u64, u64) -> u64) -> Vec<Option<u64>> {
        let mut policer = Policer::default();
        let step = |number| {
            let frames = policer.rate.unwrap_or(3_000_000) / 10_000;
            let round =
                Round { frames, arrived: arrived(number, frames), bytes: 1_000 * frames, millis: 100 };
            policer.on_round(Instant::from_nanos(number * 100_000_000), round, true);
            policer.rate
        };
        (0..60).map(step).collect()
    }

    #[test]
    fn only_a_policer_limits_the_rate_for_long() {
        let policed = estimates(|_, frames| frames.min(100));
        assert!(policed[1..].iter().all(|rate| matches!(rate, Some(900_000..1_150_000))), "{policed:?}");
        assert_eq!(estimates(|_, frames| frames * 7 / 10).iter().flatten().count(), 5);
        assert_eq!(estimates(|_, frames| frames * 9 / 10), [None; 60]);
        assert_eq!(estimates(|number, frames| if number == 9 { 1 } else { frames }), [None; 60]);
    }
}
