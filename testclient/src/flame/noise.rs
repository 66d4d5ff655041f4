//! Tells a measured difference from noise.
//!
//! A figure has a range, and two figures differ only if their ranges do not overlap. The range of the total CPU time
//! per request comes from the rounds ([`super::change`]). For a group or a frame, the sampling error of its share widens it.

use std::ops::RangeInclusive;

/// The mark of a difference that may be chance.
pub const NOISE: &str = "noise";
/// The mark of a difference between profiles that cannot be compared.
pub const UNKNOWN: &str = "unknown";

/// The lowest and highest plausible value of a figure.
pub type Range = RangeInclusive<f64>;

/// The range of a part that has `samples` of `all`, and up to `hidden` more that pruning has given to its callers.
pub fn of_part(total: &Range, samples: u64, hidden: u64, all: u64) -> Range {
    // Two standard deviations of a Poisson count.
    let error = |samples: u64| 2.0 * (samples.max(1) as f64).sqrt();
    let low = (samples as f64 - error(samples)).max(0.0);
    let high = (samples + hidden) as f64 + error(samples + hidden);
    total.start() * low / all as f64..=total.end() * high / all as f64
}

/// Whether the ranges overlap, so that the two figures may be equal.
fn is_noise(before: &Range, after: &Range) -> bool {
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
