//! What a node does when it learns a configuration, adopts a layout, hands its copy over or restarts.

use super::{CopiesModel, Epoch, Mutation, State, Survey, Write};
use crate::guard::members::{Id, Members};

#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
pub struct Node {
    pub life: u8,
    /// The epoch of the configuration that it knows.
    pub epoch: Epoch,
    /// An index into [`super::Bounds::layouts`].
    pub layout: u8,
    pub has_write: bool,
    pub is_current: bool,
    /// Its log marks the copy as current although it is not. Only a mutation sets this.
    pub has_stale_mark: bool,
    /// It has not known the latest epoch since its restart, so no quorum has granted it a lease.
    pub is_behind: bool,
    /// The members that claim the partition, as far as it knows.
    pub claims: Members,
    /// The active members whose claims it does not know.
    pub unknown: Members,
    /// The members that have named their holdings in their present activation.
    pub heard: Members,
    /// Those of them that have claimed or stored the partition.
    pub holders: Members,
    pub survey: Survey,
}

/// What a restart keeps.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kept {
    /// The records and whether the copy is current, as with `durability=sync`.
    Mark,
    /// The same, but the last configuration was not fsynced.
    EarlierEpoch,
    Records,
    /// The node begins a new life.
    Nothing,
}

impl Node {
    pub fn note_holdings(&mut self, member: Id, holds: bool) {
        self.heard.set(member, true);
        self.holders.set(member, holds || self.holders.contains(member));
    }

    /// Forgets what a member has claimed and stored.
    fn forget(&mut self, member: Id) {
        for members in [&mut self.claims, &mut self.unknown, &mut self.heard, &mut self.holders] {
            members.set(member, false);
        }
    }

    /// The node without its current copy and without what it has heard from these active members.
    fn reset(self, others: Members) -> Self {
        let Self { life, epoch, layout, has_write, is_behind, .. } = self;
        Self { life, epoch, layout, has_write, is_behind, unknown: others, ..Self::default() }
    }
}

impl CopiesModel {
    pub(super) fn learn(&self, state: &mut State, id: Id, epoch: Epoch) {
        let (before, after) = (*state.known(id), state.decided[usize::from(epoch)]);
        state.nodes[id].epoch = epoch;
        // A node that skips epochs sees a deactivation only in the member's new activation.
        let changed = Members::matching(|member| match self.mutation {
            Some(Mutation::ReactivationIsOverlooked) => {
                before.active().contains(member) != after.active().contains(member)
            }
            _ => before.activations[member] != after.activations[member],
        });
        let (node, ended) = (&mut state.nodes[id], changed.intersection(before.active()));
        changed.iter().for_each(|member| node.forget(member));
        if node.is_behind && !self.has(Mutation::RestartTrustsNewMembers) {
            node.unknown = node.unknown.union(changed.intersection(after.active()));
        }
        // The comparisons after a survey go on unless one of their members is deactivated.
        let is_void = match node.survey.required {
            required if required.is_empty() => !ended.is_empty(),
            required => !required.intersection(ended).is_empty(),
        };
        if is_void && !self.has(Mutation::SurveyOutlivesDeactivation) {
            node.survey = Survey::default();
        }
        if changed.contains(id) {
            *node = node.reset(after.active().without(id));
        }
        if state.write.is_coordinated_by(id) {
            ended.iter().for_each(|member| state.write.stop_awaiting(member));
            if ended.contains(id) && !self.has(Mutation::WriteOutlivesDeactivation) {
                state.write = Write::Abandoned;
            }
        }
    }

    pub(super) fn adopt_layout(&self, state: &mut State, id: Id) {
        let node = &mut state.nodes[id];
        (node.layout, node.survey) = (node.layout + 1, Survey::default());
        let replicas = self.replicas(node.layout);
        if !replicas.contains(id) {
            node.is_current = false;
            // A claim only holds others back, so they learn of its end at once.
            state.nodes.iter_mut().for_each(|other| other.claims.set(id, false));
        }
        if state.write.is_coordinated_by(id) {
            self.members().difference(replicas).iter().for_each(|member| state.write.stop_awaiting(member));
        }
    }

    /// A former replica drops its copy once all replicas have it.
    pub(super) fn hand_over(&self, state: &mut State, id: Id) {
        self.replicas(state.nodes[id].layout).iter().for_each(|to| state.nodes[to].has_write = true);
        (state.nodes[id].has_write, state.settled) = (false, state.settled.max(state.nodes[id].layout));
    }

    pub(super) fn restart(&self, state: &mut State, id: Id, kept: Kept) -> Option<()> {
        let activation = state.activation(id);
        if kept == Kept::EarlierEpoch {
            state.nodes[id].epoch -= 1;
            // The mark is stored together with the configuration.
            activation.filter(|_| state.activation(id) == activation && state.nodes[id].is_current)?;
        }
        let awaits_reports = !self.has(Mutation::StartAwaitsNoReports);
        let others = if awaits_reports { state.known(id).active().without(id) } else { Members::default() };
        let old = state.nodes[id];
        let new = Node { is_behind: true, ..old.reset(others) };
        state.nodes[id] = match kept {
            Kept::Mark | Kept::EarlierEpoch => {
                Node { is_current: old.is_current || old.has_stale_mark, ..new }
            }
            Kept::Records => new,
            Kept::Nothing => Node { life: old.life + 1, has_write: false, ..new },
        };
        if state.write.is_coordinated_by(id) {
            state.write = Write::Abandoned;
        }
        Some(())
    }
}
