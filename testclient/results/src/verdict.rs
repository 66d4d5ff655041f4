//! The headline of every report, for one run or for the many runs of a testbed.
//!
//! A verdict is a list of sentences, each with a tone, and the worst tone wins. A run is "Failed" exactly if
//! [`RunResult::has_passed`] is false, so the headline always agrees with the exit code.

mod figures;
mod requests;

use std::fmt;

use crate::reports::digest::{self, Load};
use crate::result::RunResult;
use crate::words;

/// The most checks or hosts that a sentence names.
const NAMES_MAX: usize = 3;

/// The summary at the top of a report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The overall status.
    pub tone: Tone,
    /// A few sentences about checks, correctness and performance.
    pub sentences: Vec<String>,
}

/// The overall status of a result, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    /// All checks passed.
    #[default]
    Good,
    /// No check failed, but the figures have caveats.
    Doubtful,
    /// Something failed.
    Bad,
}

/// What a testbed knows beyond the result files.
#[derive(Clone, Debug, Default)]
pub struct Context {
    /// Failures outside the results, as clauses.
    pub failures: Vec<String>,
    /// The hosts that stopped answering or did not report.
    pub lost_hosts: Vec<String>,
    /// Whether the network emulator fell behind.
    pub is_emulator_limited: bool,
    /// Other caveats, as sentences.
    pub warnings: Vec<String>,
}

impl Verdict {
    /// The verdict on one run.
    pub fn of(result: &RunResult) -> Self {
        let mut verdict = Self::without_figures(result);
        verdict.sentences.extend(figures::sentences(result));
        verdict
    }

    /// Like [`Self::of`], for output that already has the rates and latencies.
    pub fn without_figures(result: &RunResult) -> Self {
        let mut verdict = Self::default();
        if let Some(why) = &result.incomplete {
            verdict.add(Tone::Bad, format!("Incomplete: {why}. The results are partial."));
        }
        verdict.add_checks(result);
        verdict.add_deaths_in_advice(result);
        let loads: Vec<_> = digest::loads(result).into_iter().map(|load| (load, result)).collect();
        requests::judge(&mut verdict, &loads);
        if loads.is_empty() && verdict.tone != Tone::Bad {
            verdict.add(Tone::Good, "No load was generated.");
        }
        verdict
    }

    /// The verdict on several named runs. It quotes no rate, because they may be different experiments.
    pub fn of_runs(runs: &[(String, &RunResult)], context: &Context) -> Self {
        let mut verdict = Self::default();
        if !context.lost_hosts.is_empty() {
            let hosts = words::several(context.lost_hosts.len() as u64, "host", "hosts");
            verdict.add(Tone::Bad, format!("Lost {hosts}: {}.", listed(&context.lost_hosts)));
        }
        let failed: Vec<String> =
            runs.iter().filter_map(|(name, result)| Some(format!("{name}: {}", failure(result)?))).collect();
        if let Some(first) = failed.first() {
            let all = words::several(runs.len() as u64, "run", "runs");
            verdict.add(Tone::Bad, format!("{} of {all} failed, first {first}.", failed.len()));
        }
        if let [first, others @ ..] = &context.failures[..] {
            let more = if others.is_empty() { String::new() } else { format!(" ({} more)", others.len()) };
            verdict.add(Tone::Bad, format!("First failure: {}{more}.", first.trim_end_matches('.')));
        }
        if verdict.tone == Tone::Good && !runs.is_empty() {
            verdict.add(Tone::Good, "All runs completed and all checks passed.");
        }
        runs.iter().for_each(|(_, result)| verdict.add_deaths_in_advice(result));
        if context.is_emulator_limited {
            verdict.add(
                Tone::Doubtful,
                "The machine was too busy for the emulator, so latencies are upper bounds.",
            );
        }
        let mut loads = Vec::new();
        for (name, result) in runs {
            for load in digest::loads(result) {
                loads.push((Load { name: format!("{} of {name}", load.name), ..load }, *result));
            }
        }
        requests::judge(&mut verdict, &loads);
        context.warnings.iter().for_each(|warning| verdict.add(Tone::Doubtful, warning));
        verdict
    }

    fn add(&mut self, tone: Tone, sentence: impl Into<String>) {
        self.tone = self.tone.max(tone);
        self.sentences.push(sentence.into());
    }

    /// Advice fails no run, but a reader must know that a server is gone.
    fn add_deaths_in_advice(&mut self, result: &RunResult) {
        for (check, server) in result.advice.iter().filter_map(|check| Some((check, check.dead_server()?))) {
            self.add(
                Tone::Doubtful,
                format!("The server {server} died in an ungraded check, {}.", check.name),
            );
        }
    }

    fn add_checks(&mut self, result: &RunResult) {
        let tone = if result.has_passed() { Tone::Doubtful } else { Tone::Bad };
        let all = words::several(result.checks.len() as u64, "check", "checks");
        for (passed, outcome) in [(Some(false), "failed"), (None, "could not be decided")] {
            let checks = result.checks.iter().filter(|check| check.passed == passed);
            let names: Vec<String> = checks.map(|check| check.name.clone()).collect();
            if !names.is_empty() {
                self.add(tone, format!("{} of {all} {outcome}: {}.", names.len(), listed(&names)));
            }
        }
        if result.checks.iter().all(|check| check.passed == Some(true)) {
            match result.checks.len() {
                0 => {}
                1 => self.add(Tone::Good, "The only check passed."),
                _ => self.add(Tone::Good, format!("All {all} passed.")),
            }
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.", self.tone.word())?;
        self.sentences.iter().try_for_each(|sentence| write!(formatter, " {sentence}"))
    }
}

impl Tone {
    /// The status label at the top of a report.
    pub fn word(self) -> &'static str {
        match self {
            Self::Good => "Good",
            Self::Doubtful => "Read with care",
            Self::Bad => "Failed",
        }
    }
}

/// Why a run has failed, if it has.
fn failure(result: &RunResult) -> Option<String> {
    let incomplete = result.incomplete.as_ref().map(|why| format!("incomplete: {why}"));
    incomplete.or_else(|| {
        let check = result.failed_checks().next()?;
        Some(format!("check failed: {}: {}", check.name, check.seen.lines().next().unwrap_or_default()))
    })
}

fn listed(names: &[String]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((shown, rest @ [_, ..])) => format!("{} and {} more", shown.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests;
