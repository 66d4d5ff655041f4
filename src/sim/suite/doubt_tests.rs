//! Coordinators that read before they evaluate: a client must see the difference if they do not.

use super::strict_tests::check_shows;
use violet_sim::Bugs;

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
    absence_needs_no_proof: "gap", "add @k 0 0 1; x\n  STORED";
}
