//! The swarm at every build: the same seed is the same run, some hundred seeds keep every claim, and
//! every planted bug is found.

use super::Bugs;
use super::features::Draw;
use super::many::run_many;
use super::profile::FaultProfile;
use super::report::{Summary, story_of};
use super::script::play_with;
use super::size::Size;
use super::swarm::{self, Options};
use crate::config::Consistency;
use crate::log::Geometry;
use crate::time::Duration;
use std::num::NonZeroUsize;

pub(super) fn options(seed: u64, profile: Option<FaultProfile>) -> Options {
    Options {
        seed,
        size: None,
        profile,
        consistency: Consistency::Available,
        backups: 0,
        has_items: false,
        draw: Draw::Plain,
        timeline: None,
        trouble: Duration::from_secs(6),
        is_traced: false,
        shrinks: false,
        geometry: Geometry::SMALL,
        bugs: Bugs::default(),
    }
}

/// Whether `make sim-check` has asked for the repetitions that `make test` leaves out.
fn runs_all_seeds() -> bool {
    std::env::var_os("VIOLET_SEEDS").is_some_and(|seeds| seeds == "all")
}

#[test]
fn the_same_seed_is_the_same_run_to_the_byte() {
    for profile in FaultProfile::ALL {
        let hash = |seed| swarm::run(&options(seed, Some(profile))).trace_hash;
        let first = hash(7);
        assert_eq!(first, hash(7), "{profile:?}");
        if profile == FaultProfile::Calm || runs_all_seeds() {
            assert_ne!(first, hash(8), "{profile:?}");
        }
    }
}

#[test]
fn every_fault_profile_meets_the_frames_of_batches() {
    let profiles =
        if runs_all_seeds() { &FaultProfile::ALL[..] } else { &[FaultProfile::Rough, FaultProfile::Crashes] };
    for &profile in profiles.iter().filter(|profile| !profile.is_scripted()) {
        let mut missing =
            vec!["Forwards", "Replies", "Reads", "ReadResults", "Writes", "Outcomes", "bundles", "pieces"];
        // These seeds send batches.
        let is_complete = [10, 0, 30, 20, 50, 40, 70, 60, 90, 80].into_iter().any(|seed| {
            let options = options(seed, Some(profile));
            let run = swarm::run(&options);
            assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
            missing.retain(|kind| !run.batch_frames.contains(kind));
            missing.is_empty()
        });
        assert!(is_complete, "{profile:?} lacks {missing:?}");
    }
}

#[test]
fn every_fault_profile_meets_witnessed_sets() {
    let profiles = if runs_all_seeds() { &FaultProfile::ALL[..] } else { &[FaultProfile::Crashes] };
    // With `durability=sync` there are no witnesses.
    for &profile in
        profiles.iter().filter(|profile| **profile != FaultProfile::Sync && !profile.is_scripted())
    {
        let has_one = (0..60).any(|seed| {
            let options = Options { draw: Draw::WithinMode, has_items: true, ..options(seed, Some(profile)) };
            let run = swarm::run(&options);
            assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
            run.batch_frames.contains("witnessed sets")
        });
        assert!(has_one, "{profile:?}");
    }
}

#[test]
fn the_number_of_threads_changes_nothing() {
    let summary = |threads| {
        let mut seeds = Vec::new();
        let threads = NonZeroUsize::new(threads).expect("a number of threads");
        let summary = run_many(&options(300, None), 8, threads, |run| seeds.push((run.seed, run.trace_hash)));
        (summary.text(), seeds)
    };
    let (text, seeds) = summary(1);
    assert!(seeds.iter().map(|(seed, _)| *seed).eq(300..308), "{seeds:?}");
    assert_eq!(summary(3), (text, seeds));
}

/// Runs seeds and complains about the first claim that is not kept. By default it runs a quarter of them, and at least three.
pub(super) fn check(profile: FaultProfile, seeds: u64) -> Summary {
    let seeds = if runs_all_seeds() { seeds } else { seeds.div_ceil(4).max(3) };
    let options = options(1_000, Some(profile));
    let mut stories = String::new();
    let summary = run_many(&options, seeds, NonZeroUsize::MIN, |run| {
        if !run.findings.violations.is_empty() && stories.is_empty() {
            stories = story_of(run, &options);
        }
    });
    assert!(stories.is_empty(), "{stories}");
    summary
}

