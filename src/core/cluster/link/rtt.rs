//! The RTT estimator of one link (RFC 6298, RFC 9002).
//!
//! Its samples come from probes, and exclude the time that those waited at either node. They include the queues of the network.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant, LeastDuration};

/// How many recent samples bound the estimate, which therefore follows a change within that many samples.
const RECENT: usize = 3;
/// Smaller differences between samples are noise.
const NOISE: Duration = Duration::from_millis(5);
/// A sudden RTT increase of at least this much counts as a route change.
const ROUTE_CHANGE_MIN: Duration = Duration::from_millis(20);
/// An RTT of up to this multiple of the lowest ever measured is attributed to distance. No alternative route is longer.
const DETOUR_FACTOR: u32 = 16;

/// One outlier, such as a probe whose sender was paused, must not stop retries for longer than this beyond the RTT.
const MARGIN_MAX: Duration = Duration::from_secs(2);
/// The base RTT is the lowest sample in the current and the previous period of this length.
const BASE_PERIOD: Duration = Duration::from_secs(5);

/// A duration that the request path reads without a lock.
#[derive(Debug, Default)]
struct Published(AtomicU64);

impl Published {
    #[inline]
    fn get(&self) -> Duration {
        Duration::from_nanos(self.0.load(Relaxed))
    }

    fn set(&self, value: Duration) {
        self.0.store(u64::try_from(value.as_nanos()).unwrap_or(u64::MAX), Relaxed);
    }
}

/// What the probes of a link have measured. All times are zero before the first sample.
#[derive(Debug, Default)]
pub struct Rtt {
    least: LeastDuration,
    base: Published,
    path: Published,
    timeout: Published,
    detour: Published,
    /// A leaf lock.
    filter: Mutex<Filter>,
}

#[derive(Debug, Default)]
struct Filter {
    recent: [Duration; RECENT],
    lowest: Duration,
    /// The beginning of the current period, and its lowest sample.
    period: (Instant, Duration),
    smoothed: Duration,
    variation: Duration,
    /// The samples that are needed before the estimate has followed the last unexpected one.
    wanted: usize,
}

impl Rtt {
    /// Takes a sample. Returns whether the route has just become longer.
    pub fn note(&self, now: Instant, sample: Duration) -> bool {
        let (filter, is_first) = (&mut *self.filter.lock(), self.samples() == 0);
        if is_first {
            *filter =
                Filter { recent: [sample; RECENT], lowest: sample, smoothed: sample, ..Filter::default() };
        }
        self.least.note(now, sample);
        if is_first || BASE_PERIOD <= now.since(filter.period.0) {
            self.base.set(if is_first { sample } else { filter.period.1 });
            filter.period = (now, sample);
        }
        filter.period.1 = filter.period.1.min(sample);
        self.base.set(self.base.get().min(sample));
        let error = sample.abs_diff(filter.smoothed);
        let is_expected = error <= NOISE + filter.smoothed / 8 + 2 * filter.variation;
        filter.wanted = if is_expected { filter.wanted.saturating_sub(1) } else { RECENT };
        filter.recent.rotate_right(1);
        (filter.recent[0], filter.lowest) = (sample, filter.lowest.min(sample));
        let (low, high) =
            filter.recent.iter().fold((sample, sample), |(low, high), it| (low.min(*it), high.max(*it)));
        // TCP has a sample per packet. Probes are rare, so the averages must not trail the recent ones.
        filter.variation = ((3 * filter.variation + error) / 4).min(high - low);
        filter.smoothed = ((7 * filter.smoothed + sample) / 8).clamp(low, high);
        let has_grown = !is_first && self.path() + ROUTE_CHANGE_MIN <= low;
        self.path.set(low);
        self.timeout.set((filter.smoothed + 4 * filter.variation).min(low + MARGIN_MAX).max(low + low / 8));
        self.detour.set(low.saturating_sub(self.least().max(DETOUR_FACTOR * filter.lowest)));
        has_grown
    }

    /// The RTT without any queue. It follows a longer route only within minutes.
    #[must_use]
    #[inline]
    pub fn least(&self) -> Duration {
        self.least.get()
    }

    /// The RTT of the current route without its queue.
    pub(super) fn base(&self) -> Duration {
        self.base.get()
    }

    /// The RTT of the current route with its standing queue: the lowest of the recent samples.
    #[must_use]
    #[inline]
    pub fn path(&self) -> Duration {
        self.path.get()
    }

    /// The time after which the network has probably lost a small frame or its reply.
    #[must_use]
    #[inline]
    pub fn timeout(&self) -> Duration {
        self.timeout.get()
    }

    /// The part of the RTT that distance does not explain.
    #[must_use]
    #[inline]
    pub fn detour(&self) -> Duration {
        self.detour.get()
    }

    /// The part of the RTT that distance explains.
    #[must_use]
    pub fn distance(&self) -> Duration {
        self.path().saturating_sub(self.detour())
    }

    /// The smoothed RTT.
    #[must_use]
    pub fn smoothed(&self) -> Duration {
        self.filter.lock().smoothed
    }

    /// The lowest sample so far. Unlike [`Self::least`], it never rises.
    pub(super) fn lowest(&self) -> Duration {
        self.filter.lock().lowest
    }

    /// The number of samples so far.
    #[must_use]
    pub fn samples(&self) -> u32 {
        self.least.samples()
    }

    /// Whether all recent probes have waited in a queue of the network.
    pub(super) fn has_standing_queue(&self) -> bool {
        self.least() + NOISE <= self.path()
    }

    /// Whether the RTT seems to be changing.
    pub(super) fn wants_samples(&self) -> bool {
        0 < self.filter.lock().wanted
    }
}
