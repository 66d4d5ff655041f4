//! The state of one direction of a link: its RNG, loss state and queue.
//!
//! Each packet takes exactly one number from the link's RNG and seeds its own RNG with it. A setting that needs more
//! random numbers per packet therefore does not affect later packets, and runs that differ in one setting stay
//! comparable.

use crate::network::Counts;
use crate::rng::Rng;
use crate::roster::Endpoint;
use crate::settings::{Jitter, Loss, Settings};
use std::time::Duration;

/// The time in which a link's delay drift moves from one random value to the next.
const DRIFT_PERIOD: Duration = Duration::from_secs(60);
/// The number of fragmented datagrams that a link tracks at once, since their fragments may interleave.
const GROUPS: usize = 4;
/// A fragment that comes this long after the first belongs to another datagram that reuses the IP id.
const GROUP_WITHIN: Duration = Duration::from_secs(1);

/// A rate limiter with a FIFO queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shaper {
    free_at: Duration,
    /// The rate, in bits per second, from which `free_at` was computed.
    rate: Option<u64>,
}

impl Shaper {
    /// Enqueues a packet and returns its departure time, or `None` if the queue is full. An empty queue accepts any
    /// packet.
    pub(crate) fn pass(
        &mut self,
        now: Duration,
        bytes: usize,
        rate: Option<u64>,
        queue_bytes: u64,
    ) -> Option<Duration> {
        self.adopt(now, rate);
        let Some(rate) = rate else { return Some(now) };
        let nanos =
            |bytes: u64| Duration::from_nanos((u128::from(bytes) * 8_000_000_000 / u128::from(rate)) as u64);
        let begin = self.free_at.max(now);
        if now < begin && nanos(queue_bytes) < begin - now + nanos(bytes as u64) {
            return None;
        }
        self.free_at = begin + nanos(bytes as u64);
        Some(self.free_at)
    }

    /// Switches to `rate`, and rescales the backlog so that it drains at the new rate.
    fn adopt(&mut self, now: Duration, rate: Option<u64>) {
        if self.rate == rate {
            return;
        }
        let waiting = self.free_at.saturating_sub(now).as_nanos();
        let waiting = match (self.rate, rate) {
            (Some(before), Some(rate)) => waiting * u128::from(before) / u128::from(rate),
            (None, _) | (_, None) => 0,
        };
        self.free_at = now + Duration::from_nanos(u64::try_from(waiting).unwrap_or(u64::MAX));
        self.rate = rate;
    }
}

/// The random delays of a datagram, which all its fragments share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Draw {
    /// Added to the link's base delay.
    pub(crate) jitter: Duration,
    /// The extra delay of a datagram that was chosen for reordering.
    pub(crate) held: Option<Duration>,
}

#[derive(Debug)]
pub(crate) struct Link {
    seed: u64,
    rng: Rng,
    pub(crate) settings: Settings,
    pub(crate) is_cut: bool,
    /// The revision of the rules from which `settings` and `is_cut` were computed.
    pub(crate) revision: u64,
    pub(crate) counts: Counts,
    pub(crate) shaper: Shaper,
    /// The departure and arrival times of the latest in-order packet, which the next one must not overtake.
    last: Option<(Duration, Duration)>,
    is_bad: bool,
    groups: [Option<(u64, Duration, Draw)>; GROUPS],
    next_group: usize,
}

impl Link {
    pub(crate) fn new(seed: u64, from: Endpoint, to: Endpoint) -> Self {
        let mut rng = Rng::of_part(seed, "link", u64::from(from.0) << 32 | u64::from(to.0));
        Self {
            seed: rng.roll(),
            rng,
            settings: Settings::default(),
            is_cut: false,
            revision: 0,
            counts: Counts::default(),
            shaper: Shaper::default(),
            last: None,
            is_bad: false,
            groups: [None; GROUPS],
            next_group: 0,
        }
    }

    /// Replaces the link's settings. A new delay, jitter or drift counts as a route change, so later packets may
    /// overtake those in flight.
    pub(crate) fn adopt(&mut self, settings: Settings) {
        let times = |settings: &Settings| (settings.delay, settings.jitter, settings.drift);
        if times(&self.settings) != times(&settings) {
            self.last = None;
        }
        self.settings = settings;
    }

    /// Returns a fresh RNG for the next packet.
    pub(crate) fn packet_rng(&mut self) -> Rng {
        Rng::new(self.rng.roll())
    }

    /// Advances the loss model, and returns whether it drops the next packet.
    pub(crate) fn loses(&mut self, rng: &mut Rng) -> bool {
        match self.settings.loss {
            Loss::Each(chance) => rng.chance(chance),
            Loss::Gilbert { worsens, mends, bad, good } => {
                let turns = rng.chance(if self.is_bad { mends } else { worsens });
                self.is_bad ^= turns;
                rng.chance(if self.is_bad { bad } else { good })
            }
        }
    }

    /// Draws a datagram's random delays. Later fragments of `group` reuse those of the first.
    pub(crate) fn draw(&mut self, now: Duration, group: Option<u64>, rng: &mut Rng) -> Draw {
        let known = self
            .groups
            .iter()
            .flatten()
            .find(|(known, since, _)| Some(*known) == group && now.saturating_sub(*since) < GROUP_WITHIN);
        if let Some((.., draw)) = known {
            return *draw;
        }
        let jitter = self.jitter(now);
        let is_held = rng.chance(self.settings.reorder);
        let held = is_held.then(|| rng.time(Duration::ZERO, self.settings.reorder_by));
        let draw = Draw { jitter, held };
        if let Some(group) = group {
            self.groups[self.next_group] = Some((group, now, draw));
            self.next_group = (self.next_group + 1) % GROUPS;
        }
        draw
    }

