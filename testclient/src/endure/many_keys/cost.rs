//! Measures the time and memory of a step, and defines the limits on their growth and on a join's traffic.

use std::collections::BTreeMap;

use violet_cli_support::process::{self, Status};
use violet_client::members::questions::DIGEST_LEAVES;

use crate::servers::nodes::Nodes;
use violet_measure::workload::dataset::PAYLOAD_BYTES;

/// Bytes in a mebibyte.
pub const MIB: f64 = 1_048_576.0;
/// How much more a key may cost in the full run than in the baseline.
pub const GROWTH_MAX: f64 = 1.5;
/// Times are sampled at this resolution, so shorter ones are rounded up to it.
const SECONDS_MIN: f64 = 0.1;
/// A transferred record's partition, version, key length, kind, client version and value length.
const RECORD_HEADER_BYTES: u64 = 2 + 16 + 1 + 1 + 4 + 4;
/// The digest of one partition.
const DIGEST_BYTES: u64 = 8 * DIGEST_LEAVES as u64;

/// What one step took.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// The size of the data set.
    pub keys: u64,
    /// The time until the cluster had settled.
    pub wall_seconds: f64,
    /// Summed over the nodes.
    pub cpu_seconds: f64,
    /// The highest peak RSS of any node.
    pub peak_rss_mib: f64,
}

impl Cost {
    /// Each cost per key, as a multiple of the baseline's.
    pub fn growth(&self, baseline: &Self) -> [(&'static str, f64); 3] {
        let scale = self.keys as f64 / baseline.keys as f64;
        [
            ("wall time", self.wall_seconds / baseline.wall_seconds.max(SECONDS_MIN) / scale),
            ("CPU time", self.cpu_seconds / baseline.cpu_seconds.max(SECONDS_MIN) / scale),
            ("peak RSS", self.peak_rss_mib / baseline.peak_rss_mib / scale),
        ]
    }
}

/// The name and cost of each step of a pass, in order.
pub type Costs = Vec<(&'static str, Cost)>;

/// The first step in which a cost per key exceeds [`GROWTH_MAX`] times the baseline's.
pub fn first_superlinear(baseline: &Costs, full: &Costs) -> Option<&'static str> {
    baseline.iter().zip(full).find_map(|((step, baseline), (_, full))| {
        full.growth(baseline).iter().any(|(_, ratio)| GROWTH_MAX < *ratio).then_some(*step)
    })
}

/// Lowers each cost to that of a repeated pass, where that is lower.
pub fn keep_lowest(costs: &mut Costs, repeated: &Costs) {
    for ((_, cost), (_, repeated)) in costs.iter_mut().zip(repeated) {
        cost.wall_seconds = cost.wall_seconds.min(repeated.wall_seconds);
        cost.cpu_seconds = cost.cpu_seconds.min(repeated.cpu_seconds);
        cost.peak_rss_mib = cost.peak_rss_mib.min(repeated.peak_rss_mib);
    }
}

/// Samples the node processes during a step. A process that exits counts up to its last sample.
#[derive(Default)]
pub struct Meter {
    /// CPU seconds by pid: at the start of the step, and at the last sample.
    cpu_seconds: BTreeMap<i32, (f64, f64)>,
    peak_rss_mib: f64,
}

impl Meter {
    /// Starts a step.
    pub fn start(nodes: &Nodes) -> Self {
        let mut meter = Self::default();
        for (pid, seconds) in cpu_seconds(nodes) {
            // Resets VmHWM. If the kernel refuses, the peak includes the earlier steps.
            let _ = process::reset_peak_rss(pid.cast_unsigned());
            meter.cpu_seconds.insert(pid, (seconds, seconds));
        }
        meter
    }

    /// Reads the counters of the running nodes.
    pub fn sample(&mut self, nodes: &Nodes) {
        for (pid, seconds) in cpu_seconds(nodes) {
            self.cpu_seconds.entry(pid).or_default().1 = seconds;
            let peak = process::peak_rss_bytes(pid.cast_unsigned()).unwrap_or(0);
            self.peak_rss_mib = self.peak_rss_mib.max(peak as f64 / f64::from(1 << 20));
        }
    }

    /// The cost up to the last sample.
    pub fn cost(&self, keys: u64, wall_seconds: f64) -> Cost {
        let cpu_seconds = self.cpu_seconds.values().map(|(first, last)| last - first).sum();
        Cost { keys, wall_seconds, cpu_seconds, peak_rss_mib: self.peak_rss_mib }
    }
}

/// The bytes that a joining node needs.
pub struct JoinBudget {
    /// Keys and values.
    pub payload: u64,
    /// One header per record, and one digest per partition from each peer.
    pub headers: u64,
}

impl JoinBudget {
    /// For a node that ends up with these records and partitions.
    pub fn new(records: u64, partitions: u64, peers: u64) -> Self {
        let headers = records * RECORD_HEADER_BYTES + partitions * peers * DIGEST_BYTES;
        Self { payload: records * PAYLOAD_BYTES, headers }
    }

    /// The most bytes that it may receive.
    pub fn limit(&self) -> u64 {
        2 * self.payload + self.headers
    }
}

fn cpu_seconds(nodes: &Nodes) -> impl Iterator<Item = (i32, f64)> {
    nodes.running().into_iter().filter_map(|node| {
        let pid = nodes.pid(node)?.as_raw_nonzero().get();
        Some((pid, Status::of(pid)?.processor_seconds))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_per_key_and_survives_a_baseline_of_zero_time() {
        let baseline = Cost { keys: 10, wall_seconds: 2.0, cpu_seconds: 0.0, peak_rss_mib: 100.0 };
        let full = Cost { keys: 100, wall_seconds: 40.0, cpu_seconds: 0.5, peak_rss_mib: 1_000.0 };
        assert_eq!(full.growth(&baseline), [("wall time", 2.0), ("CPU time", 0.5), ("peak RSS", 1.0)]);
    }

    #[test]
    fn growth_counts_only_if_a_repeated_pass_shows_it_in_the_same_step() {
        let pass = |keys, [fill, dump]: [f64; 2]| {
            let cost =
                |seconds| Cost { keys, wall_seconds: seconds, cpu_seconds: seconds, peak_rss_mib: 1.0 };
            vec![("fill", cost(fill)), ("dump", cost(dump))]
        };
        let baseline = pass(10, [1.0, 1.0]);
        for (repeated, expected) in [([15.0, 30.0], None), ([16.0, 10.0], Some("fill"))] {
            let mut full = pass(100, [20.0, 10.0]);
            assert_eq!(first_superlinear(&baseline, &full), Some("fill"));
            keep_lowest(&mut full, &pass(100, repeated));
            assert_eq!(first_superlinear(&baseline, &full), expected);
        }
    }

    #[test]
    fn a_join_may_receive_each_record_once_but_not_twice() {
        let (records, once) = (750_000, 750_000 * (PAYLOAD_BYTES + RECORD_HEADER_BYTES));
        assert!((once..2 * once).contains(&JoinBudget::new(records, 1_536, 3).limit()));
    }
}
