//! Sick members: the cluster makes progress, and a stall that is ignored is detected.

use super::strict_tests::{check_shows, options};
use violet_base::config::Consistency::{Available, Strict};
use violet_sim::Bugs;
use violet_sim::faults::features::Draw;
use violet_sim::faults::profile::FaultProfile::Sick;
use violet_sim::report::story_of;
use violet_sim::runs::script::play_with;
use violet_sim::runs::swarm::{self, Options};

#[test]
fn every_mode_makes_progress_while_a_node_is_sick() {
    for (seed, (consistency, backups)) in
        (1..=6).zip([(Available, 0), (Strict, 0), (Strict, 2)].into_iter().cycle())
    {
        let options = Options { consistency, backups, draw: Draw::WithinMode, ..options(seed, Sick) };
        let run = swarm::run(&options);
        assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
    }
}

#[test]
fn random_runs_find_a_stall_that_is_ignored() {
    let bugs = Bugs { stalls_are_ignored: true, ..Bugs::default() };
    let mut violations =
        (1..=30).flat_map(|seed| swarm::run(&Options { bugs, ..options(seed, Sick) }).findings.violations);
    assert!(violations.any(|it| it.claim == "requests succeed while one node is sick"));
}

#[test]
fn stalls_are_ignored() {
    let bugs = Bugs { stalls_are_ignored: true, ..Bugs::default() };
    check_shows(bugs, include_str!("../scenarios/stall_strict.txt"), "no answer");
    check_shows(bugs, include_str!("../scenarios/stall_tcp.txt"), "SERVER_ERROR");
}

/// A newcomer this slow withdraws, which hides its late offer.
#[test]
fn a_head_refuses_the_outdated_copy_of_a_slow_newcomer() {
    let (bugs, scenario) = (
        Bugs { stalls_are_ignored: true, ..Bugs::default() },
        include_str!("../scenarios/strict_late_offer.txt"),
    );
    assert_eq!(play_with(scenario, bugs).as_deref(), Ok(scenario));
}
