//! The glue of the server's `read_groups.rs`: a member reads its copy, and replies once the others have validated it, in
//! any order.
//!
//! The partition has one key, so a member has no unconfirmed write of it only if it is drained. A read that is declined
//! starts again as a single one, which the other searches cover.

use super::{Action, ChainModel, History, Mutation, State};
use crate::strict::chains::{Epoch, Id, Ids};

/// A read that waits for its check.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct GroupedRead {
    pub epoch: Epoch,
    /// The members that have not validated it yet.
    pub waiting: Ids,
    /// What it has read.
    pub data: History,
    /// How many writes had been shown when it began.
    shown: usize,
}

impl ChainModel {
    pub(super) fn group_actions(&self, state: &State, actions: &mut Vec<Action>) {
        match &state.grouped_read {
            _ if !self.bounds.has_grouped_reads => {}
            None => actions.extend(state.all_nodes().map(|(id, _)| Action::BeginGroupedRead(id))),
            Some(read) if read.waiting.is_empty() => actions.push(Action::EndCheck),
            Some(read) => actions.extend(read.waiting.iter().map(|id| Action::Validated(*id))),
        }
    }

    /// `Strict::read` and `may_group`.
    pub(super) fn begin_grouped_read(&self, state: &State, id: Id) -> Option<State> {
        let (chain_state, data) = (&state.node(id).chain_state, state.node(id).data.clone());
        let is_committed = chain_state.is_drained() || self.has(Mutation::GroupedReadSeesUnconfirmedWrite);
        if !chain_state.validates(chain_state.epoch()) || !is_committed {
            return None;
        }
        let mut waiting: Ids = chain_state.members().iter().copied().filter(|member| *member != id).collect();
        if self.has(Mutation::CheckSkipsMembers) {
            waiting.truncate(1);
        }
        let read = GroupedRead { epoch: chain_state.epoch(), waiting, data, shown: state.shown.len() };
        Some(State { grouped_read: Some(read), ..state.clone() })
    }

    /// `Strict::on_check` and `on_validated`.
    pub(super) fn validate(&self, state: &State, id: Id) -> Option<State> {
        let (chain_state, mut read) = (&state.node(id).chain_state, state.grouped_read.clone()?);
        let holds = chain_state.validates(read.epoch)
            || self.has(Mutation::CheckIgnoresEpoch)
            || (self.has(Mutation::CheckIgnoresSeal) && chain_state.epoch() == read.epoch);
        read.waiting.retain(|member| *member != id);
        holds.then(|| State { grouped_read: Some(read), ..state.clone() })
    }
}

impl State {
    /// `Strict::end_check`.
    pub(super) fn end_check(&self) -> Option<Self> {
        let mut next = self.clone();
        let read = next.grouped_read.take()?;
        next.has_anomaly |= read.data.len() < read.shown;
        next.show(&read.data);
        Some(next)
    }
}
