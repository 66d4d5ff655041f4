//! Where each node waited during a profile, and which one is slow. A flame graph shows neither.

use super::growth::Growth;
use std::fmt::Write;
use std::net::SocketAddr;

/// A slow node's figure is this many times the median of the others. That is two buckets of a histogram.
const SLOW_TIMES: f64 = 4.0;
/// A shorter p99 is within the scheduler's noise.
const SLOW_SECONDS_MIN: f64 = 0.01;
/// From this p99 on, a node's own wait is long whatever the others do.
const LONG_SECONDS: f64 = 0.1;
/// From this wait for a CPU, in seconds per second, a node lacks CPU time.
const STARVED_FROM: f64 = 0.25;

/// A histogram in the table.
struct Wait {
    heading: &'static str,
    metric: &'static str,
    cause: &'static str,
}

/// The waits that a node causes itself.
const OWN: [Wait; 2] = [
    Wait {
        heading: "queue p99",
        metric: "violet_request_duration_seconds",
        cause: "It stalls or is overloaded; 'violet-client slow' lists the requests.",
    },
    Wait { heading: "fsync p99", metric: "violet_fsync_duration_seconds", cause: "Check its disk." },
];
/// The waits that include waiting for other members. They blame a node only if [`OWN`] blames none.
const SHARED: [Wait; 2] = [
    Wait {
        heading: "commit p99",
        metric: "violet_commit_duration_seconds",
        cause: "Check it, its links and its replicas.",
    },
    Wait {
        heading: "remote read p99",
        metric: "violet_remote_read_duration_seconds",
        cause: "Check its links and the members that it reads from.",
    },
];
const RUN_QUEUE: &str = "process_run_queue_seconds_total";

/// One row per node, and then the findings.
pub(super) fn table(nodes: &[(SocketAddr, Growth)]) -> String {
    let waits = || OWN.iter().chain(&SHARED);
    let headings = ["node", "requests/s", "CPU", "run queue"].into_iter().chain(waits().map(|it| it.heading));
    let mut rows: Vec<Vec<String>> = vec![headings.map(str::to_owned).collect()];
    for (admin, growth) in nodes {
        let rates = [
            Some(admin.to_string()),
            growth.rate("violet_requests_total").map(|rate| format!("{rate:.0}")),
            growth.rate("process_cpu_seconds_total").map(percent),
            growth.rate(RUN_QUEUE).map(percent),
        ];
        let cells = rates.into_iter().chain(waits().map(|wait| growth.p99(wait.metric).map(time)));
        rows.push(cells.map(|cell| cell.unwrap_or("-".into())).collect());
    }
    let widths: Vec<usize> =
        (0..rows[0].len()).map(|at| rows.iter().map(|row| row[at].len()).fold(0, usize::max)).collect();
    let mut text = String::new();
    for row in &rows {
        let cells: String =
            row.iter().zip(&widths).map(|(cell, width)| format!("  {cell:>width$}")).collect();
        let _ = writeln!(text, "{cells}");
    }
    text + &findings(nodes).concat()
}

fn findings(nodes: &[(SocketAddr, Growth)]) -> Vec<String> {
    let of_own =
        |wait| Some(outliers(nodes, wait)).filter(|it| !it.is_empty()).unwrap_or_else(|| long(nodes, wait));
    let mut lines: Vec<String> = OWN.iter().flat_map(of_own).collect();
    if lines.is_empty() {
        lines.extend(SHARED.iter().flat_map(|wait| outliers(nodes, wait)));
    }
    let starved = ranked(nodes, |growth| growth.rate(RUN_QUEUE).filter(|share| STARVED_FROM <= *share));
    lines.extend(starved.first().map(|(admin, share)| {
        let (count, all, share) = (starved.len(), nodes.len(), percent(*share));
        format!("Short of CPU: {count} of {all} nodes, at worst {admin} with a run queue of {share}.\n")
    }));
    if lines.is_empty() && 1 < nodes.len() {
        lines.push("No node stands out.\n".into());
    }
    lines
}