// About three hundred seeds in `make sim-check`; `make sim-long` runs the rest. Each test is a thread of its own.

#[test]
fn calm_clusters_are_fresh_and_orderly() {
    check(FaultProfile::Calm, 16);
    check(FaultProfile::Skewed, 16);
}

#[test]
fn bad_networks_lose_nothing_for_good() {
    check(FaultProfile::Rough, 18);
    check(FaultProfile::Split, 18);
}

#[test]
fn long_ways_lose_nothing() {
    check(FaultProfile::Far, 12);
    check(FaultProfile::FarCrashes, 12);
}

#[test]
fn what_is_on_disks_outlives_power_cuts() {
    let power = check(FaultProfile::Power, 16);
    assert!(!power.text().contains("snapshots: 0 "), "{}", power.text());
}

#[test]
fn a_snapshot_that_lacks_buffered_writes_is_found() {
    check_is_found(Bugs { pins_skip_buffered_entries: true, ..Bugs::default() }, FaultProfile::Power, 80);
}

#[test]
fn overburdened_nodes_tell_nothing_old() {
    check(FaultProfile::Busy, 16);
}

#[test]
fn pauses_lose_nothing_for_good() {
    check(FaultProfile::Pauses, 20);
    check(FaultProfile::Guests, 16);
}

#[test]
fn crashes_take_only_what_all_holders_lost() {
    check(FaultProfile::Crashes, 24);
}

#[test]
fn two_releases_are_one_cluster() {
    check(FaultProfile::Upgrades, 16);
    check_is_found(Bugs { old_frames_are_forgotten: true, ..Bugs::default() }, FaultProfile::Upgrades, 5);
    check_is_found(
        Bugs { replica_count_is_not_gossiped: true, ..Bugs::default() },
        FaultProfile::Upgrades,
        20,
    );
}

#[test]
fn nodes_that_come_and_go_take_nothing_with_them() {
    check(FaultProfile::Churn, 20);
    let rolling = check(FaultProfile::Rolling, 12);
    assert!(!rolling.text().contains(" 0 leaves"), "{}", rolling.text());
}

#[test]
fn who_was_forgotten_brings_nothing_back() {
    check(FaultProfile::Forget, 20);
    check(FaultProfile::Tombstones, 16);
}

#[test]
fn everything_at_once_is_survived() {
    check(FaultProfile::Everything, 20);
}

/// Here the answer of a member to a comparison is lost, and there is nothing else to compare with that member. It must
/// be asked again all the same. Otherwise it keeps what it does not own, and removed keys come back from there.
#[test]
fn who_did_not_answer_once_is_asked_again() {
    for (seed, nodes) in [(214, 17), (257, 13), (320, 23)] {
        let (size, trouble) = (Some(Size::exactly(nodes)), Duration::from_secs(10));
        let options = Options { size, trouble, ..options(seed, Some(FaultProfile::Everything)) };
        let run = swarm::run(&options);
        assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
    }
}

/// Two coordinators work on one key right after the start here: one writes it, the other one removes it where only some
/// holders have it yet.
#[test]
fn a_removal_reaches_holders_that_are_about_to_get_the_key() {
    let options = Options { trouble: Duration::from_secs(10), ..options(2_542, Some(FaultProfile::Calm)) };
    let run = swarm::run(&options);
    assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
}

#[test]
fn seeds_that_found_rare_faults_pass() {
    let seeds = [
        // A resuming node drops a peer's frames as stale.
        (723, FaultProfile::Guests),
        // A node that has noticed a heal reads from a peer on its side that has not.
        (927, FaultProfile::Split),
        // After a lower replica count and two restarts, only a former replica has the record of a retried write.
        (731, FaultProfile::Upgrades),
        // A PUT over a tombstone is rolled back while a former replica has the deleted value.
        (745, FaultProfile::Full),
        // A handoff outlasts `hint-keep-s`.
        (947, FaultProfile::Disks),
        // A fallback replica with an old tombstone coordinates a REMOVE.
        (758, FaultProfile::Disks),
        // The coordinator of a REMOVE that found nothing restarts from its log before it replies.
        (715, FaultProfile::Disks),
        // The only replica that had the value answers the retransmission of a REMOVE.
        (947, FaultProfile::Crashes),
        // An overloaded replica is declared deaf while its controller keeps sending.
        (960, FaultProfile::Busy),
        // A write that has been overwritten reaches a replica after a wipeout.
        (189, FaultProfile::Rough),
        // After restarts with a wrong clock, a node lacks a report that its sender considers delivered.
        (45, FaultProfile::Clocks),
    ];
    for (seed, profile) in seeds {
        let options = Options { trouble: Duration::from_secs(10), ..options(seed, Some(profile)) };
        let run = swarm::run(&options);
        assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
    }
}

