//! `report`: all probes and runs of a directory on one page.
//!
//! [`results`] reads what the test client wrote, [`html`] and [`markdown`] write the report down, and each other module
//! makes a section. The page is one file without script and without a reference to anything outside it.

mod command;
mod faults;
mod html;
mod latency;
mod loads;
mod markdown;
mod memory;
mod method;
pub mod overview;
pub mod results;
mod sweeps;
mod tables;
mod traffic;

pub use command::{command, run};

use violet_results::words;

use self::results::Measured;
use self::tables::Table;
use crate::campaign::record::{Ending, Run};
use crate::journal::Journal;
use crate::latency::record::Measurement;
use crate::memory::Traces;
use crate::probe::record::Probe;
use crate::setup::Setup;
use crate::when;

const EMULATOR_LIMITED: &str = "The machine was too busy for the emulator, so latencies are upper bounds.";

/// The contents of a report, independent of the output format.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// The heading.
    pub title: String,
    /// The opening summary, which says whether anything failed.
    pub verdict: String,
    /// Whether the verdict is bad.
    pub has_failed: bool,
    /// A sentence with the numbers of probes, runs and results, and their time span.
    pub about: String,
    /// What stands out, in sentences.
    pub findings: Vec<String>,
    /// How the figures were measured.
    pub method: Vec<method::Entry>,
    /// What operations cost in latency and traffic.
    pub costs: Vec<Table>,
    /// Sweeps, injected faults and memory.
    pub charted: Vec<Charted>,
    /// The tables of hosts and runs.
    pub tables: Vec<Table>,
    /// What could not be read, runs that failed, checks that did not hold.
    pub faults: Vec<String>,
}

/// A section with charts.
#[derive(Clone, Debug, PartialEq)]
pub struct Charted {
    /// Its heading and figures.
    pub table: Table,
    /// The charts, as HTML.
    pub chart: String,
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
        let nodes = tables::nodes(latest, results);
        let mut all: Vec<Table> = latest.map(tables::round_trips).into_iter().collect();
        if !nodes.is_empty() {
            all.extend([tables::per_node(latest, &nodes), tables::without(latest, &nodes)]);
        }
        all.extend(loads::tables(results));
        let findings =
            all.iter().filter(|table| !table.finding.is_empty() && !table.finding.starts_with('*'));
        let check_failures = check_failures(results);
        let reason = check_failures.first().cloned();
        let faults: Vec<String> = faults.into_iter().chain(broken(runs)).chain(check_failures).collect();
        // A failed check is more informative than the exit status that it caused.
        let reason = reason.or_else(|| faults.first().cloned()).unwrap_or_default();
        let steps =
            journal.iter().flat_map(|journal| &journal.failed).map(|step| format!("trial step: {step}"));
        let others: Vec<String> = steps.chain(latencies.iter().flat_map(Measurement::failures)).collect();
        let (has_failed, verdict) = verdict(sources, &reason, others.first());
        let limited =
            journal.filter(|journal| journal.is_emulator_limited).map(|_| EMULATOR_LIMITED.to_owned());
        let traffic = journal.into_iter().flat_map(traffic::tables);
        let memory = sources.memory.and_then(|traces| memory::section(traces, results));
        Self {
            title: format!("Violet multi-site report{}", method::network_kind(sources)),
            method: method::entries(sources),
            verdict,
            has_failed,
            about: about(probes, runs, results),
            findings: limited.into_iter().chain(findings.map(|table| table.finding.clone())).collect(),
            faults: [faults, others].concat(),
            costs: latencies.iter().flat_map(latency::tables).chain(traffic).collect(),
            charted: sweeps::sections(results)
                .into_iter()
                .chain(faults::timelines(results))
                .chain(memory)
                .collect(),
            tables: all,
        }
    }
}

fn titled(title: &str, is_strict: bool) -> String {
    if is_strict { format!("{title}, strict mode") } else { title.to_owned() }
}

