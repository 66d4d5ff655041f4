//! The swarm at every build: the same seed is the same run, some hundred seeds keep every claim, and
//! every planted bug is found.

use std::num::NonZeroUsize;
use violet_base::config::Consistency;
use violet_base::time::Duration;
use violet_sim::Bugs;
use violet_sim::faults::features::Draw;
use violet_sim::faults::profile::FaultProfile;
use violet_sim::faults::size::Size;
use violet_sim::report::{Summary, story_of};
use violet_sim::runs::many::run_many;
use violet_sim::runs::script::{play, play_with};
use violet_sim::runs::swarm::{self, Options};
use violet_store::log::Geometry;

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

/// A run with the defaults of `violet sim`, which must keep all claims.
fn passing_run(seed: u64) -> swarm::Run {
    let (draw, geometry, trouble) = (Draw::All, Geometry::STANDARD, Duration::from_secs(10));
    let options = Options { draw, geometry, trouble, ..options(seed, None) };
    let run = swarm::run(&options);
    assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
    run
}

#[test]
fn histories_that_reach_documented_exceptions_pass() {
    for (script, exception) in [
        (include_str!("../scenarios/stale_read_while_holders_are_down.txt"), "copies-unavailable"),
        (include_str!("../scenarios/stale_read_beside_former_fallback.txt"), "copies-unavailable"),
    ] {
        let played = play(script).expect("a script");
        assert!(
            played.contains(&format!("exceptions\n  {exception}")) && !played.contains("FAILED"),
            "{played}"
        );
    }
    // A snapshot follows a REMOVE whose retry has executed again on the other side of a network partition.
    let findings = passing_run(96_001_641).findings;
    assert!(0 < findings.snapshots && findings.retries.to_string().contains("other-side"), "{findings:?}");
}

#[test]
fn a_late_retry_of_a_read_may_refresh_a_key_between_wipeouts() {
    let options = Options {
        consistency: Consistency::Available,
        has_items: true,
        draw: Draw::WithinMode,
        geometry: Geometry::STANDARD,
        trouble: Duration::from_secs(10),
        ..options(5, Some(FaultProfile::Rough))
    };
    let run = swarm::run(&options);
    assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
}

/// A cache node misses a write while it is down, and starts behind a network partition.
#[test]
fn a_minority_of_a_cache_refreshes_nothing() {
    let findings = passing_run(83_100_071).findings;
    assert!(0 < findings.script_reads, "{findings:?}");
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
    let broken = |seed: u64, bugs: Bugs| -> Vec<_> {
        let run = swarm::run(&Options { bugs, ..options(seed, Some(profile)) });
        run.findings.violations.iter().map(|violation| violation.claim).collect()
    };
    let found = (0..seeds)
        .map(|seed| (seed, broken(seed, bugs)))
        .find(|(seed, claims)| !claims.is_empty() && broken(*seed, Bugs::default()).is_empty());
    println!("{profile:?}: found by seed and claims {found:?}");
    assert!(found.is_some(), "{bugs:?} was not found in {seeds} seeds of profile {profile:?}");
}

#[test]
fn bugs_of_requests_are_found() {
    let none = Bugs::default();
    check_is_found(Bugs { no_dedup: true, ..none }, FaultProfile::Calm, 5);
    check_is_found(Bugs { retired_requests_run_again: true, ..none }, FaultProfile::Calm, 20);
    check_is_found(Bugs { early_ack: true, ..none }, FaultProfile::Calm, 5);
    check_is_found(Bugs { first_miss_wins: true, ..none }, FaultProfile::Rolling, 10);
    check_is_found(Bugs { old_version_wins: true, ..none }, FaultProfile::Pauses, 20);
}

/// A planted bug must change how a scenario plays. `every_scenario_plays_as_written` checks that the file is the
/// transcript without bugs.
pub(super) fn check_changes(bugs: Bugs, scenario: &str) {
    let played = play_with(scenario, bugs).expect("every scenario can be played");
    assert_ne!(played, scenario, "{bugs:?}");
}

