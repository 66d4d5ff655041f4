//! Large nodes: each rule that bounds the cost of a return or a recovery changes a scenario.

use super::Bugs;
use super::tests::check_changes;

#[test]
fn each_broken_rule_changes_its_scenario() {
    let none = Bugs::default();
    for (bugs, scenario) in [
        (
            Bugs { hints_wait_for_ticks: true, ..none },
            include_str!("../scenarios/return_with_many_hints.txt"),
        ),
        (
            Bugs { returns_list_all_keys: true, ..none },
            include_str!("../scenarios/return_copies_recent_changes.txt"),
        ),
        (
            Bugs { returns_list_all_keys: true, ..none },
            include_str!("../scenarios/strict_copies_recent_changes.txt"),
        ),
        (
            Bugs { syncing_replicas_are_listed: true, ..none },
            include_str!("../scenarios/return_copies_recent_changes.txt"),
        ),
        (
            Bugs { recent_changes_end_pulls: true, ..none },
            include_str!("../scenarios/return_lacks_older_writes.txt"),
        ),
        (Bugs { idle_nodes_sweep_slowly: true, ..none }, include_str!("../scenarios/expiry_when_idle.txt")),
        (
            Bugs { replayed_pages_are_reordered: true, ..none },
            include_str!("../scenarios/backups_replay_order.txt"),
        ),
    ] {
        check_changes(bugs, scenario);
    }
}
