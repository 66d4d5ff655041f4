//! `report`: all probes and runs of a directory on one page.
//!
//! [`results`] reads what the test client wrote, [`html`] and [`markdown`] write the report down, and each other module
//! makes a section. The page is one file without script and without a reference to anything outside it.

mod command;
mod conditions;
mod faults;
mod html;
mod latency;
mod loads;
mod markdown;
mod memory;
mod method;
mod outcome;
pub mod overview;
mod results;
mod runs;
mod sweeps;
mod tables;
mod traffic;
mod variants;

pub use command::{command, of_sweep, run};
pub use variants::REPEATS_MIN;

use violet_results::verdict::Verdict;
use violet_results::words;

use self::results::Measured;
use self::tables::Table;
use crate::campaign::record::Run;
use crate::journal::Journal;
use crate::latency::record::Measurement;
use crate::memory::Traces;
use crate::probe::record::Probe;
use crate::setup::Setup;
use crate::when;

/// The contents of a report, independent of the output format.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// The heading.
    pub title: String,
    /// The opening summary, which says whether anything failed.
    pub verdict: Verdict,
    /// A sentence with the numbers of probes, runs and results, and their time span.
    pub about: String,
    /// What stands out, in sentences.
    pub findings: Vec<String>,
    /// The comparisons, loads, sweeps, runs and latencies, and then the hosts.
    pub results: Vec<Charted>,
    /// How the figures were measured.
    pub method: Vec<method::Entry>,
    /// The nodes' memory over time.
    pub memory: Option<Charted>,
    /// What could not be read, runs that failed, checks that did not hold.
    pub faults: Vec<String>,
}

/// A section, with any charts.
#[derive(Clone, Debug, PartialEq)]
pub struct Charted {
    /// Its heading and figures.
    pub table: Table,
    /// The charts, as HTML.
    pub chart: String,
}

impl From<Table> for Charted {
    fn from(table: Table) -> Self {
        Self { table, chart: String::new() }
    }
}

/// What a report is made of.
#[derive(Clone, Copy, Default)]
pub struct Sources<'a> {
    /// The probes, the oldest first.
    pub probes: &'a [Probe],
    /// The runs, the oldest first.
    pub runs: &'a [Run],
    /// The readable results of `runs`.
    pub results: &'a [Measured],
    /// The results of `latency`.
    pub latencies: &'a [Measurement],
    /// The observations of a trial.
    pub journal: Option<&'a Journal>,
    /// The name of each measurement that is shown, with its conditions if they were recorded.
    pub setups: &'a [(String, Option<Setup>)],
    /// The nodes' memory over time.
    pub memory: Option<&'a Traces>,
}

impl Report {
    /// Builds the report. `faults` lists the results that could not be read.
    pub fn new(sources: Sources, faults: Vec<String>) -> Self {
        let Sources { probes, runs, results, latencies, journal, .. } = sources;
        let latest = probes.last();
        let mut hosts: Vec<Table> = latest.map(tables::round_trips).into_iter().collect();
        hosts.extend(tables::of_nodes(latest, results));
        let loads = loads::tables(results);
        let (comparisons, conclusions): (Vec<Charted>, Vec<Vec<String>>) =
            variants::sections(results).into_iter().unzip();
        let findings = conclusions
            .into_iter()
            .flatten()
            .chain(hosts.iter().chain(&loads).map(|table| table.finding.clone()));
        let findings = findings.filter(|finding| !finding.is_empty() && !finding.starts_with('*')).collect();
        let (verdict, faults) = outcome::of(sources, faults);
        let traffic = journal.into_iter().flat_map(traffic::tables);
        let charted = sweeps::sections(results).into_iter().chain(runs::sections(results));
        let rest = latencies.iter().flat_map(latency::tables).chain(traffic).chain(hosts);
        Self {
            title: format!("Violet multi-site report{}", method::network_kind(sources)),
            method: method::entries(sources),
            verdict,
            about: about(probes, runs, results),
            findings,
            faults,
            results: comparisons
                .into_iter()
                .chain(loads.into_iter().map(Charted::from))
                .chain(charted)
                .chain(rest.map(Charted::from))
                .collect(),
            memory: sources.memory.and_then(|traces| memory::section(traces, results)),
        }
    }
}

fn titled(title: &str, is_strict: bool) -> String {
    if is_strict { format!("{title}, strict mode") } else { title.to_owned() }
}

fn about(probes: &[Probe], runs: &[Run], results: &[Measured]) -> String {
    let probed = probes.iter().map(|probe| probe.started_unix_seconds);
    let moments = probed.chain(runs.iter().map(|run| run.started_unix_seconds));
    let (first, last) =
        moments.fold((u64::MAX, 0), |(first, last), moment| (first.min(moment), last.max(moment)));
    let stretch = match first <= last {
        true => format!(", {} to {}", when::for_people(first), when::for_people(last)),
        false => String::new(),
    };
    let several = |number: usize, one: &str| words::several(number as u64, one, &format!("{one}s"));
    format!(
        "{}, {} with {}{stretch}.",
        several(probes.len(), "probe"),
        several(runs.len(), "run"),
        several(results.len(), "result")
    )
}

#[cfg(test)]
pub mod tests {
    use violet_results::result::Check;
    use violet_results::verdict::Tone;

    use super::results::tests::{run_of, sample};
    use super::*;
    use crate::campaign::record::Ending;
    use crate::probe::samples::probe;

    /// A run with this outcome.
    pub fn some_run(ending: Ending) -> Run {
        run_of(&sample("eu", 1, 1.0, 0), ending)
    }

    #[test]
    fn a_report_holds_the_map_the_nodes_the_hours_and_what_failed() {
        let mut result = sample("eu", 1, 20.0, 0);
        result.result.checks =
            vec![Check { name: "p99 < 1 ms".into(), passed: Some(false), seen: "20 ms".into() }];
        let run = run_of(&result, Ending::Failed("dead host".to_owned()));
        let mut probe = probe(&[&[0.0, 10.0, 90.0], &[10.0, 0.0, 90.0], &[90.0, 90.0, 0.0]]);
        (probe.hosts[0].name, probe.hosts[1].name) = ("fra".into(), "nyc".into());
        result
            .servers
            .push(crate::campaign::record::Server { name: "h2".into(), ..result.servers[0].clone() });
        let sources = Sources { probes: &[probe], runs: &[run], results: &[result], ..Sources::default() };
        let report = Report::new(sources, vec!["x is no result".to_owned()]);
        assert_eq!(
            report.about,
            "1 probe, 1 run with 1 result, 1970-01-12 13:46 UTC to 1970-01-12 13:51 UTC."
        );
        let titles: Vec<&str> = report.results.iter().map(|it| it.table.title.as_str()).collect();
        let expected = [
            "Loads of the plan grid",
            "Run of grid from fra (eu)",
            "RTT between hosts, in milliseconds",
            "Nodes",
            "Without one node",
        ];
        assert_eq!(titles, expected);
        assert_eq!(report.findings, ["Without h2: worst RTT 10.0 ms instead of 90.0 ms."]);
        assert_eq!(report.verdict.tone, Tone::Bad);
        let faults = [
            "x is no result",
            "run-1 from fra: dead host",
            "run-1 from fra: check failed: p99 < 1 ms: 20 ms",
        ];
        assert_eq!(report.faults, faults);
        assert_eq!(Report::new(Sources::default(), Vec::new()).about, "0 probes, 0 runs with 0 results.");
    }
}
