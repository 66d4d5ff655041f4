//! Pruning drops only what was deleted.

use super::tests::check_reads_as_written;
use violet_sim::Bugs;
use violet_sim::runs::script::play_with;

/// Retained tombstones would make up for most faults of receipts.
fn without_retention() -> Bugs {
    Bugs { tombstones_are_not_retained: true, ..Bugs::default() }
}

/// Tests that each scenario reads as written with the bugs of `$base`.
macro_rules! passes {
    ($base:expr; $($name:ident: $scenario:literal,)*) => {$(
        #[test]
        fn $name() {
            check_reads_as_written($base, include_str!(concat!("../scenarios/", $scenario, ".txt")));
        }
    )*};
}

passes! {
    without_retention();
    a_gap_outlives_a_restart_and_an_eviction: "gap_outlives_restart",
    a_failed_listing_prunes_nothing: "restart_without_tcp",
    a_returning_member_is_checked: "receipt_return",
    writes_made_apart_stay: "return_after_partition",
    no_receipt_covers_a_late_value: "receipt_late_values",
    a_new_replica_inherits_receipts: "receipt_new_voucher",
    a_copy_inherits_its_lineage: "receipt_new_asker",
    different_checksums_give_no_receipt: "receipt_cut_link",
    receipts_advance_under_steady_writes: "receipt_under_steady_writes",
    a_deleted_value_is_not_copied_back: "receipt_missed_tombstone",
}

/// The scenario passes its checks with the bugs of `base`, and plays differently with those of `bugs`.
fn check_is_needed(base: Bugs, bugs: Bugs, scenario: &str) {
    let played = play_with(scenario, base).unwrap();
    assert!(!played.contains("FAILED"), "{played}");
    assert_ne!(play_with(scenario, bugs).unwrap(), played);
}

#[test]
fn losses_keep_receipts() {
    let (base, scenario) = (without_retention(), include_str!("../scenarios/receipt_after_wipeout.txt"));
    check_is_needed(base, Bugs { losses_keep_receipts: true, ..base }, scenario);
}

#[test]
fn a_run_without_receipts_voids_those_in_the_log() {
    // The bug loses records without a note, as the releases without receipts did.
    let older = Bugs { losses_keep_receipts: true, ..Bugs::default() };
    let played = play_with(include_str!("../scenarios/receipt_after_run_without.txt"), older).unwrap();
    assert!(played.ends_with("20 keys on 2 nodes\nsaid n2\n  none\n"), "{played}");
}
