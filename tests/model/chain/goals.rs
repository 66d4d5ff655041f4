//! States that a search must reach, so that it cannot pass because nothing happens.

use super::growth::Batch;
use super::requests::{Read, Routed};
use super::{ChainModel, Message, Node, State};

/// A "sometimes" property.
pub type Goal = (&'static str, fn(&ChainModel, &State) -> bool);

pub const NON_TAIL_ANSWERS: Goal = ("a member other than the tail answers a read", |model, state| {
    answering(model, state).any(|node| !node.chain_state.is_tail() && !node.data.is_empty())
});

pub const OLD_EPOCH_ANSWERS: Goal = ("a member answers a read after its epoch has ended", |model, state| {
    answering(model, state).any(|node| node.chain_state.epoch() < state.chain().epoch)
});

pub const CHECK_OUTLIVES_EPOCH: Goal =
    ("a grouped read shows a write after its epoch has ended", |_, state| {
        let read = state.grouped_read.as_ref();
        read.is_some_and(|it| it.waiting.is_empty() && !it.data.is_empty() && it.epoch < state.chain().epoch)
    });

pub const SHRUNK: Goal = ("a shorter chain serves", |model, state| {
    serves(model, state) && state.chain().members.len() < model.bounds.replicas
});

pub const SELF_REMOVED: Goal = ("a member has removed itself", |model, state| {
    state.detections_left == model.bounds.detections && state.chain().members.len() < model.bounds.replicas
});

pub const GROWN: Goal = ("a longer chain serves", |model, state| {
    serves(model, state) && model.bounds.replicas < state.chain().members.len()
});

pub const NEWCOMER_SERVES: Goal = ("a newcomer serves", |model, state| {
    serves(model, state) && state.chain().members.iter().any(|id| model.bounds.replicas < *id as usize)
});

pub const REORDERED: Goal = ("the chain serves in another order", |model, state| {
    serves(model, state) && !state.chain().members.is_sorted()
});

pub const REPLACED: Goal = ("a chain without any original member serves", |model, state| {
    serves(model, state) && state.chain().members.iter().all(|id| model.bounds.replicas < *id as usize)
});

pub const REJOINED: Goal = ("a removed member serves again", |model, state| {
    let was_removed = |id| state.values.iter().any(|value| !value.chains[0].members.contains(id));
    serves(model, state) && state.chain().members.iter().any(was_removed)
});

pub const WITHDRAWN: Goal = ("a newcomer offers again after a withdrawal", |_, state| {
    state.network.messages().any(|message| matches!(message, Message::Abandoned { .. }))
        && state.all_nodes().any(|(_, node)| node.batch == Batch::Offered(2))
});

pub const TAKEN_OVER: Goal = ("a restarted member takes over", |model, state| {
    serves(model, state) && state.holders().all(|node| 1 < node.process.starts)
});

pub const RESUMED_TOGETHER: Goal = ("restarted members resume together", |model, state| {
    TAKEN_OVER.1(model, state)
        && 1 < state.chain().members.len()
        && state.freezes_left == model.bounds.freezes
});

pub const HEALED: Goal = ("a chain resumes although one log is corrupt", |model, state| {
    TAKEN_OVER.1(model, state) && state.has_corruption
});

pub const RECOVERED: Goal =
    ("a recovery loses nothing", |model, state| state.has_recovered && serves(model, state));

pub const ROLLED_BACK: Goal = ("a recovery loses a write", |_, state| {
    state.has_ended && state.holders().any(|node| !node.data.starts_with(&state.shown))
});

pub const WAITING: Goal = ("a chain waits for its inactive members", |_, state| {
    !state.chain().members.is_empty() && !state.register().is_up(state.chain())
});

pub const LOST: Goal = ("a chain is lost", |_, state| state.chain().members.is_empty());

/// Whether all writes were shown, and the register's chain has changed and all its members know that.
fn serves(model: &ChainModel, state: &State) -> bool {
    let chain = state.chain();
    let is_current =
        |node: &Node| node.chain_state.epoch() == chain.epoch && node.chain_state.place().is_some();
    state.shown.len() == usize::from(model.bounds.writes)
        && 1 < chain.epoch
        && state.register().is_up(chain)
        && chain.members.iter().all(|id| is_current(state.node(*id)))
}

/// The node that answers the current read in its next step.
fn answering<'a>(model: &ChainModel, state: &'a State) -> impl Iterator<Item = &'a Node> {
    let answers = |read: &Read| model.route(state.node(read.to), *read) == Routed::Answer;
    state.read.filter(answers).map(|read| state.node(read.to)).into_iter()
}