/// Whether something failed, and the verdict. `reason` is a fault of the runs if they have any, and `other` is a failure
/// outside them.
fn verdict(sources: Sources, reason: &str, other: Option<&String>) -> (bool, String) {
    let Sources { probes, runs, results, .. } = sources;
    let is_well = |run: &Run| {
        let is_whole = |result: &Measured| result.failed_checks.is_empty() && result.incomplete.is_none();
        run.from.iter().all(|from| {
            let mut own =
                results.iter().filter(|result| result.run == run.id && result.from.name == from.name);
            from.ending == Ending::Ended(0) && own.next().is_some_and(is_whole)
        })
    };
    let failed = runs.iter().filter(|run| !is_well(run)).count();
    let hosts = probes.last().map_or(&[][..], |probe| &probe.hosts);
    let silent = hosts.iter().filter(|host| host.report.is_none()).count();
    let of_runs = match (runs.len(), failed) {
        (0, _) => String::new(),
        (_, 0) if other.is_some() => String::new(),
        (_, 0) => " All runs completed and all checks passed.".to_owned(),
        (all, _) => format!(" {failed} of {all} runs failed, for example: {}.", reason.trim_end_matches('.')),
    };
    let of_hosts = match (hosts.len(), silent) {
        (0, _) => String::new(),
        (_, 0) => " Every host reported in the latest probe.".to_owned(),
        (all, _) => format!(" {silent} of {all} hosts did not report in the latest probe."),
    };
    let of_other = other.map(|failure| format!(" First failure: {failure}.")).unwrap_or_default();
    let has_failed = 0 < failed + silent || other.is_some();
    let word = if has_failed { "Failed." } else { "Good." };
    (has_failed, format!("{word}{of_other}{of_runs}{of_hosts}"))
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

fn broken(runs: &[Run]) -> Vec<String> {
    let hosts = runs.iter().flat_map(|run| run.from.iter().map(move |from| (run, from)));
    let told = hosts.filter_map(|(run, from)| {
        let how = match &from.ending {
            Ending::Ended(0) => return None,
            Ending::Ended(status) => format!("the test client exited with status {status}"),
            Ending::Open => "outcome unknown; run 'violet-testbed fetch'".to_owned(),
            Ending::Failed(reason) => reason.clone(),
        };
        Some(format!("{} from {}: {how}", run.id, from.name))
    });
    told.collect()
}

fn check_failures(results: &[Measured]) -> Vec<String> {
    let told = results.iter().flat_map(|result| {
        let checks = result.failed_checks.iter().map(|check| format!("check failed: {check}"));
        let incomplete = result.incomplete.iter().map(|reason| format!("incomplete: {reason}"));
        checks.chain(incomplete).map(|what| format!("{} from {}: {what}", result.run, result.from.name))
    });
    told.collect()
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use super::results::tests::sample;
    use super::*;
    use crate::probe::samples::probe;

    /// The run that a result is from.
    fn run(result: &Measured, ending: Ending) -> Run {
        Run {
            layout: 1,
            id: result.run.clone(),
            plan: "grid".to_owned(),
            started_unix_seconds: 1_000_300,
            servers: result.servers.clone(),
            fault: None,
            sweep: None,
            from: vec![crate::campaign::record::From { ending, ..result.from.clone() }],
        }
    }

    #[test]
    fn a_report_holds_the_map_the_nodes_the_hours_and_what_failed() {
        let mut result = sample("eu", 1, 20.0, 0);
        result.failed_checks = vec!["p99 < 1 ms: 20 ms".to_owned()];
        let run = run(&result, Ending::Failed("dead host".to_owned()));
        let probe = probe(&[&[0.0, 10.0, 90.0], &[10.0, 0.0, 90.0], &[90.0, 90.0, 0.0]]);
        let sources = Sources { probes: &[probe], runs: &[run], results: &[result], ..Sources::default() };
        let report = Report::new(sources, vec!["x is no result".to_owned()]);
        assert_eq!(
            report.about,
            "1 probe, 1 run with 1 result, 1970-01-12 13:46 UTC to 1970-01-12 13:51 UTC."
        );
        let titles: Vec<&str> = report.tables.iter().map(|table| table.title.as_str()).collect();
        let expected = ["RTT between hosts, in milliseconds", "Nodes", "Without one node", "Loads of grid"];
        assert_eq!(titles, expected);
        assert_eq!(report.findings, ["Without h2: worst RTT 10.0 ms instead of 90.0 ms."]);
        assert_eq!(
            (report.has_failed, report.verdict.as_str()),
            (
                true,
                "Failed. 1 of 1 runs failed, for example: run-1 from fra: check failed: p99 < 1 ms: 20 ms. \
                 Every host reported in the latest probe."
            )
        );
        let faults = [
            "x is no result",
            "run-1 from fra: dead host",
            "run-1 from fra: check failed: p99 < 1 ms: 20 ms",
        ];
        assert_eq!(report.faults, faults);
        assert_eq!(Report::new(Sources::default(), Vec::new()).about, "0 probes, 0 runs with 0 results.");
    }

    #[test]
    fn a_failed_step_of_the_trial_fails_the_report() {
        let journal = Journal { failed: vec!["idle after sets".to_owned()], ..Journal::default() };
        let report = Report::new(Sources { journal: Some(&journal), ..Sources::default() }, Vec::new());
        assert!(report.has_failed);
        assert_eq!(report.verdict, "Failed. First failure: trial step: idle after sets.");
    }

    #[test]
    fn a_verdict_is_good_only_if_every_run_and_every_host_is() {
        let result = sample("eu", 1, 20.0, 0);
        let [well, badly] = [0, 1].map(|status| run(&result, Ending::Ended(status)));
        let mut probe = probe(&[&[0.0, 10.0], &[10.0, 0.0]]);
        let verdict = |probe: &Probe, run: &Run, results: &[Measured]| {
            let sources =
                Sources { probes: from_ref(probe), runs: from_ref(run), results, ..Sources::default() };
            let report = Report::new(sources, vec!["x.".to_owned()]);
            assert_eq!(report.has_failed, report.verdict.starts_with("Failed. "), "{}", report.verdict);
            report.verdict
        };
        let results = [result];
        assert_eq!(
            verdict(&probe, &well, &results),
            "Good. All runs completed and all checks passed. Every host reported in the latest probe."
        );
        assert!(
            verdict(&probe, &well, &[]).starts_with("Failed. 1 of 1 runs failed, for example: x. Every host")
        );
        assert!(verdict(&probe, &badly, &results).starts_with("Failed. 1 of 1 runs"));
        probe.hosts[1].report = None;
        assert!(
            verdict(&probe, &well, &results).ends_with("1 of 2 hosts did not report in the latest probe.")
        );
    }
}
