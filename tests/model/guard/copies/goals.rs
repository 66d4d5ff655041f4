//! States that a search must reach, so that it does not pass only because nothing answers.

use super::{CopiesModel, State, Write};
use crate::guard::members::{Id, Members};

/// A "sometimes" property.
pub type Goal = (&'static str, fn(&CopiesModel, &State) -> bool);

/// Whether such a node answers with the acknowledged write.
fn serves(model: &CopiesModel, state: &State, is_such: impl Fn(Id) -> bool) -> bool {
    let has_answer = |id: Id| state.nodes[id].has_write && is_such(id) && model.answers(state, id);
    state.write == Write::Acknowledged && model.members().iter().any(has_answer)
}

pub const SKIPPED: Goal = ("a write skips an active replica", |model, state| {
    let is_skipped = |id: Id| state.has_lease(id) && !state.nodes[id].has_write;
    state.write == Write::Acknowledged && model.replicas(0).iter().any(is_skipped)
});

pub const RESTART_KEEPS_MARK: Goal = ("a copy stays current through a restart", |_, state| {
    state.nodes.iter().any(|node| node.has_write && node.is_current && !node.unknown.is_empty())
});

pub const REACTIVATED: Goal = ("a reactivated member answers", |model, state| {
    serves(model, state, |id| Some(1) < state.activation(id))
});

pub const NEW_LIFE_ANSWERS: Goal =
    ("a new life answers", |model, state| serves(model, state, |id| 0 < state.nodes[id].life));

pub const STRUCK: Goal = ("the partition is struck from an absent member", |model, state| {
    let is_struck = |id: Id| state.nodes[id].life == 0 && !state.latest().absent.contains(id);
    model.replicas(0).difference(state.latest().active()).iter().any(is_struck)
});

pub const NEWCOMER_ANSWERS: Goal =
    ("a new replica answers", |model, state| serves(model, state, |id| !model.replicas(0).contains(id)));

pub const NOT_ABSENT: Goal = ("a member is deactivated without being absent", |model, state| {
    let is_cleared = |id: Id| !state.latest().active().union(state.latest().absent).contains(id);
    state.epoch == 2 && model.members().difference(Members::of(model.bounds.joining)).iter().any(is_cleared)
});

pub const CLAIM_HOLDS_BACK: Goal = ("a claim keeps a current copy from answering", |model, state| {
    let is_ready =
        |id: Id| state.has_lease(id) && state.nodes[id].is_current && state.nodes[id].unknown.is_empty();
    model.members().iter().any(|id| is_ready(id) && !model.answers(state, id))
});
