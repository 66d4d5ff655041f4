//! The glue of the server's `writes.rs` and `reads.rs`, and the check of every reply.
//!
//! A node that is not the head only routes a write, and one outside the chain only routes a read, so requests begin where
//! they first have an effect. A write that arrives early stays in the network instead of a buffer.

use super::{Action, ChainModel, History, Message, Mutation, Node, Request, State};
use crate::strict::chain_state::{Arrival, Phase, Sequence};
use crate::strict::chains::{Epoch, Id};
use crate::strict::compare::{Label, Position};

/// A read on its way. One is enough: reads change no node, so they affect each other only by what they have shown.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct Read {
    pub to: Id,
    epoch: Epoch,
    validated: u8,
    /// How many writes had been shown when it began.
    pub shown: usize,
}

impl Read {
    pub fn begin(state: &State, to: Id) -> Self {
        Self { to, epoch: 0, validated: 0, shown: state.shown.len() }
    }
}

/// What a node does with a read.
#[derive(Debug, PartialEq)]
pub enum Routed {
    /// It holds or refuses it.
    Hold,
    Forward(Read),
    Answer,
}

impl ChainModel {
    pub(super) fn request_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (id, node) in state.all_nodes() {
            if node.chain_state.is_head() {
                let last = self.bounds.writes.min(state.requests + 1);
                actions.extend((1..=last).map(|request| Action::Order(id, request)));
            }
            if self.bounds.has_reads && state.read.is_none() && node.chain_state.place().is_some() {
                actions.push(Action::BeginRead(id));
            }
        }
        actions.extend(state.read.map(|_| Action::ForwardRead));
    }

    /// `Strict::order`.
    pub(super) fn order(&self, state: &State, id: Id, request: Request) -> Option<State> {
        let node = state.node(id);
        let is_unchecked =
            self.has(Mutation::FrozenHeadOrders) && matches!(node.chain_state.phase(), Phase::Frozen(_));
        if !node.chain_state.may_order() && !is_unchecked {
            return None;
        }
        // The limit on the length only keeps a mutation finite.
        let repeats = self.has(Mutation::RetryIsExecuted) && node.data.len() < 2;
        if node.completions >> request & 1 == 0 || repeats {
            let ordered_in = if self.compares() { node.chain_state.epoch() } else { 0 };
            return Some(State {
                requests: state.requests.max(request),
                ..state.apply(id, request, ordered_in)
            });
        }
        if node.chain_state.unconfirmed().contains(&request)
            && !self.has(Mutation::RetryIsAnsweredBeforeCommit)
        {
            return None;
        }
        let mut next = state.clone();
        next.acknowledge(&node.data, request);
        Some(next)
    }

    /// `Strict::on_write`.
    pub(super) fn on_write(
        &self,
        state: &State,
        id: Id,
        (epoch, sequence): (Epoch, Sequence),
        request: Request,
        ordered_in: Epoch,
    ) -> Option<State> {
        let node = state.node(id);
        let epoch = if self.has(Mutation::WriteIgnoresEpoch) { node.chain_state.epoch() } else { epoch };
        match node.chain_state.arrival(epoch, sequence) {
            Arrival::Foreign => None,
            Arrival::Duplicate => {
                let mut next = state.clone();
                next.send_confirmations(node);
                Some(next)
            }
            Arrival::Early if !self.has(Mutation::WriteAppliesOutOfOrder) => None,
            Arrival::Next | Arrival::Early => Some(state.apply(id, request, ordered_in)),
        }
    }

    /// `Strict::on_confirm`.
    pub(super) fn on_confirm(
        &self,
        state: &State,
        id: Id,
        epoch: Epoch,
        sequence: Sequence,
    ) -> Option<State> {
        let mut node = state.node(id).clone();
        let epoch =
            if self.has(Mutation::ConfirmationIgnoresEpoch) { node.chain_state.epoch() } else { epoch };
        let count = node.chain_state.confirm(epoch, sequence).count();
        (0 < count).then(|| state.with(id, node))
    }

    pub(super) fn read(&self, state: &State, read: Read) -> Option<State> {
        let node = state.node(read.to);
        match self.route(node, read) {
            Routed::Hold => None,
            Routed::Forward(read) => Some(State { read: Some(read), ..state.clone() }),
            Routed::Answer => {
                let mut next = State { read: None, ..state.clone() };
                next.has_anomaly |= node.data.len() < read.shown;
                next.show(&node.data);
                Some(next)
            }
        }
    }

    /// `Strict::read`.
    pub(super) fn route(&self, Node { chain_state, .. }: &Node, read: Read) -> Routed {
        if chain_state.epoch() < read.epoch || chain_state.members().is_empty() {
            return Routed::Hold;
        }
        let is_same =
            read.epoch == chain_state.epoch() || self.has(Mutation::ReadKeepsValidationsOfEarlierEpoch);
        let mut validated = if is_same { read.validated } else { 0 };
        if let Some(place) = chain_state.place() {
            if !chain_state.validates(chain_state.epoch()) && !self.has(Mutation::SealedHeadValidates) {
                return Routed::Hold;
            }
            validated |= if self.has(Mutation::ReadSkipsMembers) { u8::MAX } else { 1 << place };
        }
        let unvisited = (0..).zip(chain_state.members()).find(|(place, _)| validated >> place & 1 == 0);
        let may_answer = chain_state.is_drained() || self.has(Mutation::UndrainedMemberAnswers);
        let tail = chain_state.members().last().filter(|_| !may_answer || chain_state.place().is_none());
        match unvisited.map(|(_, next)| next).or(tail) {
            Some(&to) if to == read.to => Routed::Hold,
            Some(&to) => Routed::Forward(Read { to, epoch: chain_state.epoch(), validated, ..read }),
            None => Routed::Answer,
        }
    }
}

