//! Keeps the transfers around a node's return in proportion to what it has missed.
//!
//! Invariant: these rules only delay or shorten pulls, and each delay is bounded.

use super::{AntiEntropy, Local, Partner, State, status_of};
use crate::cluster::Turn;
use crate::replica::state::FullySynced;
use violet_base::time::{Duration, Instant};

/// A member that reports this many hints delays pulls for [`HINTS_EXPECTED_FOR`], since they would copy the same records.
const MANY_HINTS: u64 = 1_024;
const HINTS_EXPECTED_FOR: Duration = Duration::from_millis(300);
/// Pulls wait for hints until this long after the fence.
const HINTS_AWAITED_MAX: Duration = Duration::from_secs(20);
/// How long a serving replica postpones its pulls from a syncing one. A node with few records lists them at once.
const POSTPONED_PER_RECORD: Duration = Duration::from_micros(200);
const POSTPONED_MAX: Duration = Duration::from_secs(120);
const POSTPONED_FROM_RECORDS: usize = 10_000;

impl AntiEntropy {
    /// Handles a member's report that it has `count` hints left for this node. Many hints from a nearby member delay pulls.
    pub fn expect_hints(&self, turn: &Turn<'_>, from: u16, count: u64) {
        // A transfer is much faster than hints on a distant link.
        if MANY_HINTS <= count && !turn.view.member(from).peer.is_far() {
            let limit = self.local.states.fenced_at() + HINTS_AWAITED_MAX;
            self.state.lock().awaits_hints_until = limit.min(turn.now + HINTS_EXPECTED_FOR);
        }
    }
}

impl State {
    /// Updates `current_until` while this node syncs after an absence. A further fence during the sync keeps the earlier time.
    pub(super) fn follow_absence(&mut self, local: &Local) {
        let is_returning = local.states.condition().fully_synced != FullySynced::SinceFence;
        let earlier = self.current_until.unwrap_or(Instant::FAR);
        self.current_until = is_returning.then(|| earlier.min(local.states.in_sync_until(&local.clock)));
    }
}

impl Partner {
    /// Whether the member's copies probably differ only because it is still syncing them.
    pub(super) fn is_postponed(&mut self, local: &Local, turn: &Turn<'_>, index: u16) -> bool {
        if status_of(turn, index).full {
            return false;
        }
        let until = self.postponed_until.get_or_insert_with(|| {
            let records =
                Some(local.replica.usage().keys).filter(|it| POSTPONED_FROM_RECORDS <= *it).unwrap_or(0);
            turn.now + (POSTPONED_PER_RECORD * u32::try_from(records).unwrap_or(u32::MAX)).min(POSTPONED_MAX)
        });
        turn.now < *until
    }
}
