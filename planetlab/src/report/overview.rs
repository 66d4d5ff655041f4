//! Results as lines of text, for the command that has just run.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use violet_results::result::{Counts, Latency};
use violet_results::words;

use super::results::{Measured, Phase};

/// The totals of several phases of the same load.
#[derive(Clone, Debug, Default)]
pub struct Sum {
    /// The length of the measurement window, in which requests were scheduled.
    pub window_seconds: f64,
    /// Successful replies within the measurement window.
    pub good_in_window: u64,
    /// The counts of all requests, by outcome.
    pub counts: Counts,
    /// All latencies.
    pub latency: Latency,
    /// Whether the load generator was the bottleneck in any phase.
    pub is_limited: bool,
}

impl Sum {
    /// Adds a phase.
    pub fn add(&mut self, phase: &Phase) {
        self.window_seconds += phase.window_seconds;
        self.good_in_window += phase.good_in_window;
        self.counts.add(&phase.counts);
        self.latency.add(&phase.latency.open());
        self.is_limited |= phase.is_limited;
    }

    /// The mean goodput: successful replies per second of the measurement window.
    pub fn good_per_second(&self) -> f64 {
        self.good_in_window as f64 / self.window_seconds.max(f64::MIN_POSITIVE)
    }

    /// A warning if under 99 % of the offered requests succeeded or the generator was the bottleneck; otherwise empty.
    pub fn caveat(&self) -> String {
        let mut words = Vec::new();
        let reached = self.counts.good as f64 / self.counts.offered.max(1) as f64;
        if reached < 0.99 {
            words.push(format!("only {} of offered requests succeeded", words::percent(reached)));
        }
        if self.is_limited {
            words.push("limited by the generator".to_owned());
        }
        words.join("; ")
    }
}

/// Summarizes results, with one line for each client host and load.
pub fn text(all: &[Measured]) -> String {
    let mut text = String::new();
    for measured in all {
        let _ = writeln!(text, "{} ({}):", measured.from.name, measured.region());
        let mut groups: BTreeMap<&str, Sum> = BTreeMap::new();
        measured.phases.iter().for_each(|phase| groups.entry(&phase.group).or_default().add(phase));
        for (group, sum) in groups {
            let caveat = sum.caveat();
            let _ = writeln!(
                text,
                "  {group}: {}, p50 {}, p99 {}, {} failed{}{caveat}",
                words::rate(sum.good_per_second()),
                words::latency(sum.latency.ms(50.0)),
                words::latency(sum.latency.ms(99.0)),
                words::percent(sum.counts.failure_share()),
                if caveat.is_empty() { "" } else { "; " },
            );
        }
        measured.failed_checks.iter().for_each(|check| text += &format!("  check failed: {check}\n"));
        if let Some(reason) = &measured.incomplete {
            let _ = writeln!(text, "  incomplete: {reason}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::sample;
    use super::*;

    #[test]
    fn a_rate_that_was_not_reached_says_so_beside_its_percentile() {
        let good = text(&[sample("eu", 0, 20.0, 0)]);
        assert_eq!(good, "fra (eu):\n  R16: 20.0 /s, p50 10.0 ms, p99 20.0 ms, 0 % failed\n");
        let lossy = text(&[sample("eu", 0, 20.0, 50)]);
        assert!(lossy.contains("25.0 % failed; only 75.0 % of offered requests succeeded"), "{lossy}");
    }
}