/// Where one safety mechanism would hide the failure of another, `bugs` disable the first. The scenario must still pass its
/// checks, and each read must have the result in the transcript.
pub(super) fn check_reads_as_written(bugs: Bugs, scenario: &str) {
    fn reads(transcript: &str) -> Vec<&str> {
        let is_read = |command: &str| {
            ["get", "copies", "scan", "acknowledged"].iter().any(|it| command.starts_with(it))
        };
        let pairs = transcript.lines().zip(transcript.lines().skip(1));
        // How long a read took may differ.
        let results = pairs.filter(|(command, _)| is_read(command)).map(|(_, output)| output);
        results.filter_map(|it| it.split(" (after").next()?.split(", the slowest").next()).collect()
    }
    let played = play_with(scenario, bugs).expect("every scenario can be played");
    assert!(!played.contains("FAILED"), "{played}");
    assert_eq!(reads(&played), reads(scenario), "{played}");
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
    check_is_found(Bugs { absent_keys_get_no_tombstone: true, ..none }, FaultProfile::Split, 60);
    check_is_found(Bugs { late_replicas_are_not_fenced: true, ..none }, FaultProfile::Rough, 60);
}

#[test]
fn bugs_that_show_rarely_are_found_by_their_scenarios() {
    let none = Bugs::default();
    for (bugs, scenario) in [
        (Bugs { late_holders_do_not_count: true, ..none }, include_str!("../scenarios/late_write.txt")),
        (Bugs { witnesses_serve_old_values: true, ..none }, include_str!("../scenarios/wan_early.txt")),
        (Bugs { witnesses_forget: true, ..none }, include_str!("../scenarios/wan_early.txt")),
        (Bugs { startup_barrier_is_skipped: true, ..none }, include_str!("../scenarios/power_early.txt")),
        (
            Bugs { outdated_directory_is_trusted: true, ..none },
            include_str!("../scenarios/power_long_away.txt"),
        ),
        (Bugs { memory_is_not_reserved: true, ..none }, include_str!("../scenarios/out_of_space_larger.txt")),
        (Bugs { memory_is_not_reserved: true, ..none }, include_str!("../scenarios/out_of_space_far.txt")),
        (
            Bugs { leftovers_are_dropped_unconfirmed: true, ..none },
            include_str!("../scenarios/stand_ins_keep.txt"),
        ),
    ] {
        check_changes(bugs, scenario);
    }
}

/// Without a handover, only the age of the forwarded write tells that its retry may have executed.
#[test]
fn a_late_forward_executes_once_without_a_handover() {
    let bugs = Bugs { coordinators_do_not_hand_over: true, ..Bugs::default() };
    check_reads_as_written(bugs, include_str!("../scenarios/latency_jump.txt"));
}

#[test]
fn whoever_does_not_fit_gets_in_with_a_bug() {
    let none = Bugs::default();
    for (bugs, scenario) in [
        (Bugs { settings_are_not_compared: true, ..none }, include_str!("../scenarios/other_settings.txt")),
        (Bugs { addresses_are_not_proven: true, ..none }, include_str!("../scenarios/wrong_address.txt")),
        (Bugs { addresses_make_members: true, ..none }, include_str!("../scenarios/address_used_again.txt")),
    ] {
        check_changes(bugs, scenario);
    }
}

#[test]
fn bugs_of_repair_are_found() {
    let none = Bugs::default();
    check_is_found(Bugs { unseen_tombstones: true, ..none }, FaultProfile::Churn, 10);
    check_is_found(Bugs { no_dual_write: true, ..none }, FaultProfile::Rolling, 20);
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
}

#[test]
fn sync_durability_loses_nothing_acknowledged_or_read() {
    check(FaultProfile::Sync, 3);
    let none = Bugs::default();
    check_is_found(Bugs { reads_skip_fsync: true, ..none }, FaultProfile::Sync, 10);
    let bugs = [
        Bugs { coordinators_skip_fsync: true, ..none },
        Bugs { replicas_skip_fsync: true, ..none },
        Bugs { reads_skip_fsync: true, ..none },
    ];
    bugs.into_iter().for_each(|bug| check_changes(bug, include_str!("../scenarios/sync.txt")));
}

#[test]
fn values_on_disk_are_never_missing_or_wrong() {
    check(FaultProfile::Cold, 6);
    check_is_found(Bugs { cold_values_are_missing: true, ..Bugs::default() }, FaultProfile::Cold, 5);
    check_is_found(Bugs { cold_reads_are_not_verified: true, ..Bugs::default() }, FaultProfile::Cold, 30);
}

/// The write needs its completion check only if no frame that reveals the pause is queued before it, so several times are tried.
#[test]
fn a_sibling_write_executes_once_after_a_vm_pause() {
    for millis in (15_000..15_400).step_by(50) {
        let scenario = include_str!("../scenarios/siblings_after_vm_pause.txt")
            .replace("15050ms", &format!("{millis}ms"));
        let played = play(&scenario).unwrap();
        assert!(played.contains("  second first\n") && played.ends_with("  third\n"), "{played}");
    }
}