#[test]
fn seeds_that_reach_documented_exceptions_pass() {
    let seeds = [
        // A power cut spares a joining node, and leaves a write only on the disk of the replica that restarts last.
        96_000_423,
        // A snapshot follows a REMOVE whose retry has executed again on the other side of a network partition.
        96_001_641,
    ];
    for seed in seeds {
        let (draw, geometry, trouble) = (Draw::All, Geometry::STANDARD, Duration::from_secs(10));
        let options = Options { draw, geometry, trouble, ..options(seed, None) };
        let run = swarm::run(&options);
        assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
    }
}

/// One replica has restarted empty, one is paused, and the worker of the third stalls for longer than `suspect-after-ms`.
#[test]
fn a_copy_behind_a_stalled_worker_is_unavailable() {
    let (size, trouble) = (Some(Size::exactly(15)), Duration::from_secs(10));
    let options = Options { size, trouble, ..options(7351, Some(FaultProfile::Everything)) };
    let run = swarm::run(&options);
    assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
}

/// Within so many seeds a planted bug must break a claim in a run that keeps all claims without it.
fn check_is_found(bugs: Bugs, profile: FaultProfile, seeds: u64) {
    let breaks = |seed: u64, bugs: Bugs| {
        let run = swarm::run(&Options { bugs, ..options(seed, Some(profile)) });
        !run.findings.violations.is_empty()
    };
    let found = (0..seeds).find(|seed| breaks(*seed, bugs) && !breaks(*seed, Bugs::default()));
    println!("{profile:?}: found by seed {found:?}");
    assert!(found.is_some(), "{bugs:?} was not found in {seeds} seeds of profile {profile:?}");
}

#[test]
fn bugs_of_requests_are_found() {
    let none = Bugs::default();
    check_is_found(Bugs { no_dedup: true, ..none }, FaultProfile::Calm, 5);
    check_is_found(Bugs { retired_requests_run_again: true, ..none }, FaultProfile::Calm, 20);
    check_is_found(Bugs { groups_commit_on_first_response: true, ..none }, FaultProfile::Calm, 40);
    check_is_found(Bugs { early_ack: true, ..none }, FaultProfile::Calm, 5);
    check_is_found(Bugs { first_miss_wins: true, ..none }, FaultProfile::Rolling, 10);
    check_is_found(Bugs { old_version_wins: true, ..none }, FaultProfile::Pauses, 20);
    check_is_found(Bugs { frozen_clock_is_not_detected: true, ..none }, FaultProfile::Guests, 40);
    check_is_found(Bugs { parity_is_used_as_data: true, ..none }, FaultProfile::Rough, 40);
}

/// A planted bug must change how a scenario plays. `every_scenario_plays_as_written` checks that the file is the
/// transcript without bugs.
pub(super) fn check_changes(bugs: Bugs, scenario: &str) {
    let played = play_with(scenario, bugs).expect("every scenario can be played");
    assert_ne!(played, scenario, "{bugs:?}");
}

/// The same of a bug that shows only beside others.
pub(super) fn check_changes_beside(others: Bugs, bugs: Bugs, scenario: &str) {
    let play = |bugs| play_with(scenario, bugs).expect("every scenario can be played");
    assert_ne!(play(bugs), play(others), "{bugs:?}");
}

#[test]
fn hints_that_are_confirmed_before_their_fsync_are_lost_in_some_power_cut() {
    let loses_keys = |bugs| {
        (2..16).any(|tenths| {
            let scenario =
                include_str!("../scenarios/power_after_hints.txt").replace("800ms", &format!("{tenths}00ms"));
            play_with(&scenario, bugs).expect("every scenario can be played").contains("no such key")
        })
    };
    assert!(loses_keys(Bugs { claims_do_not_wait: true, ..Bugs::default() }) && !loses_keys(Bugs::default()));
}

