//! The report's tables, independent of the output format. A cell has text with units, an optional highlight, and a
//! shade in heat maps.

use std::collections::BTreeMap;

use violet_results::result::{Counts, Latency};
use violet_results::words;

use super::results::Measured;
use crate::campaign::record::Server;
use crate::inventory::label;
use crate::probe::mesh;
use crate::probe::record::Probe;
use crate::probe::table::median;
use crate::when;

/// A node is an outlier if its p99 is at least this multiple of the other nodes' median, and [`SLOW_MS`] above it.
const SLOW_TIMES: f64 = 1.5;
/// The minimum absolute excess of an outlier's p99. Within one site, half a millisecond can already double it.
const SLOW_MS: f64 = 5.0;
/// A node is also an outlier if its failure rate exceeds the other nodes' median by this much.
const FAILED_MORE: f64 = 0.01;
/// A node's p99 is judged from this many requests. With fewer, it is only the slowest request.
const REQUESTS_MIN: u64 = 100;
/// A node's failure rate is judged from this many failures. A dead node may get few requests, because it stalls clients.
const FAILURES_MIN: u64 = 10;

/// A table with its heading.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Table {
    /// The heading.
    pub title: String,
    /// How to read it.
    pub about: String,
    /// Heads of columns; the first one names the rows.
    pub head: Vec<String>,
    /// Rows; the first cell is the row's name.
    pub rows: Vec<Vec<Cell>>,
    /// What was seen, in a sentence; empty if nothing stands out.
    pub finding: String,
}

/// One cell.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cell {
    /// The visible text.
    pub text: String,
    /// The tooltip.
    pub more: String,
    /// Place on the scale of a heat map, 0 to 1.
    pub heat: Option<f64>,
    /// Whether it stands out for the worse.
    pub is_bad: bool,
}

impl Cell {
    /// Plain text.
    pub fn text(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }

    /// Sets whether the cell is highlighted as bad.
    pub fn bad_if(self, is_bad: bool) -> Self {
        Self { is_bad, ..self }
    }
}

/// Formats an optional latency in milliseconds.
fn time(value: Option<f64>) -> String {
    match value {
        None => "–".to_owned(),
        Some(ms) if !ms.is_finite() => "none".to_owned(),
        Some(ms) => words::latency(ms),
    }
}

/// The heat map of round trips in the latest probe.
pub fn round_trips(probe: &Probe) -> Table {
    let order = order(probe);
    let trips = |one: usize, other: usize| probe.round_trip(one, other);
    let pairs = order.iter().flat_map(|one| order.iter().map(move |other| (*one, *other)));
    let worst =
        pairs.filter_map(|(one, other)| trips(one, other)).map(|trip| trip.p50_ms).fold(0.0, f64::max);
    let cell = |one: usize, other: usize| {
        let names = format!("{} – {}", probe.hosts[one].name, probe.hosts[other].name);
        match trips(one, other) {
            _ if one == other => Cell::text("·"),
            None => {
                Cell { text: "none".to_owned(), more: format!("{names}: no reply"), is_bad: true, heat: None }
            }
            Some(trip) => Cell {
                text: if trip.p50_ms < 9.95 {
                    format!("{:.1}", trip.p50_ms)
                } else {
                    format!("{:.0}", trip.p50_ms)
                },
                more: format!(
                    "{names}: median {}, p95 {}, jitter {}{}",
                    words::latency(trip.p50_ms),
                    words::latency(trip.p95_ms),
                    words::latency(trip.jitter_ms),
                    loss_words(probe, one, other)
                ),
                heat: Some(trip.p50_ms / worst.max(f64::MIN_POSITIVE)),
                is_bad: false,
            },
        }
    };
    let rows = order.iter().map(|one| {
        let host = &probe.hosts[*one];
        let name = Cell { more: place(probe, *one), ..Cell::text(label(&host.name, &host.site)) };
        std::iter::once(name).chain(order.iter().map(|other| cell(*one, *other))).collect()
    });
    Table {
        title: "RTT between hosts, in milliseconds".to_owned(),
        about: format!(
            "Median for 64-byte packets in the probe at {}, using the worse of the two directions. \
             Hosts are sorted by region and site.",
            when::for_people(probe.started_unix_seconds)
        ),
        head: std::iter::once("ms".to_owned())
            .chain(order.iter().map(|at| probe.hosts[*at].name.clone()))
            .collect(),
        rows: rows.collect(),
        finding: silent(probe),
    }
}

