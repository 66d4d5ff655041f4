//! A sample of the fault sweep. `make sim-sweep` runs all of it.

use violet_sim::Bugs;
use violet_sim::runs::sweep::{Case, NO_BYSTANDER, PARTIAL_LOSS, Sweep};

fn check_sample(mode: &str) {
    let mut sweep = Sweep::new(1, Bugs::default());
    for fault in [
        "loss=50% in 600ms",
        "loss=30% all 1000ms",
        "loss=50% out 3000ms",
        "delay=100ms one 3000ms",
        "fsync=100ms all 3000ms",
        "pause 600ms",
    ] {
        let row = sweep.check(Case::matching(&format!("{mode} {fault}"))[0]);
        assert!(row.violations.is_empty(), "{row}");
    }
}

#[test]
fn brief_faults_stay_brief_in_the_default_mode() {
    check_sample("default");
}

#[test]
fn three_seconds_of_partial_loss_fail_no_more_requests_than_total_loss() {
    let row = Sweep::new(1, Bugs::default()).check(Case::matching("default loss=50% all 3000ms")[0]);
    assert!(row.violations.is_empty(), "{row}");
}

#[test]
fn brief_faults_stay_brief_in_strict_mode() {
    check_sample("strict");
}

#[test]
fn brief_faults_stay_brief_in_ramcloud_mode() {
    check_sample("ramcloud");
}

fn check_finds(bugs: Bugs, (seed, cases): (u64, &str), claim: &'static str) {
    let mut sweep = Sweep::new(seed, bugs);
    assert!(Case::matching(cases).into_iter().any(|case| sweep.check(case).violations.contains(&claim)));
}

#[test]
fn the_sweep_finds_refused_writes() {
    check_finds(
        Bugs { brief_loss_refuses_writes: true, ..Bugs::default() },
        (1, "default loss=50% in 600ms"),
        PARTIAL_LOSS,
    );
}

#[test]
fn the_sweep_finds_a_deactivated_bystander() {
    check_finds(
        Bugs { lost_heartbeats_are_silence: true, ..Bugs::default() },
        (8, "ramcloud loss=50% in 3000ms"),
        NO_BYSTANDER,
    );
}
