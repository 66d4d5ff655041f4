//! The step `search`: at which rate the servers are saturated, and from which on they are overwhelmed.
//!
//! The algorithm is in [`violet_measure::search`]. Each rate runs as a normal phase of the plan, so agents can generate it.

use super::course::Course;
use super::step::{self, Step};
use anyhow::{Result, bail};
use violet_measure::calm::Calm;
use violet_measure::load::PhasePlan;
use violet_measure::search::{Found, SearchPlan, search_with};
use violet_results::result::{Loop, Phase};

/// Raises the rate until the servers are overwhelmed.
pub fn run(course: &mut Course<'_>, step: &Step, kind: &step::Search) -> Result<()> {
    let arrivals = step.settings.arrivals;
    let plan = SearchPlan {
        step: PhasePlan { name: step.name.clone(), arrivals, ..PhasePlan::default() },
        from_rate: kind.from_rate,
        to_rate: kind.rate_max,
        factor: kind.factor,
    };
    let (stop, first) = (course.stop.clone(), course.result.phases.len());
    let calm = Calm::new(&course.servers(), step.settings.format.format())?;
    let mut make = |wanted: &PhasePlan| {
        let timing = Loop::Open { rate: wanted.rate.unwrap_or(kind.from_rate), arrivals };
        let order = course.order(&wanted.name, &step.name, timing, &step.settings);
        let phase = course.load(&order)?;
        Ok((phase, course.stop.is_set()))
    };
    let found = search_with(&plan, &mut make, &mut || calm.wait(&stop))?;
    keep_found(&mut course.result.phases, first, &found);
    if course.stop.is_set() {
        bail!(text(&found));
    }
    let name = format!("{}: saturation and overwhelmed point", step.name);
    course.check(&name, found.overwhelmed.is_some().then_some(true), text(&found));
    Ok(())
}

/// Drops the phases from index `first` on that the search reran because the generator was the limit. Reports would
/// treat them as repeats, which would distort that rate's figures and the peak.
fn keep_found(phases: &mut Vec<Phase>, first: usize, found: &Found) {
    let made = phases.split_off(first);
    let is_found = |phase: &Phase| found.phases.iter().any(|found| found.at_seconds == phase.at_seconds);
    phases.extend(made.into_iter().filter(is_found));
}

fn text(found: &Found) -> String {
    let end = match (&found.overwhelmed, &found.unfinished) {
        (Some((rate, why)), _) => format!("overwhelmed at {rate:.0}/s: {why}"),
        (None, Some(why)) => format!("the overload point is not known: {why}"),
        (None, None) => "the overload point is not known".to_owned(),
    };
    format!("saturated at {:.0} good/s (offered {:.0}/s); {end}", found.peak_goodput, found.peak_rate)
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_results::fake;

    #[test]
    fn a_spoiled_step_that_was_made_again_is_no_repeat() {
        let at = |at_seconds: f64| Phase { at_seconds, ..fake::phase(100.0, 100, 0) };
        let mut phases = vec![at(0.0), at(1.0), at(2.0), at(3.0)];
        let found = Found {
            phases: vec![at(2.0), at(3.0)],
            peak_goodput: 100.0,
            peak_rate: 100.0,
            overwhelmed: None,
            unfinished: None,
        };
        keep_found(&mut phases, 1, &found);
        assert_eq!(phases.iter().map(|phase| phase.at_seconds).collect::<Vec<_>>(), [0.0, 2.0, 3.0]);
    }

    #[test]
    fn the_finding_is_a_sentence() {
        let mut found = Found {
            phases: Vec::new(),
            peak_goodput: 2_500.0,
            peak_rate: 4_000.0,
            overwhelmed: Some((6_000.0, "37.5 % of the requests failed".to_owned())),
            unfinished: None,
        };
        assert_eq!(
            text(&found),
            "saturated at 2500 good/s (offered 4000/s); overwhelmed at 6000/s: 37.5 % of the requests failed"
        );
        found.overwhelmed = None;
        found.unfinished = Some("at 6000/s the generator was the bottleneck: late".to_owned());
        assert!(text(&found).ends_with("is not known: at 6000/s the generator was the bottleneck: late"));
    }
}
