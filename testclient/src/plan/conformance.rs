//! The steps `conformance` and `capacity`, which run stages of `check` and record their verdicts in the result.

use super::course::Course;
use super::step::{self, Step};
use crate::check::stages::{Needs, STAGES, Stage};
use crate::plan::orders::{CheckOrder, Checked};
use anyhow::Result;
use std::time::Instant;
use violet_results::result::{Check, Event};

/// Runs a `conformance` step. By default it omits the destructive stages, which other steps cover.
pub fn run(course: &mut Course<'_>, step: &Step, kind: &step::Conformance) -> Result<()> {
    let mut stages = chosen(kind);
    // The next death would be blamed on a malformed request, although the damaged cluster is the likelier cause.
    if course.has_seen_death() && stages.extract_if(.., |stage| stage.name == "malformed").count() != 0 {
        course.say("skipping the stage malformed, because a server has died");
    }
    if stages.is_empty() { Ok(()) } else { run_stages(course, step, &stages, 1) }
}

/// The stages of a step, in the order in which they run.
pub fn chosen(kind: &step::Conformance) -> Vec<&'static Stage> {
    STAGES
        .iter()
        .filter(|stage| match kind.stages.is_empty() {
            true => stage.needs == Needs::Nothing,
            false => kind.stages.iter().any(|name| name == stage.name),
        })
        .filter(|stage| !kind.without.iter().any(|name| name == stage.name))
        .collect()
}

/// Fills the cluster until it is out of space, and checks what still works then.
pub fn capacity(course: &mut Course<'_>, step: &Step, kind: &step::Capacity) -> Result<()> {
    let chosen: Vec<&'static Stage> = STAGES.iter().filter(|stage| stage.name == "capacity").collect();
    run_stages(course, step, &chosen, kind.mib_max)
}

fn run_stages(
    course: &mut Course<'_>,
    step: &Step,
    chosen: &[&'static Stage],
    capacity_mib: u64,
) -> Result<()> {
    // If wiping is forbidden, the user was told so at the start of the run.
    let may_run = |stage: &&&'static Stage| !stage.wipes || course.wiping.is_allowed();
    let chosen: Vec<&'static Stage> = chosen.iter().filter(may_run).copied().collect();
    let order = CheckOrder {
        stages: chosen.iter().map(|stage| stage.name.to_owned()).collect(),
        servers: course.servers(),
        format: step.settings.format,
        seed: course.random.next(),
        capacity_mib,
        overrides: step.kind.overrides(),
        removes_keys: course.must_not_wipe(),
    };
    let (stop, began, began_seconds) = (course.stop.clone(), Instant::now(), course.now());
    let events = &mut course.result.events;
    let is_advice = step.kind.is_advice();
    let checks = if is_advice { &mut course.result.advice } else { &mut course.result.checks };
    let progress = &mut course.progress;
    let mut from = String::new();
    let outcome = course.loader.check(&order, &stop, &mut |checked| match checked {
        Checked::By { who } => {
            progress
                .line(&format!("           run by {who} alone: these stages test a single client's view"));
            from = format!(" (seen by {who})");
        }
        Checked::Begun { stage } => progress.show(&format!("{stage} …")),
        Checked::Killed { server, seconds_ago } => events.push(Event {
            at_seconds: began_seconds + began.elapsed().as_secs_f64() - seconds_ago,
            for_seconds: 0.0,
            kind: "kill".to_owned(),
            servers: vec![server.to_string()],
            outcome: "The stage crash ended it.".to_owned(),
        }),
        Checked::Ended { check, mut lines } => {
            if is_advice && let Some(first) = lines.first_mut() {
                relabel_as_advice(first);
            }
            lines.iter().for_each(|line| progress.line(line));
            checks.extend(check.map(|check| Check {
                name: format!("{}: {}", step.name, check.name),
                seen: check.seen + &from,
                ..check
            }));
        }
    });
    course.note_losses();
    // Stages write keys of their own, and wipe.
    course.forget();
    outcome
}

/// Replaces a negative verdict at the start of a stage's line.
fn relabel_as_advice(line: &mut String) {
    if let Some(rest) = line.strip_prefix("FAIL     ").or_else(|| line.strip_prefix("UNDECIDED")) {
        *line = format!("ADVICE   {rest}");
    }
}
