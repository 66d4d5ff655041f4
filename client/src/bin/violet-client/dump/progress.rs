//! The rate limit and progress messages of a dump or load.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use violet_cli_support::text::shown;

/// Counts the keys that all threads have processed.
pub struct Progress {
    rate: Option<u64>,
    started: Instant,
    keys: AtomicU64,
    reported_second: AtomicU64,
}

impl Progress {
    /// `rate` is the limit in keys per second.
    pub fn new(rate: Option<u64>) -> Self {
        Self { rate, started: Instant::now(), keys: AtomicU64::new(0), reported_second: AtomicU64::new(0) }
    }

    /// Counts keys and sleeps to keep the rate. Returns the count so far.
    pub fn pace(&self, keys: u64) -> u64 {
        let done = self.keys.fetch_add(keys, Ordering::Relaxed) + keys;
        if let Some(rate) = self.rate {
            let due = Duration::from_secs_f64(done as f64 / rate as f64);
            std::thread::sleep(due.saturating_sub(self.started.elapsed()));
        }
        done
    }

    /// Like [`Self::pace`], and reports to a terminal once a second.
    pub fn add(&self, keys: u64) {
        let done = self.pace(keys);
        let second = self.started.elapsed().as_secs();
        if self.reported_second.fetch_max(second, Ordering::Relaxed) < second && io::stderr().is_terminal() {
            say(&format!("{} keys so far", grouped(done)));
        }
    }

    pub fn keys(&self) -> u64 {
        self.keys.load(Ordering::Relaxed)
    }

    /// The keys, time and rate so far.
    pub fn summary(&self) -> String {
        let (keys, seconds) = (self.keys.load(Ordering::Relaxed), self.started.elapsed().as_secs_f64());
        let rate = (keys as f64 / seconds.max(0.001)) as u64;
        format!("{} keys in {seconds:.1} s, {} a second", grouped(keys), grouped(rate))
    }
}

/// A number with commas between its thousands.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let is_before_comma = |place: usize| 0 < place && (digits.len() - place).is_multiple_of(3);
    let digits = digits.chars().enumerate();
    digits
        .flat_map(|(place, digit)| is_before_comma(place).then_some(',').into_iter().chain([digit]))
        .collect()
}

/// Prints a line to standard error. A failed write does not change the exit code.
pub fn say(line: &str) {
    let _ = writeln!(io::stderr(), "violet-client: {}", shown(line));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_separated() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(grouped), ["0", "999", "1,000", "1,234,567"]);
    }
}