fn loss_words(probe: &Probe, one: usize, other: usize) -> String {
    match probe.loss(one, other) {
        None => String::new(),
        Some((small, large)) => {
            format!("; loss {} at 64 B, {} at 10 KB", words::percent(small), words::percent(large))
        }
    }
}

fn place(probe: &Probe, at: usize) -> String {
    let host = &probe.hosts[at];
    if host.region.is_empty() { host.site.clone() } else { format!("{}, {}", host.site, host.region) }
}

/// The hosts' indices, sorted by region, site and name.
fn order(probe: &Probe) -> Vec<usize> {
    let mut order: Vec<usize> = (0..probe.hosts.len()).collect();
    order.sort_by_key(|at| {
        let host = &probe.hosts[*at];
        (&host.region, &host.site, &host.name)
    });
    order
}

fn silent(probe: &Probe) -> String {
    let silent: Vec<String> = (0..probe.hosts.len())
        .filter(|at| probe.hosts[*at].report.is_none())
        .map(|at| format!("{} ({})", probe.hosts[at].name, mesh::complaints(probe, at).join("; ")))
        .collect();
    if silent.is_empty() { String::new() } else { format!("No report from: {}.", silent.join(", ")) }
}

/// The tables of nodes for the latest experiment, and for each earlier one that has an outlier.
pub fn of_nodes(probe: Option<&Probe>, results: &[Measured]) -> Vec<Table> {
    let mut experiments: Vec<Vec<&Measured>> = Vec::new();
    for measured in results.iter().rev().filter(|it| it.is_ordinary() && !it.result.phases.is_empty()) {
        match experiments.iter_mut().find(|runs| runs[0].experiment == measured.experiment) {
            Some(runs) => runs.push(measured),
            None => experiments.push(vec![measured]),
        }
    }
    if experiments.is_empty() {
        experiments.extend(probe.map(|_| Vec::new()));
    }
    let mut tables = Vec::new();
    for runs in &experiments {
        // An experiment with a fault has no table, but still shows which of the probed hosts were chosen.
        let servers = runs.first().copied().or(results.last()).map(|it| it.servers.as_slice());
        let nodes = nodes(probe, servers, runs);
        if !tables.is_empty() && outliers(&nodes).is_empty() {
            continue;
        }
        for mut table in [per_node(probe, &nodes), without(probe, &nodes)] {
            if 1 < experiments.len() {
                let name = format!("{}{}", runs[0].run, if 1 < runs.len() { " and its repeats" } else { "" });
                table.title += &format!(": {name}");
                if !table.finding.is_empty() {
                    table.finding += &format!(" Seen in {name}.");
                }
            }
            tables.push(table);
        }
    }
    tables
}

/// What the results of one experiment say of one node.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// Its host's name.
    pub name: String,
    /// Its site, if that is known.
    pub site: String,
    /// The outcomes of the requests that were first sent to this node.
    pub counts: Counts,
    /// The latency of the requests that were first sent to this node.
    pub latency: Latency,
    /// The host's index in the probe, if it was probed.
    pub probed: Option<usize>,
}

/// The nodes that were asked, and those of the experiment's `servers` that were probed, by name. Before any experiment, all probed hosts count.
fn nodes(probe: Option<&Probe>, servers: Option<&[Server]>, all: &[&Measured]) -> Vec<Node> {
    let mut nodes: BTreeMap<String, Node> = BTreeMap::new();
    for measured in all {
        for share in measured.result.measured_phases().flat_map(|phase| &phase.by_server) {
            let known = measured.servers.iter().find(|server| server.name == share.server);
            let node = nodes.entry(share.server.clone()).or_default();
            node.site = known.map(|server| server.site.clone()).unwrap_or_default();
            node.counts.add(&share.counts);
            node.latency.add(&share.latency.open());
        }
    }
    let is_server = |name: &str| servers.is_none_or(|all| all.iter().any(|server| server.name == name));
    let probed = probe.iter().flat_map(|probe| probe.hosts.iter().enumerate());
    for (at, host) in probed.filter(|(_, host)| is_server(&host.name)) {
        let node = nodes.entry(host.name.clone()).or_default();
        (node.probed, node.site) = (Some(at), host.site.clone());
    }
    nodes.into_iter().map(|(name, node)| Node { name, ..node }).collect()
}

