//! How a copy becomes current: one report at a time, and then one comparison at a time.
//!
//! A comparison with a replica that lacks the write ends together with the survey. A later one could only fetch more.

use super::{Action, CopiesModel, Mutation, State};
use crate::guard::members::{Id, Members};

/// The survey that an active node runs while it has no current copy of its partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
pub struct Survey {
    replied: Members,
    /// A claim held the partition back at the start, so its member may have coordinated writes after some reports.
    began_blocked: bool,
    /// A member has reported a current copy.
    has_source: bool,
    /// A member outside this node's replicas has reported that it stores the write.
    has_stray: bool,
    /// The members that it need not compare with. Only a mutation sets this.
    left_out: Members,
    /// The replicas that it has yet to compare with, once the survey has ended.
    pub required: Members,
}

impl CopiesModel {
    pub(super) fn survey_actions(&self, state: &State, id: Id, actions: &mut Vec<Action>) {
        let (node, known) = (&state.nodes[id], state.known(id));
        let (survey, others) = (node.survey, known.active().without(id));
        let is_active = state.activation(id).is_some();
        if is_active || self.has(Mutation::InactiveProposerTrustsReports) {
            actions.extend(others.iter().map(|from| Action::Hear { id, from }));
        }
        if !is_active || node.is_current || !self.replicas(node.layout).contains(id) {
            return;
        }
        let silent = others.difference(survey.replied);
        let is_early = survey.began_blocked && !self.has(Mutation::EarlySourceOutweighsLeftover);
        let awaits_absent =
            !known.absent.is_empty() && !survey.has_source && !self.has(Mutation::NoMemberIsAbsent);
        let awaits_handover = survey.has_stray
            && (!survey.has_source || is_early)
            && !self.has(Mutation::LeftoverCopyIsIgnored);
        if !survey.required.is_empty() {
            actions.extend(survey.required.iter().map(|with| Action::Compare { id, with }));
        } else if !silent.is_empty() {
            actions.extend(silent.iter().map(|from| Action::Report { id, from }));
        } else if self.is_blocked(state, id) || awaits_absent || awaits_handover {
            actions.push(Action::RepeatSurvey(id));
        } else {
            actions.push(Action::EndSurvey(id));
        }
    }

    /// A member answers a survey of node `id` that need not concern the partition. Each notes what the other claims and
    /// stores.
    ///
    /// The member must know the node's epoch, and the node that of the report. A report that arrives in a later epoch is
    /// like one that arrives before the node learns that epoch.
    pub(super) fn hear(&self, state: &mut State, id: Id, from: Id) -> Option<()> {
        let (node, member) = (state.nodes[id], state.nodes[from]);
        let is_older = member.epoch < node.epoch && self.has(Mutation::MemberNeedNotKnowEpoch);
        if !(member.epoch == node.epoch || is_older) || state.known(id).lives[from] != member.life {
            return None;
        }
        let (replicas, its_replicas) = (self.replicas(node.layout), self.replicas(member.layout));
        if state.activation(id).is_some() {
            let member = &mut state.nodes[from];
            member.note_holdings(id, replicas.contains(id) || node.has_write);
            if replicas.contains(id) && its_replicas.contains(id) {
                member.claims.set(id, true);
            }
        }
        let node = &mut state.nodes[id];
        node.note_holdings(from, its_replicas.contains(from) || member.has_write);
        // Only the first report adds to a claim.
        if node.unknown.contains(from) && its_replicas.contains(from) {
            node.claims.set(from, true);
        }
        node.unknown.set(from, false);
        Some(())
    }

    /// A member answers the survey of node `id`. Unless it confirms the claim, the node has to ask again.
    pub(super) fn report(&self, state: &mut State, id: Id, from: Id) -> Option<()> {
        let member = state.nodes[from];
        if !self.replicas(member.layout).contains(id) && !self.has(Mutation::AnyClaimIsConfirmed) {
            return None;
        }
        if state.nodes[id].survey.replied.is_empty() {
            state.nodes[id].survey.began_blocked = self.is_blocked(state, id);
        }
        self.hear(state, id, from)?;
        let node = &mut state.nodes[id];
        let (is_replica, survey) = (self.replicas(node.layout).contains(from), &mut node.survey);
        survey.replied.set(from, true);
        survey.has_source |= member.is_current;
        survey.has_stray |= member.has_write && !is_replica;
        survey.left_out.set(from, !member.is_current && self.has(Mutation::OnlyCurrentCopiesAreCompared));
        Some(())
    }

    pub(super) fn end_survey(&self, state: &mut State, id: Id) {
        let (node, known) = (&state.nodes[id], state.known(id));
        // Only that mutation makes it matter how long a comparison takes.
        let are_all_open = self.has(Mutation::SurveyOutlivesAgreement);
        let is_open =
            |with: Id| are_all_open || state.nodes[with].has_write || self.is_replaced(state, id, with);
        let replicas = self.replicas(node.layout).intersection(known.active()).without(id);
        let required = Members::matching(is_open).intersection(replicas).difference(node.survey.left_out);
        let node = &mut state.nodes[id];
        (node.is_current, node.survey) = (required.is_empty(), Survey { required, ..Survey::default() });
    }

    /// A node fetches what a member has.
    pub(super) fn compare(&self, state: &mut State, id: Id, with: Id) -> Option<()> {
        if self.is_replaced(state, id, with) {
            return None;
        }
        state.nodes[id].has_write |= state.nodes[with].has_write;
        let node = &mut state.nodes[id];
        node.survey.required.set(with, false);
        node.is_current = node.survey.required.is_empty();
        Some(())
    }

    /// Whether a member has begun a new life, so that node `id` can no longer compare with the process that reported.
    fn is_replaced(&self, state: &State, id: Id, member: Id) -> bool {
        state.known(id).lives[member] != state.nodes[member].life && !self.has(Mutation::NewLifeIsCompared)
    }
}
