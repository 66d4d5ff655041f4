//! The chain that a partition should have: its replicas in the gossip layout, as far as the register lists them as active.
//!
//! Invariant: a planned change never shortens a chain below the replica count.

use super::chains::{Chain, Chains, Id, Ids, Proposal};
use crate::cluster::ClusterView;
use violet_base::ids::MemberId;

/// Compares the register with the gossip layout.
#[derive(Debug)]
pub struct Targets<'a> {
    view: &'a ClusterView,
    chains: &'a Chains,
    /// Whether the register lists each member as active, by the member's index in the view.
    is_active: Vec<bool>,
}

impl<'a> Targets<'a> {
    /// The targets under this view.
    #[must_use]
    pub fn new(view: &'a ClusterView, chains: &'a Chains) -> Self {
        Self { view, chains, is_active: view.members().iter().map(|it| chains.is_active(it.id.0)).collect() }
    }

    /// Whether the layout places every active member that is not leaving. It does not for a while after a network partition
    /// or a start, and chains must not follow it then.
    #[must_use]
    pub fn is_plausible(&self) -> bool {
        let is_explained = |id: MemberId| {
            let is_leaving = |index| self.view.member(index).peer.member_status().leaving;
            self.view.is_placed(id) || self.view.index_of(id).is_some_and(is_leaving)
        };
        self.chains.members.iter().all(|(id, member)| !member.is_active || is_explained(MemberId(*id)))
    }

    /// Whether the register lists a member as active.
    #[must_use]
    pub fn is_active(&self, id: Id) -> bool {
        self.chains.is_active(id)
    }

    /// The active replicas of a partition. Writes need two, so a fallback replica steps in before the removal of the others.
    #[must_use]
    pub fn of(&self, partition: u16) -> Ids {
        let active = |indexes: &'a [u16]| {
            let active = indexes.iter().filter(|index| self.is_active[usize::from(**index)]);
            active.map(|index| self.view.member(*index).id.0)
        };
        let replicas = self.view.replicas_of(partition);
        let mut target: Ids = active(replicas).collect();
        let missing = replicas.len().min(2).saturating_sub(target.len());
        target.extend(active(self.view.fallbacks(partition)).take(missing));
        target
    }

    /// The next step towards the target, with a newcomer and its incarnation if there is one; `None` if there is no step.
    #[must_use]
    pub fn proposal(&self, partition: u16, newcomer: Option<(Id, u64)>) -> Option<Proposal> {
        let (target, wanted) = (self.of(partition), self.view.replicas_of(partition).len());
        let Chain { epoch, members: old, needs_two, .. } = self.chains.chains.get(usize::from(partition))?;
        let joining = newcomer.map(|(id, _)| id);
        let mut members: Vec<Id> =
            target.iter().copied().filter(|id| old.contains(id) || joining == Some(*id)).collect();
        let has_target = members.len() == target.len();
        let missing = wanted.saturating_sub(members.len());
        members.extend(old.iter().filter(|id| !target.contains(id)).take(missing));
        debug_assert!(
            wanted <= members.len() || old.iter().all(|id| members.contains(id)),
            "a planned change does not shorten a chain below the replica count"
        );
        let is_complete = has_target && target.len() == wanted;
        let is_step = match joining {
            Some(id) => members.contains(&id),
            // The order is corrected together with the last newcomer.
            None => {
                has_target && !members.is_empty() && (members[..] != old[..] || (*needs_two && wanted == 1))
            }
        };
        is_step.then_some(Proposal { partition, epoch: *epoch, members, newcomer, is_complete })
    }
}
