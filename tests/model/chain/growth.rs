//! Growing and reordering: the glue of the server's `newcomer.rs`, `mirror.rs` and `head.rs`.
//!
//! A bulk request and its response are one step, because a ticket ties them together and the newcomer waits in between.
//! Equal data stands for equal digests. A head may thaw at any time, which covers its timeouts and `Thaw` messages.

use super::{Action, ChainModel, Message, Mutation, Node, State};
use crate::strict::chain_state::{FreezeId, Phase, Sequence};
use crate::strict::chains::{Epoch, Id, Proposal};
use crate::strict::compare::{Content, Label, Position};

/// A newcomer's progress in the epoch of its chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
pub enum Batch {
    /// It has no batch, or is still mirroring.
    #[default]
    Idle,
    /// Its digest has matched that of this freeze.
    Matched(FreezeId, Sequence),
    /// It has the completion records, too.
    Complete(FreezeId, Sequence),
    Offered(FreezeId),
}

impl ChainModel {
    pub(super) fn growth_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (id, node) in state.all_nodes() {
            let chain_state = &node.chain_state;
            let is_wanted = self.bounds.targets.iter().any(|target| target.contains(&id));
            match node.batch {
                Batch::Idle if is_wanted && node.is_listed && chain_state.is_spare(chain_state.epoch()) => {
                    actions.extend([Action::Mirror(id), Action::Freeze(id)]);
                }
                Batch::Matched(..) => actions.extend([Action::CopyCompletions(id), Action::EndBatch(id)]),
                Batch::Complete(..) => actions.extend([Action::Offer(id), Action::EndBatch(id)]),
                Batch::Offered(_) if self.has(Mutation::OfferIsWithdrawnUnasked) => {
                    actions.push(Action::EndBatch(id));
                }
                Batch::Idle | Batch::Offered(_) => {}
            }
            if is_wanted && !node.data.is_empty() && self.may_drop_copy(node) {
                actions.push(Action::DropCopy(id));
            }
            if matches!(chain_state.phase(), Phase::Frozen(_)) {
                actions.push(Action::Thaw(id));
            }
            let mut reorders = self.bounds.targets.iter().filter(|target| node.may_propose(target, None));
            if chain_state.is_head() && node.frozen_for == id {
                actions.extend(reorders.map(|target| Action::SealReorder(id, target)));
            } else if chain_state.is_head() && reorders.next().is_some() {
                actions.push(Action::BeginReorder(id));
            }
        }
    }

    /// `Strict::scan` and `drop_copy`. This also stands for a mirror that stops halfway. [`ChainState::is_spare`] alone is not
    /// enough: a copy whose digest has matched must stay until its batch ends.
    ///
    /// [`ChainState::is_spare`]: crate::strict::chain_state::ChainState::is_spare
    fn may_drop_copy(&self, node: &Node) -> bool {
        let is_free = match node.batch {
            Batch::Idle => node.chain_state.is_spare(node.chain_state.epoch()),
            Batch::Matched(..) | Batch::Complete(..) => self.has(Mutation::CopyIsDroppedAfterMatch),
            Batch::Offered(_) => self.has(Mutation::CopyIsDroppedAfterOffer),
        };
        is_free && (node.is_listed || self.has(Mutation::UnlistedProcessDropsCopy))
    }

    /// `Strict::freeze` at the head, and `take_freezes` at the newcomer.
    pub(super) fn ask_freeze(&self, state: &State, id: Id) -> Option<State> {
        let node = state.node(id);
        let (head_id, epoch) = (node.head()?, node.chain_state.epoch());
        let next = state.freeze(head_id, id, epoch).unwrap_or_else(|| state.clone());
        let head = next.node(head_id);
        let Phase::Frozen(freeze) = head.chain_state.phase() else { return None };
        let is_drained =
            head.chain_state.epoch() == epoch && head.frozen_for == id && head.chain_state.is_drained();
        if is_drained && (head.data == node.data || self.has(Mutation::DigestIsNotCompared)) {
            return Some(
                next.change(id, |node| node.batch = Batch::Matched(freeze, head.chain_state.applied())),
            );
        }
        Some(next)
    }

    /// `Strict::record_page`, which answers in any phase and epoch, and `take_records`.
    pub(super) fn copy_completions(&self, state: &State, id: Id) -> Option<State> {
        let node = state.node(id);
        let Batch::Matched(freeze, applied) = node.batch else { return None };
        let copied = state.node(node.head()?).completions;
        let completions = match self.mutation {
            Some(Mutation::CompletionsAreNotCopied) => 0,
            Some(Mutation::CompletionsAreNotReset) => node.completions | copied,
            _ => copied,
        };
        let mut node = Node { completions, batch: Batch::Complete(freeze, applied), ..node.clone() };
        let position = Position { epoch: node.chain_state.epoch(), sequence: applied };
        self.set_label(&mut node, Label { content: Content::Copied, ..Label::exact(position) });
        (!node.is_down).then(|| state.with(id, node))
    }

    /// `Strict::on_offer`. Without a target the head no longer wants the newcomer.
    pub(super) fn on_offer(
        &self,
        state: &State,
        id: Id,
        newcomer: (Id, u64),
        (epoch, mut freeze): (Epoch, FreezeId),
        target: Option<&[Id]>,
    ) -> Option<State> {
        let (mut head, mut proposal) = (state.node(id).clone(), None);
        if target.is_some_and(|target| !head.may_propose(target, Some(newcomer.0))) {
            return None;
        }
        if let Phase::Frozen(current) = head.chain_state.phase()
            && self.has(Mutation::EndedFreezeIsSealed)
        {
            freeze = current;
        }
        if head.chain_state.epoch() == epoch && head.chain_state.phase() == Phase::Frozen(freeze) {
            match target {
                Some(target) if head.chain_state.seal(epoch, freeze) => {
                    proposal = Some(propose(epoch, target, Some(newcomer)));
                }
                _ => head.thaw(),
            }
        }
        let is_abandoned = head.chain_state.has_abandoned(epoch, freeze);
        let mut next = (is_abandoned || proposal.is_some()).then(|| state.with(id, head))?;
        next.network.send(proposal.unwrap_or(Message::Abandoned { to: newcomer.0, epoch, freeze }));
        Some(next)
    }
}