/// The indices of the outlier nodes, worst first, each with the reason.
pub fn outliers(nodes: &[Node]) -> Vec<(usize, String)> {
    let asked: Vec<usize> = (0..nodes.len()).filter(|at| 0 < nodes[*at].counts.sent).collect();
    if asked.len() < 3 {
        // Identifying an outlier takes at least three nodes.
        return Vec::new();
    }
    let p99 = |at: usize| nodes[at].latency.ms(99.0);
    let failed = |at: usize| nodes[at].counts.failure_share();
    // The median excludes the node itself, which would skew it in a small cluster.
    let middle = |of: &dyn Fn(usize) -> f64, but: usize| {
        median(asked.iter().filter(|at| **at != but).map(|at| of(*at))).unwrap_or(0.0)
    };
    let mut found: Vec<(f64, usize, String)> = Vec::new();
    for at in &asked {
        let (usual, usual_failed) = (middle(&p99, *at), middle(&failed, *at));
        let mut reasons = Vec::new();
        let Counts { sent, refused, wrong, timed_out, .. } = nodes[*at].counts;
        if REQUESTS_MIN <= sent && SLOW_TIMES * usual <= p99(*at) && usual + SLOW_MS <= p99(*at) {
            reasons.push(format!(
                "p99 {} vs. a median of {}",
                words::latency(p99(*at)),
                words::latency(usual)
            ));
        }
        if FAILURES_MIN <= refused + wrong + timed_out && usual_failed + FAILED_MORE <= failed(*at) {
            reasons.push(format!(
                "{} failed vs. a median of {}",
                words::percent(failed(*at)),
                words::percent(usual_failed)
            ));
        }
        if !reasons.is_empty() {
            let weight = p99(*at) / usual.max(0.001) + 100.0 * (failed(*at) - usual_failed);
            found.push((weight, *at, reasons.join(", ")));
        }
    }
    found.sort_by(|(a, ..), (b, ..)| b.total_cmp(a));
    found.into_iter().map(|(_, at, reason)| (at, reason)).collect()
}

/// One row for each node.
pub fn per_node(probe: Option<&Probe>, nodes: &[Node]) -> Table {
    let outliers = outliers(nodes);
    let row = |(at, node): (usize, &Node)| {
        let is_bad = outliers.iter().any(|(outlier, _)| *outlier == at);
        let mut row = vec![Cell::text(label(&node.name, &node.site)).bad_if(is_bad)];
        row.extend(asked_cells(node, is_bad));
        row.extend(probed_cells(probe, node, nodes));
        row
    };
    let head = [
        "node",
        "asked",
        "failed",
        "p50",
        "p99",
        "RTT",
        "worst RTT",
        "loss 64 B",
        "loss 10 KB",
        "clock",
        "load",
    ];
    let told = outliers.iter().map(|(at, reason)| format!("{} ({reason})", nodes[*at].name));
    let told: Vec<String> = told.collect();
    Table {
        title: "Nodes".to_owned(),
        about: "Requests are grouped by entry node, across the loads of one experiment. RTT and loss are \
         medians over its other nodes in the latest probe. Clock offset is relative to the median \
         clock, and load is per core."
            .to_owned(),
        head: head.map(str::to_owned).to_vec(),
        rows: nodes.iter().enumerate().map(row).collect(),
        finding: if told.is_empty() { String::new() } else { format!("Outlier: {}.", told.join("; ")) },
    }
}

fn asked_cells(node: &Node, is_bad: bool) -> Vec<Cell> {
    if node.counts.sent == 0 {
        return vec![Cell::text("–"); 4];
    }
    vec![
        Cell::text(words::count(node.counts.sent)),
        Cell::text(words::percent(node.counts.failure_share())).bad_if(is_bad),
        Cell::text(words::latency(node.latency.ms(50.0))),
        Cell::text(words::latency(node.latency.ms(99.0))).bad_if(is_bad),
    ]
}