#[test]
fn broken_rules_of_the_state_machine_are_found() {
    let none = Bugs::default();
    let scenarios = [
        (
            Bugs { reader_status_is_trusted: true, ..none },
            include_str!("../scenarios/leave_preempted_controller.txt"),
        ),
        (Bugs { any_frame_proves_liveness: true, ..none }, include_str!("../scenarios/deaf_coordinator.txt")),
        (
            Bugs { fence_timeout_is_not_lowered: true, ..none },
            include_str!("../scenarios/fence_after_too_long.txt"),
        ),
        (
            Bugs { removed_majority_is_forgotten: true, ..none },
            include_str!("../scenarios/partition_beyond_eviction.txt"),
        ),
        (
            Bugs { removed_members_are_not_told: true, ..none },
            include_str!("../scenarios/evicted_unaware.txt"),
        ),
        (Bugs { drops_are_unbounded: true, ..none }, include_str!("../scenarios/gradual_drop.txt")),
        (Bugs { drops_are_unbounded: true, ..none }, include_str!("../scenarios/strict_gradual_drop.txt")),
        (Bugs { retries_are_shed: true, ..none }, include_str!("../scenarios/shed_retry.txt")),
        (Bugs { retries_are_shed: true, ..none }, include_str!("../scenarios/retry_at_waiting_node.txt")),
    ];
    scenarios.into_iter().for_each(|(bugs, scenario)| check_changes(bugs, scenario));
    check_is_found(Bugs { absent_keys_get_no_tombstone: true, ..none }, FaultProfile::Split, 60);
    check_is_found(Bugs { late_replicas_are_not_fenced: true, ..none }, FaultProfile::Rough, 60);
}

