//! Throughput and latency by host count, from the latest sweep of each plan, in the test client's scaling charts.

use std::collections::BTreeMap;

use violet_results::reports::scaling_charts;
use violet_results::result::Phase;
use violet_results::words;

use super::Charted;
use super::loads::{FIGURES, figures, footnote};
use super::overview::Sum;
use super::results::{self, Measured};
use super::tables::{Cell, Table};
use crate::inventory::label;

/// One section for each load and client host.
pub fn sections(results: &[Measured]) -> Vec<Charted> {
    let swept = || results.iter().filter_map(|measured| Some((measured, measured.swept.as_ref()?)));
    let latest: BTreeMap<_, _> = swept().map(|(measured, (started, _))| (&measured.plan, started)).collect();
    let mut loads: BTreeMap<String, BTreeMap<usize, Vec<Phase>>> = BTreeMap::new();
    for (measured, (_, phases)) in
        swept().filter(|(measured, (started, _))| latest[&measured.plan] == started)
    {
        let (servers, from) = (measured.servers.len(), label(&measured.from.name, &measured.from.site));
        // Storing the keys only prepares the timed loads, if there are any.
        let has_timed = phases.iter().any(|phase| !phase.ends_with_keys);
        for phase in phases.iter().filter(|phase| !(has_timed && phase.ends_with_keys)) {
            let sizes = loads.entry(format!("{}, {}, from {from}", measured.plan, phase.group)).or_default();
            sizes.entry(servers).or_default().push(Phase { servers, ..phase.clone() });
        }
    }
    loads.iter().map(|(name, sizes)| section(name, sizes)).collect()
}

fn section(name: &str, sizes: &BTreeMap<usize, Vec<Phase>>) -> Charted {
    let sum = |phases: &Vec<Phase>| {
        let mut sum = Sum::default();
        phases.iter().for_each(|phase| sum.add(&results::phase(phase.clone())));
        sum
    };
    let sums: Vec<Sum> = sizes.values().map(sum).collect();
    let row = |((hosts, phases), sum): ((&usize, &Vec<Phase>), &Sum)| {
        let load = [hosts.to_string(), words::brief_timing(&phases[0].timing), phases.len().to_string()];
        load.map(Cell::text).into_iter().chain(figures(sum)).collect()
    };
    let table = Table {
        title: format!("Throughput by host count: {name}"),
        about: "Each size is a new cluster on the first hosts of the inventory, so distances change with it. Clients \
                that wait for each reply achieve their number divided by the mean latency, which is the cluster's \
                capacity only if they saturate it."
            .to_owned(),
        head: ["hosts", "load", "repeats"].into_iter().chain(FIGURES).map(str::to_owned).collect(),
        rows: sizes.iter().zip(&sums).map(row).collect(),
        finding: footnote(sizes.keys().map(|hosts| format!("Cluster of {hosts}")).zip(&sums)),
    };
    Charted { table, chart: scaling_charts(sizes.values().flatten().collect()) }
}

#[cfg(test)]
mod tests {
    use violet_results::fake;

    use super::super::results::tests::sample;
    use super::*;

    #[test]
    fn the_latest_sweep_is_charted_and_kept_out_of_the_other_tables() {
        let results = [(1, 1, 999), (2, 1, 100), (2, 2, 200)].map(|(started, hosts, good)| {
            let fill = Phase { ends_with_keys: true, group: "fill".to_owned(), ..fake::phase(1.0, 1, 0) };
            let mut measured = sample("eu", 1, 1.0, 0);
            measured.servers.truncate(hosts);
            Measured { swept: Some((started, vec![fill, fake::phase(good as f64, good, 0)])), ..measured }
        });
        let [Charted { table, chart }] = &sections(&results)[..] else { panic!("one section") };
        assert_eq!(
            table.texts().iter().map(|row| [row[0], row[3]]).collect::<Vec<_>>(),
            [["1", "100"], ["2", "200"]]
        );
        assert!(chart.contains("2 servers: mean 200.0 /s"), "{chart}");
        assert_eq!(super::super::loads::tables(&results), []);
    }
}
