//! Flow control: traffic returns to its idle rate, and the swarm finds a cluster without flow control.

use super::tests::{check, check_changes, options};
use violet_base::config::Consistency;
use violet_sim::Bugs;
use violet_sim::faults::profile::FaultProfile;
use violet_sim::runs::script::play;
use violet_sim::runs::swarm::overload::RETURNS_TO_IDLE;
use violet_sim::runs::swarm::{self, Options};

fn never_idles(options: &Options) -> bool {
    swarm::run(options).findings.violations.iter().any(|violation| violation.claim == RETURNS_TO_IDLE)
}

#[test]
fn scarce_bandwidth_and_cpu_leave_no_lasting_traffic() {
    check(FaultProfile::Congested, 16);
    check(FaultProfile::Crowded, 8);
}

#[test]
fn blind_resends_are_found_in_both_modes() {
    let bugs = Bugs { links_resend_blindly: true, ..Bugs::default() };
    for consistency in [Consistency::Available, Consistency::Strict] {
        let options = |seed| Options { bugs, consistency, ..options(seed, Some(FaultProfile::Congested)) };
        assert!((0..20).any(|seed| never_idles(&options(seed))), "{consistency:?}");
    }
}

#[test]
#[ignore = "it runs up to 200 seeds of all profiles"]
fn random_seeds_find_blind_resends_long_run() {
    let (bugs, draw) =
        (Bugs { links_resend_blindly: true, ..Bugs::default() }, violet_sim::faults::features::Draw::All);
    let seed = (0..200).find(|seed| never_idles(&Options { bugs, draw, ..options(*seed, None) }));
    println!("found by seed {}", seed.expect("one of 200 seeds"));
}

#[test]
fn blind_resends_change_their_scenarios() {
    let bugs = Bugs { links_resend_blindly: true, ..Bugs::default() };
    check_changes(bugs, include_str!("../scenarios/flow_client_retry.txt"));
    check_changes(bugs, include_str!("../scenarios/flow_hints.txt"));
}

/// The running checksums of receipts would find the missing record too.
#[test]
fn comparisons_find_a_missing_record_without_tallies() {
    for scenario in [
        include_str!("../scenarios/scale_summary.txt"),
        include_str!("../scenarios/repair_after_a_split.txt"),
    ] {
        let nodes = scenario.lines().find(|line| line.starts_with("nodes")).unwrap();
        let played = play(&scenario.replace(nodes, &format!("{nodes} without=receipts,relays"))).unwrap();
        assert_eq!(played.lines().last(), scenario.lines().last(), "{played}");
    }
}
