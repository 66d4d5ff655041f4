//! Runs whose seeds draw their features: the combinations are supported and all occur, and faults between features are found.

use std::collections::BTreeSet;
use violet_base::config::Config;
use violet_sim::faults::features::Features;
use violet_sim::faults::profile::FaultProfile;
use violet_sim::faults::release::PREVIOUS;
use violet_sim::report::story_of;
use violet_sim::runs::swarm::{self, Options};
use violet_sim::{Bugs, command};
use violet_store::log::Geometry;

fn options(seed: u64, flags: &str) -> Options {
    let words = std::iter::once("sim").chain(flags.split_whitespace());
    let matches = command::command().try_get_matches_from(words).expect("a command line");
    Options { seed, geometry: Geometry::SMALL, ..command::request(&matches, None).options }
}

/// The features of the first 500 seeds.
fn drawn(flags: &str, profile: FaultProfile) -> impl Iterator<Item = Features> {
    let first = options(1, flags);
    (1..=500).map(move |seed| Features::of(&Options { seed, ..first.clone() }, profile))
}

#[test]
fn a_node_accepts_every_drawn_combination() {
    for features in FaultProfile::ALL.into_iter().flat_map(|profile| drawn("", profile)) {
        let mut config = Config::default();
        features.apply(&mut config);
        let checks = (config.check_items(), config.check_consistency(config.data.is_some()));
        assert_eq!(checks, (Ok(()), Ok(())), "{features:?}");
    }
}

#[test]
fn every_two_features_meet_unless_they_exclude_each_other() {
    let exclusive = [
        "available strict backups",
        "no-data buffered sync",
        "single batch memcached",
        "single session memcached",
        "strict backups no-data",
        "strict backups eviction",
        "strict backups siblings",
        "strict backups flush",
        "values-on-disk no-data",
        "values-on-disk backups eviction",
    ];
    let runs: Vec<_> = drawn("", FaultProfile::Crashes).map(|features| features.names()).collect();
    let names: BTreeSet<&str> = runs.iter().flatten().copied().collect();
    assert_eq!(names.len(), 17, "{names:?}");
    for (a, b) in names.iter().flat_map(|a| names.iter().filter(move |b| a < *b).map(move |b| (a, b))) {
        let have_met = runs.iter().any(|run| run.contains(a) && run.contains(b));
        assert_ne!(have_met, exclusive.iter().any(|it| it.contains(a) && it.contains(b)), "{a} and {b}");
    }
}

#[test]
fn the_previous_release_is_upgraded_in_every_mode() {
    let runs: Vec<_> = drawn("", FaultProfile::Upgrades).map(|features| features.names()).collect();
    for mode in ["available", "memcached", "strict", "backups"] {
        let index =
            runs.iter().position(|names| names.contains(&PREVIOUS) && names.contains(&mode)).expect(mode);
        let options = options(1 + index as u64, "--profile upgrades");
        let run = swarm::run(&options);
        assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
    }
}

#[test]
fn a_flag_pins_only_its_own_dimension() {
    for (flags, expected) in [
        ("", ""),
        ("--consistency available", "available"),
        ("--consistency strict", "strict"),
        ("--backups 2", "backups"),
        ("--items", "memcached"),
        ("--plain", "available no-data"),
    ] {
        let runs: Vec<_> = drawn(flags, FaultProfile::Calm).map(|features| features.names()).collect();
        let mut common = runs[0].clone();
        common.retain(|name| runs.iter().all(|run| run.contains(name)));
        assert_eq!(common.join(" "), expected, "{flags}");
    }
}

#[test]
fn drawn_features_hold_under_faults() {
    for (seed, profile) in
        (1..).zip(["crashes", "split", "rough", "pauses", "calm", "power", "churn", "guests"])
    {
        let options = options(seed, &format!("--nodes 4 --seconds 5 --profile {profile}"));
        let run = swarm::run(&options);
        assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &options));
    }
}

/// One of the runs of `violet sim --seeds 500` must break this claim with the bug, and none without it. To save time, only the seeds
/// that draw this profile and the default mode are run, small clusters first.
fn check_is_found(bugs: Bugs, profile: FaultProfile, claim: &str) {
    let mut runs: Vec<_> = (1..=500).map(|seed| swarm::panicked(&options(seed, ""), String::new())).collect();
    runs.retain(|run| run.profile == profile && run.features.names().contains(&"available"));
    runs.sort_by_key(|run| run.nodes);
    let breaks_claim = |options: &Options| {
        swarm::run(&Options { bugs, ..options.clone() })
            .findings
            .violations
            .iter()
            .any(|it| it.claim == claim)
    };
    let found =
        runs.iter().map(|run| options(run.seed, "")).find(breaks_claim).expect("a seed finds the bug");
    let run = swarm::run(&found);
    assert!(run.findings.violations.is_empty(), "{}", story_of(&run, &found));
}

/// A test that random seeds find one injected bug.
macro_rules! found {
    ($($bug:ident: $profile:ident, $claim:literal;)*) => {$(
        #[test]
        fn $bug() {
            check_is_found(Bugs { $bug: true, ..Bugs::default() }, FaultProfile::$profile, $claim);
        }
    )*};
}

found! {
    replies_to_self_are_sent: Rolling, "no frame is addressed to its sender";
    foreign_floors_are_adopted: Used, "acknowledged writes persist";
}
