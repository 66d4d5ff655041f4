//! The figures that the headline of a single run quotes.

use crate::reports::digest::{self, Caveat, LOST, Load, RECOVERS, capitalised};
use crate::reports::knee::Knee;
use crate::reports::scaling;
use crate::result::{Check, Phase, RunResult};
use crate::words;

/// The cost of the run's fault drills, or else its scaling, or else its speed.
pub fn sentences(result: &RunResult) -> Vec<String> {
    let drills = drills(result);
    if !drills.is_empty() {
        return drills;
    }
    let loads = digest::loads(result);
    scaling::sentence(result, &loads).or_else(|| speed_sentence(&loads)).into_iter().collect()
}

/// One sentence per fault drill, with its lost keys and recovery time, taken from the checks of the `faults` step.
fn drills(result: &RunResult) -> Vec<String> {
    let drill = |check: &Check| {
        let step = check.name.strip_suffix(LOST)?;
        let lost = check.seen.split(" (").next()?;
        let recovery = result.checks.iter().find(|other| other.name.strip_suffix(RECOVERS) == Some(step));
        let back = recovery.map_or(String::new(), |check| match check.seen.split_once(" after the fault") {
            Some((seconds, _)) => format!(", goodput recovered after {seconds}"),
            None => format!(", goodput recovery: {}", check.seen),
        });
        Some(format!("{}: {lost} keys lost{back}.", capitalised(step)))
    };
    result.checks.iter().filter_map(drill).collect()
}

/// The figure that most readers look for: the knee if there is one, else the load with most good answers.
fn speed_sentence(loads: &[Load]) -> Option<String> {
    if let Some(knee) = Knee::all(loads).into_iter().next() {
        return Some(knee.sentence());
    }
    // Preloads and scans are quoted only if there is no timed load. Rounds only verify keys, and are never quoted.
    let has_timed = loads.iter().any(|load| !load.first().ends_with_keys);
    let is_quotable =
        |load: &&Load| load.step_of_rounds().is_none() && !(has_timed && load.first().ends_with_keys);
    let loads: Vec<&Load> = loads.iter().filter(is_quotable).collect();
    let best = loads.iter().max_by(|one, other| {
        one.rate(Phase::good_per_second).total_cmp(&other.rate(Phase::good_per_second))
    })?;
    if best.counts().answered == 0 {
        return None;
    }
    // People quote this sentence, so it includes the caveats.
    let caveats: Vec<String> = best.caveats().into_iter().map(Caveat::quoted).collect();
    let caveat = if caveats.is_empty() { String::new() } else { format!(" ({})", caveats.join("; ")) };
    let which = if loads.len() == 1 { String::new() } else { format!("Highest in {}: ", best.name) };
    Some(format!(
        "{which}{} successful requests per second; {}{caveat}.",
        words::per_second(best.rate(Phase::good_per_second)),
        best.latency_text(),
    ))
}
