//! Strict mode: every fault profile is linearizable, and the absence of each rule is detected.

use super::Bugs;
use super::profile::FaultProfile;
use super::report::story_of;
use super::script::play_with;
use super::swarm::{self, Options};
use crate::config::Consistency;
use crate::time::Duration;

fn options(seed: u64, profile: FaultProfile, bugs: Bugs) -> Options {
    let (profile, trouble) = (Some(profile), Duration::from_secs(6));
    Options {
        seed,
        size: None,
        profile,
        consistency: Consistency::Strict,
        timeline: None,
        trouble,
        is_traced: false,
        bugs,
    }
}

fn bug(set: impl FnOnce(&mut Bugs)) -> Bugs {
    let mut bugs = Bugs::default();
    set(&mut bugs);
    bugs
}

#[test]
fn every_profile_is_linearizable() {
    for profile in FaultProfile::ALL {
        let options = options(1_000, profile, Bugs::default());
        let run = swarm::run(&options);
        assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
    }
}

#[test]
fn a_seed_repeats_its_run() {
    let hash = || swarm::run(&options(7, FaultProfile::Crashes, Bugs::default())).trace_hash;
    assert_eq!(hash(), hash());
}

/// The scenario's transcript lacks this wrong result, and the bug must produce it.
fn check_shows(bugs: Bugs, scenario: &str, wrong: &str) {
    let played = play_with(scenario, bugs).expect("every scenario can be played");
    assert!(played.contains(wrong) && !scenario.contains(wrong), "no {wrong:?} in:\n{played}");
}

#[test]
fn broken_rules_of_reads_and_writes_are_found() {
    let minority = include_str!("scenarios/strict_minority.txt");
    check_shows(bug(|it| it.reads_skip_chain_members = true), minority, "get k via n0 once\n  old");
    let unconfirmed = include_str!("scenarios/strict_unconfirmed.txt");
    check_shows(bug(|it| it.reads_see_unconfirmed_writes = true), unconfirmed, "get k via n2 once: never");
    check_shows(bug(|it| it.unconfirmed_writes_are_dropped = true), unconfirmed, "get k via n0\n  old");
    let two_copies = include_str!("scenarios/strict_two_copies.txt");
    check_shows(bug(|it| it.single_copies_are_acknowledged = true), two_copies, "holders k\n  n0 new\n");
    check_shows(
        bug(|it| it.chained_writes_skip_fsync = true),
        include_str!("scenarios/strict_sync.txt"),
        "get k via n1\n  old",
    );
}

#[test]
fn broken_rules_of_the_register_are_found() {
    let minority = include_str!("scenarios/strict_minority.txt");
    check_shows(bug(|it| it.minorities_decide = true), minority, "get k via n0 once\n  old");
    let vote_fsync = include_str!("scenarios/strict_vote_fsync.txt");
    check_shows(bug(|it| it.votes_skip_fsync = true), vote_fsync, "put k=new via n0 once\n  ok");
    let lost_votes = include_str!("scenarios/strict_lost_votes.txt");
    check_shows(bug(|it| it.lost_directories_vote = true), lost_votes, "get k via n2 once\n  old");
}

#[test]
fn broken_rules_of_restarts_are_found() {
    let empty = include_str!("scenarios/strict_empty_restart.txt");
    check_shows(bug(|it| it.restarted_members_stay_in_chains = true), empty, "no such key");
    let restart = include_str!("scenarios/strict_restart.txt");
    check_shows(bug(|it| it.crashes_count_as_clean_stops = true), restart, "get k via n0 once\n  ");
    let members = include_str!("scenarios/strict_members.txt");
    check_shows(bug(|it| it.completions_are_not_copied = true), members, "get k via n3\n  first");
}

#[test]
fn explore() {
    let all: Vec<(&str, Bugs)> = vec![
        ("writes_ignore_epochs", bug(|it| it.writes_ignore_epochs = true)),
        ("writes_apply_out_of_order", bug(|it| it.writes_apply_out_of_order = true)),
        ("sealed_heads_serve_reads", bug(|it| it.sealed_heads_serve_reads = true)),
        ("frozen_heads_order_writes", bug(|it| it.frozen_heads_order_writes = true)),
        ("last_delta_is_skipped", bug(|it| it.last_delta_is_skipped = true)),
        ("outdated_copies_join", bug(|it| it.outdated_copies_join = true)),
        ("proposals_ignore_epochs", bug(|it| it.proposals_ignore_epochs = true)),
        ("crashes_count_as_clean_stops", bug(|it| it.crashes_count_as_clean_stops = true)),
    ];
    for (name, bugs) in all {
        'bug: for seed in 0..std::env::var("SEEDS").map_or(0, |it| it.parse().unwrap()) {
            for profile in
                [FaultProfile::Split, FaultProfile::Pauses, FaultProfile::Crashes, FaultProfile::Rough]
            {
                let run = swarm::run(&options(seed, profile, bugs));
                if let Some(violation) = run.findings.violations.first() {
                    println!("{name}: {profile:?} {seed} {}", violation.claim);
                    break 'bug;
                }
            }
        }
    }
}
