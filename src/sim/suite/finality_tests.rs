//! A reply is final: refused writes have no effect, and deleted keys stay deleted.

use super::Bugs;
use super::features::Draw;
use super::profile::FaultProfile::{self, Churn, Full, Rolling, Sick};
use super::swarm::{self, Options};
use super::tests::{check_changes_beside, options};

#[test]
fn each_broken_rule_changes_its_scenario() {
    // A member that withdrew would count as absent, which hides the other rules.
    let none = Bugs { stalls_are_ignored: true, ..Bugs::default() };
    for (bugs, scenario) in [
        (
            Bugs { newcomers_ignore_absences: true, ..none },
            include_str!("../scenarios/acknowledged_newcomer.txt"),
        ),
        (
            Bugs { writes_precede_admission: true, ..none },
            include_str!("../scenarios/out_of_space_final.txt"),
        ),
        (
            Bugs { acknowledgements_ignore_absences: true, ..none },
            include_str!("../scenarios/acknowledged_absence.txt"),
        ),
        (
            Bugs { acknowledgements_skip_fsync: true, ..none },
            include_str!("../scenarios/acknowledged_fsync.txt"),
        ),
        (
            Bugs { acknowledgements_ignore_backlog: true, ..none },
            include_str!("../scenarios/acknowledged_backlog.txt"),
        ),
    ] {
        check_changes_beside(none, bugs, scenario);
    }
}

#[test]
fn each_broken_rule_changes_its_restart() {
    // Retained tombstones would make up for some of these bugs.
    let base = Bugs { tombstones_are_not_retained: true, ..Bugs::default() };
    for (bugs, scenario) in [
        (
            Bugs { read_repair_fills_gaps: true, ..base },
            include_str!("../scenarios/read_repair_after_collection.txt"),
        ),
        (
            Bugs { frames_end_absences: true, ..base },
            include_str!("../scenarios/restart_hears_deaf_members.txt"),
        ),
        (
            Bugs { late_values_hide_between_checkpoints: true, ..base },
            include_str!("../scenarios/restart_keeps_late_hint.txt"),
        ),
    ] {
        check_changes_beside(base, bugs, scenario);
    }
}

/// Of the first 500 seeds, runs only those that draw one of these profiles.
fn check_is_found_at_random(bugs: Bugs, profiles: &[FaultProfile]) {
    let violations = |seed, bugs| {
        swarm::run(&Options { bugs, draw: Draw::All, ..options(seed, None) }).findings.violations
    };
    let find = |seed| {
        Some((seed, violations(seed, bugs).first()?.claim))
            .filter(|_| violations(seed, Bugs::default()).is_empty())
    };
    let (seed, claim) = (0..500)
        .filter(|seed| profiles.contains(&swarm::profile_of(&options(*seed, None))))
        .find_map(find)
        .expect("one of 500 seeds");
    println!("found by seed {seed}: {claim}");
}

#[test]
#[ignore = "it searches 500 seeds"]
fn random_seeds_find_rollbacks_long_run() {
    check_is_found_at_random(Bugs { writes_precede_admission: true, ..Bugs::default() }, &[Full, Sick]);
}

#[test]
#[ignore = "it searches 500 seeds"]
fn random_seeds_find_missing_handovers_long_run() {
    check_is_found_at_random(
        Bugs { coordinators_do_not_hand_over: true, ..Bugs::default() },
        &[Churn, Rolling],
    );
}

/// In this run two of four members remove the other two, which notice nothing, and then delete a key.
#[test]
fn a_member_that_half_the_cluster_has_removed_serves_no_deleted_key() {
    let (size, trouble) = (Some(super::size::Size::exactly(4)), crate::time::Duration::from_secs(10));
    let options = Options {
        size,
        trouble,
        geometry: crate::log::Geometry::STANDARD,
        draw: Draw::All,
        ..options(9_600_161, None)
    };
    assert!(swarm::run(&options).findings.violations.is_empty());
}

#[test]
fn half_of_the_members_fence_those_that_have_not_noticed_their_removal() {
    let rejoins = |(suspect_ms, cut_ms), removed_members_are_not_told| -> u32 {
        let script = format!(
            "nodes 4 forget-after-ms=1000 n2:forget-after-ms=60000 n3:forget-after-ms=60000 n2:suspect-after-ms={suspect_ms} \
             n3:suspect-after-ms={suspect_ms}\ncut n2 n3>n0 n1\nrun {cut_ms}ms\nheal\nrun 5s\ncount rejoins"
        );
        let played =
            super::script::play_with(&script, Bugs { removed_members_are_not_told, ..Bugs::default() })
                .unwrap();
        played.lines().last().unwrap().trim().parse().unwrap()
    };
    let mut timings = [10_000, 1_000]
        .into_iter()
        .flat_map(|it| (3_000..7_000).step_by(250).map(move |cut_ms| (it, cut_ms)));
    assert!(timings.any(|timing| rejoins(timing, true) < rejoins(timing, false)));
}