fn probed_cells(probe: Option<&Probe>, node: &Node, all: &[Node]) -> Vec<Cell> {
    let known = probe.and_then(|probe| Some((probe, node.probed?)));
    let Some((probe, at)) = known else { return vec![Cell::text("–"); 6] };
    let host = &probe.hosts[at];
    let Some(report) = &host.report else {
        let reason = host.failure.clone().unwrap_or_default();
        let silent = Cell { more: reason, is_bad: true, ..Cell::text("no report") };
        return std::iter::once(silent).chain(vec![Cell::text("–"); 5]).collect();
    };
    let others: Vec<usize> = all
        .iter()
        .filter_map(|it| it.probed)
        .filter(|other| *other != at && probe.hosts[*other].report.is_some())
        .collect();
    let trips: Vec<_> = others.iter().filter_map(|other| probe.round_trip(at, *other)).collect();
    let losses: Vec<_> = others.iter().filter_map(|other| probe.loss(at, *other)).collect();
    let share = |value: Option<f64>| value.map_or("–".to_owned(), words::percent);
    let load = report.facts.load.map(|load| load / report.facts.cores.max(1) as f64);
    vec![
        Cell::text(time(median(trips.iter().map(|trip| trip.p50_ms)))),
        Cell::text(time(trips.iter().map(|trip| trip.p95_ms).reduce(f64::max))),
        Cell::text(share(median(losses.iter().map(|(small, _)| *small)))),
        Cell::text(share(median(losses.iter().map(|(_, large)| *large)))),
        Cell::text(host.clock_ahead_ms.map_or("–".to_owned(), |ahead| format!("{ahead:+.1} ms"))),
        Cell::text(load.map_or("–".to_owned(), |load| format!("{load:.2}"))),
    ]
}

/// What the cluster would have looked like without each node.
pub fn without(probe: Option<&Probe>, nodes: &[Node]) -> Table {
    let all = rest(probe, nodes, None);
    let mut rows = vec![what_if_row("all nodes".to_owned(), &all, &all)];
    let parts: Vec<WhatIf> = (0..nodes.len()).map(|at| rest(probe, nodes, Some(at))).collect();
    rows.extend(
        nodes.iter().zip(&parts).map(|(node, part)| {
            what_if_row(format!("without {}", label(&node.name, &node.site)), part, &all)
        }),
    );
    let notable = nodes.iter().zip(&parts).filter(|(node, part)| !part.gains(&all, node).is_empty());
    let best = notable.min_by(|a, b| a.1.key().total_cmp(&b.1.key()));
    Table {
        title: "Without one node".to_owned(),
        about: "An estimate that excludes requests sent directly to the node, and RTTs to and from it. \
         Requests forwarded to it still count, so the actual gain may be larger."
            .to_owned(),
        head: ["", "p99", "failed", "worst RTT", "mean RTT"].map(str::to_owned).to_vec(),
        rows,
        finding: best.map_or(String::new(), |(node, part)| {
            format!("Without {}: {}.", node.name, part.gains(&all, node).join(", "))
        }),
    }
}

#[derive(Clone, Debug, Default)]
struct WhatIf {
    p99: Option<f64>,
    failed: Option<f64>,
    worst_ms: Option<f64>,
    mean_ms: Option<f64>,
}

impl WhatIf {
    /// Describes the figures that improve on `all` by the outlier thresholds. Smaller gains mean little, since some
    /// node is always the farthest.
    fn gains(&self, all: &Self, left_out: &Node) -> Vec<String> {
        let p99 = self.p99.filter(|_| REQUESTS_MIN <= left_out.counts.sent);
        let figures = [("p99", p99, all.p99), ("worst RTT", self.worst_ms, all.worst_ms)];
        let notable = figures.into_iter().filter(|(_, ms, before)| {
            ms.zip(*before).is_some_and(|(ms, before)| SLOW_TIMES * ms <= before && ms + SLOW_MS <= before)
        });
        notable.map(|(name, ms, before)| format!("{name} {} instead of {}", time(ms), time(before))).collect()
    }

