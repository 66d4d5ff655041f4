//! Which of this node's copies are current, and which partitions the other active members may serve.
//!
//! Invariant: this node answers no item of a partition while an active member may serve it without being its replica in
//! this node's view, because this node's writes would bypass that member.

use super::value::{Configuration, Id};
use crate::cluster::ClusterView;
use crate::replica::anti_entropy::Requirement;
use violet_base::ids::MemberId;
use violet_base::peer::PartitionSet;
use violet_base::sorted::{VecMap, VecSet};

/// The state of this node's copies in one activation.
#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The partitions that the layouts let this node serve.
    pub(super) assigned: PartitionSet,
    pub(super) current: PartitionSet,
    /// The comparisons after which further copies are current.
    pub(super) required: VecMap<u16, Requirement>,
    claims: VecMap<Id, Claim>,
    /// The partitions that this node does not answer because of the claims, and the members with such claims.
    pub(super) blocked: PartitionSet,
    pub(super) blockers: VecSet<Id>,
}

/// The partitions that another active member may serve.
#[derive(Debug, Default)]
struct Claim {
    partitions: PartitionSet,
    /// The number of its last survey. A report with a lower one may lack partitions.
    serial: u64,
    /// Whether `partitions` has all that the member has claimed since its activation.
    is_complete: bool,
    /// The partitions that it has claimed or stored since its activation, once it has named them.
    may_hold: Option<PartitionSet>,
}

/// The claimed partitions of which a member is a replica in this view.
pub(super) fn covered(view: &ClusterView, member: Id, claimed: &PartitionSet) -> PartitionSet {
    let Some(index) = view.index_of(MemberId(member)) else { return PartitionSet::default() };
    claimed.iter().filter(|it| *it < view.partitions() && view.is_replica_of(*it, index)).collect()
}

impl Copies {
    /// What this node claims. Before the join, its layout may lack copies that were restored as current.
    pub(super) fn own_claim(&self) -> PartitionSet {
        let mut claim = self.assigned.clone();
        claim.add_all(&self.current);
        claim
    }

    /// The partitions in which an active member may have item writes, if this node knows them.
    pub(super) fn may_hold(&self, member: Id) -> Option<&PartitionSet> {
        self.claims.get(&member)?.may_hold.as_ref()
    }

    /// Records what a member has claimed, and what it stores.
    pub(super) fn note_holdings(&mut self, member: Id, holdings: [&PartitionSet; 2]) {
        let may_hold = self.claims.entry(member).or_default().may_hold.get_or_insert_default();
        holdings.into_iter().for_each(|partitions| may_hold.add_all(partitions));
    }

    pub(super) fn make_current(&mut self, partition: u16) {
        self.required.remove(&partition);
        self.current.extend([partition]);
    }

    /// Forgets all but the layout, because this node was deactivated.
    pub(super) fn reset(&mut self) {
        *self = Self { assigned: std::mem::take(&mut self.assigned), ..Self::default() };
    }

    /// Follows the other members' activations while this node stays active. A new one must survey this node before it serves.
    /// Until this process `had_lease`, it may have surveyed the previous one.
    pub(super) fn follow_activations(&mut self, old: &Configuration, new: &Configuration, had_lease: bool) {
        let stays = |id: &Id| old.active.get(id).is_some_and(|it| new.active.get(id) == Some(it));
        self.claims.retain(|id, _| stays(id));
        self.required.retain(|_, it| it.members.iter().all(|(id, _)| stays(&id.0)));
        for id in new.active.keys().filter(|id| !stays(id)) {
            self.claims.insert(*id, Claim { is_complete: had_lease, ..Claim::default() });
        }
    }

    /// Adds the partitions that this node has confirmed in a member's survey.
    pub(super) fn on_survey(&mut self, member: Id, serial: u64, confirmed: &PartitionSet) {
        let claim = self.claims.entry(member).or_default();
        claim.partitions.add_all(confirmed);
        claim.serial = claim.serial.max(serial);
    }

    /// Takes the whole claim from a member's report.
    pub(super) fn on_report(&mut self, member: Id, (serial, claimed): &(u64, PartitionSet)) {
        let claim = self.claims.entry(member).or_default();
        if !std::mem::replace(&mut claim.is_complete, true) {
            claim.partitions.add_all(claimed);
        }
        if claim.serial < *serial {
            claim.partitions = claim.partitions.intersection(claimed);
        }
    }

    /// Finds the claims that a view does not cover.
    pub(super) fn review_claims(&mut self, value: &Configuration, view: &ClusterView) {
        (self.blocked, self.blockers) = Default::default();
        for &id in value.active.keys().filter(|id| **id != view.member(view.me()).id.0) {
            let Some(claim) = self.claims.get_mut(&id).filter(|claim| claim.is_complete) else {
                if self.blockers.insert(id) && self.blocked.iter().count() < usize::from(view.partitions()) {
                    self.blocked.extend(0..view.partitions());
                }
                continue;
            };
            let covered = covered(view, id, &claim.partitions);
            let status = view.index_of(MemberId(id)).map(|index| view.member(index).peer.member_status());
            if status.is_some_and(|it| it.layout == view.layout() && it.all_full && it.joined) {
                // The member serves only its partitions in this layout.
                claim.partitions = covered;
            } else if covered != claim.partitions {
                self.blocked.extend(claim.partitions.iter().filter(|it| !covered.contains(*it)));
                self.blockers.insert(id);
            }
        }
    }
}
