//! Coordinators that read before they evaluate: each rule is disabled in turn, and a client must see the difference.

use super::Bugs;
use super::strict_tests::check_shows;

macro_rules! shows {
    ($($bug:ident: $scenario:literal, $wrong:literal;)*) => {$(
        #[test]
        fn $bug() {
            let scenario = include_str!(concat!("../scenarios/doubt_", $scenario, ".txt"));
            check_shows(Bugs { $bug: true, ..Bugs::default() }, scenario, $wrong);
        }
    )*};
}

shows! {
    coordinators_in_doubt_do_not_read: "failover", "id=3 via b\n  2";
    overtaken_writes_are_accepted: "late_write", "id=2 via c\n  2";
    late_records_are_not_awaited: "large_value", "HD s4";
    witnessed_writes_are_not_reported: "witness_reported", "; 11; END";
    superseded_coordinators_get_witnesses: "witness_declined", "; 11; END";
    witnesses_do_not_read: "witness_superseded", "; 11; END";
    conditions_ignore_gaps: "gap", "  STORED; STORED";
    absence_needs_no_proof: "gap", "add @k 0 0 1; x\n  STORED";
    unstored_records_count_as_missing: "full", "NOT_FOUND";
}
