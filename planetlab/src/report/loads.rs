//! The loads of each plan in one table, or by hour of the day if the plan ran often enough for that.
//!
//! Only repeats of one experiment from one origin are merged. The figures are those of the test client's reports.

use std::collections::{BTreeMap, BTreeSet};

use violet_results::access::Access;
use violet_results::experiment::Experiment;
use violet_results::reports::cost;
use violet_results::reports::digest::{Kind, Load};
use violet_results::result::Phase;
use violet_results::spread::Spread;
use violet_results::words;

use super::conditions::named;
use super::results::Measured;
use super::tables::{Cell, Table};

/// A load gets a heat map once an origin has run it in this many hours of the day.
const HEAT_MAP_HOURS_MIN: usize = 3;
/// The most heat maps of one plan. Its other loads are rows of its table.
const HEAT_MAPS_MAX: usize = 24;
const ABOUT: &str = "Goodput is successful replies per second, as the median of the repeats. Grid cells start cold, as \
                     in grading; other loads exclude their warm-up. Hours are the load host's local time, or UTC if \
                     the inventory gives it no time zone. CPU time, datagrams and bytes are those of all nodes.";

/// The headings of [`figures`].
pub const FIGURES: [&str; 12] = [
    "repeats",
    "requests",
    "measured for",
    "goodput",
    "failed",
    "read p50",
    "read p99",
    "write p50",
    "write p99",
    "CPU per answer",
    "datagrams per request",
    "bytes per request",
];

/// One load of one experiment.
struct Series<'a> {
    group: &'a str,
    experiment: Experiment,
    /// Its repeats by origin and hour of the day.
    slots: BTreeMap<(String, u32), Load<'a>>,
}

/// The load tables of all runs except sweeps.
pub fn tables(results: &[Measured]) -> Vec<Table> {
    let mut plans: BTreeMap<&str, Vec<Series>> = BTreeMap::new();
    for measured in results.iter().filter(|measured| measured.sweep.is_none()) {
        for phase in measured.result.measured_phases() {
            let (all, group) = (plans.entry(&measured.plan).or_default(), phase.group.as_str());
            let experiment = measured.experiment.clone().with_load(phase);
            let at = all.iter().position(|series| series.experiment == experiment).unwrap_or_else(|| {
                all.push(Series { group, experiment, slots: BTreeMap::new() });
                all.len() - 1
            });
            let slot = all[at].slots.entry((measured.origin(), measured.hour()));
            slot.or_insert_with(|| Load { name: group.to_owned(), group, phases: Vec::new() })
                .phases
                .push(phase);
        }
    }
    plans.iter().flat_map(|(plan, all)| of_plan(plan, all)).collect()
}

fn of_plan(plan: &str, all: &[Series]) -> Vec<Table> {
    let (mut tables, mut rows) = (Vec::new(), Vec::new());
    for series in all {
        let namesakes = all.iter().filter(|other| other.group == series.group).map(|other| &other.experiment);
        let name = named(series.group, &series.experiment, namesakes);
        let hours = |origin: &str| series.slots.keys().filter(|slot| slot.0 == origin).count();
        if tables.len() < HEAT_MAPS_MAX
            && series.slots.keys().any(|slot| HEAT_MAP_HOURS_MIN <= hours(&slot.0))
        {
            tables.push(heat_map(format!("{plan}, {name}: by region and hour"), series));
        } else {
            rows.extend(series.slots.iter().map(|(slot, load)| ([name.clone(), slot_name(slot)], load)));
        }
    }
    tables.extend(
        (!rows.is_empty()).then(|| Table {
            title: format!("Loads of the plan {plan}"),
            about: ABOUT.to_owned(),
            head: ["load", "from"].into_iter().chain(FIGURES).map(str::to_owned).collect(),
            rows: rows
                .iter()
                .map(|(key, load)| key.iter().map(Cell::text).chain(figures(load)).collect())
                .collect(),
            finding: footnote(rows.iter().map(|(key, load)| (key.join(" from "), *load))),
        }),
    );
    tables
}

