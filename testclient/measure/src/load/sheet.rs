//! What an engine hands in while it runs.

use std::time::Duration;

use super::{Nanos, Verdict};
use violet_results::result::Latency;

/// How often sheets are handed in, and signals looked at.
pub const SHEET: Nanos = 250_000_000;
/// Sheets in a second.
pub const QUARTERS: u64 = 4;

/// What was seen since the last sheet: for the second-by-second account and for the observer.
#[derive(Debug)]
pub struct Sheet {
    /// Quarter of a second since requests count; those of the warm-up are left out.
    pub quarter: u64,
    /// Requests that began or fell due.
    pub offered: u64,
    /// Answers.
    pub answered: u64,
    /// Good ones.
    pub good: u64,
    /// Wrong ones.
    pub wrong: u64,
    /// Requests given up.
    pub timed_out: u64,
    /// Requests under way at its end.
    pub in_flight: usize,
    /// Corrected latencies of the answers, and how long requests that were given up were waited for.
    pub latency: Latency,
    /// Those of its outcomes whose requests fell due in another second.
    pub carried: Vec<Carried>,
}

/// How a request of another second ended.
#[derive(Clone, Copy, Debug)]
pub struct Carried {
    /// The second in which it fell due.
    pub second: u64,
    /// Its corrected latency.
    pub latency: Duration,
    /// `None` if it timed out.
    pub verdict: Option<Verdict>,
}

impl Sheet {
    /// Nothing seen.
    pub fn new(quarter: u64) -> Self {
        Self {
            quarter,
            offered: 0,
            answered: 0,
            good: 0,
            wrong: 0,
            timed_out: 0,
            in_flight: 0,
            latency: Latency::new(),
            carried: Vec::new(),
        }
    }

    /// Counts the end of a request that fell due at `due` after the warm-up. Without a verdict, it timed out.
    #[inline]
    pub fn record(&mut self, due: Nanos, latency: Duration, verdict: Option<Verdict>) {
        self.answered += u64::from(verdict.is_some());
        self.good += u64::from(verdict.is_some_and(Verdict::is_good));
        self.wrong += u64::from(verdict == Some(Verdict::Wrong));
        self.timed_out += u64::from(verdict.is_none());
        self.latency.record(latency);
        let second = due / (QUARTERS * SHEET);
        if second != self.quarter / QUARTERS {
            self.carried.push(Carried { second, latency, verdict });
        }
    }
}
