//! The disk-space check of a join. A replica with a full disk refuses new keys for the whole cluster, so a node that starts empty
//! and has no room for its share *stands by*: it stays a member and forwards requests, but holds no partitions.
//!
//! To the other members that is a planned leave that does not end. The node joins by itself once its share fits.

use super::LayoutPlanner;
use crate::cluster::ClusterView;
use crate::outbox::Outbox;
use crate::replica::state::Leave;
use violet_base::events::Level;
use violet_base::peer::PartitionSet;
use violet_base::peer::notice::Report;

/// A standby ends only when the node's share fits with this fraction (1/n) of it to spare, so that it does not flap.
const REJOIN_MARGIN_SHARE: u64 = 8;
/// A log grows by whole slots, so a full one can exceed its estimated capacity by about this many.
const ESTIMATE_ERROR_SLOTS: u64 = 2;

/// The progress of the check. Locked before the reports.
#[derive(Debug, Default)]
pub(super) enum JoinCheck {
    /// The node is copying its first partitions, or awaits the members' reports.
    #[default]
    Copying,
    /// These partitions did not fit.
    StandingBy(PartitionSet),
    /// The node has or had its data, or an operator has decided.
    Ended,
}

impl LayoutPlanner {
    /// Whether this node holds no partitions because its disk is too small for them.
    #[must_use]
    pub fn is_standing_by(&self) -> bool {
        matches!(*self.join_check.lock(), JoinCheck::StandingBy(_))
    }

    /// The partitions that lack a copy because this node stands by: all of them, if too few members are placed. The other
    /// members cannot tell a standby from a leave, so only this node counts them.
    pub(in crate::node) fn under_replicated_by_standby(&self, view: &ClusterView) -> usize {
        let replicas = view.changed_replicas().unwrap_or(self.configured_replicas);
        let lacks_copies = self.replica.is_standing_by() && view.replicas_of(0).len() < replicas;
        if lacks_copies { view.partitions().into() } else { 0 }
    }

    /// Ends the check for good: disk space no longer decides whether this node holds partitions.
    pub(in crate::node) fn end_join_check(&self) {
        *self.join_check.lock() = JoinCheck::Ended;
        self.replica.note_standby(false);
    }

    /// Begins or ends the standby.
    pub(crate) fn review_join(&self, outbox: &mut Outbox) {
        let check = &mut *self.join_check.lock();
        if matches!(check, JoinCheck::Ended) {
            return;
        }
        let capacity = if 0 < self.backups.copies() {
            self.backups.backup_capacity_bytes()
        } else {
            self.capacity.disk_capacity_bytes()
        };
        let (view, Some(capacity)) = (self.view.load(), capacity) else { return };
        if let JoinCheck::StandingBy(partitions) = check {
            let needed = self.share_bytes(&view, partitions);
            // The partitions of a member that is down look empty.
            if view.is_settled()
                && self.are_all_placed_present(&view)
                && needed + needed / REJOIN_MARGIN_SHARE <= capacity
            {
                self.states.advance_leave(Leave::HandingOff, Leave::None);
                *check = JoinCheck::Copying;
                self.replica.note_standby(false);
                outbox.say(
                    Level::Info,
                    "standby",
                    "the disk has room for this node's share now, so it joins".to_owned(),
                );
            }
            return;
        }
        let partitions: PartitionSet =
            (0..view.partitions()).filter(|it| view.replicas_of(*it).contains(&view.me())).collect();
        let has_copied = partitions.iter().all(|partition| self.member_reports.is_complete(partition));
        if partitions.is_empty() || (has_copied && !self.states.condition().has_joined()) {
            return;
        }
        // A small share can arrive before the reports. They are checked first, so that the estimate includes them all.
        let is_final = has_copied && self.member_reports.has_all_reports(&view);
        let needed = self.share_bytes(&view, &partitions);
        // The capacity of a full log is its live bytes, even if they fit only its buffer.
        let has_overflowed = has_copied && self.backups.copies() == 0 && self.replica.journal.is_disk_full();
        let capacity = if has_overflowed { capacity.min(needed.saturating_sub(1)) } else { capacity };
        let mut others = self.member_reports.reports(&view);
        others[usize::from(view.me())] = None;
        if is_too_small(capacity, needed, self.capacity.slot_bytes(), &others) && self.check_leave().is_ok() {
            self.states.advance_leave(Leave::None, Leave::HandingOff);
            *check = JoinCheck::StandingBy(partitions);
            self.replica.note_standby(true);
            let [needed, capacity] = [needed, capacity].map(|bytes| bytes as f64 / f64::from(1 << 20));
            let text = format!(
                "not enough disk space to join: this node's share is {needed:.1} MiB of data, and its disk can hold \
                 {capacity:.1} MiB. It holds no partitions and is listed as leaving until you free space or raise disk-mib"
            );
            outbox.say(Level::Warn, "standby", text);
        } else if is_final {
            *check = JoinCheck::Ended;
        }
    }

    fn are_all_placed_present(&self, view: &ClusterView) -> bool {
        (0..)
            .zip(view.members())
            .all(|(index, member)| !view.is_placed(member.id) || self.view.is_present(view, index))
    }

    /// The live bytes of these partitions, as far as this node's memory admits them.
    fn share_bytes(&self, view: &ClusterView, partitions: &PartitionSet) -> u64 {
        if 0 < self.backups.copies() {
            // This node's disk takes an equal part of all masters' logs.
            let total: u64 =
                self.member_reports.reports(view).iter().flatten().map(|report| report.live_bytes).sum();
            return total / u64::from(view.partitions()) * partitions.iter().count() as u64;
        }
        let sizes = self.partition_bytes(view, &self.member_reports.reports(view));
        let bytes = partitions.iter().map(|partition| sizes[usize::from(partition)]).sum();
        if self.replica.tiered().is_some() {
            bytes
        } else {
            (self.replica.capacity_bytes() as u64).min(bytes)
        }
    }
}

/// Whether a disk cannot take a share. In a full cluster it gets the benefit of the doubt: new keys are refused anyway, and a
/// replacement with the same disk as the others must be able to restore the redundancy.
fn is_too_small(capacity_bytes: u64, share_bytes: u64, slot_bytes: u64, others: &[Option<Report>]) -> bool {
    let is_full = |report: &Report| 0 < report.capacity_bytes && report.capacity_bytes <= report.live_bytes;
    let tolerance = if others.iter().flatten().any(is_full) { ESTIMATE_ERROR_SLOTS * slot_bytes } else { 0 };
    capacity_bytes.saturating_add(tolerance) < share_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_like_those_of_the_full_members_is_large_enough() {
        let slot_bytes = 1 << 20;
        let share = 10 * ESTIMATE_ERROR_SLOTS * slot_bytes;
        let others =
            |capacity_bytes| [Some(Report { live_bytes: share, capacity_bytes, ..Report::default() })];
        assert!(!is_too_small(share - ESTIMATE_ERROR_SLOTS * slot_bytes, share, slot_bytes, &others(share)));
        assert!(is_too_small(
            share - ESTIMATE_ERROR_SLOTS * slot_bytes - 1,
            share,
            slot_bytes,
            &others(share)
        ));
        assert!(is_too_small(share - 1, share, slot_bytes, &others(2 * share)));
    }
}