fn heat_map(title: String, Series { slots, .. }: &Series) -> Table {
    let (origins, hours): (BTreeSet<String>, BTreeSet<u32>) = slots.keys().cloned().unzip();
    let p99 = |load: &Load| load.latency(None, Kind::Corrected).ms(99.0);
    let worst = slots.values().map(p99).fold(f64::MIN_POSITIVE, f64::max);
    let cell = |load: &Load| {
        let [_, requests, _, goodput, failed, ..] = figures(load);
        let tail = |&part: &Access| {
            format!(
                " · {} {}",
                part.figure("p99"),
                load.latency_of(part, Kind::Corrected).text(99.0, words::latency)
            )
        };
        let failures = if failed.is_bad { format!(" · {} failed", failed.text) } else { String::new() };
        Cell {
            text: format!("{}{}{failures}", goodput.text, load.parts().iter().map(tail).collect::<String>()),
            more: format!("{} requests", requests.text),
            heat: Some(p99(load) / worst),
            is_bad: false,
        }
    };
    let row = |origin: &String| {
        let cells =
            hours.iter().map(|hour| slots.get(&(origin.clone(), *hour)).map_or(Cell::text("–"), cell));
        std::iter::once(Cell::text(origin)).chain(cells).collect()
    };
    Table {
        title,
        about: ABOUT.to_owned(),
        head: std::iter::once("from".to_owned())
            .chain(hours.iter().map(|hour| format!("{hour:02}:00")))
            .collect(),
        rows: origins.iter().map(row).collect(),
        finding: footnote(slots.iter().map(|(slot, load)| (slot_name(slot), load))),
    }
}

fn slot_name((origin, hour): &(String, u32)) -> String {
    format!("{origin} at {hour:02}:00")
}

/// The cells of a load. A star refers to the [`footnote`].
pub fn figures(load: &Load) -> [Cell; FIGURES.len()] {
    let (counts, [cpu, _, datagrams, bytes, _]) = (load.counts(), cost::row(load));
    let [reads, writes] = [Access::Reads, Access::Writes].map(|part| load.latency_of(part, Kind::Corrected));
    let percentile = |latency: &Spread, at| Cell::text(latency.text(at, words::latency));
    [
        Cell::text(load.phases.len().to_string()),
        Cell::text(words::count(counts.sent)),
        Cell::text(words::seconds(load.phases.iter().map(|phase| phase.window_seconds).sum())),
        Cell::text(goodput(load) + if caveats(load).is_empty() { "" } else { " *" }),
        Cell::text(words::percent(counts.failure_share())).bad_if(0.0 < counts.failure_share()),
        percentile(&reads, 50.0),
        percentile(&reads, 99.0),
        percentile(&writes, 50.0),
        percentile(&writes, 99.0),
        Cell::text(cpu),
        Cell::text(datagrams),
        Cell::text(bytes),
    ]
}

/// The median goodput of a load's repeats.
pub fn goodput(load: &Load) -> String {
    words::rate(load.rate(Phase::good_per_second))
}

/// The labels of a load's caveats, except the one that every closed loop has.
pub fn caveats(load: &Load) -> String {
    let labels = load.caveats().into_iter().map(|caveat| caveat.word);
    labels.filter(|label| *label != "closed loop").collect::<Vec<_>>().join(", ")
}

/// The caveats of named loads; empty if they have none.
pub fn footnote<'a>(loads: impl Iterator<Item = (String, &'a Load<'a>)>) -> String {
    let starred = loads.map(|(name, load)| (name, caveats(load))).filter(|(_, caveats)| !caveats.is_empty());
    let starred: Vec<String> = starred.map(|(name, caveats)| format!("{name}: {caveats}")).collect();
    if starred.is_empty() { String::new() } else { format!("* {}.", starred.join("; ")) }
}

#[cfg(test)]
mod tests {
    use violet_results::result::Loop;

    use super::super::results::tests::sample;
    use super::*;

    #[test]
    fn only_repeats_of_one_experiment_are_merged() {
        let mut results = [0, 0, 50, 100].map(|lost| sample("eu", 1, 20.0, lost));
        results[2].experiment = Experiment::default().with("write-rule", "one");
        results[3].result.phases[0].timing = Loop::Closed { clients: 1 };
        let [table] = &tables(&results)[..] else { panic!("one table") };
        let rows: Vec<_> = table.texts().iter().map(|row| [row[2], row[5]]).collect();
        assert_eq!(rows, [["2", "20.0 /s"], ["1", "15.0 /s"], ["1", "10.0 /s"]]);
        assert!(table.texts()[1][0].contains("write-rule=one"));
    }

    #[test]
    fn each_experiment_that_spans_the_day_has_a_heat_map_up_to_the_limit() {
        let day = |n| {
            [(1, 0), (2, 0), (3, 50)].map(|(hour, lost)| Measured {
                experiment: Experiment::default().with("n", n),
                ..sample("eu", hour, 20.0, lost)
            })
        };
        let tables = tables(&(0..=HEAT_MAPS_MAX).flat_map(day).collect::<Vec<_>>());
        assert_eq!(tables[0].title, "grid, R16 (n=0): by region and hour");
        assert_eq!(tables[0].head, ["from", "02:00", "03:00", "04:00"]);
        assert_eq!(
            tables[0].texts()[0][2..],
            ["20.0 /s · p99 20.0 ms", "15.0 /s · p99 20.0 ms · 25.0 % failed"]
        );
        assert_eq!(tables[HEAT_MAPS_MAX].title, "Loads of the plan grid");
    }
}