fn outliers(nodes: &[(SocketAddr, Growth)], Wait { heading, metric, cause }: &Wait) -> Vec<String> {
    let all = ranked(nodes, |growth| growth.p99(metric));
    let Some(&(_, median)) = all.get(all.len() / 2).filter(|(_, median)| median.is_finite()) else {
        return Vec::new();
    };
    let slow = all.iter().filter(|(_, p99)| SLOW_SECONDS_MIN.max(SLOW_TIMES * median) <= *p99);
    slow.map(|(admin, p99)| {
        format!(
            "Slow node: {admin}, {heading} {} against a median of {}. {cause}\n",
            time(*p99),
            time(median)
        )
    })
    .collect()
}

/// Reports the worst p99 of at least [`LONG_SECONDS`]. This covers the cases without an outlier: a single node, or mostly
/// slow ones.
fn long(nodes: &[(SocketAddr, Growth)], Wait { heading, metric, cause }: &Wait) -> Vec<String> {
    let slow = ranked(nodes, |growth| growth.p99(metric).filter(|p99| LONG_SECONDS <= *p99));
    let (count, all) = (slow.len(), nodes.len());
    let line = |(admin, p99): &(SocketAddr, f64)| {
        format!("Long {heading} on {count} of {all} nodes, at worst {} on {admin}. {cause}\n", time(*p99))
    };
    slow.iter().take(1).map(line).collect()
}

/// The nodes that have a figure, the highest first.
fn ranked(nodes: &[(SocketAddr, Growth)], figure: impl Fn(&Growth) -> Option<f64>) -> Vec<(SocketAddr, f64)> {
    let mut all: Vec<_> =
        nodes.iter().filter_map(|(admin, growth)| Some((*admin, figure(growth)?))).collect();
    all.sort_by(|a, b| b.1.total_cmp(&a.1));
    all
}

fn percent(share: f64) -> String {
    format!("{:.0}%", 100.0 * share)
}

fn time(seconds: f64) -> String {
    match 1e3 * seconds {
        f64::INFINITY => "over 4 s".into(),
        ms if ms < 10.0 => format!("{ms:.2} ms"),
        ms => format!("{ms:.0} ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Each node has its queue, fsync and commit p99 and its wait for a CPU, in milliseconds.
    fn check(nodes: &[[u32; 4]], expected: &str) -> String {
        let node = |(port, figures): (u16, &[u32; 4])| {
            let [p99s @ .., waited] = figures.map(|ms| f64::from(ms) / 1e3);
            let mut text = format!("{RUN_QUEUE} {waited}\n");
            for (Wait { metric, .. }, p99) in OWN.iter().chain(&SHARED).zip(p99s) {
                text += &format!("{metric}_bucket{{le=\"{p99}\"}} 9\n{metric}_bucket{{le=\"+Inf\"}} 9\n");
            }
            (([127, 0, 0, 1], port).into(), Growth::between("", &text, Duration::from_secs(1)))
        };
        let nodes: Vec<_> = (1..).zip(nodes).map(node).collect();
        let found = findings(&nodes);
        assert!(found.len() == 1 && found[0].starts_with(expected), "{found:?}");
        table(&nodes).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_node_that_stalls_is_named_and_not_those_that_wait_for_it() {
        let well = [1, 1, 2, 10];
        let text =
            check(&[[1, 1, 128, 10], [128, 1, 2, 10], well], "Slow node: 127.0.0.1:2, queue p99 128 ms");
        assert!(text.contains("127.0.0.1:2 - - 1% 128 ms 1.00 ms 2.00 ms - "), "{text}");
        check(
            &[well, [1, 64, 64, 10]],
            "Slow node: 127.0.0.1:2, fsync p99 64 ms against a median of 1.00 ms",
        );
        check(&[[1, 1, 64, 10], well, well], "Slow node: 127.0.0.1:1, commit p99");
        check(&[well, well, [8, 1, 2, 10]], "No node stands out.");
    }

    #[test]
    fn what_slows_all_nodes_is_named_too() {
        check(&[[8, 1, 8, 400], [8, 1, 8, 900]], "Short of CPU: 2 of 2 nodes, at worst 127.0.0.1:2 ");
        check(&[[512, 1, 8, 0]], "Long queue p99 on 1 of 1 nodes");
    }
}
