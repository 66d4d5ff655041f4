//! Scaling studies: the same load on several cluster sizes, as means over the repetitions with their spread.
//!
//! Results with injected faults are excluded, since a cluster with a killed server is not equivalent to a smaller one.

use super::cost;
use super::digest::{Kind, Load, latency_of};
use crate::access::Access;
use crate::result::{Loop, Phase, RunResult};
use crate::table::Table;
use crate::words;
use crate::words::milliseconds;

/// The event kinds that do not disqualify a result as a scaling study.
const HARMLESS_EVENTS: [&str; 1] = ["start"];
/// The caveat that accompanies scaling tables and charts.
pub const HONEST: &str = "All nodes and the load generator share one machine, which limits throughput at every cluster size. \
    Compare the cost per request instead. It includes the nodes' background work, which weighs more at \
    low request rates.";

/// Groups loads by the description of their timing, and keeps the groups that cover several cluster sizes.
pub fn studies<'a, 'b>(result: &RunResult, loads: &'b [Load<'a>]) -> Vec<(String, Vec<&'b Load<'a>>)> {
    if result.events.iter().any(|event| !HARMLESS_EVENTS.contains(&event.kind.as_str())) {
        return Vec::new();
    }
    // Only loads with the same rate or client count are comparable across cluster sizes.
    let mut studies: Vec<(String, Vec<&Load>)> = Vec::new();
    for load in loads {
        let timing = words::timing(&load.first().timing);
        match studies.iter_mut().find(|(known, _)| *known == timing) {
            Some((_, same)) => same.push(load),
            None => studies.push((timing, vec![load])),
        }
    }
    studies.retain(|(_, same)| same.iter().any(|load| load.first().servers != same[0].first().servers));
    studies
}

/// A sentence on CPU time per request in the smallest and the largest cluster, from the first study that has the data.
pub fn sentence(result: &RunResult, loads: &[Load]) -> Option<String> {
    studies(result, loads).into_iter().find_map(|(timing, same)| {
        let by_servers = |load: &&&Load| load.first().servers;
        let cost = |load: &Load| {
            let figures = load.cost_us();
            let mean = figures.iter().sum::<f64>() / figures.len() as f64;
            (!figures.is_empty()).then(|| words::latency(mean / 1e3))
        };
        let (least, most) = (same.iter().min_by_key(by_servers)?, same.iter().max_by_key(by_servers)?);
        Some(format!(
            "A successful request costs {} of server CPU with {}, {} with {} ({timing}).",
            cost(least)?,
            words::several(least.first().servers as u64, "server", "servers"),
            cost(most)?,
            most.first().servers,
        ))
    })
}

/// Mean and half the range of some figures, as `12.3 ±0.4`.
fn mean_and_spread(figures: &[f64]) -> String {
    if figures.is_empty() {
        return "-".to_owned();
    }
    let mean = figures.iter().sum::<f64>() / figures.len() as f64;
    let least = figures.iter().copied().fold(f64::INFINITY, f64::min);
    let most = figures.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    format!("{} ±{}", milliseconds(mean), milliseconds((most - least) / 2.0))
}

/// A row for each size and way of loading: means over the repeats, with half the range behind ±.
pub fn table(phases: &[&Phase]) -> Table {
    let headings = [
        "load",
        "nodes",
        "runs",
        "good/s",
        "read p50 ms",
        "read p99 ms",
        "write p50 ms",
        "write p99 ms",
        "CPU µs/req",
        "RSS MiB/node",
        "datagrams/req",
        "bytes/req",
        "sent again/req",
    ];
    let mut groups: Vec<&str> = Vec::new();
    for phase in phases {
        if !groups.contains(&phase.group.as_str()) {
            groups.push(&phase.group);
        }
    }
    let mut table = Table::new(&headings, 1);
    for group in groups {
        let runs: Vec<&Phase> = phases.iter().copied().filter(|phase| phase.group == group).collect();
        let each = |figure: &dyn Fn(&Phase) -> Option<f64>| -> String {
            let figures: Option<Vec<f64>> = runs.iter().map(|phase| figure(phase)).collect();
            figures.map_or(cost::NOT_REPORTED.to_owned(), |figures| mean_and_spread(&figures))
        };
        let percentile = |part, at| match latency_of(runs[0], part, Kind::Corrected).is_empty() {
            true => "-".to_owned(),
            false => each(&|phase| Some(latency_of(phase, part, Kind::Corrected).ms(at))),
        };
        let requests = |phase: &Phase| phase.counts.sent.max(1) as f64;
        table.row(vec![
            match runs[0].timing {
                Loop::Open { rate, .. } => format!("{rate:.0}/s offered"),
                Loop::Closed { clients } => words::several(clients as u64, "client", "clients"),
            },
            runs[0].servers.to_string(),
            runs.len().to_string(),
            each(&|phase| Some(phase.good_per_second())),
            percentile(Access::Reads, 50.0),
            percentile(Access::Reads, 99.0),
            percentile(Access::Writes, 50.0),
            percentile(Access::Writes, 99.0),
            each(&|phase| Some(phase.cost?.processor_seconds * 1e6 / requests(phase))),
            each(&|phase| Some(phase.cost?.resident_bytes as f64 / 1_048_576.0 / phase.servers as f64)),
            each(&|phase| Some(phase.cost?.datagrams_sent? as f64 / requests(phase))),
            each(&|phase| Some(phase.cost?.bytes_sent? as f64 / requests(phase))),
            each(&cost::sent_again_per_request),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::super::{digest, samples};
    use super::*;
    use crate::fake;
    use crate::result::Cost;

    #[test]
    fn a_study_needs_several_numbers_of_servers_and_no_fault() {
        let mut result = samples::scaling();
        let said = |result: &RunResult| sentence(result, &digest::loads(result));
        let text = said(&result).unwrap();
        assert!(
            text.contains("of server CPU with 1 server, ") && text.contains(" with 8 (closed, "),
            "{text}"
        );
        result.events = samples::faults().events;
        assert_eq!(said(&result), None);
        assert_eq!(said(&samples::grid()), None);
    }

    #[test]
    fn repeats_become_one_row_with_mean_and_spread() {
        let run = |good, processor_seconds| {
            let mut phase = fake::phase(1_000.0, good, 0);
            let cost = Cost { processor_seconds, resident_bytes: 3 << 20, ..Cost::default() };
            phase.cost = Some(cost);
            phase
        };
        let text = table(&[&run(1_000, 0.02), &run(1_000, 0.04), &run(1_000, 0.03)]).text();
        let row = text.lines().last().unwrap();
        assert!(row.contains("| 1000/s offered |     3 |    3 | 1000 ±0.00 |"), "{text}");
        assert!(row.contains("| 30.0 ±10.0 |"), "{text}");
        assert!(
            row.contains("1.00 ±0.00 |") && row.ends_with("|       unknown |   unknown |        unknown |"),
            "{text}"
        );
    }
}
