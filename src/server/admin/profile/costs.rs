//! What a request cost during a profile, from the nodes' counters before and after it.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

/// With fewer requests per node and second, the costs are those of an idle cluster.
const LOADED_FROM: f64 = 1.0;
const FRAMES: &str = "violet_frames_sent_total{kind=\"";

/// The growth of each series per second, summed over the nodes.
#[derive(Debug, Default)]
pub struct Costs {
    nodes: u32,
    rates: BTreeMap<String, f64>,
}

fn series(metrics: &str) -> BTreeMap<&str, f64> {
    let samples =
        metrics.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
    samples.filter_map(|(name, value)| Some((name, value.parse().ok()?))).collect()
}

impl Costs {
    /// Adds a node's `/metrics` from two moments that are this far apart.
    pub fn add(&mut self, before: &str, after: &str, time: Duration) {
        let before = series(before);
        for (name, value) in series(after) {
            *self.rates.entry(name.to_owned()).or_default() +=
                (value - before.get(name).unwrap_or(&0.0)) / time.as_secs_f64();
        }
        self.nodes += 1;
    }

    /// `None` if the nodes' release lacks the metric.
    fn rate(&self, prefix: &str) -> Option<f64> {
        self.rates
            .iter()
            .filter(|(name, _)| name.starts_with(prefix))
            .map(|(_, rate)| *rate)
            .reduce(|a, b| a + b)
    }

    /// A table of the costs.
    #[must_use]
    pub fn table(&self) -> String {
        let (nodes, requests) = (f64::from(self.nodes), self.rate("violet_requests_total").unwrap_or(0.0));
        let (unit, count) =
            if requests < LOADED_FROM * nodes { ("node and second", nodes) } else { ("request", requests) };
        let mut text = format!(
            "{nodes} node{}, {requests:.0} requests/s. Per {unit}:\n",
            if self.nodes == 1 { "" } else { "s" }
        );
        let mut row = |label: &str, rate: Option<f64>| {
            if let Some(rate) = rate {
                let _ = writeln!(text, "  {label:<24}{:>10.2}", rate / count);
            }
        };
        row("CPU, µs", self.rate("process_cpu_seconds_total").map(|seconds| seconds * 1e6));
        row("wakeups", self.rate("process_wakeups_total"));
        row("datagrams from clients", self.rate("violet_client_datagrams_total"));
        row("datagrams sent", self.rate("violet_send_datagrams_total"));
        row("frames to members", self.rate(FRAMES));
        let kinds = self
            .rates
            .iter()
            .filter_map(|(name, rate)| Some((name.strip_prefix(FRAMES)?.split('"').next()?, *rate)));
        let mut kinds: Vec<_> = kinds.filter(|(_, rate)| 0.0 < *rate).collect();
        kinds.sort_by(|a, b| b.1.total_cmp(&a.1));
        kinds.into_iter().for_each(|(kind, rate)| row(&format!("  {kind}"), Some(rate)));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costs_are_per_request_unless_the_nodes_are_idle() {
        let table = |requests: u32| {
            let after = format!(
                "violet_requests_total{{command=\"get\"}} {requests}\nprocess_wakeups_total 410\n{FRAMES}read\"}} 100\n"
            );
            let mut costs = Costs::default();
            (0..2).for_each(|_| costs.add("process_wakeups_total 10\n", &after, Duration::from_secs(2)));
            costs.table().split_whitespace().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            table(200),
            "2 nodes, 200 requests/s. Per request: wakeups 2.00 frames to members 0.50 read 0.50"
        );
        assert_eq!(
            table(0),
            "2 nodes, 0 requests/s. Per node and second: wakeups 200.00 frames to members 50.00 read 50.00"
        );
    }
}