impl State {
    /// `Strict::apply` and `pass_on`. Without labels, `ordered_in` is 0.
    fn apply(&self, id: Id, request: Request, ordered_in: Epoch) -> Self {
        let mut node = self.node(id).clone();
        node.data.push(request);
        node.completions |= 1 << request;
        let sequence = node.chain_state.push(|| request);
        if ordered_in != 0 {
            node.ordered_in[usize::from(request)] = ordered_in;
            node.label_before_write = Some(node.label);
            node.label = Label::exact(Position { epoch: ordered_in, sequence });
        }
        let mut next = self.with(id, node.clone());
        if node.chain_state.successor().is_some() {
            next.send_unconfirmed(&node);
        } else {
            next.show(&node.data);
            next.send_confirmations(&node);
        }
        next
    }

    /// `Strict::resend`.
    pub(super) fn send_unconfirmed(&mut self, Node { chain_state, ordered_in, .. }: &Node) {
        let Some(to) = chain_state.successor() else { return };
        for (sequence, &request) in (chain_state.confirmed() + 1..).zip(chain_state.unconfirmed()) {
            let ordered_in = ordered_in[usize::from(request)];
            self.network.send(Message::Write {
                to,
                epoch: chain_state.epoch(),
                sequence,
                request,
                ordered_in,
            });
        }
    }

    fn send_confirmations(&mut self, Node { chain_state, .. }: &Node) {
        for &to in chain_state.upstream() {
            self.network.send(Message::Confirm {
                to,
                epoch: chain_state.epoch(),
                sequence: chain_state.confirmed(),
            });
        }
    }

    /// Checks the reply of a node with this data to a write.
    pub(super) fn acknowledge(&mut self, data: &History, request: Request) {
        match data.iter().rposition(|applied| *applied == request) {
            Some(index) => self.show(&data[..=index]),
            None => self.has_anomaly = true,
        }
    }

    /// Checks a reply. It arrives at once, which constrains later reads the most.
    pub(super) fn show(&mut self, history: &[Request]) {
        if history.starts_with(&self.shown) {
            self.shown = History::from_slice(history);
        } else {
            self.has_anomaly |= !self.shown.starts_with(history);
        }
    }
}
