//! Which [noise](crate::bench::noise) matters to a row, and its effect on the verdict.

use super::outcome::{Outcome, Verdict};
use super::rows::{Method, Storage};
use crate::bench::noise::{Noise, quietest};

/// One measurement of a row.
pub struct Run {
    pub outcome: Outcome,
    /// `None` if the kernel does not report it.
    pub steal_share: Option<f64>,
}

impl Run {
    fn noise(&self) -> Noise {
        let Outcome { row, figure, baseline, .. } = &self.outcome;
        let counts_bytes = matches!(
            row.method,
            Method::Memory | Method::Storage(Storage::Amplification(_) | Storage::PeakRss(_))
        );
        let is_ratio = baseline.is_some()
            || matches!(row.method, Method::Storage(Storage::ColdLatency | Storage::SyncLatency));
        Noise {
            steal_share: self.steal_share.filter(|_| !counts_bytes),
            spread: figure.filter(|_| is_ratio).map(|figure| figure.spread),
        }
    }

    fn is_final(&self) -> bool {
        matches!(self.outcome.verdict, Verdict::Failed | Verdict::Skipped)
    }
}

/// Returns the first run that is quiet, failed or skipped. Without one, the quietest run is undecided.
pub fn measure_until_quiet(measure: impl FnMut() -> Run) -> Outcome {
    let (mut run, runs) =
        quietest(measure, |run| if run.is_final() { Noise::default() } else { run.noise() });
    let noise = run.noise();
    if !run.is_final() && !noise.is_quiet() {
        run.outcome.verdict = Verdict::Undecided;
    }
    run.outcome.notes.extend(noise.notes(runs));
    run.outcome
}

#[cfg(test)]
mod tests {
    use super::super::report::progress_line;
    use super::super::rows::named;
    use super::super::sample::{BEST_CASE, Sample, VIOLET};
    use super::*;
    use crate::bench::noise::STEAL_SHARE_MAX;

    /// Each run is its ratios and its steal share. All runs must be used.
    #[track_caller]
    fn check(row: &str, runs: &[(&[f64], f64)], expected: &str) {
        let (row, mut runs) = (named(row).unwrap()[0], runs.iter());
        let sample = |series, rate| Sample { series, answered_per_second: rate, ..Sample::default() };
        let outcome = measure_until_quiet(|| {
            let (ratios, steal_share) = runs.next().unwrap();
            let samples = ratios.iter().flat_map(|ratio| [sample(VIOLET, *ratio), sample(BEST_CASE, 1.0)]);
            Run { outcome: Outcome::of(row, samples.collect()), steal_share: Some(*steal_share) }
        });
        assert_eq!((progress_line(&outcome).trim_end(), runs.len()), (expected, 0));
    }

    #[test]
    fn a_quiet_run_counts_even_if_it_misses_or_has_an_outlier() {
        check("items", &[(&[0.5, 0.5, 0.5, 0.5, 9.0], STEAL_SHARE_MAX)], "items: 0.50 (0.50..9.00), missed.");
        check("items", &[(&[1.0], 0.06), (&[1.0, 2.0], 0.0), (&[0.5], 0.0)], "items: 0.50, missed. 3 runs");
    }

    #[test]
    fn three_noisy_runs_leave_the_quietest_undecided() {
        let runs: [(&[f64], f64); 3] = [(&[3.0], 0.4), (&[1.0, 2.0], 0.06), (&[4.0], 0.3)];
        check(
            "items",
            &runs,
            "items: 1.50 (1.00..2.00), undecided. busy host: steal 6 %; spread 33 %; 3 runs",
        );
    }

    #[test]
    fn failures_and_byte_counts_are_not_repeated() {
        check(
            "items",
            &[(&[0.0], 0.3)],
            "items: 0.00, failed. violet: no request succeeded; busy host: steal 30 %",
        );
        check("rss-disk", &[(&[2.0], 0.3)], "rss-disk: 2.00, reached.");
    }
}
