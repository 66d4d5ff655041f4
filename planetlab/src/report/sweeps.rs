//! Throughput and latency by host count, for each sweep, in the test client's scaling charts.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use violet_results::reports::digest::{self, Load};
use violet_results::reports::scaling_charts;
use violet_results::result::Phase;
use violet_results::words;

use super::Charted;
use super::conditions::{HOSTS, named};
use super::loads::{FIGURES, figures, footnote};
use super::results::Measured;
use super::tables::{Cell, Table};

/// One load on one cluster size.
type Row<'a> = (&'a Measured, Load<'a>);

/// One section for each sweep, load and origin, the latest sweep first.
pub fn sections(results: &[Measured]) -> Vec<Charted> {
    let mut sections: BTreeMap<_, Vec<Row>> = BTreeMap::new();
    for (measured, started) in results.iter().filter_map(|it| Some((it, it.sweep?))) {
        let is_measured =
            |load: &Load| measured.result.measured_phases().any(|it| std::ptr::eq(it, load.first()));
        for load in digest::loads(&measured.result).into_iter().filter(is_measured) {
            // A lost host changes the client or server count, and with it the load's name.
            let name = if is_whole(measured) { &load.name } else { load.group };
            let variant = measured.variant.as_ref().map_or(String::new(), |it| format!(", {it}"));
            let name = format!("{}, {name}{variant}, from {}", measured.plan, measured.origin());
            sections.entry((Reverse(started), name)).or_default().push((measured, load));
        }
    }
    // The comparison of the variants already has all figures of a single size.
    sections.retain(|_, rows| {
        rows[0].0.variant.is_none() || rows.iter().any(|(it, _)| it.servers.len() != rows[0].0.servers.len())
    });
    sections.values_mut().for_each(|rows| rows.sort_by_key(|(measured, _)| measured.servers.len()));
    let experiments: Vec<_> = sections
        .values()
        .map(|rows| (&rows[0].0.plan, rows[0].0.experiment.clone().without(HOSTS)))
        .collect();
    let each = sections.iter().zip(&experiments).map(|(((Reverse(started), name), rows), (plan, own))| {
        let others = experiments.iter().filter(|(other, _)| other == plan).map(|(_, experiment)| experiment);
        section(name, &named(&format!("The sweep of {}", words::moment(*started)), own, others), rows)
    });
    each.collect()
}

/// Whether a run ended with all its load hosts, with the nodes that no fault has stopped, and with all its faults.
pub fn is_whole(measured: &Measured) -> bool {
    measured.result.incomplete.is_none()
        && !measured.has_lost_node
        && (!measured.faults.is_empty()
            || measured.result.phases.iter().all(|phase| measured.servers.len() <= phase.servers))
        && !measured.has_failed_timeline
}

fn section(name: &str, sweep: &str, rows: &[Row]) -> Charted {
    let row = |(measured, load): &Row| {
        let note = if is_whole(measured) { "" } else { " (incomplete, not charted)" };
        let hosts = Cell::text(format!("{}{note}", measured.servers.len())).bad_if(!note.is_empty());
        [hosts, Cell::text(words::brief_timing(&load.first().timing))]
            .into_iter()
            .chain(figures(load))
            .collect()
    };
    let table = Table {
        title: format!("Throughput by host count: {name}"),
        about: format!(
            "{sweep}. Each size is a new cluster on the first hosts of the inventory, so distances change with it. \
             Clients that wait for each reply achieve their number divided by the mean latency, which is the \
             cluster's capacity only if they saturate it."
        ),
        head: ["hosts", "load"].into_iter().chain(FIGURES).map(str::to_owned).collect(),
        rows: rows.iter().map(row).collect(),
        finding: footnote(
            rows.iter().map(|(measured, load)| (format!("Cluster of {}", measured.servers.len()), load)),
        ),
    };
    let whole = rows.iter().filter(|(measured, _)| is_whole(measured));
    let phases: Vec<&Phase> = whole.flat_map(|(_, load)| load.phases.iter().copied()).collect();
    Charted { table, chart: scaling_charts(phases) }
}

#[cfg(test)]
mod tests {
    use violet_results::fake;

    use super::super::results::tests::sample;
    use super::*;

    #[test]
    fn an_interrupted_sweep_is_marked_and_does_not_hide_an_earlier_one() {
        let mut results = [(1, 1, 100), (1, 2, 200), (2, 1, 999)].map(|(started, servers, good)| {
            let mut fill = Phase { ends_with_keys: true, group: "fill".to_owned(), ..fake::phase(1.0, 1, 0) };
            fill.operations = fill.operations.into_values().map(|it| ("put".to_owned(), it)).collect();
            let mut measured = sample("eu", 1, 1.0, 0);
            measured.servers.truncate(servers);
            let result = fake::result(vec![fill, Phase { servers, ..fake::phase(good as f64, good, 0) }]);
            Measured { sweep: Some(started), result, ..measured }
        });
        results[2].result.incomplete = Some("interrupted".to_owned());
        let [latest, Charted { table, chart }] = &sections(&results)[..] else { panic!("two sections") };
        assert_eq!(latest.table.texts()[0][0], "1 (incomplete, not charted)");
        assert_eq!(
            table.texts().iter().map(|row| [row[0], row[3]]).collect::<Vec<_>>(),
            [["1", "100"], ["2", "200"]]
        );
        assert!(chart.contains("2 servers: mean 200.0 /s"), "{chart}");
        assert_eq!(super::super::loads::tables(&results), []);
    }
}
