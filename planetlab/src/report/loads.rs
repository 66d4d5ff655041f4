//! The loads of each plan in one table, or by hour of the day if the plan ran often enough for that.

use std::collections::BTreeSet;

use violet_results::words;

use super::overview::Sum;
use super::results::Measured;
use super::tables::{Cell, Table, by_hour};

/// A plan gets heat maps once a region has run it in this many hours of the day.
const HEAT_MAP_HOURS_MIN: usize = 3;

/// The headings of [`figures`].
pub const FIGURES: [&str; 6] = ["requests", "measured for", "goodput", "failed", "p50", "p99"];

/// The load tables of all runs except faults and sweeps.
pub fn tables(results: &[Measured]) -> Vec<Table> {
    let ordinary = || results.iter().filter(|measured| measured.is_ordinary() && !measured.phases.is_empty());
    let plans: BTreeSet<&str> = ordinary().map(|measured| measured.plan.as_str()).collect();
    let of_plan = |plan: &str| {
        let own: Vec<&Measured> = ordinary().filter(|measured| measured.plan == plan).collect();
        let slots: BTreeSet<_> = own.iter().map(|measured| (measured.region(), measured.hour())).collect();
        let hours = |region| slots.iter().filter(|slot| slot.0 == region).count();
        match slots.iter().any(|slot| HEAT_MAP_HOURS_MIN <= hours(slot.0)) {
            true => by_hour(&own),
            false => vec![merged(plan, &own)],
        }
    };
    plans.into_iter().flat_map(of_plan).collect()
}

fn merged(plan: &str, results: &[&Measured]) -> Table {
    let mut sums: Vec<([String; 2], Sum)> = Vec::new();
    for measured in results {
        let zone = if measured.from.local_minutes.is_some() { "local" } else { "UTC" };
        for phase in &measured.phases {
            let key =
                [phase.group.clone(), format!("{}, {:02}:00 {zone}", measured.region(), measured.hour())];
            let at = sums.iter().position(|(known, _)| *known == key).unwrap_or_else(|| {
                sums.push((key, Sum::default()));
                sums.len() - 1
            });
            sums[at].1.add(phase);
        }
    }
    Table {
        title: format!("Loads of {plan}"),
        about: "Goodput is successful replies per second and client host. Grid cells start cold, as in grading; other \
                loads exclude their warm-up."
            .to_owned(),
        head: ["load", "region and hour"].into_iter().chain(FIGURES).map(str::to_owned).collect(),
        rows: sums.iter().map(|(key, sum)| key.iter().map(Cell::text).chain(figures(sum)).collect()).collect(),
        finding: footnote(sums.iter().map(|(key, sum)| (key.join(" from "), sum))),
    }
}

/// The cells of a load. A star refers to the [`footnote`].
pub fn figures(sum: &Sum) -> [Cell; 6] {
    [
        words::count(sum.counts.sent),
        words::seconds(sum.window_seconds),
        words::rate(sum.good_per_second()) + if sum.caveat().is_empty() { "" } else { " *" },
        words::percent(sum.counts.failure_share()),
        words::latency(sum.latency.ms(50.0)),
        words::latency(sum.latency.ms(99.0)),
    ]
    .map(Cell::text)
}

/// The caveats of named loads; empty if they have none.
pub fn footnote<'a>(loads: impl Iterator<Item = (String, &'a Sum)>) -> String {
    let starred = loads.filter(|(_, sum)| !sum.caveat().is_empty());
    let starred: Vec<String> = starred.map(|(name, sum)| format!("{name}: {}", sum.caveat())).collect();
    if starred.is_empty() { String::new() } else { format!("* {}.", starred.join("; ")) }
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::sample;
    use super::*;

    #[test]
    fn a_grid_is_one_table_until_it_spans_the_day() {
        let grid = |hour| {
            let mut measured = sample("eu", hour, 20.0, 0);
            measured.phases.push(measured.phases[0].clone());
            measured.phases[0].group = "S1".to_owned();
            measured
        };
        let [table] = &tables(&[grid(1)])[..] else { panic!("one table") };
        let rows: Vec<String> = table.texts().iter().map(|row| row[..3].join("|")).collect();
        assert_eq!(rows, ["S1|eu, 02:00 local|200", "R16|eu, 02:00 local|200"]);
        assert_eq!(tables(&[1, 2, 3].map(grid))[0].title, "grid, R16: by region and hour");
    }
}
