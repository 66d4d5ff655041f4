//! Witnessed sets, wide-area reads and scans, and lost sites.

use super::Bugs;
use super::tests::check_changes;

#[test]
fn each_broken_rule_of_witnesses_changes_its_scenario() {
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
fn a_scan_of_unconfirmed_writes_is_caught() {
    check_changes(
        Bugs { scans_see_unconfirmed_writes: true, ..Bugs::default() },
        include_str!("../scenarios/scan_distant_strict.txt"),
    );
}

#[test]
fn each_broken_rule_of_lost_sites_changes_its_scenario() {
    let (none, scenario) = (Bugs::default(), include_str!("../scenarios/site_evicted_by_one.txt"));
    check_changes(Bugs { lost_sites_are_removed: true, ..none }, scenario);
    check_changes(Bugs { sites_are_retained_without_agreement: true, ..none }, scenario);
}
