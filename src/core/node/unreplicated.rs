//! Decides from the log's [marks](crate::replica::unreplicated) which records a restarted node must not prune, and clears the
//! marks after repair.
//!
//! Invariant: while this node may have the only copy of a write, its log's time is at most [`REVIEW_EVERY`] old. A member that
//! heard the node well after a log's end therefore proves that the log is an old copy, whose marks are outdated too.

use super::Node;
use super::absences::OUTAGE_MIN;
use super::persisted_state::PersistedState;
use super::sweep::DEPARTURE_MARGIN;
use crate::cluster::Turn;
use crate::config::WriteRule;
use crate::replica::completeness::REPAIRED_WITHIN;
use crate::replica::unreplicated::{Period, Unreplicated};
use crate::time::{Duration, Instant};

/// How often the marks are compared with the progress of repair.
pub(super) const REVIEW_EVERY: Duration = Duration::from_secs(1);
/// Members have recorded a node's absence within this time.
const ABSENCE_RECORDED_WITHIN: Duration = Duration::from_secs(15);
/// The last frames of a process may arrive this long after the next one has started, which needs longer to sync.
const IN_FLIGHT_FOR: Duration = Duration::from_millis(50);

impl Node {
    /// Continues from the marks of a log.
    pub(super) fn restore_marks(&self, now: Instant, persisted: &mut PersistedState) {
        // Earlier releases leave no marks, and the other rules acknowledge a write before they know whom it skips.
        let is_exact = persisted.unreplicated.is_some()
            && self.requests.shared.settings.write_rule == WriteRule::AllLive;
        let marks = persisted.unreplicated.get_or_insert_default();
        if !is_exact {
            marks.skipping = Period { from: 0, until: (persisted.until + OUTAGE_MIN).as_nanos() };
        }
        self.replica.restore_unreplicated(now, *marks);
    }

    /// The restored records that a member may never have had, if it last heard the directory's writer at `seen_at`. That is
    /// `None` if it has recorded no absence.
    pub(super) fn unproven_records(&self, persisted: &PersistedState, seen_at: Option<Instant>) -> Period {
        let Unreplicated { skipping, sole } = persisted.unreplicated.unwrap_or_default();
        let contact = seen_at.unwrap_or(persisted.until - DEPARTURE_MARGIN);
        let from = if contact + DEPARTURE_MARGIN < persisted.until {
            // It may have removed the others from its layout, after which its writes skipped no replica.
            contact - DEPARTURE_MARGIN
        } else if contact.as_nanos() < skipping.until {
            Instant::from_nanos(skipping.from).max(contact - OUTAGE_MIN)
        } else {
            Instant::FAR
        };
        let unproven = sole.hull(Period { from: from.as_nanos(), until: persisted.until.as_nanos() });
        match self.copied_at(persisted, seen_at) {
            Some(at) => Period { from: unproven.from.max(at.as_nanos() + 1), ..unproven },
            None => unproven,
        }
    }

    /// If the directory is an old copy, where that copy ended. The node was then heard while nothing ran on this directory.
    fn copied_at(&self, persisted: &PersistedState, seen_at: Option<Instant>) -> Option<Instant> {
        if inject!(self.replica, old_copies_keep_their_marks) {
            return None;
        }
        let started_at = self.clock().time_at(self.states.started_at());
        // Once this process serves, members of earlier releases forget its absence before they are asked.
        let assumed = (!self.states.condition().has_joined()).then(|| started_at - ABSENCE_RECORDED_WITHIN);
        if persisted.until + DEPARTURE_MARGIN < seen_at.or(assumed)? {
            return Some(persisted.until);
        }
        // An earlier process may have run on the copy without reaching a member.
        let (end, seen_at) = (persisted.synced_until()?, seen_at?);
        (end + DEPARTURE_MARGIN < seen_at && (seen_at - IN_FLIGHT_FOR).as_nanos() <= persisted.resumed_at)
            .then_some(end)
    }

    /// Clears the marks once repair has replicated their writes. `settled_for` is how long the cluster has been in sync.
    pub(super) fn review_marks(&self, turn: &Turn<'_>, settled_for: Duration) {
        let (sole, added_at) = self.replica.sole_writes();
        if sole.is_empty() || self.replica.is_behind() {
            return;
        }
        // Under steady writes, digests may never be equal.
        let is_overdue = REPAIRED_WITHIN <= settled_for.min(turn.now.since(added_at));
        let is_alone = turn.view.current().ids().len() == 1;
        let differing = self.anti_entropy.unconfirmed_since(turn, added_at, is_overdue);
        if differing.is_empty() && turn.view.is_settled() && (is_overdue || !is_alone) {
            return self.replica.mark_replicated(added_at);
        }
        self.note_presence(turn.now);
        // The comparisons of the sync may have preceded hinted handoff, and the next routine one is seconds away.
        // Reviews are slightly more than an interval apart, so a window of one could fall between two.
        if !settled_for.is_zero() && settled_for < 2 * REVIEW_EVERY {
            differing.into_iter().for_each(|partition| self.anti_entropy.compare_soon(partition));
        }
    }
}