    /// The ranking key, lower being better: the p99 latency plus the worst RTT.
    fn key(&self) -> f64 {
        self.p99.unwrap_or(0.0) + self.worst_ms.unwrap_or(0.0)
    }
}

fn rest(probe: Option<&Probe>, nodes: &[Node], but: Option<usize>) -> WhatIf {
    let (mut counts, mut latency) = (Counts::default(), Latency::default());
    let others: Vec<&Node> =
        nodes.iter().enumerate().filter(|(at, _)| Some(*at) != but).map(|(_, node)| node).collect();
    for node in &others {
        counts.add(&node.counts);
        latency.add(&node.latency);
    }
    let places: Vec<usize> = others.iter().filter_map(|node| node.probed).collect();
    let pairs = places.iter().flat_map(|one| places.iter().map(move |other| (*one, *other)));
    let pairs = pairs.filter(|(one, other)| one < other);
    let trips: Vec<_> = probe
        .map(|probe| pairs.filter_map(|(one, other)| probe.round_trip(one, other)).collect())
        .unwrap_or_default();
    WhatIf {
        p99: (!latency.0.is_empty()).then(|| latency.ms(99.0)),
        failed: (0 < counts.sent).then(|| counts.failure_share()),
        worst_ms: trips.iter().map(|trip| trip.p95_ms).reduce(f64::max),
        mean_ms: (!trips.is_empty())
            .then(|| trips.iter().map(|trip| trip.p50_ms).sum::<f64>() / trips.len() as f64),
    }
}

