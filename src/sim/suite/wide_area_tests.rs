//! The injected bugs of witnessed writes.

use super::tests::check_changes;
use violet_sim::Bugs;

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
