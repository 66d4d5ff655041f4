//! Each rule of pruning is needed: with receipts, and beside a release that keeps none.

use super::Bugs;
use super::script::play_with;

/// Retained tombstones would make up for most faults of receipts.
fn without_retention() -> Bugs {
    Bugs { tombstones_are_not_retained: true, ..Bugs::default() }
}

/// Tests that a scenario passes its checks, and plays differently with one injected bug. `$edit` adapts the scenario, and both
/// runs have the bugs of `$base`.
macro_rules! needed {
    ($edit:expr, $base:expr; $($bug:ident: $scenario:literal,)*) => {$(
        #[test]
        fn $bug() {
            let scenario = $edit(include_str!(concat!("../scenarios/", $scenario, ".txt")));
            let played = play_with(&scenario, $base).unwrap();
            assert!(!played.contains("FAILED"), "{played}");
            assert_ne!(play_with(&scenario, Bugs { $bug: true, ..$base }).unwrap(), played);
        }
    )*};
}

needed! {
    String::from, without_retention();
    expiries_need_no_receipts: "expiry_without_receipts",
    older_members_lag: "return_beside_lagging_older_member",
    restarts_close_gaps: "gap_outlives_restart",
    evictions_close_gaps: "gap_outlives_restart",
    failed_listings_are_empty: "restart_without_tcp",
    returning_members_are_not_checked: "receipt_return",
    writes_made_apart_are_pruned: "return_after_partition",
    late_values_are_covered: "receipt_late_values",
    losses_keep_receipts: "receipt_after_wipeout",
    receipts_are_not_inherited: "receipt_new_voucher",
    lineages_are_not_inherited: "receipt_new_asker",
    tallies_always_match: "receipt_cut_link",
    tallies_give_no_receipts: "receipt_under_steady_writes",
    deleted_values_are_copied_back: "receipt_missed_tombstone",
}

needed! {
    |scenario: &str| scenario.replace("data=yes", "data=yes release=f78e63c").replace("run 1s", "run 6s"),
    // The real release collects these tombstones, which makes the returning node prune.
    Bugs { expiries_need_no_receipts: true, ..Bugs::default() };
    survivors_had_all: "power_replicas_off_for_long",
    newer_directory_is_discarded: "restart_after_evicting_all",
    skipped_writes_are_not_marked: "restart_twice_keeps_sole_writes",
    old_copies_keep_their_marks: "restore_with_sole_writes",
}

/// In a large cluster, comparisons with an older member are several seconds apart.
mod with_rare_comparisons {
    use super::*;

    needed! {
        String::from, Bugs { older_members_lag: true, ..without_retention() };
        expiries_need_no_receipts: "expiry_behind_one_cut_link",
    }
}

/// Release `f78e63c` relies on the marks after a rollback.
#[test]
fn a_write_that_skips_all_replicas_is_acknowledged_after_the_fsync_of_its_mark() {
    let is_marked = |marks_skip_fsync, seconds| {
        let script = format!(
            "nodes 3 format=2 memory=short data=yes durability=sync\nlet lone a b = k.0 k.1 k.2\nput k=first via a\n\
             run {seconds}s\npartition a b|lone\nfsync lone 20ms\nput k=alone via lone once\npower lone\nstart lone\nrun 1s\nmarked"
        );
        // After a reservation that times out, the write and its mark share an fsync.
        let bugs = Bugs { marks_skip_fsync, memory_is_not_reserved: true, ..Bugs::default() };
        !play_with(&script, bugs).unwrap().ends_with("  none\n")
    };
    // A power cut may keep an entry that was not fsynced, so several are tried.
    assert_eq!([false, true].map(|bug| (1..12).all(|seconds| is_marked(bug, seconds))), [true, false]);
}

#[test]
fn older_releases_keep_receipts() {
    // A simulated older release runs this code, so it needs a bug to lose records without a note, as the real one does.
    let older = Bugs { losses_keep_receipts: true, ..Bugs::default() };
    let is_pruned = [false, true].map(|older_releases_keep_receipts| {
        let played = play_with(
            include_str!("../scenarios/receipt_after_rollback.txt"),
            Bugs { older_releases_keep_receipts, ..older },
        );
        !played.unwrap().ends_with("20 keys on 2 nodes\nsaid n2\n  none\n")
    });
    assert_eq!(is_pruned, [false, true]);
}