#[test]
fn bugs_that_show_rarely_are_found_by_their_scenarios() {
    let none = Bugs::default();
    let bug = Bugs { tombstones_without_agreement: true, ..none };
    check_changes(bug, include_str!("../scenarios/old_tombstone.txt"));
    let bug = Bugs { late_holders_do_not_count: true, ..none };
    check_changes(bug, include_str!("../scenarios/late_write.txt"));
    check_changes(Bugs { no_bound_per_peer: true, ..none }, include_str!("../scenarios/stuck_peer.txt"));
    check_changes(
        Bugs { hedges_without_budget: true, ..none },
        include_str!("../scenarios/hedge_budget.txt"),
    );
    check_changes(
        Bugs { round_trips_do_not_count: true, ..none },
        include_str!("../scenarios/wan_writes.txt"),
    );
    let fast_path = include_str!("../scenarios/wan_early.txt");
    check_changes(Bugs { witnesses_serve_old_values: true, ..none }, fast_path);
    check_changes(Bugs { witnesses_forget: true, ..none }, fast_path);
    let late = include_str!("../scenarios/late_forward.txt");
    check_changes(Bugs { long_waits_do_not_count: true, ..none }, late);
    let latency_jump = include_str!("../scenarios/latency_jump.txt");
    // A handover also prevents this one, except beside earlier releases.
    let earlier = Bugs { coordinators_do_not_hand_over: true, ..none };
    check_changes_beside(earlier, Bugs { forwards_have_the_pause_limit: true, ..earlier }, latency_jump);
    let repeat = include_str!("../scenarios/wan_repeat.txt");
    check_changes(Bugs { retries_are_witnessed: true, ..none }, repeat);
    let bug = Bugs { wiped_writes_start_over: true, ..none };
    check_changes(bug, include_str!("../scenarios/wipe_after_early_answer.txt"));
    check_changes(bug, include_str!("../scenarios/wipe_while_coordinator_paused.txt"));
    let bug = Bugs { wiped_writes_are_done: true, ..none };
    check_changes(bug, include_str!("../scenarios/wipe_of_coordinator.txt"));
    let bug = Bugs { isolation_is_not_detected: true, ..none };
    check_changes(bug, include_str!("../scenarios/cut_off_and_back.txt"));
    let bug = Bugs { pause_counts_as_partition: true, ..none };
    check_changes(bug, include_str!("../scenarios/most_stand_still.txt"));
    let bug = Bugs { frozen_clock_is_not_detected: true, ..none };
    check_changes(bug, include_str!("../scenarios/clock_stood_still.txt"));
    let bug = Bugs { own_clocks_are_trusted: true, ..none };
    check_changes(bug, include_str!("../scenarios/clock_behind.txt"));
    let bug = Bugs { worker_pauses_are_not_detected: true, ..none };
    check_changes(bug, include_str!("../scenarios/stalled_threads.txt"));
    check_changes(Bugs { chains_end_early: true, ..none }, include_str!("../scenarios/chain.txt"));
    let bug = Bugs { startup_barrier_is_skipped: true, ..none };
    check_changes(bug, include_str!("../scenarios/power_early.txt"));
    check_changes(
        Bugs { own_lateness_is_blamed: true, ..none },
        include_str!("../scenarios/late_itself.txt"),
    );
    let bug = Bugs { new_members_skip_barrier: true, ..none };
    check_changes(bug, include_str!("../scenarios/power_newcomers.txt"));
    let bug = Bugs { unseen_members_are_not_awaited: true, ..none };
    check_changes(bug, include_str!("../scenarios/power_unheard.txt"));
    let bug = Bugs { absent_replicas_are_not_awaited: true, ..none };
    check_changes(bug, include_str!("../scenarios/power_few_left.txt"));
    let bug = Bugs { outdated_directory_is_trusted: true, ..none };
    check_changes(bug, include_str!("../scenarios/power_long_away.txt"));
    let bug = Bugs { leftovers_are_served: true, ..none };
    check_changes(bug, include_str!("../scenarios/power_leftover.txt"));
    let bug = Bugs { restored_fallback_data_is_ignored: true, ..none };
    check_changes(bug, include_str!("../scenarios/power_stand_in.txt"));
    let bug = Bugs { awaited_handoffs_are_not_retried: true, ..none };
    check_changes(bug, include_str!("../scenarios/handoff_confirmation_lost.txt"));
    let bug = Bugs { recalled_members_are_not_confirmed: true, ..none };
    check_changes(bug, include_str!("../scenarios/member_list_lost.txt"));
    let bug = Bugs { stale_frames_of_down_members_are_ignored: true, ..none };
    check_changes(bug, include_str!("../scenarios/down_member_with_frozen_clock.txt"));
    let bug = Bugs { moved_seeds_are_not_awaited: true, ..none };
    check_changes(bug, include_str!("../scenarios/seed_moves_before_contact.txt"));

    let readmit = include_str!("../scenarios/some_of_many_come_back.txt");
    let outlive = Bugs { layouts_survive_pause: true, ..none };
    check_changes(outlive, readmit);
    check_changes_beside(outlive, Bugs { non_replicas_report_misses: true, ..outlive }, readmit);
    let bug = Bugs { layouts_settle_in_one_step: true, ..none };
    check_changes(bug, include_str!("../scenarios/settled_unheard.txt"));
    check_changes(
        Bugs { layout_history_is_assumed_shared: true, ..none },
        include_str!("../scenarios/power_two_pasts.txt"),
    );
    let bug = Bugs { tombstone_gc_ignores_peers: true, ..none };
    check_changes(bug, include_str!("../scenarios/tombstones_clock_ahead.txt"));
    let bug = Bugs { late_requests_are_lost: true, ..none };
    check_changes(bug, include_str!("../scenarios/slow_request.txt"));
    check_changes(Bugs { sites_are_ignored: true, ..none }, include_str!("../scenarios/site_dies.txt"));
    check_changes(Bugs { hint_keeps_older: true, ..none }, include_str!("../scenarios/cut_off_hints.txt"));
    check_changes(
        Bugs { absence_is_not_awaited: true, ..none },
        include_str!("../scenarios/removed_twice.txt"),
    );
    let bug = Bugs { full_hints_pause_new_keys: true, ..none };
    check_changes(bug, include_str!("../scenarios/hints_full_new_keys.txt"));
    let larger = include_str!("../scenarios/out_of_space_larger.txt");
    check_changes(Bugs { memory_is_not_reserved: true, ..none }, larger);
    let far = include_str!("../scenarios/out_of_space_far.txt");
    check_changes(Bugs { memory_is_not_reserved: true, ..none }, far);
    check_changes(
        Bugs { leftovers_are_dropped_unconfirmed: true, ..none },
        include_str!("../scenarios/stand_ins_keep.txt"),
    );
    check_changes(
        Bugs { read_acks_are_not_flushed: true, ..none },
        include_str!("../scenarios/answered_reads.txt"),
    );
    let bug = Bugs { no_completion_lookup_after_partition: true, ..none };
    check_changes(bug, include_str!("../scenarios/repeat_after_split.txt"));
}

