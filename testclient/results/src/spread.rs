//! Latency distributions that include timed-out requests.
//!
//! Omitting timeouts would make the tail look short exactly where it is longest, so each is recorded with the time that
//! the client waited. A percentile that falls among them is only a lower bound, and is printed with "≥".

use crate::result::Latency;

/// The percentiles that are checked for the generator's send delay, with their labels.
const NAMED: [(f64, &str); 5] =
    [(50.0, "p50"), (95.0, "p95"), (99.0, "p99"), (99.9, "p99.9"), (100.0, "max")];
/// A gap between corrected and raw latency up to this is never blamed on the generator.
const LATENESS_MS_MAX: f64 = 1.0;

/// Latencies of requests, whether they were answered or not.
#[derive(Clone, Debug, Default)]
pub struct Spread {
    all: Latency,
    /// The shortest time after which a request was given up, in nanoseconds.
    shortest_timeout_ns: Option<u64>,
}

impl Spread {
    /// Adds reply latencies and the waiting times of timed-out requests.
    pub fn add(&mut self, answered: &Latency, unanswered: &Latency) {
        self.all.add(answered);
        self.all.add(unanswered);
        let shortest = (!unanswered.0.is_empty()).then(|| unanswered.0.min());
        self.shortest_timeout_ns = self.shortest_timeout_ns.into_iter().chain(shortest).min();
    }

    /// Merges another distribution into this one.
    pub fn merge(&mut self, other: &Self) {
        self.all.add(&other.all);
        self.shortest_timeout_ns =
            self.shortest_timeout_ns.into_iter().chain(other.shortest_timeout_ns).min();
    }

    /// The combined histogram of replies and timeouts.
    pub fn all(&self) -> &Latency {
        &self.all
    }

    /// Whether there was no request.
    pub fn is_empty(&self) -> bool {
        self.all.0.is_empty()
    }

    /// A percentile in milliseconds; zero if there are no samples.
    pub fn ms(&self, percentile: f64) -> f64 {
        self.all.ms(percentile)
    }

    /// Whether a percentile is only a lower bound, because it reaches the waiting time of a timed-out request.
    pub fn is_at_least(&self, percentile: f64) -> bool {
        self.shortest_timeout_ns.is_some_and(|from| from <= self.all.0.value_at_percentile(percentile))
    }

    /// Formats a percentile's milliseconds with `words`, prefixed with "≥" if it is only a lower bound.
    pub fn text(&self, percentile: f64, words: impl Fn(f64) -> String) -> String {
        if self.is_empty() {
            return "-".to_owned();
        }
        let sign = if self.is_at_least(percentile) { "≥ " } else { "" };
        format!("{sign}{}", words(self.ms(percentile)))
    }

    /// Whether a percentile of this corrected latency is mostly the generator's send delay: more than twice the `raw`
    /// one, and more than 1 ms above it.
    pub fn is_mostly_send_delay(&self, raw: &Self, percentile: f64) -> bool {
        let (corrected, raw) = (self.ms(percentile), raw.ms(percentile));
        LATENESS_MS_MAX < corrected - raw && 2.0 * raw < corrected
    }

    /// A clause that names the usual percentiles that are mostly the generator's send delay, if there are any.
    pub fn own_lateness(&self, raw: &Self) -> Option<String> {
        let names = NAMED.iter().filter(|(percentile, _)| self.is_mostly_send_delay(raw, *percentile));
        let names: Vec<&str> = names.map(|(_, name)| *name).collect();
        match names.as_slice() {
            [] => None,
            [one] => Some(format!("{one} is mostly the generator's own send delay")),
            [first @ .., last] => {
                Some(format!("{} and {last} are mostly the generator's own send delay", first.join(", ")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::words::milliseconds;
    use std::time::Duration;

    fn latency(count: u64, ms: u64) -> Latency {
        let mut latency = Latency::new();
        (0..count).for_each(|_| latency.record(Duration::from_millis(ms)));
        latency
    }

    #[test]
    fn what_was_never_answered_is_in_the_tail_and_marked() {
        let mut spread = Spread::default();
        assert_eq!(spread.text(50.0, milliseconds), "-");
        spread.add(&latency(994, 15), &latency(6, 700));
        let of = |percentile| spread.text(percentile, milliseconds);
        assert_eq!([of(50.0), of(99.0), of(99.9), of(100.0)], ["15.0", "15.0", "≥ 700", "≥ 700"]);
        // One answer took longer than other requests were waited for, and how long those would have taken is not known.
        spread.add(&latency(1, 2_000), &Latency::new());
        assert!(spread.is_at_least(100.0));
    }

    #[test]
    fn percentiles_that_are_the_generators_own_are_named() {
        let (mut corrected, mut raw) = (Spread::default(), Spread::default());
        corrected.add(&latency(998, 10), &latency(2, 50));
        raw.add(&latency(1_000, 10), &Latency::new());
        assert_eq!(
            corrected.own_lateness(&raw).unwrap(),
            "p99.9 and max are mostly the generator's own send delay"
        );
        assert_eq!(raw.own_lateness(&raw), None);
    }
}
