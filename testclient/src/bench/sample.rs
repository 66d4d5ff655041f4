//! The samples and table rows that `bench --cluster` and `bench --cores` share.

use std::time::Duration;

use serde::Serialize;
use violet_measure::bench::Tally;
use violet_measure::bench::harness::{Series, estimate_cells};
use violet_results::table::Table;

/// One row in one round. `K` identifies the row, and `C` holds the costs that only one benchmark measures.
#[derive(Clone, Debug, Serialize)]
pub struct Sample<K, C> {
    #[serde(flatten)]
    pub key: K,
    round: u32,
    pub answered_per_second: f64,
    pub cpu_us_per_request: f64,
    #[serde(flatten)]
    pub costs: C,
    p50_us: f64,
    p99_us: f64,
    lost: u64,
    pub wrong: u64,
    refused: u64,
}

impl<K, C> Sample<K, C> {
    /// `cpu_us` is the servers' CPU time during `time`.
    pub fn new(key: K, round: u32, tally: &Tally, time: Duration, cpu_us: f64, costs: C) -> Self {
        let us = |quantile| tally.latency.value_at_quantile(quantile) as f64 / 1e3;
        Self {
            key,
            round,
            answered_per_second: tally.answered as f64 / time.as_secs_f64(),
            cpu_us_per_request: cpu_us / tally.answered.max(1) as f64,
            costs,
            p50_us: us(0.5),
            p99_us: us(0.99),
            lost: tally.lost,
            wrong: tally.wrong,
            refused: tally.refused,
        }
    }
}

/// An empty table with the shared columns, plus a benchmark's own `keys` and `costs` columns.
pub fn table(keys: &[&str], costs: &[&str], left_columns: usize) -> Table {
    let (rate, replies) =
        (["requests/s", "interval", "CPU µs"], ["p50 µs", "p99 µs", "lost", "wrong", "refused"]);
    Table::new(&[keys, &rate, costs, &replies].concat(), left_columns)
}

/// A row of [`table`].
pub fn row<K, C>(series: &Series<'_, Sample<K, C>>, keys: &[String], costs: &[String]) -> Vec<String> {
    let rate = estimate_cells(series.estimate(|sample| sample.answered_per_second), 0);
    let cpu = [series.median(|sample| sample.cpu_us_per_request, 1)];
    let replies = [
        series.median(|sample| sample.p50_us, 0),
        series.median(|sample| sample.p99_us, 0),
        series.total(|sample| sample.lost),
        series.total(|sample| sample.wrong),
        series.total(|sample| sample.refused),
    ];
    [keys, &rate, &cpu, costs, &replies].concat()
}
