//! What a request cost during a profile, from the nodes' counters before and after it.

use super::{Sidecar, waits};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::SocketAddr;
use std::time::Duration;
use violet_server::admin::profile::Growth;

/// With fewer requests per node and second, the costs are those of an idle cluster.
const LOADED_FROM: f64 = 1.0;
const FRAMES: &str = "violet_frames_sent_total{kind=\"";
/// The counters that are shown per request, with their labels.
const COUNTERS: [(&str, &str); 4] = [
    ("wakeups", "process_wakeups_total"),
    ("datagrams from clients", "violet_client_datagrams_total"),
    ("datagrams sent", "violet_send_datagrams_total"),
    ("frames to members", FRAMES),
];
/// The counters of requests that were shed or dropped, or that a client sent again.
const OVERLOAD: [&str; 5] = [
    "violet_requests_shed_total",
    "violet_requests_dropped_total{reason=\"old\"",
    "violet_requests_dropped_total{reason=\"duplicate\"",
    "violet_replies_repeated_total",
    "violet_kernel_drops_total",
];

/// The growth of each node's counters.
#[derive(Debug, Default)]
pub struct Costs {
    nodes: Vec<(SocketAddr, Growth)>,
}

impl Costs {
    /// Adds a node's `/metrics` from two moments that are this far apart.
    pub fn add(&mut self, admin: SocketAddr, before: &str, after: &str, time: Duration) {
        self.nodes.push((admin, Growth::between(before, after, time)));
    }

    /// The growth per second of the series with this prefix, summed over the nodes; `None` if their release lacks the
    /// metric.
    fn rate(&self, prefix: &str) -> Option<f64> {
        self.nodes.iter().filter_map(|(_, growth)| growth.rate(prefix)).reduce(|a, b| a + b)
    }

    /// The requests per second of all nodes.
    pub fn requests(&self) -> f64 {
        self.rate("violet_requests_total").unwrap_or(0.0)
    }

    fn is_idle(&self) -> bool {
        self.requests() < LOADED_FROM * self.nodes.len() as f64
    }

    /// What a comparison needs besides the stacks.
    #[must_use]
    pub fn sidecar(&self) -> Sidecar {
        let cpu = self.rate("process_cpu_seconds_total").filter(|cpu| 0.0 < *cpu && !self.is_idle());
        let per_request = |rate: f64| rate / self.requests().max(LOADED_FROM);
        let counters =
            COUNTERS.iter().filter_map(|(label, prefix)| Some((*label, per_request(self.rate(prefix)?))));
        let share = |prefixes: &[&str]| per_request(prefixes.iter().filter_map(|it| self.rate(it)).sum());
        Sidecar(json!({
            "nodes": self.nodes.len(),
            "requests_per_second": self.requests(),
            "cpu_us_per_request": cpu.map(|cpu| 1e6 * cpu / self.requests()),
            "get_share": share(&["violet_requests_total{command=\"get\""]),
            "overload_share": share(&OVERLOAD),
            "per_request": BTreeMap::from_iter(counters),
            "settings": self.settings(),
        }))
    }

    /// The settings that any node has changed, each with its values on all nodes and its default.
    fn settings(&self) -> Option<BTreeMap<&str, Value>> {
        let nodes: Vec<_> = self.nodes.iter().map(|(_, growth)| growth.settings()).collect::<Option<_>>()?;
        let entry = |&[name, _, default]: &[_; 3]| {
            let values =
                nodes.iter().map(|node| node.iter().find(|it| it[0] == name).map_or(default, |it| it[1]));
            let values = Vec::from_iter(BTreeSet::<&str>::from_iter(values));
            (name, json!({"value": values.join(" and "), "default": default}))
        };
        Some(nodes.iter().flatten().map(entry).collect())
    }

    /// A row for each node with its load and waits, and which nodes are slow.
    #[must_use]
    pub fn by_node(&self) -> String {
        waits::table(&self.nodes)
    }

    /// A table of the costs.
    #[must_use]
    pub fn table(&self) -> String {
        let (nodes, requests) = (self.nodes.len(), self.requests());
        let (unit, count) =
            if self.is_idle() { ("node and second", nodes as f64) } else { ("request", requests) };
        let mut text = format!(
            "{nodes} node{}, {requests:.0} requests/s. Per {unit}:\n",
            if nodes == 1 { "" } else { "s" }
        );
        let mut row = |label: &str, rate: Option<f64>| {
            if let Some(rate) = rate {
                let _ = writeln!(text, "  {label:<24}{:>10.2}", rate / count);
            }
        };
        row("CPU, µs", self.rate("process_cpu_seconds_total").map(|seconds| seconds * 1e6));
        for (label, prefix) in COUNTERS {
            row(label, self.rate(prefix));
        }
        let mut kinds: BTreeMap<&str, f64> = BTreeMap::new();
        for (kind, rate) in self.nodes.iter().flat_map(|(_, growth)| growth.rates(FRAMES)) {
            *kinds.entry(kind.split('"').next().unwrap_or(kind)).or_default() += rate;
        }
        let mut kinds: Vec<_> = kinds.into_iter().filter(|(_, rate)| 0.0 < *rate).collect();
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
            (0..2).for_each(|port| {
                costs.add(
                    ([127, 0, 0, 1], port).into(),
                    "process_wakeups_total 10\n",
                    &after,
                    Duration::from_secs(2),
                )
            });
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
