//! The statistics that a generator thread submits four times a second.

use std::time::Duration;

use super::{Nanos, Verdict};
use crate::tally::Kind;
use violet_results::packed::Packed;
use violet_results::result::{Latency, Second};

/// The interval at which a thread submits its statistics and checks the stop flag.
pub const REPORT_INTERVAL: Nanos = 250_000_000;
/// Reporting intervals per second.
pub const QUARTERS: u64 = 4;

/// One thread's statistics for a quarter of a second. They feed the per-second results and the progress reports.
#[derive(Debug)]
pub struct Sheet {
    /// The index of this quarter-second interval, counted from the end of the warm-up.
    pub quarter: u64,
    /// Requests that began or fell due.
    pub offered: u64,
    /// Replies received.
    pub answered: u64,
    /// Correct replies.
    pub good: u64,
    /// Incorrect replies.
    pub wrong: u64,
    /// Requests that timed out on all attempts.
    pub timed_out: u64,
    /// Requests in flight at the end of the interval.
    pub in_flight: usize,
    /// The time from each request's scheduled start to its reply or final timeout.
    pub latency: Latencies,
    /// The outcomes in this interval whose requests were scheduled in a different second.
    pub carried: Vec<Carried>,
}

/// The outcome of a request that was scheduled in one second and ended in another.
#[derive(Clone, Copy, Debug)]
pub struct Carried {
    /// The second in which the request was scheduled.
    pub second: u64,
    /// The latency from the scheduled send time.
    pub latency: Duration,
    /// The request's operation.
    pub kind: Kind,
    /// `None` if it timed out.
    pub verdict: Option<Verdict>,
}

/// The latencies of reads and of writes.
#[derive(Clone, Debug, Default)]
pub struct Latencies([Latency; 2]);

impl Latencies {
    /// Records the latency of one request.
    #[inline]
    pub fn record(&mut self, kind: Kind, latency: Duration) {
        self.0[usize::from(matches!(kind, Kind::Put | Kind::Remove))].record(latency);
    }

    /// Adds the latencies of `other`.
    pub fn add(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| own.add(other));
    }

    /// Removes latencies that were recorded here too.
    pub fn subtract(&mut self, part: &Self) {
        for (own, part) in self.0.iter_mut().zip(&part.0) {
            own.0.subtract(&part.0).expect("the part was recorded here");
        }
    }

    /// `second` with the percentiles of these latencies.
    pub fn reduced(&self, second: Second) -> Second {
        second.with_latencies(&self.0)
    }

    /// The histograms of the reads and of the writes, for the result file.
    pub fn packed(&self) -> [Packed; 2] {
        self.0.each_ref().map(Packed::coarse)
    }
}

impl Sheet {
    /// Creates empty statistics for the interval `quarter`.
    pub fn new(quarter: u64) -> Self {
        Self {
            quarter,
            offered: 0,
            answered: 0,
            good: 0,
            wrong: 0,
            timed_out: 0,
            in_flight: 0,
            latency: Latencies::default(),
            carried: Vec::new(),
        }
    }

    /// Counts the end of a request that fell due at `due` after the warm-up. Without a verdict, it timed out.
    #[inline]
    pub fn record(&mut self, due: Nanos, kind: Kind, latency: Duration, verdict: Option<Verdict>) {
        self.answered += u64::from(verdict.is_some());
        self.good += u64::from(verdict.is_some_and(Verdict::is_good));
        self.wrong += u64::from(verdict == Some(Verdict::Wrong));
        self.timed_out += u64::from(verdict.is_none());
        self.latency.record(kind, latency);
        let second = due / (QUARTERS * REPORT_INTERVAL);
        if second != self.quarter / QUARTERS {
            self.carried.push(Carried { second, latency, kind, verdict });
        }
    }
}