impl State {
    /// A whole pass of a `Mirror`. Its source answers in any phase and epoch.
    pub(super) fn mirror(&self, id: Id, shuns_restarted_heads: bool) -> Option<Self> {
        let head = self.node(self.node(id).head()?);
        let data = (head.is_listed || !shuns_restarted_heads).then_some(&head.data)?;
        (*data != self.node(id).data).then(|| self.change(id, |node| node.data.clone_from(data)))
    }

    /// The first half of `Strict::freeze`.
    pub(super) fn freeze(&self, id: Id, newcomer: Id, epoch: Epoch) -> Option<Self> {
        let freezes_left = self.freezes_left.checked_sub(1)?;
        let mut head = self.node(id).clone();
        (head.freezes, head.frozen_for) = (head.freezes + 1, newcomer);
        head.chain_state.freeze(epoch, head.freezes).then(|| Self { freezes_left, ..self.with(id, head) })
    }

    /// `Strict::review_freezes`.
    pub(super) fn seal_reorder(&self, id: Id, target: &[Id]) -> Option<Self> {
        let mut head = self.node(id).clone();
        let epoch = head.chain_state.epoch();
        let mut next = head.chain_state.seal(epoch, head.freezes).then(|| self.with(id, head))?;
        next.network.send(propose(epoch, target, None));
        Some(next)
    }

    /// `Strict::offer`.
    pub(super) fn offer(&self, id: Id) -> Option<Self> {
        let mut node = self.node(id).clone();
        let Batch::Complete(freeze, applied) = node.batch else { return None };
        let (to, newcomer, epoch) = (node.head()?, (id, node.process.incarnation), node.chain_state.epoch());
        node.batch = Batch::Offered(freeze);
        let mut next = node.chain_state.offer(epoch, applied).then(|| self.with(id, node))?;
        next.network.send(Message::Offer { to, newcomer, epoch, freeze });
        Some(next)
    }

    /// `Strict::on_abandoned`.
    pub(super) fn on_abandoned(&self, id: Id, epoch: Epoch, freeze: FreezeId) -> Option<Self> {
        let node = self.node(id);
        let is_current = node.chain_state.epoch() == epoch && node.batch == Batch::Offered(freeze);
        is_current.then(|| self.change(id, Node::end_batch))
    }
}

impl Node {
    fn head(&self) -> Option<Id> {
        self.chain_state.members().first().copied()
    }

    /// Whether `Targets::proposal` could return this chain: it is new, and has only members and the newcomer.
    fn may_propose(&self, target: &[Id], newcomer: Option<Id>) -> bool {
        let members = self.chain_state.members();
        target != members
            && target.iter().all(|id| members.contains(id) || newcomer == Some(*id))
            && newcomer.is_none_or(|id| target.contains(&id))
    }

    pub(super) fn thaw(&mut self) {
        if self.chain_state.thaw() {
            self.frozen_for = 0;
        }
    }

    /// Gives up a batch, or takes back its offer.
    pub(super) fn end_batch(&mut self) {
        self.chain_state.withdraw(self.chain_state.epoch());
        self.batch = Batch::Idle;
    }
}

fn propose(epoch: Epoch, members: &[Id], newcomer: Option<(Id, u64)>) -> Message {
    Message::Propose(Proposal { partition: 0, epoch, members: members.to_vec(), newcomer, is_complete: true })
}