#[test]
fn bugs_that_random_seeds_found_change_their_scenarios() {
    let none = Bugs::default();
    let scenarios = [
        (
            Bugs { forgotten_members_stay_unchecked: true, ..none },
            include_str!("../scenarios/forget_unchecked.txt"),
        ),
        (
            Bugs { snapshots_ignore_absences: true, ..none },
            include_str!("../scenarios/snapshot_after_partition.txt"),
        ),
        (
            Bugs { only_active_backups_are_read: true, ..none },
            include_str!("../scenarios/backups_read_only_start.txt"),
        ),
    ];
    scenarios.into_iter().for_each(|(bugs, scenario)| check_changes(bugs, scenario));
}

#[test]
fn whoever_does_not_fit_gets_in_with_a_bug() {
    let none = Bugs::default();
    let bug = Bugs { settings_are_not_compared: true, ..none };
    check_changes(bug, include_str!("../scenarios/other_settings.txt"));
    let bug = Bugs { addresses_are_not_proven: true, ..none };
    check_changes(bug, include_str!("../scenarios/wrong_address.txt"));
    let bug = Bugs { addresses_make_members: true, ..none };
    check_changes(bug, include_str!("../scenarios/address_used_again.txt"));
    let bug = Bugs { lower_generations_are_rejected: true, ..none };
    check_changes(bug, include_str!("../scenarios/clock_set_back.txt"));
    check_changes(
        Bugs { all_probe_down_members: true, ..none },
        include_str!("../scenarios/dead_address.txt"),
    );
}

#[test]
fn bugs_of_repair_are_found() {
    let none = Bugs::default();
    check_is_found(Bugs { batches_are_one_request: true, ..none }, FaultProfile::Calm, 60);
    check_is_found(Bugs { unseen_tombstones: true, ..none }, FaultProfile::Churn, 10);
    check_is_found(Bugs { no_dual_write: true, ..none }, FaultProfile::Rolling, 20);
    check_is_found(Bugs { reused_writer: true, ..none }, FaultProfile::Everything, 40);
    check_is_found(Bugs { isolation_is_not_detected: true, ..none }, FaultProfile::Split, 80);
}

#[test]
fn operations_lose_and_revive_nothing() {
    check(FaultProfile::Full, 8);
    check(FaultProfile::Clocks, 8);
}

#[test]
fn bugs_of_operations_are_found() {
    let none = Bugs::default();
    check_is_found(Bugs { refused_records_are_ignored: true, ..none }, FaultProfile::Full, 50);
    check_is_found(Bugs { any_clock_is_followed: true, ..none }, FaultProfile::Clocks, 50);
    check_is_found(Bugs { gc_uses_local_time: true, ..none }, FaultProfile::Clocks, 50);
    check_is_found(Bugs { listings_are_truncated: true, ..none }, FaultProfile::Full, 50);
    check_changes(
        Bugs { capacity_is_not_checked: true, ..none },
        include_str!("../scenarios/capacity_check.txt"),
    );
}

#[test]
fn members_keep_their_identity() {
    check(FaultProfile::Moves, 10);
}

