//! The tables of a `latency` measurement: by operation, and by site.

use std::collections::BTreeSet;

use violet_results::words;

use super::tables::{Cell, Table};
use crate::inventory::label;
use crate::latency::record::{Measurement, Operation, Origin, SMALL_BYTES, Sample, Series};
use crate::when;

/// A cell has the darkest shade at this many RTTs above its limit.
const EXCESS_RTTS_MAX: f64 = 4.0;

/// The latency tables by operation and by site.
pub fn tables(measurement: &Measurement) -> [Table; 2] {
    let operations =
        measurement.origins.iter().flat_map(|origin| origin.operations.keys().copied()).collect();
    [by_operation(measurement, &operations), by_site(measurement, &operations)]
}

fn by_operation(measurement: &Measurement, operations: &BTreeSet<Operation>) -> Table {
    let row = |operation: &Operation| {
        let all = measurement.origins.iter().filter_map(|origin| origin.operations.get(operation));
        let samples: Vec<Sample> = all.clone().flat_map(|series| series.samples.clone()).collect();
        let cold: Vec<Sample> = all.clone().flat_map(|series| series.cold.clone()).collect();
        let failed: usize = all.map(|series| series.failures.len()).sum();
        let time = |ms: Option<f64>| Cell::text(ms.map_or("–".to_owned(), words::latency));
        let rtts = |rtts: Option<f64>| Cell::text(rtts.map_or("–".to_owned(), |rtts| format!("{rtts:.2}")));
        vec![
            Cell::text(operation.name()),
            Cell::text(words::count(samples.len() as u64)),
            Cell::text(failed.to_string()).bad_if(0 < failed),
            time(percentile(&samples, 50, |sample| sample.limit_ms)),
            time(percentile(&samples, 50, |sample| sample.ms)),
            Cell::text(median_interval(&samples).unwrap_or("–".to_owned())),
            time(percentile(&samples, 99, |sample| sample.ms)),
            rtts(percentile(&samples, 50, |sample| sample.limit_ms / sample.farthest_ms)),
            Cell {
                heat: heat(&samples),
                ..rtts(percentile(&samples, 50, |sample| sample.ms / sample.farthest_ms))
            },
            Cell::text(words::count(cold.len() as u64)),
            time(percentile(&cold, 50, |sample| sample.ms)),
            rtts(percentile(&cold, 50, |sample| sample.ms / sample.farthest_ms)),
        ]
    };
    let reads = if measurement.is_strict { "and for a strict read" } else { "and to the nearest for a read" };
    Table {
        title: super::titled("Latency by operation", measurement.is_strict),
        about: format!(
            "One call at a time from each site, at {}. Course requests go to the host's own node; the others use the \
             Rust library with all nodes listed. Values have {SMALL_BYTES} bytes unless stated. The limit is the median \
             RTT to the farthest replica for a write, {reads}. Multiples are of the RTT to the farthest replica. \
             Figures are of warm calls unless marked cold. Below 100 calls, p99 is the maximum.",
            when::for_people(measurement.started_unix_seconds)
        ),
        head: [
            "operation",
            "warm calls",
            "failed",
            "limit",
            "p50",
            "95% interval of p50",
            "p99",
            "limit in RTTs",
            "p50 in RTTs",
            "cold calls",
            "cold p50",
            "cold p50 in RTTs",
        ]
        .map(str::to_owned)
        .to_vec(),
        rows: operations.iter().map(row).collect(),
        finding: String::new(),
    }
}

fn by_site(measurement: &Measurement, operations: &BTreeSet<Operation>) -> Table {
    let row = |origin: &Origin| {
        let cells = operations.iter().map(|operation| {
            origin.operations.get(operation).and_then(site_cell).unwrap_or(Cell::text("failed").bad_if(true))
        });
        std::iter::once(Cell::text(label(&origin.host, &origin.site))).chain(cells).collect()
    };
    Table {
        title: super::titled("Latency by site", measurement.is_strict),
        about:
            "Median warm latency / physical limit, in milliseconds. A stronger shade is further above the limit."
                .to_owned(),
        head: std::iter::once("from".to_owned())
            .chain(operations.iter().map(|operation| operation.name()))
            .collect(),
        rows: measurement.origins.iter().map(row).collect(),
        finding: String::new(),
    }
}