fn what_if_row(name: String, part: &WhatIf, all: &WhatIf) -> Vec<Cell> {
    let change = |ms: Option<f64>, before: Option<f64>| {
        let text = time(ms);
        let ratio = ms.zip(before).map(|(ms, before)| ms / before.max(f64::MIN_POSITIVE) - 1.0);
        match ratio.filter(|ratio| 0.005 <= ratio.abs()) {
            Some(ratio) => Cell::text(format!("{text} ({:+.0} %)", 100.0 * ratio)),
            None => Cell::text(text),
        }
    };
    vec![
        Cell::text(name),
        change(part.p99, all.p99),
        Cell::text(part.failed.map_or("–".to_owned(), words::percent)),
        change(part.worst_ms, all.worst_ms),
        change(part.mean_ms, all.mean_ms),
    ]
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::{latency_of, sample};
    use super::*;
    use crate::probe::samples::probe;
    use violet_results::result::ServerShare;

    impl Table {
        /// The text of each cell.
        pub fn texts(&self) -> Vec<Vec<&str>> {
            self.rows.iter().map(|row| row.iter().map(|cell| cell.text.as_str()).collect()).collect()
        }
    }

    /// Three nodes of which the last is slow and loses.
    fn measured() -> Measured {
        let mut measured = sample("eu", 1, 12.0, 0);
        let latency = latency_of(300.0, 90);
        let counts = Counts { offered: 100, sent: 100, good: 90, timed_out: 10, ..Counts::default() };
        measured.result.phases[0].by_server.push(ServerShare {
            server: "10.0.0.3:4410".to_owned(),
            counts,
            latency,
        });
        measured
    }

    #[test]
    fn the_outlier_is_named_and_the_cluster_is_better_without_it() {
        let nodes = nodes(None, None, &[&measured()]);
        let table = per_node(None, &nodes);
        // The third is in no list of servers, so its address is its name; it sorts first.
        assert_eq!(
            table.finding,
            "Outlier: 10.0.0.3:4410 (p99 300 ms vs. a median of 12.0 ms, 10.0 % failed vs. a median of 0 %)."
        );
        assert!(table.rows[0][0].is_bad && !table.rows[1][0].is_bad);
        let table = without(None, &nodes);
        assert_eq!(table.finding, "Without 10.0.0.3:4410: p99 12.0 ms instead of 300 ms.");
        let texts: Vec<&str> = table.rows[1].iter().map(|cell| cell.text.as_str()).collect();
        assert_eq!(texts, ["without 10.0.0.3:4410", "12.0 ms (-96 %)", "0 %", "–", "–"]);
    }

    #[test]
    fn healthy_nodes_and_pairs_of_nodes_have_no_outlier() {
        let mut healthy = measured();
        healthy.result.phases[0].by_server[2] = ServerShare {
            server: "10.0.0.3:4410".to_owned(),
            ..healthy.result.phases[0].by_server[1].clone()
        };
        assert!(outliers(&nodes(None, None, &[&healthy])).is_empty());
        assert!(outliers(&nodes(None, None, &[&sample("eu", 1, 500.0, 50)])).is_empty());
    }

    #[test]
    fn round_trips_are_a_map_in_the_order_of_regions() {
        let mut probe = probe(&[&[0.0, 10.0, 80.0], &[10.0, 0.0, 5.25], &[80.0, 5.25, 0.0]]);
        let table = round_trips(&probe);
        assert_eq!(table.head, ["ms", "h0", "h2", "h1"]);
        let texts: Vec<&str> = table.rows[1].iter().map(|cell| cell.text.as_str()).collect();
        assert_eq!(texts, ["h2 (s2)", "80", "·", "5.2"]);
        assert_eq!(table.rows[0][2].heat, Some(1.0));
        assert_eq!(
            table.rows[0][2].more,
            "h0 – h2: median 80.0 ms, p95 80.0 ms, jitter 100 µs; loss 0 % at 64 B, 0 % at 10 KB"
        );
        probe.hosts[1].report = None;
        probe.hosts[1].failure = Some("dead host".to_owned());
        assert_eq!(round_trips(&probe).finding, "No report from: h1 (dead host).");
    }

    #[test]
    fn what_the_matrix_says_without_a_node() {
        let probe = probe(&[&[0.0, 10.0, 80.0], &[10.0, 0.0, 90.0], &[80.0, 90.0, 0.0]]);
        let nodes = nodes(Some(&probe), None, &[]);
        let table = without(Some(&probe), &nodes);
        assert_eq!(table.finding, "Without h2: worst RTT 10.0 ms instead of 90.0 ms.");
        assert_eq!(table.rows[3][4].text, "10.0 ms (-83 %)");
    }

    #[test]
    fn a_later_experiment_does_not_dilute_an_outlier() {
        let mut later = sample("eu", 2, 12.0, 0);
        later.experiment = later.experiment.with("workers", 2);
        let tables = of_nodes(None, &[measured(), later]);
        assert_eq!([tables[0].title.as_str(), tables[0].texts()[0][1]], ["Nodes: run-2", "100"]);
        assert!(tables[2].finding.ends_with("10.0 % failed vs. a median of 0 %). Seen in run-1."));
    }

    #[test]
    fn a_small_gain_is_no_finding() {
        let probe = probe(&[&[0.0, 310.0, 334.0], &[310.0, 0.0, 320.0], &[334.0, 320.0, 0.0]]);
        assert_eq!(without(Some(&probe), &nodes(Some(&probe), None, &[])).finding, "");
    }

    #[test]
    fn a_few_requests_make_no_outlier_unless_many_fail() {
        let mut nodes = nodes(None, None, &[&measured()]);
        (nodes[0].counts.sent, nodes[0].counts.timed_out) = (REQUESTS_MIN - 1, FAILURES_MIN - 1);
        assert_eq!([per_node(None, &nodes).finding, without(None, &nodes).finding], ["", ""]);
        nodes[0].counts.timed_out = FAILURES_MIN;
        assert_eq!(outliers(&nodes), [(0, "10.1 % failed vs. a median of 0 %".to_owned())]);
    }

    #[test]
    fn a_probed_host_that_was_no_server_is_in_no_table() {
        let mut probe =
            crate::probe::samples::probe(&[&[0.0, 10.0, 300.0], &[10.0, 0.0, 300.0], &[300.0, 300.0, 0.0]]);
        (probe.hosts[0].name, probe.hosts[1].name) = ("fra".into(), "nyc".into());
        let ordinary = super::super::results::tests::sample("eu", 1, 12.0, 0);
        for measured in [ordinary.clone(), Measured { sweep: Some(1), ..ordinary }] {
            let tables = of_nodes(Some(&probe), &[measured]);
            let texts =
                format!("{:?}", tables.iter().map(|it| (it.texts(), &it.finding)).collect::<Vec<_>>());
            assert!(texts.contains("10.0 ms") && !texts.contains("300") && !texts.contains("h2"), "{texts}");
        }
    }
}
