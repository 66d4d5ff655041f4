//! Collects what went wrong outside the result files, and passes it to the test client's verdict.

use std::collections::BTreeSet;

use violet_results::verdict::{Context, Verdict};
use violet_results::words;

use super::Sources;
use crate::campaign::record::{Ending, Run};
use crate::latency::record::Measurement;

/// The verdict, and every problem behind it. `unreadable` describes the files that could not be read.
pub fn of(sources: Sources, unreadable: Vec<String>) -> (Verdict, Vec<String>) {
    let mut context = Context { failures: unreadable, ..Context::default() };
    let refusals = add_endings(sources, &mut context.failures);
    let steps = sources.journal.iter().flat_map(|journal| &journal.failed);
    context.failures.extend(steps.map(|step| format!("trial step: {step}")));
    context.failures.extend(sources.latencies.iter().flat_map(Measurement::failures));
    for (name, setup) in sources.setups.iter().filter_map(|(name, setup)| Some((name, setup.as_ref()?))) {
        context.failures.extend(setup.timeline_failures.iter().map(|why| format!("{name}: timeline: {why}")));
        context.failures.extend((!setup.open_timeline.is_empty()).then(|| {
            format!("{name}: timeline: its faults are unknown until the run has ended and 'violet-testbed fetch {name}' gets them")
        }));
    }
    let mut problems = context.failures.clone();
    problems.extend(add_hosts(sources, &mut context));
    let results: Vec<_> =
        sources.results.iter().map(|it| (format!("{} from {}", it.run, it.from.name), &it.result)).collect();
    for (name, result) in &results {
        problems.extend(
            result.failed_checks().map(|it| format!("{name}: check failed: {}: {}", it.name, it.seen)),
        );
        problems.extend(result.incomplete.iter().map(|why| format!("{name}: incomplete: {why}")));
    }
    if results.is_empty() && !refusals.is_empty() {
        context.warnings.push("No run has a result.".to_owned());
    }
    let mut verdict = Verdict::of_runs(&results, &context);
    if let Some(last) = refusals.last() {
        verdict.sentences.push(format!(
            "Left out: {} that never started, last {last}.",
            words::several(refusals.len() as u64, "run", "runs")
        ));
    }
    (verdict, [problems, refusals].concat())
}

/// Adds the runs that ended badly to `failures`. Returns those that never started, which say nothing about the others.
fn add_endings(sources: Sources, failures: &mut Vec<String>) -> Vec<String> {
    let mut refusals = Vec::new();
    for (run, from) in sources.runs.iter().flat_map(|run| run.from.iter().map(move |from| (run, from))) {
        let own = sources.results.iter().find(|it| it.run == run.id && it.from.name == from.name);
        let how = match &from.ending {
            Ending::Ended(0) => continue,
            Ending::Ended(1) if own.is_some_and(|it| it.is_excused) => continue,
            // The result says why.
            Ending::Ended(_) if own.is_some_and(|it| !it.result.has_passed()) => continue,
            Ending::Ended(status) => format!("the test client exited with status {status}"),
            Ending::Open => "contact with the host was lost; run 'violet-testbed fetch'".to_owned(),
            Ending::Failed(reason) => reason.clone(),
        };
        let list = if never_started(sources, run) { &mut refusals } else { &mut *failures };
        list.push(format!("{} from {}: {how}", run.id, from.name));
    }
    refusals
}

/// Whether a run was refused as a whole. A missing part of a run or sweep is a failure instead.
pub fn never_started(sources: Sources, run: &Run) -> bool {
    run.from.iter().all(|from| from.ending.is_refusal())
        && !sources.results.iter().any(|it| it.run == run.id || run.sweep.is_some() && it.sweep == run.sweep)
}