fn site_cell(Series { samples, failures, .. }: &Series) -> Option<Cell> {
    let brief = |ms: f64| if ms < 9.95 { format!("{ms:.1}") } else { format!("{ms:.0}") };
    let median = brief(percentile(samples, 50, |sample| sample.ms)?);
    let limit = brief(percentile(samples, 50, |sample| sample.limit_ms)?);
    let longest = words::latency(percentile(samples, 100, |sample| sample.ms)?);
    Some(Cell {
        text: format!("{median} / {limit}"),
        more: format!("{} succeeded, {} failed; maximum {longest}", samples.len(), failures.len()),
        heat: heat(samples),
        is_bad: !failures.is_empty(),
    })
}

fn heat(samples: &[Sample]) -> Option<f64> {
    percentile(samples, 50, |sample| (sample.ms - sample.limit_ms) / sample.farthest_ms / EXCESS_RTTS_MAX)
}

/// The distribution-free 95% confidence interval of the median, if there are enough samples for one. The test client's
/// exact `Estimate` is for repeats, and overflows beyond a thousand figures.
fn median_interval(samples: &[Sample]) -> Option<String> {
    let mut all: Vec<f64> = samples.iter().map(|sample| sample.ms).collect();
    all.sort_by(f64::total_cmp);
    // The number of samples below the median is binomial, with a standard deviation of sqrt(count) / 2.
    let count = all.len() as f64;
    let outside = (((count + 1.0 - 1.96 * count.sqrt()) / 2.0) as usize).checked_sub(1)?;
    Some(format!("{} to {}", words::latency(all[outside]), words::latency(all[all.len() - 1 - outside])))
}

/// The nearest-rank percentile of `figure` over the samples.
fn percentile(samples: &[Sample], percent: usize, figure: impl Fn(&Sample) -> f64) -> Option<f64> {
    let mut figures: Vec<f64> = samples.iter().map(figure).collect();
    figures.sort_by(f64::total_cmp);
    Some(figures[(figures.len() * percent).div_ceil(100).checked_sub(1)?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_stand_beside_their_limits_and_failures_are_shown() {
        let origin = |host: &str, site: &str, series| Origin {
            host: host.to_owned(),
            site: site.to_owned(),
            operations: [(Operation::Hit, series)].into(),
        };
        let samples =
            [400.0, 50.0, 80.0].map(|ms| Sample { ms, limit_ms: 40.0, farthest_ms: 160.0 }).to_vec();
        let origins = vec![
            origin("n1", "fra", Series { cold: samples[..1].to_vec(), samples, failures: Vec::new() }),
            origin("n2", "n2", Series { failures: vec!["timeout".to_owned()], ..Series::default() }),
        ];
        let measurement =
            Measurement { started_unix_seconds: 0, is_strict: false, origins, errors: Vec::new() };
        let [operations, sites] = tables(&measurement);
        assert_eq!(
            operations.texts(),
            [["hit", "3", "1", "40.0 ms", "80.0 ms", "–", "400 ms", "0.25", "0.50", "1", "400 ms", "2.50"]]
        );
        assert_eq!(sites.texts(), [["n1 (fra)", "80 / 40"], ["n2", "failed"]]);
        assert_eq!(measurement.failures(), ["hit from n2: 1 failed: timeout"]);
    }

    #[test]
    fn the_interval_of_a_median_has_the_ranks_of_the_sign_test() {
        let sample = |ms| Sample { ms: f64::from(ms), limit_ms: 1.0, farthest_ms: 1.0 };
        let check = |count: u8| median_interval(&(1..=count).map(sample).collect::<Vec<_>>());
        assert_eq!([check(0), check(5)], [None, None]);
        assert_eq!([check(6).unwrap(), check(100).unwrap()], ["1.00 ms to 6.00 ms", "40.0 ms to 61.0 ms"]);
    }
}
