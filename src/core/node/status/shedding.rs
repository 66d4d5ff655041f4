//! Tells sustained load shedding from a burst, for `violet-client health`.
//!
//! The controller samples the counters when it checks its warnings, about once a second. Invariant: this only reports, and no
//! admission decision depends on it.

use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};

/// Shedding is sustained once this many samples of an episode have shown it. A burst of up to a second spans two.
const SAMPLES_MIN: u32 = 5;
/// An episode ends after this long without shedding, which bridges the gaps of a client that backs off.
const QUIET_FOR: Duration = Duration::from_secs(3);

/// The counters of shed work, each with its explanation for operators.
const REASONS: [(Metric, &str); 9] = [
    (Metric::KernelDrops, "a socket's receive buffer overflows"),
    (Metric::MemcachedTimeouts, "commands of TCP clients wait too long for a node or link"),
    (Metric::DroppedOld, "requests wait for longer than patience-ms"),
    (Metric::ShedFull, "the job channel is full"),
    (Metric::ShedDelay, "requests wait too long for the CPU"),
    (Metric::ShedPending, "too many requests are pending, or writes exceed the reply cache's rate"),
    (Metric::ShedPeerFull, "another member or its link cannot keep up, or pending-max is too low"),
    (Metric::ShedDisk, "the log cannot keep up with the writes"),
    (Metric::ShedColdReads, "too many requests wait for values on disk"),
];

/// The last sample, and the shedding that has led up to it.
#[derive(Debug, Default)]
pub(super) struct Shedding {
    totals: [u64; REASONS.len()],
    episode: Option<Episode>,
}

/// A run of samples with shedding, which only shorter gaps than [`QUIET_FOR`] interrupt.
#[derive(Clone, Copy, Debug)]
struct Episode {
    first_at: Instant,
    last_at: Instant,
    samples: u32,
    /// The entry of [`REASONS`] that grew most in the last of them.
    reason: (Metric, &'static str),
}

impl Shedding {
    /// Takes the current total of each counter.
    pub(super) fn sample(&mut self, now: Instant, total: impl Fn(Metric) -> u64) {
        let before = std::mem::replace(&mut self.totals, REASONS.map(|(metric, _)| total(metric)));
        let growth = |index: &usize| self.totals[*index].saturating_sub(before[*index]);
        let largest = (0..REASONS.len()).filter(|index| 0 < growth(index)).max_by_key(growth);
        if let Some(index) = largest {
            let (first_at, samples) = self.episode.map_or((now, 1), |it| (it.first_at, it.samples + 1));
            self.episode = Some(Episode { first_at, last_at: now, samples, reason: REASONS[index] });
        } else {
            // Only a sample without shedding ends an episode, because a starved controller samples rarely.
            self.episode.take_if(|episode| QUIET_FOR <= now.since(episode.last_at));
        }
    }

    /// The report for the statistics, if the shedding is sustained.
    pub(super) fn report(&self) -> Option<violet_stats::Shedding> {
        let describe = |Episode { first_at, last_at, reason: (metric, text), .. }| violet_stats::Shedding {
            reason: metric.name().into(),
            seconds: last_at.since(first_at).as_secs(),
            text: text.into(),
        };
        self.episode.filter(|episode| SAMPLES_MIN <= episode.samples).map(describe)
    }
}
