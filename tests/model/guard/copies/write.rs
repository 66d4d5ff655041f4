//! The item write, from its coordinator's copy to its acknowledgement.

use super::{Action, CopiesModel, Mutation, State, Survey};
use crate::guard::members::{Id, Members};

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub enum Write {
    Unsent,
    /// The coordinator waits for those replicas of its layout that were active when the write began, and still are both.
    Pending {
        coordinator: Id,
        awaited: Members,
    },
    /// The coordinator has restarted, or has learnt of its deactivation.
    Abandoned,
    Acknowledged,
}

impl CopiesModel {
    pub(super) fn write_actions(&self, state: &State, actions: &mut Vec<Action>) {
        match state.write {
            Write::Unsent => {
                let coordinators = self.bounds.coordinators.iter().copied();
                actions.extend(coordinators.filter(|id| self.answers(state, *id)).map(Action::Write));
            }
            Write::Pending { coordinator, awaited } => {
                actions.extend(awaited.iter().map(Action::Deliver));
                let is_complete = awaited.is_empty() || self.has(Mutation::TimeoutSkipsReplica);
                let has_lease =
                    state.has_lease(coordinator) || self.has(Mutation::AcknowledgementNeedsNoLease);
                let has_copy =
                    self.has_copy(state, coordinator) || self.has(Mutation::AcknowledgementNeedsNoCopy);
                actions.extend((is_complete && has_lease && has_copy).then_some(Action::Acknowledge));
            }
            Write::Abandoned | Write::Acknowledged => {}
        }
    }

    pub(super) fn begin_write(&self, state: &mut State, coordinator: Id) {
        let replicas = self.replicas(state.nodes[coordinator].layout);
        let awaited = replicas.intersection(state.known(coordinator).active()).without(coordinator);
        state.nodes[coordinator].has_write = true;
        state.write = Write::Pending { coordinator, awaited };
    }

    /// A replica agrees to be skipped, by this write if it is awaited, or else by the write of another key.
    pub(super) fn fence(&self, state: &mut State, id: Id) {
        let node = &mut state.nodes[id];
        node.has_stale_mark |= node.is_current && self.has(Mutation::AgreementIsNotFsynced);
        node.is_current = false;
        if !self.has(Mutation::SurveyOutlivesAgreement) {
            node.survey = Survey::default();
        }
        state.write.stop_awaiting(id);
    }
}

impl Write {
    pub fn is_coordinated_by(self, id: Id) -> bool {
        matches!(self, Self::Pending { coordinator, .. } if coordinator == id)
    }

    pub fn awaits(self, id: Id) -> bool {
        matches!(self, Self::Pending { awaited, .. } if awaited.contains(id))
    }

    pub fn stop_awaiting(&mut self, id: Id) {
        if let Self::Pending { awaited, .. } = self {
            awaited.set(id, false);
        }
    }
}
