//! Tells a measured difference from noise, and says when a profile has too few samples.
//!
//! A figure has a range, and two figures differ only if their ranges do not overlap. The range of the total CPU time
//! per request is that of the rounds. For a group or a frame, the sampling error of its share widens that range.

use std::ops::RangeInclusive;

use super::record::Meta;

/// The mark of a difference that may be chance.
pub const NOISE: &str = "noise";
/// A profile with fewer samples gets a warning, as in the nodes' own profiler.
const SAMPLES_MIN: u64 = 200;

/// The lowest and highest plausible CPU time per request, in microseconds.
pub type Range = RangeInclusive<f64>;

/// The range of a profile's total. Without rounds, anything is plausible.
pub fn of_total(meta: &Meta) -> Range {
    let rounds = || meta.result.cpu_us_rounds.iter().copied();
    rounds().reduce(f64::min).unwrap_or(0.0)..=rounds().reduce(f64::max).unwrap_or(f64::MAX)
}

/// The range of a part that has `samples` of `all`, and up to `hidden` more that pruning has given to its callers.
pub fn of_part(total: &Range, samples: u64, hidden: u64, all: u64) -> Range {
    // Two standard deviations of a Poisson count.
    let error = |samples: u64| 2.0 * (samples.max(1) as f64).sqrt();
    let low = (samples as f64 - error(samples)).max(0.0);
    let high = (samples + hidden) as f64 + error(samples + hidden);
    total.start() * low / all as f64..=total.end() * high / all as f64
}

/// Whether the ranges overlap, so that the two figures may be equal.
pub fn is_noise(before: &Range, after: &Range) -> bool {
    before.start() <= after.end() && after.start() <= before.end()
}

/// `less`, `more` or [`NOISE`].
pub fn verdict(before: &Range, after: &Range) -> &'static str {
    match after.start() < before.start() {
        _ if is_noise(before, after) => NOISE,
        true => "less",
        false => "more",
    }
}

/// A warning with advice, if there are too few samples.
pub fn few_samples(samples: u64) -> Option<String> {
    (samples < SAMPLES_MIN).then(|| {
        format!(
            "Too few samples: {samples} of the {SAMPLES_MIN} needed. Raise --seconds, --rounds or --rate."
        )
    })
}

/// Prints [`few_samples`] on stderr.
pub fn warn_of_few_samples(name: &str, samples: u64) {
    if let Some(warning) = few_samples(samples) {
        eprintln!("violet-testclient: warning: {name}: {warning}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_must_exceed_both_the_rounds_and_the_sampling_error() {
        let check = |total: Range, before, after, hidden| {
            verdict(&of_part(&total, before, hidden, 10_000), &of_part(&total, after, hidden, 10_000))
        };
        assert_eq!([check(10.0..=10.0, 1_000, 800, 0), check(10.0..=10.0, 800, 1_000, 0)], ["less", "more"]);
        assert_eq!(check(9.0..=11.0, 1_000, 800, 0), NOISE);
        assert_eq!(check(10.0..=10.0, 10, 8, 0), NOISE);
        assert_eq!([check(10.0..=10.0, 30, 0, 0), check(10.0..=10.0, 30, 0, 25)], ["less", NOISE]);
    }
}
