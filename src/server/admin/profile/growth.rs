//! How a node's counters and histograms grew between two readings of `/metrics`, and its gauges at the second.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// The growth of each series.
#[derive(Debug)]
pub struct Growth {
    seconds: f64,
    series: BTreeMap<String, f64>,
    /// The second reading.
    after: String,
}

impl Growth {
    /// Compares two bodies of `/metrics` that were read `time` apart.
    pub fn between(before: &str, after: &str, time: Duration) -> Self {
        let before = series(before);
        let grown = |(name, value): (&str, f64)| (name.to_owned(), value - before.get(name).unwrap_or(&0.0));
        Self {
            seconds: time.as_secs_f64(),
            series: series(after).into_iter().map(grown).collect(),
            after: after.to_owned(),
        }
    }

    /// The latest values of a gauge whose only label is `member`.
    pub fn by_member(&self, gauge: &str) -> BTreeMap<SocketAddr, f64> {
        let sample = |line: &str| {
            let (member, value) = line.strip_prefix(gauge)?.strip_prefix("{member=\"")?.split_once("\"} ")?;
            Some((member.parse().ok()?, value.parse().ok()?))
        };
        self.after.lines().filter_map(sample).collect()
    }

    /// The name, value and default of each setting that the node reports as changed. `None` if its release reports none.
    pub fn settings(&self) -> Option<Vec<[&str; 3]>> {
        let samples = self.after.lines().filter_map(|line| line.strip_prefix("violet_setting_info{"));
        let values = samples.map(|labels| Vec::from_iter(labels.split('"').skip(1).step_by(2)));
        let all = values.filter_map(|values| values.try_into().ok());
        self.after.contains("# TYPE violet_setting_info ").then(|| all.collect())
    }

    /// The latest value of one series.
    pub fn latest(&self, name: &str) -> Option<f64> {
        self.after.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// The growth of one series.
    pub fn count(&self, name: &str) -> Option<f64> {
        self.series.get(name).copied()
    }

    /// The rest of the name and the growth per second of each series with this prefix.
    pub fn rates(&self, prefix: &str) -> impl Iterator<Item = (&str, f64)> {
        self.series
            .iter()
            .filter_map(move |(name, growth)| Some((name.strip_prefix(prefix)?, growth / self.seconds)))
    }

    /// The total growth per second of the series with this prefix, or `None` if the node's release lacks the metric.
    pub fn rate(&self, prefix: &str) -> Option<f64> {
        self.rates(prefix).map(|(_, rate)| rate).reduce(|a, b| a + b)
    }

    /// The upper bound of the bucket with a histogram's 99th percentile, over all its labels. `None` without samples.
    pub fn p99(&self, histogram: &str) -> Option<f64> {
        let mut buckets: BTreeMap<&str, f64> = BTreeMap::new();
        for (name, count) in self.series.iter().filter(|(name, _)| name.starts_with(histogram)) {
            if let Some((_, bound)) = name.split_once("le=\"") {
                *buckets.entry(bound.trim_end_matches(['"', '}'])).or_default() += count;
            }
        }
        let all = *buckets.get("+Inf").filter(|all| 0.0 < **all)?;
        let enough = buckets.iter().filter(|(_, count)| 99.0 * all <= 100.0 * **count);
        enough.filter_map(|(bound, _)| bound.parse().ok()).reduce(f64::min)
    }
}

fn series(metrics: &str) -> BTreeMap<&str, f64> {
    let samples =
        metrics.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
    samples.filter_map(|(name, value)| Some((name, value.parse().ok()?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_covers_all_labels_and_only_the_interval() {
        let text = |label: &str, counts: [u32; 3]| -> String {
            let line = |(bound, count)| format!("h_bucket{{c=\"{label}\",le=\"{bound}\"}} {count}\n");
            ["0.5", "2", "+Inf"].into_iter().zip(counts).map(line).collect()
        };
        let before = text("get", [0, 900, 900]);
        let check = |after: &str| Growth::between(&before, after, Duration::from_secs(3)).p99("h");
        let with_puts = |puts| check(&(text("get", [99, 999, 999]) + &text("put", puts)));
        assert_eq!([[0, 1, 1], [0, 2, 2], [0, 0, 2]].map(with_puts), [0.5, 2.0, f64::INFINITY].map(Some));
        assert_eq!(check(&before), None);
    }
}
