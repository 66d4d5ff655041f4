//! The configuration as a sequence of decided values, and the changes that may follow one.

use super::{Action, CopiesModel, Epoch, Mutation, State};
use crate::guard::members::{Id, MEMBERS_MAX, Members};

#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
pub struct Configuration {
    /// The epoch that activated each member, or 0 if it is inactive.
    pub activations: [Epoch; MEMBERS_MAX],
    pub absent: Members,
    /// The life in which each member was last activated.
    pub lives: [u8; MEMBERS_MAX],
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Change {
    Deactivate(Id),
    /// The proposer has this layout.
    Activate {
        id: Id,
        layout: u8,
    },
    /// The partition is struck from the absent members.
    Strike,
}

impl Configuration {
    pub fn active(&self) -> Members {
        Members::matching(|id| self.activations[id] != 0)
    }
}

impl CopiesModel {
    /// Any member may be deactivated or activated at any time.
    pub(super) fn change_actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.has_source.then_some(Action::Decide(Change::Strike)));
        for id in self.members().iter() {
            if !state.latest().active().contains(id) {
                let is_used = |layout: &u8| self.members().iter().any(|it| state.nodes[it].layout == *layout);
                let layouts = (state.settled..self.layouts.len() as u8).filter(is_used);
                actions.extend(layouts.map(|layout| Action::Decide(Change::Activate { id, layout })));
            } else if !self.bounds.trusted.contains(&id) {
                actions.push(Action::Decide(Change::Deactivate(id)));
            }
        }
    }

    pub(super) fn decide(&self, state: &mut State, change: Change) -> Option<()> {
        let (last, epoch) = (*state.latest(), state.epoch + 1);
        let mut next = last;
        match change {
            Change::Deactivate(id) => {
                // An absence only holds others back, so the proposer is one that sees no need for it.
                let is_cleared = self.members().iter().any(|proposer| self.clears(state, proposer, id));
                next.activations[id] = 0;
                next.absent.set(id, !is_cleared);
            }
            Change::Activate { id, layout } => {
                (next.activations[id], next.lives[id]) = (epoch, state.nodes[id].life);
                next.absent.set(id, false);
                let is_ignored = self.has(Mutation::StruckMemberStaysStruck)
                    || (self.has(Mutation::NewLifeOfStruckMemberIsIgnored) && !last.absent.contains(id));
                if next.lives[id] != last.lives[id] && !is_ignored {
                    // The member may have had the copy that was reported.
                    next.absent = next.absent.union(self.replicas(layout).difference(next.active()));
                }
            }
            Change::Strike => next.absent = Members::default(),
        }
        state.has_source &= self.has(Mutation::OldReportStrikes);
        (state.epoch, state.decided[usize::from(epoch)]) = (epoch, next);
        (next != last).then_some(())
    }

    /// Whether a proposer would deactivate a member without counting it as absent.
    fn clears(&self, state: &State, proposer: Id, id: Id) -> bool {
        let node = &state.nodes[proposer];
        let holds_nothing = match self.mutation {
            Some(Mutation::OnlyReplicasAreAbsent) => true,
            _ if proposer == id => !node.has_write && node.life == state.latest().lives[id],
            Some(Mutation::UnheardMemberIsNotAbsent) => !node.holders.contains(id),
            _ => node.heard.difference(node.holders).contains(id),
        };
        node.epoch == state.epoch && !self.replicas(node.layout).contains(id) && holds_nothing
    }
}
