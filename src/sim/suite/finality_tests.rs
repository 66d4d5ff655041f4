//! A reply is final: refused writes have no effect, and deleted keys stay deleted.

use super::tests::{check_reads_as_written, options};
use violet_sim::Bugs;
use violet_sim::faults::features::Draw;
use violet_sim::faults::profile::FaultProfile::{self, Churn, Rolling};
use violet_sim::runs::script::play;
use violet_sim::runs::swarm::{self, Options};

/// A member that withdrew would count as absent, which hides the other rules.
fn without_withdrawals() -> Bugs {
    Bugs { stalls_are_ignored: true, ..Bugs::default() }
}

#[test]
fn a_tombstone_is_acknowledged_only_once_every_replica_has_it() {
    for scenario in [
        include_str!("../scenarios/acknowledged_newcomer.txt"),
        include_str!("../scenarios/acknowledged_absence.txt"),
        include_str!("../scenarios/acknowledged_fsync.txt"),
        include_str!("../scenarios/acknowledged_backlog.txt"),
    ] {
        check_reads_as_written(without_withdrawals(), scenario);
    }
}

/// Retained tombstones would hide a fault in these scenarios.
#[test]
fn repair_and_restarts_revive_and_lose_nothing_without_retained_tombstones() {
    for scenario in [
        include_str!("../scenarios/read_repair_after_collection.txt"),
        include_str!("../scenarios/restart_hears_deaf_members.txt"),
        include_str!("../scenarios/restart_keeps_late_hint.txt"),
    ] {
        check_reads_as_written(Bugs { tombstones_are_not_retained: true, ..Bugs::default() }, scenario);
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
fn random_seeds_find_missing_handovers_long_run() {
    check_is_found_at_random(
        Bugs { coordinators_do_not_hand_over: true, ..Bugs::default() },
        &[Churn, Rolling],
    );
}

/// In this run two of four members remove the other two, which notice nothing, and then delete a key.
#[test]
fn a_member_that_half_the_cluster_has_removed_serves_no_deleted_key() {
    let (size, trouble) =
        (Some(violet_sim::faults::size::Size::exactly(4)), violet_base::time::Duration::from_secs(10));
    let options = Options {
        size,
        trouble,
        geometry: violet_store::log::Geometry::STANDARD,
        draw: Draw::All,
        ..options(9_600_161, None)
    };
    assert!(swarm::run(&options).findings.violations.is_empty());
}

#[test]
fn half_of_the_members_fence_those_that_have_not_noticed_their_removal() {
    let rejoins = |cut_ms| -> u32 {
        let script = format!(
            "nodes 4 forget-after-ms=1000 n2:forget-after-ms=60000 n3:forget-after-ms=60000 n2:suspect-after-ms=10000 \
             n3:suspect-after-ms=10000\ncut n2 n3>n0 n1\nrun {cut_ms}ms\nheal\nrun 5s\ncount rejoins"
        );
        play(&script).unwrap().lines().last().unwrap().trim().parse().unwrap()
    };
    // Only the longer cut removes n2 and n3, which then rejoin once more.
    assert_eq!([3_000, 6_000].map(rejoins), [2, 4]);
}
