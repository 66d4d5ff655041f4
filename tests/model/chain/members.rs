//! The atomic register, an arbitrary failure detector, and how nodes learn values and restart: the glue of the server's
//! `install_chains`, `on_stall` and `stored.rs`.
//!
//! The leader can combine a change of the members and a proposal. That equals two changes whose first no node learns.

use super::growth::Batch;
use super::{Action, ChainModel, Message, Mutation, Node, Request, State};
use crate::common::{Shared, next_process};
use crate::strict::chains::{Chains, Epoch, Id, Process, Proposal, Update};
use crate::strict::compare::Position;
use std::collections::VecDeque;

impl ChainModel {
    pub(super) fn member_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (id, node) in state.all_nodes() {
            actions.extend((node.known + 1..=state.register().epoch).map(|epoch| Action::Learn(id, epoch)));
            if 0 < state.restarts_left {
                self.restart_actions(id, actions);
            }
            if 0 < state.stalls_left
                && node.chain_state.place().is_some()
                && 2 < node.chain_state.members().len()
            {
                actions.push(Action::Stall(id));
            }
        }
        if self.bounds.has_operator && !state.has_recovered && !state.register().is_up(state.chain()) {
            actions.push(Action::Recover);
        }
        if 0 < state.detections_left && self.may_change(state) {
            actions.extend(self.verdicts(state).into_iter().skip(1).map(|it| Action::Detect(Box::new(it))));
        }
    }

    fn may_change(&self, state: &State) -> bool {
        state.register().epoch <= self.bounds.changes
    }

    /// Every combination of deactivations and activations, beginning with the empty one. The register must not go back to a
    /// process whose successor it has listed.
    fn verdicts(&self, state: &State) -> Vec<Update> {
        let (mut updates, chains) = (vec![Update::default()], state.register());
        for (id, node) in state.all_nodes() {
            let mut processes: Vec<Process> = vec![node.process];
            let first = state.values[0].members[&id].process;
            if self.has(Mutation::EarlierProcessIsActivated) && first != node.process {
                processes.push(first);
            }
            processes.retain(|process| !chains.is_active(id) || !chains.lists(id, process));
            for update in updates.clone() {
                if chains.is_active(id) && !self.bounds.trusted.contains(&id) {
                    updates.push(Update {
                        deactivate: [&update.deactivate[..], &[id]].concat(),
                        ..update.clone()
                    });
                }
                for &process in &processes {
                    let activate = [&update.activate[..], &[(id, process)]].concat();
                    updates.push(Update { activate, ..update.clone() });
                }
            }
        }
        updates
    }

    pub(super) fn detect(&self, state: &State, update: Update) -> Option<State> {
        Some(State { detections_left: state.detections_left - 1, ..self.decide(state, update)? })
    }

    /// The leader's own filter for outdated proposals is left out, so that the one in [`Chains`] is checked.
    pub(super) fn on_propose(&self, state: &State, mut proposal: Proposal) -> Option<State> {
        if self.has(Mutation::ProposalIgnoresEpoch) {
            proposal.epoch = state.chain().epoch;
        }
        if let Some((id, incarnation)) = &mut proposal.newcomer
            && self.has(Mutation::ProposalIgnoresIncarnation)
        {
            *incarnation = state.register().members[id].process.incarnation;
        }
        let next = self.decide(state, Update { proposals: vec![proposal], ..Update::default() })?;
        (next.chain() != state.chain()).then_some(next)
    }

    pub(super) fn decide(&self, state: &State, update: Update) -> Option<State> {
        let before = self.may_change(state).then(|| state.register())?;
        let chains = Chains::after(Some(before), &self.change_for(state, update)?)?;
        let mut next = state.clone();
        next.values.push(Shared::new(chains));
        Some(next)
    }

    /// `Strict::install_chains`, with the acknowledgements and retransmissions that follow.
    pub(super) fn learn(&self, state: &State, id: Id, epoch: Epoch) -> Option<State> {
        let (before, mut node) = (state.node(id), state.node(id).clone());
        let released = self.install(id, &mut node, &state.values[epoch as usize - 1]);
        if (node.chain_state.epoch(), node.is_listed, node.is_down)
            == (before.chain_state.epoch(), before.is_listed, before.is_down)
        {
            return None;
        }
        let mut next = state.with(id, node.clone());
        if node.chain_state.is_tail() && node.chain_state.has_copies() {
            released.into_iter().for_each(|request| next.acknowledge(&node.data, request));
        }
        next.send_unconfirmed(&node);
        Some(next)
    }

    pub(super) fn install(&self, id: Id, node: &mut Node, chains: &Chains) -> VecDeque<Request> {
        let chain = &chains.chains[0];
        (node.known, node.is_listed) = (chains.epoch, chains.lists(id, &node.process));
        if node.chain_state.epoch() != chain.epoch {
            // The batch or offer names the old epoch, so it has no further effect.
            (node.batch, node.frozen_for) = (Batch::Idle, 0);
        }
        let is_listed = node.is_listed || self.has(Mutation::RestartedProcessKeepsPlace);
        let released = node.chain_state.install(chain, is_listed.then_some(id));
        node.is_down = self.compares() && !chains.is_up(chain);
        if node.chain_state.place().is_some() {
            let current = Position { epoch: chain.epoch, sequence: node.chain_state.applied() };
            self.set_label(node, node.label.in_chain(current));
        }
        if self.has(Mutation::UnconfirmedWritesAreDropped) {
            node.chain_state.confirm(chain.epoch, node.chain_state.applied()).for_each(drop);
        }
        released
    }

    /// `Strict::restore` of a release without labels.
    pub(super) fn restart(&self, state: &State, id: Id, is_intact: bool) -> State {
        let earlier = state.node(id);
        let process = next_process(earlier.process, is_intact || self.has(Mutation::CrashCountsAsIntact));
        let mut node = Node { process, ..Node::default() };
        if is_intact {
            (node.data, node.completions) = (earlier.data.clone(), earlier.completions);
        }
        self.install(id, &mut node, &state.values[earlier.known as usize - 1]);
        State { restarts_left: state.restarts_left - 1, ..state.with(id, node) }
    }
}

impl State {
    /// `Strict::on_stall`.
    pub(super) fn stall(&self, id: Id) -> Self {
        let chain_state = &self.node(id).chain_state;
        let members = chain_state.members().iter().copied().filter(|member| *member != id).collect();
        let proposal = Proposal {
            partition: 0,
            epoch: chain_state.epoch(),
            members,
            newcomer: None,
            is_complete: false,
        };
        let mut next = Self { stalls_left: self.stalls_left - 1, ..self.clone() };
        next.network.send(Message::Propose(proposal));
        next
    }
}
