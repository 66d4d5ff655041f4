//! Strict mode: every fault profile is linearizable, and injected bugs are detected.

use violet_base::config::Consistency;
use violet_base::time::Duration;
use violet_sim::Bugs;
use violet_sim::faults::features::Draw;
use violet_sim::faults::profile::FaultProfile;
use violet_sim::report::story_of;
use violet_sim::runs::script::play_with;
use violet_sim::runs::swarm::{self, Options};
use violet_store::log::Geometry;

pub(super) fn options(seed: u64, profile: FaultProfile) -> Options {
    let (profile, trouble) = (Some(profile), Duration::from_secs(6));
    Options {
        seed,
        size: None,
        profile,
        consistency: Consistency::Strict,
        backups: 0,
        has_items: false,
        draw: Draw::Plain,
        timeline: None,
        trouble,
        is_traced: false,
        shrinks: false,
        geometry: Geometry::SMALL,
        bugs: Bugs::default(),
    }
}

#[test]
fn every_profile_is_linearizable() {
    for profile in FaultProfile::ALL {
        let options = options(1_000, profile);
        let run = swarm::run(&options);
        assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
        for kind in ["Bundle", "Check", "Validated", "Replies", "bundles", "pieces"] {
            assert!(profile.is_scripted() || run.batch_frames.contains(kind), "{profile:?} sends no {kind}");
        }
    }
}

#[test]
fn a_write_that_executes_twice_is_not_linearizable() {
    let bugs = Bugs { no_dedup: true, ..Bugs::default() };
    let mut violations = (0..20).flat_map(|seed| {
        swarm::run(&Options { bugs, ..options(seed, FaultProfile::Rough) }).findings.violations
    });
    assert!(violations.any(|it| it.claim == "every key is linearizable"));
}

#[test]
fn a_seed_repeats_its_run() {
    let hash = || swarm::run(&options(7, FaultProfile::Crashes)).trace_hash;
    assert_eq!(hash(), hash());
}

/// The scenario's transcript lacks this wrong result, and the bug must produce it. A seed may hide the bug, as when a power cut
/// happens to spare the unsynced writes, so a few others are tried too.
pub(super) fn check_shows(bugs: Bugs, scenario: &str, wrong: &str) {
    let play = |script: &str, bugs| play_with(script, bugs).expect("every scenario can be played");
    let played = play(scenario, bugs);
    let shows_with = |seed: u64| {
        let reseed = |line: &str| match line.starts_with("nodes ") {
            true => format!("{line} seed={seed}\n"),
            false => format!("{line}\n"),
        };
        let script: String = scenario.lines().map(reseed).collect();
        play(&script, bugs).contains(wrong) && !play(&script, Bugs::default()).contains(wrong)
    };
    assert!(!scenario.contains(wrong), "the transcript has {wrong:?}");
    assert!(played.contains(wrong) || (2..=12).any(shows_with), "no {wrong:?} in:\n{played}");
}

/// A test that plays a scenario with one injected bug.
macro_rules! shows {
    ($($bug:ident: $scenario:literal, $wrong:literal;)*) => {$(
        #[test]
        fn $bug() {
            let scenario = include_str!(concat!("../scenarios/strict_", $scenario, ".txt"));
            check_shows(Bugs { $bug: true, ..Bugs::default() }, scenario, $wrong);
        }
    )*};
}

shows! {
    reads_see_unconfirmed_writes: "unconfirmed", "get k via n2 once: never";
    checks_ignore_epochs: "batch_stale", "; old";
    bundles_skip_fsync: "batch_sync", "old; no such key";
    writes_ignore_epochs: "old_epoch", "differ";
    unconfirmed_writes_are_dropped: "unconfirmed", "get k via n0\n  old";
    single_copies_are_acknowledged: "two_copies", "holders k\n  n0 new\n";
    chained_writes_skip_fsync: "sync", "get k via n1\n  old";
    last_delta_is_skipped: "last_delta", "older value";
    restarted_members_stay_in_chains: "empty_restart", "no such key";
    crashes_count_as_clean_stops: "restart", "get k via n0 once\n  old";
    minorities_decide: "minority", "get k via n0 once\n  old";
    votes_skip_fsync: "vote_fsync", "put k=new via n0 once\n  ok";
}
