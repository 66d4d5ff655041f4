//! Stalled members: the absence of each rule is detected.

use super::Bugs;
use super::script::play_with;
use super::strict_tests::check_shows;

#[test]
fn stalls_are_ignored() {
    let bugs = Bugs { stalls_are_ignored: true, ..Bugs::default() };
    check_shows(bugs, include_str!("scenarios/stall_strict.txt"), "no answer");
    check_shows(bugs, include_str!("scenarios/stall_tcp.txt"), "SERVER_ERROR");
}

#[test]
fn last_copies_withdraw() {
    let bugs = Bugs { last_copies_withdraw: true, ..Bugs::default() };
    check_shows(bugs, include_str!("scenarios/stall_everywhere.txt"), "out of service");
}

/// A newcomer this slow withdraws, which hides its late offer.
#[test]
fn outdated_copies_join() {
    let (bugs, scenario) = (
        Bugs { stalls_are_ignored: true, ..Bugs::default() },
        include_str!("scenarios/strict_late_offer.txt"),
    );
    assert_eq!(play_with(scenario, bugs).as_deref(), Ok(scenario));
    check_shows(Bugs { outdated_copies_join: true, ..bugs }, scenario, "older value");
}