    fn jitter(&self, now: Duration) -> Duration {
        let jitter = self.settings.jitter;
        match jitter {
            Jitter::Uniform(Duration::ZERO) => Duration::ZERO,
            Jitter::Uniform(most) => most.mul_f64(normal_cdf(self.wander(now, jitter.memory()))),
            Jitter::Lognormal(median) => {
                median.mul_f64(exp(Jitter::SIGMA * self.wander(now, jitter.memory())))
            }
        }
    }

    /// A standard normal value that moves from one random sample to the next every `period`. It depends only on the
    /// seed and the time, not on the traffic.
    fn wander(&self, now: Duration, period: Duration) -> f64 {
        let (now, period) = (now.as_nanos(), period.as_nanos().max(1));
        let at = |number: u128| normal(&mut Rng::of_part(self.seed, "jitter", number as u64));
        let part = (now % period) as f64 / period as f64;
        // The standard deviation of the weighted sum below. Dividing by it restores unit variance.
        let width = ((1.0 - part) * (1.0 - part) + part * part).sqrt();
        (at(now / period) * (1.0 - part) + at(now / period + 1) * part) / width
    }

    /// The slowly varying extra delay at `now`. It depends only on the seed and the time, not on the traffic.
    pub(crate) fn drift(&self, now: Duration) -> Duration {
        if self.settings.drift.is_zero() {
            return Duration::ZERO;
        }
        /// The 95th percentile of the standard normal distribution.
        const NORMAL_P95: f64 = 1.645;
        let at = |period: u64| {
            let share = normal(&mut Rng::of_part(self.seed, "drift", period)) / NORMAL_P95;
            self.settings.drift.mul_f64(share.max(0.0))
        };
        let period = now.as_secs() / DRIFT_PERIOD.as_secs();
        let part = now.as_secs_f64() / DRIFT_PERIOD.as_secs_f64() - period as f64;
        at(period).mul_f64((1.0 - part).max(0.0)) + at(period + 1).mul_f64(part.max(0.0))
    }

    /// The arrival time of a packet that left the queue at `left_at` and travels for `takes`. Packets arrive in order,
    /// except that later ones may overtake a `held` one.
    pub(crate) fn arrival(&mut self, left_at: Duration, takes: Duration, held: Option<Duration>) -> Duration {
        // If the previous packet departs later, it was queued at a lower rate, and this one may overtake it.
        let before = self.last.filter(|(left_before, _)| *left_before <= left_at);
        let earliest = before.map_or(Duration::ZERO, |(_, at)| at + Duration::from_nanos(1));
        let at = earliest.max(left_at + takes);
        match held {
            Some(held) => at + held,
            None => {
                self.last = Some((left_at, at));
                at
            }
        }
    }
}

/// Approximates a standard normal sample by summing twelve uniform ones. This avoids `ln` and `sin`, whose results
/// differ between platforms.
fn normal(rng: &mut Rng) -> f64 {
    const BITS: u32 = 53;
    let sum: u64 = (0..12).map(|_| rng.roll() >> (64 - BITS + 4)).sum();
    sum as f64 / (1u64 << (BITS - 4)) as f64 - 6.0
}

/// The standard normal CDF, accurate to a few parts in ten thousand (Page 1977).
fn normal_cdf(number: f64) -> f64 {
    1.0 / (1.0 + exp(-number * (1.5976 + 0.070_566 * number * number)))
}

/// Approximates the exponential function with basic arithmetic, so that all platforms get the same result.
fn exp(power: f64) -> f64 {
    const HALVINGS: u32 = 10;
    let small = power.clamp(-700.0, 700.0) / f64::from(1u32 << HALVINGS);
    let series = 1.0 + small * (1.0 + small / 2.0 * (1.0 + small / 3.0 * (1.0 + small / 4.0)));
    (0..HALVINGS).fold(series, |value, _| value * value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_home_made_functions_are_what_they_are_named_after() {
        for power in [-20.0, -3.0, -0.5, 0.0, 0.1, 1.0, 4.8] {
            let ratio = exp(power) / f64::exp(power);
            assert!((ratio - 1.0).abs() < 1e-6, "{power}: {ratio}");
        }
        let mut rng = Rng::new(1);
        let drawn: Vec<f64> = (0..100_000).map(|_| normal(&mut rng)).collect();
        let mean = drawn.iter().sum::<f64>() / 1e5;
        let variance = drawn.iter().map(|number| (number - mean).powi(2)).sum::<f64>() / 1e5;
        assert!(mean.abs() < 0.02 && (variance - 1.0).abs() < 0.03, "{mean} {variance}");
    }

    #[test]
    fn the_offset_is_slow_and_stays_in_its_range() {
        let mut link = Link::new(1, Endpoint(1), Endpoint(2));
        link.settings.drift = Duration::from_millis(20);
        let hours = 10_000u64;
        let offsets: Vec<Duration> =
            (0..hours).map(|second| link.drift(Duration::from_secs(second * 7))).collect();
        let above = offsets.iter().filter(|offset| Duration::from_millis(20) < **offset).count();
        assert!((50..600).contains(&above), "{above} of 10,000");
        let steps = (0..hours)
            .map(|ms| (link.drift(Duration::from_millis(ms)), link.drift(Duration::from_millis(ms + 1))));
        assert!(steps.into_iter().all(|(a, b)| a.abs_diff(b) < Duration::from_micros(5)));
    }
}