#[test]
fn bugs_of_identity_are_found() {
    let none = Bugs::default();
    check_is_found(Bugs { moved_nodes_get_new_ids: true, ..none }, FaultProfile::Moves, 5);
    check_is_found(Bugs { reused_addresses_reuse_ids: true, ..none }, FaultProfile::Moves, 10);
    check_is_found(Bugs { newcomers_displace_members: true, ..none }, FaultProfile::Moves, 20);
    let (mixed, forget) =
        (include_str!("../scenarios/move_mixed_cluster.txt"), include_str!("../scenarios/forget.txt"));
    let scenarios = [
        (Bugs { ids_diverge_in_mixed_clusters: true, ..none }, mixed),
        (Bugs { old_releases_are_admitted: true, ..none }, mixed),
        (Bugs { claims_ignore_clones: true, ..none }, include_str!("../scenarios/clone.txt")),
        (Bugs { twins_are_ignored: true, ..none }, include_str!("../scenarios/twins.txt")),
        (Bugs { sole_members_keep_ids: true, ..none }, include_str!("../scenarios/twins.txt")),
        (Bugs { twins_with_members_stay: true, ..none }, include_str!("../scenarios/twins_with_members.txt")),
        (
            Bugs { separate_clusters_recall_members: true, ..none },
            include_str!("../scenarios/separate_cluster.txt"),
        ),
        (
            Bugs { bootstrap_expect_is_ignored: true, ..none },
            include_str!("../scenarios/bootstrap_expect.txt"),
        ),
        (Bugs { live_members_are_forgotten: true, ..none }, forget),
        (Bugs { tombstones_are_not_persisted: true, ..none }, forget),
        (Bugs { forgotten_members_hold_gc: true, ..none }, include_str!("../scenarios/forget_evicted.txt")),
        (
            Bugs { removed_members_lose_their_numbers: true, ..none },
            include_str!("../scenarios/forget_paused.txt"),
        ),
        (
            Bugs { offers_go_to_predecessors: true, ..none },
            include_str!("../scenarios/new_id_at_used_address.txt"),
        ),
        (Bugs { rounds_are_unlimited: true, ..none }, include_str!("../scenarios/flow_backups.txt")),
        (Bugs { leaves_are_not_gossiped: true, ..none }, forget),
        (Bugs { leaves_need_no_witness: true, ..none }, include_str!("../scenarios/leave_while_cut_off.txt")),
    ];
    scenarios.into_iter().for_each(|(bugs, scenario)| check_changes(bugs, scenario));
}

#[test]
fn bugs_of_slow_starts_are_found() {
    let none = Bugs::default();
    let (slow, faults) =
        (include_str!("../scenarios/slow_replay.txt"), include_str!("../scenarios/slow_replay_faults.txt"));
    check_changes(Bugs { loading_members_are_removed: true, ..none }, slow);
    for awaited in [
        include_str!("../scenarios/slow_replay_awaited.txt"),
        include_str!("../scenarios/slow_replay_sync.txt"),
    ] {
        check_changes(Bugs { loading_members_are_not_awaited: true, ..none }, awaited);
    }
    check_changes(Bugs { removal_is_deferred_without_agreement: true, ..none }, faults);
    check_changes(Bugs { resumed_nodes_remove_loading_members: true, ..none }, faults);
}

#[test]
fn sync_durability_loses_nothing_acknowledged_or_read() {
    check(FaultProfile::Sync, 3);
    let none = Bugs::default();
    check_is_found(Bugs { reads_skip_fsync: true, ..none }, FaultProfile::Sync, 10);
    let bugs = [
        Bugs { coordinators_skip_fsync: true, ..none },
        Bugs { replicas_skip_fsync: true, ..none },
        Bugs { retries_skip_fsync: true, ..none },
        Bugs { reads_skip_fsync: true, ..none },
        Bugs { chains_skip_fsync: true, ..none },
    ];
    bugs.into_iter().for_each(|bug| check_changes(bug, include_str!("../scenarios/sync.txt")));
}

#[test]
fn values_on_disk_are_never_missing_or_wrong() {
    check(FaultProfile::Cold, 6);
    check_is_found(Bugs { cold_values_are_missing: true, ..Bugs::default() }, FaultProfile::Cold, 5);
    check_is_found(Bugs { cold_reads_are_not_verified: true, ..Bugs::default() }, FaultProfile::Cold, 30);
}

/// The bug shows only if no frame that reveals the pause is queued before the write.
#[test]
fn an_unchecked_sibling_write_executes_twice_after_some_vm_pause() {
    let (bugs, scenario) = (
        Bugs { sibling_writes_are_not_checked: true, ..Bugs::default() },
        include_str!("../scenarios/siblings_after_vm_pause.txt"),
    );
    assert!((15_000..17_000).step_by(50).any(|millis| {
        let scenario = scenario.replace("15050ms", &format!("{millis}ms"));
        let [sound, broken] = [Bugs::default(), bugs].map(|bugs| play_with(&scenario, bugs).unwrap());
        let is_right = |played: &str| played.contains("  second first\n") && played.ends_with("  third\n");
        assert!(is_right(&sound), "{sound}");
        !is_right(&broken)
    }));
}
