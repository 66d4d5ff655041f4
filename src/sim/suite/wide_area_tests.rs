//! The injected bugs of witnessed writes.

use super::tests::check_changes;
use violet_sim::Bugs;
use violet_sim::runs::script::play_with;

#[test]
fn bugs_of_witnesses_change_their_scenarios() {
    let (none, set) = (Bugs::default(), include_str!("../scenarios/wan_witnessed_set.txt"));
    check_changes(Bugs { witnesses_serve_old_values: true, ..none }, set);
    check_changes(Bugs { witnesses_forget: true, ..none }, set);
    check_changes(
        Bugs { witnesses_need_no_coordinator: true, ..none },
        include_str!("../scenarios/wan_quorum.txt"),
    );
    check_changes(
        Bugs { refusals_ignore_witnesses: true, ..none },
        include_str!("../scenarios/wan_refusal.txt"),
    );
}

#[test]
fn a_late_large_set_that_skips_its_check_overwrites_a_later_write() {
    let scenario = include_str!("../scenarios/wan_large_set_late.txt");
    let played = play_with(scenario, Bugs { large_writes_skip_check: true, ..Bugs::default() });
    assert!(played.expect("the script is valid").ends_with("HD s20000\n"));
}
