//! A section for the latest run of each experiment: goodput and latency over time, with its faults, and the latency
//! distribution, in the test client's charts.

use violet_results::reports::run_charts;
use violet_results::result::{Event, RunResult};

use super::conditions::named;
use super::results::Measured;
use super::tables::Table;
use super::{Charted, faults};

/// The most runs that are charted. `report --run` selects others.
const CHARTED_MAX: usize = 12;

/// The sections, in the order of their runs. A sweep's runs have one only if they had faults.
pub fn sections(results: &[Measured]) -> Vec<Charted> {
    let mut latest: Vec<&Measured> = Vec::new();
    for measured in results
        .iter()
        .rev()
        .filter(|it| (it.sweep.is_none() || !it.faults.is_empty()) && !it.result.phases.is_empty())
    {
        let is_repeat = |later: &&Measured| {
            (&later.plan, &later.experiment, &later.from.name)
                == (&measured.plan, &measured.experiment, &measured.from.name)
        };
        if !latest.iter().any(is_repeat) {
            latest.push(measured);
        }
    }
    let section = |measured: &&Measured| {
        let namesakes =
            latest.iter().filter(|other| other.plan == measured.plan).map(|other| &other.experiment);
        section(named(&measured.plan, &measured.experiment, namesakes), measured)
    };
    let mut sections: Vec<Charted> = latest.iter().take(CHARTED_MAX).rev().map(section).collect();
    if let (Some(first), more @ 1..) = (sections.first_mut(), latest.len().saturating_sub(CHARTED_MAX)) {
        first.table.finding =
            format!("Earlier experiments without charts: {more}. Select their runs with --run.");
    }
    sections
}

fn section(name: String, measured: &Measured) -> Charted {
    let mut about = format!("The latest run of this experiment, {}.", measured.run);
    let rows = faults::periods(measured);
    if !measured.faults.is_empty() {
        let commands: Vec<&str> = measured.faults.iter().map(|fault| fault.kind.as_str()).collect();
        let table = if rows.is_empty() { "No fault fell into a measured load." } else { faults::ABOUT };
        about += &format!(" Faults: {}. {table}", commands.join("; "));
    }
    let table = Table {
        title: format!("Run of {name} from {}", measured.origin()),
        about,
        head: faults::HEAD.map(str::to_owned).to_vec(),
        rows,
        finding: String::new(),
    };
    Charted { table, chart: run_charts(&from_first_load(measured)) }
}

/// The result with its times counted from the first measured load. A preload would only stretch the scale of the rates.
fn from_first_load(measured: &Measured) -> RunResult {
    let result = measured.as_reported();
    let phases = result.measured_phases().cloned();
    let events = result.events.iter().filter_map(|event| {
        let (from, until) = (event.at_seconds, event.at_seconds + event.for_seconds);
        (0.0 <= until).then(|| Event {
            at_seconds: from.max(0.0),
            for_seconds: until - from.max(0.0),
            ..event.clone()
        })
    });
    RunResult { phases: phases.collect(), events: events.collect(), ..result.clone() }
}

#[cfg(test)]
mod tests {
    use violet_results::experiment::Experiment;
    use violet_results::result::Second;

    use super::super::results::tests::sample;
    use super::*;

    #[test]
    fn the_latest_run_of_each_experiment_is_charted_up_to_the_limit() {
        let run = |hour, number| {
            let mut measured = sample("eu", hour, 20.0, 0);
            measured.result.phases[0].seconds = vec![Second { good: 20, p50_ms: 9.0, ..Second::default() }];
            Measured { experiment: Experiment::default().with("n", number), ..measured }
        };
        let [section] = &sections(&[run(1, 0), run(2, 0)])[..] else { panic!("one section") };
        assert!(section.table.about.contains("run-2") && section.chart.contains(r#"data-plot="timeline""#));
        assert!(section.chart.contains("Corrected latency is measured"), "{}", section.chart);
        let many = sections(&(0..=CHARTED_MAX).map(|number| run(1, number)).collect::<Vec<_>>());
        assert_eq!(
            (many.len(), many[0].table.title.as_str()),
            (CHARTED_MAX, "Run of grid (n=1) from fra (eu)")
        );
        assert!(many[0].table.finding.contains("without charts: 1."));
    }

    #[test]
    fn the_timeline_starts_at_the_first_load() {
        let mut measured = sample("eu", 1, 20.0, 0);
        measured.result.phases[0].at_seconds = 40.0;
        let event = |(at_seconds, for_seconds)| Event {
            at_seconds,
            for_seconds,
            kind: String::new(),
            servers: Vec::new(),
            outcome: String::new(),
        };
        measured.result.events = [(5.0, 1.0), (38.0, 5.0), (45.0, 2.0)].map(event).to_vec();
        let drawn = from_first_load(&measured);
        assert_eq!(
            (drawn.phases[0].at_seconds, drawn.events),
            (0.0, [(0.0, 3.0), (5.0, 2.0)].map(event).to_vec())
        );
    }
}