/// Adds lost hosts, relayed links and an overloaded emulator to `context`. Returns the measurements that they affected.
fn add_hosts(sources: Sources, context: &mut Context) -> Vec<String> {
    let probed = sources.probes.last().into_iter().flat_map(|probe| &probe.hosts);
    // A candidate that no run has used is no loss.
    let is_used = |name: &&String| {
        sources.runs.is_empty()
            || sources.runs.iter().flat_map(|run| &run.servers).any(|it| it.name == **name)
    };
    let mut lost: BTreeSet<&String> =
        probed.filter(|host| host.report.is_none()).map(|host| &host.name).filter(is_used).collect();
    let (mut problems, mut limited, mut relayed) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (name, setup) in sources.setups.iter().filter_map(|(name, setup)| Some((name, setup.as_ref()?))) {
        lost.extend(&setup.lost);
        problems.extend(setup.lost.iter().map(|host| format!("{name}: the node on {host} was lost")));
        relayed.extend(setup.relayed_links());
        problems.extend(
            setup.relayed_links().iter().map(|link| format!("{name}: the link between {link} was relayed")),
        );
        limited.extend(setup.is_emulator_limited.then_some(name.as_str()));
    }
    context.warnings.extend(relayed.first().map(|first| {
        let links = words::several(relayed.len() as u64, "cut link", "cut links");
        format!("Relays carried {links}, which changes the latencies; first between {first}.")
    }));
    context.lost_hosts = lost.into_iter().cloned().collect();
    context.is_emulator_limited =
        !limited.is_empty() || sources.journal.is_some_and(|it| it.is_emulator_limited);
    problems.extend(
        (!limited.is_empty()).then(|| format!("{}: the emulator was overloaded", limited.join(", "))),
    );
    problems
}

#[cfg(test)]
mod tests {
    use violet_results::verdict::Tone;

    use super::super::results::tests::{run_of, sample};
    use super::*;
    use crate::journal::Journal;
    use crate::setup::Setup;

    fn check(sources: Sources, tone: Tone, part: &str) {
        let verdict = of(sources, Vec::new()).0;
        assert!(verdict.tone == tone && verdict.to_string().contains(part), "{verdict}");
    }

    #[test]
    fn the_headline_hides_no_lost_host_timeout_or_overloaded_emulator() {
        let good = Sources { results: &[sample("eu", 1, 20.0, 0)], ..Sources::default() };
        check(good, Tone::Good, "passed");
        check(Sources { results: &[sample("eu", 1, 20.0, 18)], ..good }, Tone::Doubtful, "18");
        let lost = Setup { lost: vec!["nyc".into()], ..Setup::default() };
        check(Sources { setups: &[("a".into(), Some(lost))], ..good }, Tone::Bad, "nyc");
        let limited = Setup { is_emulator_limited: true, ..Setup::default() };
        check(Sources { setups: &[("a".into(), Some(limited))], ..good }, Tone::Doubtful, "emulator");
        let host = crate::setup::HostSetup { relayed_links: ["a and b".into()].into(), ..Default::default() };
        let relayed = Setup { hosts: [("fra".into(), host)].into(), ..Setup::default() };
        check(Sources { setups: &[("a".into(), Some(relayed))], ..good }, Tone::Doubtful, "between a and b");
        let journal = Journal { failed: vec!["idle".into()], ..Journal::default() };
        check(Sources { journal: Some(&journal), ..good }, Tone::Bad, "step: idle");
        let mut probe = crate::probe::samples::probe(&[&[0.0, 10.0], &[10.0, 0.0]]);
        probe.hosts[1].report = None;
        let probed = Sources { probes: &[probe], ..good };
        check(probed, Tone::Bad, "h1");
        check(
            Sources { runs: &[run_of(&good.results[0], Ending::Ended(0))], ..probed },
            Tone::Good,
            "passed",
        );
        let unplayed = Setup { timeline_failures: vec!["'crash n2' failed".into()], ..Setup::default() };
        check(Sources { setups: &[("a".into(), Some(unplayed))], ..good }, Tone::Bad, "crash n2");
    }

    #[test]
    fn a_refused_start_fails_only_its_own_sweep() {
        let [mut first, mut second] = [1, 2].map(|hour| sample("eu", hour, 20.0, 0));
        first.sweep = Some(1);
        let good = Sources { results: &[first], ..Sources::default() };
        for ending in [Ending::not_started("busy"), Ending::Ended(2)] {
            let runs = &[run_of(&second, ending)];
            check(Sources { runs, ..good }, Tone::Good, "1 run that never started");
            check(Sources { runs, results: &[], ..good }, Tone::Doubtful, "No run has a result");
        }
        check(Sources { runs: &[run_of(&second, Ending::Open)], ..good }, Tone::Bad, "fetch");
        second.sweep = Some(1);
        check(
            Sources { runs: &[run_of(&second, Ending::not_started("dead host"))], ..good },
            Tone::Bad,
            "dead host",
        );
    }
}
