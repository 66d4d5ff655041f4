//! Deleted keys stay deleted, and loaded keys stay, through what operators do. The oracle and the prune audit find the bugs that break this.

use violet_sim::Bugs;
use violet_sim::checks::oracle::{NO_LOSS, NO_REVIVAL};
use violet_sim::checks::prune_audit::PRUNED_IS_OBSOLETE;
use violet_sim::runs::script;

/// Tests that a scenario breaks these claims with one injected bug. `script_tests` plays it without.
macro_rules! breaks {
    ($($scenario:ident: $bug:ident, $claims:expr;)*) => {$(
        #[test]
        fn $scenario() {
            let scenario = include_str!(concat!("../scenarios/", stringify!($scenario), ".txt"));
            let played = script::play_with(scenario, Bugs { $bug: true, ..Bugs::default() }).unwrap();
            assert!($claims.iter().all(|claim| played.contains(&format!("FAILED: {claim}"))), "{played}");
        }
    )*};
}

breaks! {
    receipt_reloaded_keys: equal_tallies_prove_receipts, [PRUNED_IS_OBSOLETE, NO_LOSS];
    receipt_after_pruned_original: equal_tallies_prove_receipts, [PRUNED_IS_OBSOLETE];
    retained_after_forget: tombstones_are_not_retained, [NO_REVIVAL];
    retained_through_restarts: tombstones_are_not_retained, [NO_REVIVAL];
    retained_for_flapping_member: tombstones_are_not_retained, [NO_REVIVAL];
    retained_by_new_replicas: tombstones_are_not_retained, [NO_REVIVAL];
    retained_after_overwrite: tombstones_are_not_retained, [NO_REVIVAL];
    retained_in_full_cache: tombstones_are_not_retained, [NO_REVIVAL];
    retained_for_restarted_member: tombstones_are_not_retained, [NO_REVIVAL];
    retained_and_loaded: tombstones_are_not_retained, [NO_REVIVAL];
}
