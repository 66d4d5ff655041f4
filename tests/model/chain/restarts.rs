//! Restarts and recoveries that compare copies: the glue of the server's `stored.rs`, `labels.rs`, `copy_reports.rs`, `resume.rs`
//! and `recover.rs`.
//!
//! A survey and its decision are one step, because a stable copy cannot change in between.

use super::{Action, ChainModel, Mutation, Node, State};
use crate::common::next_process;
use crate::strict::chains::{Change, Id, Update};
use crate::strict::compare::{Candidate, Content, Label, Report, compare, needs_comparison};

/// What a restart finds in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    Whole,
    /// A torn tail, which held nothing that was fsynced.
    TornTail,
    /// It looks the same, but the last write is gone.
    CorruptTail,
    /// The first write is gone, and its label's digest shows that.
    Gap,
    /// A crash with buffered durability has lost the last write.
    Unsynced,
    /// The same crash has lost nothing.
    Crashed,
}

impl ChainModel {
    /// Whether nodes keep labels. Otherwise they stand for a release without them.
    pub(super) fn compares(&self) -> bool {
        !self.bounds.logs.is_empty()
    }

    pub(super) fn set_label(&self, node: &mut Node, label: Label) {
        if self.compares() && node.label != label {
            (node.label, node.label_before_write) = (label, None);
        }
    }

    /// `Strict::begin_overwrite`.
    pub(super) fn overwrite(&self, state: State, id: Id) -> Option<State> {
        let label = Label { content: Content::Partial, ..state.node(id).label };
        (!state.node(id).is_down).then(|| state.change(id, |node| self.set_label(node, label)))
    }

    pub(super) fn restart_actions(&self, id: Id, actions: &mut Vec<Action>) {
        if self.compares() {
            actions.extend(self.bounds.logs.iter().map(|found| Action::Replay(id, *found)));
        } else {
            actions.extend([true, false].map(|is_intact| Action::Restart { id, is_intact }));
        }
    }

    /// `Strict::restore`. One disk may be corrupt, provided that another holder has a good copy.
    pub(super) fn replay(&self, state: &State, id: Id, found: Found) -> Option<State> {
        let is_corrupt = matches!(found, Found::CorruptTail | Found::Gap);
        let has_good_copy = |other: Id| other != id && state.is_good(other);
        if is_corrupt && (state.has_corruption || !state.chain().holders().any(has_good_copy)) {
            return None;
        }
        let Node { process, data, completions, label, label_before_write, history, known, .. } =
            state.node(id).clone();
        let process =
            next_process(process, matches!(found, Found::Whole | Found::TornTail | Found::CorruptTail));
        let mut node = Node { process, data, completions, label, history, ..Node::default() };
        match found {
            Found::Whole | Found::TornTail | Found::Crashed => {}
            Found::CorruptTail | Found::Unsynced => {
                node.label = label_before_write?;
                node.completions &= !(1 << node.data.pop()?);
            }
            Found::Gap if node.data.is_empty() => return None,
            Found::Gap => {
                node.completions &= !(1 << node.data.remove(0));
                if !self.has(Mutation::SalvagedCopyIsNotVerified) {
                    node.label.content = Content::Partial;
                }
            }
        }
        match found {
            Found::Unsynced | Found::Crashed => node.history.fsynced_since = process.starts,
            _ if found == Found::Whole || self.has(Mutation::TornLogIsTrusted) => {}
            _ => node.history.damaged_at = process.starts,
        }
        if self.has(Mutation::DamageIsForgotten) && found == Found::Whole {
            node.history.damaged_at = 0;
        }
        node.chain_state.resume_after(node.label.position.sequence);
        self.install(id, &mut node, &state.values[known as usize - 1]);
        let has_corruption = state.has_corruption || is_corrupt;
        Some(State { restarts_left: state.restarts_left - 1, has_corruption, ..state.with(id, node) })
    }

    /// `Strict::change_for`. `None` if it would propose another update, which the search tries too.
    pub(super) fn change_for(&self, state: &State, update: Update) -> Option<Change> {
        let (chains, chain) = (state.register(), state.chain());
        if !self.compares()
            || self.has(Mutation::CopiesAreNotCompared)
            || !needs_comparison(chains, &update, chain)
        {
            return Some(Change::Update(update));
        }
        let candidate = |id: Id| {
            let node = state.node(id);
            let digest = node.data.iter().fold(0, |digest, request| digest << 8 | u64::from(*request));
            Candidate {
                id,
                report: Report { label: node.label, digest, records: node.data.len() as u64 },
                trust: node.history.trust(&node.process, &chains.members[&id].process),
                is_stable: !chains.lists(id, &node.process)
                    || (node.is_down && node.chain_state.epoch() == chain.epoch),
            }
        };
        let comparison = compare(chains, &update, |_| state.reachable(&update).map(candidate).collect());
        (update.deactivate.is_empty() && !chains.is_up(chain) && comparison.waiting.is_empty())
            .then_some(Change::Resume(update, comparison.choices))
    }

    /// An operator accepts a loss. The search ends there unless nothing was lost and the old chain cannot answer.
    pub(super) fn recover(&self, state: &State) -> Option<State> {
        let update = Update { recovers: true, ..Update::default() };
        let has_good_copy = state.reachable(&update).any(|id| state.is_good(id));
        let mut next = self.decide(state, update)?;
        let is_complete = next.chain().members.iter().all(|id| next.node(*id).data.starts_with(&next.shown));
        next.has_recovered = true;
        next.has_needless_loss = has_good_copy && !is_complete;
        next.has_ended = !is_complete || !state.chain().members.is_empty();
        Some(next)
    }
}

impl State {
    /// Whether a node's copy is undamaged and has every write that was shown.
    fn is_good(&self, id: Id) -> bool {
        self.node(id).label.content == Content::Exact && self.node(id).data.starts_with(&self.shown)
    }

    /// The nodes whose running process is active after an update.
    fn reachable(&self, update: &Update) -> impl Iterator<Item = Id> {
        let is_active = |&(id, node): &(Id, &Node)| {
            update.activate.contains(&(id, node.process))
                || (self.register().is_active(id) && self.register().lists(id, &node.process))
        };
        self.all_nodes().filter(is_active).map(|(id, _)| id)
    }
}
