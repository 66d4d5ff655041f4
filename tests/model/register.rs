//! The layout register: [`Acceptor`], [`Proposer`] and [`Chains::after`] under the glue of the server's `register.rs` and
//! `stored.rs`. At most one value may be decided per epoch.
//!
//! Leader election and the delays before voting are left out, since safety must not depend on them: a proposer may begin an
//! attempt at any time. A vote and its fsync are one step, because a crash between them equals a lost request.

use crate::cluster::paxos::{Acceptor, Ask, Ballot, Proposer, Step, Vote};
use crate::common::{Network, Shared, first_process, founding, next_process};
use crate::sorted::VecSet;
use crate::strict::chains::{Chains, Change, Epoch, Id, Process, Update};
use stateright::{Model, Property};

/// The limits of one search.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Their IDs begin at 1.
    pub nodes: u64,
    /// The register begins with a value whose voters are nodes 1 to 3. Otherwise the proposers found it.
    pub is_founded: bool,
    /// Each proposer with the voters or founders that it wants.
    pub proposers: &'static [(Id, &'static [Id])],
    /// Values that may be decided.
    pub epochs: u64,
    /// Ballots, over all proposers and epochs.
    pub attempts: u8,
    pub restarts: u8,
    pub lost_directories: u8,
}

/// A rule that the glue breaks on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    QuorumOfOne,
    VoteIsNotPersisted,
    LostDirectoryVotes,
    AskIgnoresEpoch,
    AcceptedChangeIsNotAdopted,
    CopyOfSameEpochResetsAcceptor,
    ProposersShareBallots,
    FoundingLacksOneFounder,
}

/// One search.
#[derive(Clone)]
pub struct RegisterModel {
    pub bounds: Bounds,
    /// States that it must reach.
    pub goals: &'static [Goal],
    pub mutation: Option<Mutation>,
}

/// A "sometimes" property.
pub type Goal = (&'static str, fn(&RegisterModel, &State) -> bool);

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct State {
    nodes: Vec<Shared<Node>>,
    network: Network<Message>,
    /// The first value that any proposer has decided for each epoch, from epoch 1.
    decided: Vec<Shared<Chains>>,
    has_conflict: bool,
    attempts_left: u8,
    restarts_left: u8,
    lost_directories_left: u8,
}

#[derive(Clone, Debug, PartialEq, Hash)]
struct Node {
    process: Process,
    chains: Option<Shared<Chains>>,
    acceptor: Acceptor<Change>,
    /// The last fsynced `chains` and `acceptor`.
    stored: (Option<Shared<Chains>>, Acceptor<Change>),
    proposer: Option<Proposer<Change>>,
    round: u64,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Message {
    from: Id,
    to: Id,
    epoch: Epoch,
    body: Body,
}

#[derive(Clone, Debug, PartialEq, Hash)]
enum Body {
    Ask(Ask<Change>),
    Vote(Vote<Change>),
}

#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "most actions are deliveries")]
pub enum Action {
    /// A proposer gives up its attempt, if it has one, and begins another.
    Begin(Id),
    Deliver(Message),
    /// A node gets a decided value, from a `Decided` message or as a copy. It may skip epochs.
    Learn(Id, Epoch),
    /// A node restarts, with or without the value that it has learnt since its last vote.
    Restart {
        id: Id,
        has_stored_value: bool,
    },
    LoseDirectory(Id),
}

impl Model for RegisterModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let ids: Vec<Id> = (1..=self.bounds.nodes).collect();
        let first =
            Chains::after(None, &founding(&ids, 1)).filter(|_| self.bounds.is_founded).map(Shared::new);
        vec![State {
            nodes: ids.iter().map(|id| Shared::new(Node::start(first_process(*id), first.clone()))).collect(),
            network: Network::new(),
            decided: first.into_iter().collect(),
            has_conflict: false,
            attempts_left: self.bounds.attempts,
            restarts_left: self.bounds.restarts,
            lost_directories_left: self.bounds.lost_directories,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.network.messages().cloned().map(Action::Deliver));
        if 0 < state.attempts_left {
            actions.extend(self.bounds.proposers.iter().map(|(id, _)| Action::Begin(*id)));
        }
        for (id, node) in (1..).zip(&state.nodes) {
            let first = node.epoch() + u64::from(!self.has(Mutation::CopyOfSameEpochResetsAcceptor));
            let last = self.last_epoch().min(state.decided.len() as u64 + 1);
            actions.extend((first.max(1)..last).map(|epoch| Action::Learn(id, epoch)));
            if 0 < state.restarts_left {
                actions.push(Action::Restart { id, has_stored_value: false });
                if node.stored.0 != node.chains {
                    actions.push(Action::Restart { id, has_stored_value: true });
                }
            }
            if 0 < state.lost_directories_left {
                actions.push(Action::LoseDirectory(id));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        Some(match action {
            Action::Begin(id) => self.begin(state, id)?,
            Action::Deliver(Message { from, to, epoch, body: Body::Ask(ask) }) => {
                self.on_ask(state, (from, to), epoch, &ask)?
            }
            Action::Deliver(Message { from, to, epoch, body: Body::Vote(vote) }) => {
                self.on_vote(state, (from, to), epoch, vote)?
            }
            Action::Learn(id, epoch) => {
                let mut node = state.node(id).clone();
                node.install(state.decided[epoch as usize - 1].clone());
                state.with(id, node)
            }
            Action::Restart { id, has_stored_value } => {
                let Node { process, chains, acceptor, stored, .. } = state.node(id).clone();
                let stored = if has_stored_value { (chains, acceptor) } else { stored };
                let node = Node::start(next_process(process, false), stored.0.clone());
                let node = Node { acceptor: stored.1.clone(), stored, ..node };
                State { restarts_left: state.restarts_left - 1, ..state.with(id, node) }
            }
            Action::LoseDirectory(id) => {
                let Process { incarnation, directory, .. } = state.node(id).process;
                let (incarnation, directory) = (incarnation + 1, directory + 10);
                let process = Process { incarnation, directory, origin: directory, ..first_process(id) };
                let next = state.with(id, Node::start(process, None));
                State { lost_directories_left: state.lost_directories_left - 1, ..next }
            }
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let goals = self.goals.iter().map(|(name, is_reached)| Property::sometimes(name, *is_reached));
        goals
            .chain([Property::always("one value per epoch", |_, state: &State| !state.has_conflict)])
            .collect()
    }
}

impl RegisterModel {
    fn has(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// Nothing follows this value, so no node needs to learn it.
    fn last_epoch(&self) -> Epoch {
        self.bounds.epochs + u64::from(self.bounds.is_founded)
    }

    /// `Strict::lead`, `found` and `begin`.
    fn begin(&self, state: &State, id: Id) -> Option<State> {
        let mut node = state.node(id).clone();
        let (_, wanted) = self.bounds.proposers.iter().find(|(proposer, _)| *proposer == id)?;
        let (voters, quorum, change): (VecSet<Id>, _, _) = match &node.chains {
            None if self.bounds.is_founded => return None,
            None => {
                let quorum = wanted.len() - usize::from(self.has(Mutation::FoundingLacksOneFounder));
                (wanted.iter().copied().collect(), quorum, founding(wanted, 1))
            }
            Some(_) if node.epoch() == self.last_epoch() => return None,
            Some(chains) => {
                let voters = wanted.iter().map(|id| (*id, state.node(*id).process.directory)).collect();
                let update = Update { voters: Some(voters), ..Update::default() };
                let quorum = if self.has(Mutation::QuorumOfOne) { 1 } else { chains.majority() };
                (chains.voters.keys().copied().collect(), quorum, Change::Update(update))
            }
        };
        node.round += 1;
        let proposer = if self.has(Mutation::ProposersShareBallots) { 0 } else { node.process.incarnation };
        node.proposer = Some(Proposer::new(Ballot { round: node.round, proposer }, voters, quorum, change));
        let mut next = State { attempts_left: state.attempts_left - 1, ..state.with(id, node) };
        next.send_asks(id);
        Some(next)
    }

    /// `Strict::on_ask`.
    fn on_ask(&self, state: &State, (from, to): (Id, Id), epoch: Epoch, ask: &Ask<Change>) -> Option<State> {
        let node = state.node(to);
        let is_voter = node.chains.as_ref().is_none_or(|chains| chains.votes(to, &node.process));
        let may_vote = is_voter || self.has(Mutation::LostDirectoryVotes);
        if !may_vote || (epoch != node.epoch() && !self.has(Mutation::AskIgnoresEpoch)) {
            return None;
        }
        let mut node = node.clone();
        let vote = match node.acceptor.on_ask(ask) {
            // A refusal changes no acceptor and can only end an attempt, so it arrives at once or never.
            vote @ Vote::Refused(_) => return self.on_vote(state, (to, from), epoch, vote),
            Vote::Promised(ballot, _) if self.has(Mutation::AcceptedChangeIsNotAdopted) => {
                Vote::Promised(ballot, None)
            }
            vote @ (Vote::Promised(..) | Vote::Accepted(_)) => vote,
        };
        if !self.has(Mutation::VoteIsNotPersisted) {
            node.stored = (node.chains.clone(), node.acceptor.clone());
        }
        let mut next = if node == *state.node(to) { state.clone() } else { state.with(to, node) };
        if next.node(from).counts(to, epoch, &vote) {
            next.network.send(Message { from: to, to: from, epoch, body: Body::Vote(vote) });
        }
        Some(next)
    }

    /// `Strict::on_vote` and `on_decided`.
    fn on_vote(
        &self,
        state: &State,
        (from, to): (Id, Id),
        epoch: Epoch,
        vote: Vote<Change>,
    ) -> Option<State> {
        let mut node =
            Some(state.node(to)).filter(|it| epoch == it.epoch() && it.proposer.is_some())?.clone();
        match node.proposer.as_mut()?.on_vote(from, vote) {
            Step::Wait => (node.proposer != state.node(to).proposer).then(|| state.with(to, node)),
            Step::Ask => {
                let mut next = state.with(to, node);
                next.send_asks(to);
                Some(next)
            }
            Step::Outbid(ballot) => {
                (node.round, node.proposer) = (node.round.max(ballot.round), None);
                Some(state.with(to, node))
            }
            Step::Decided(change) => {
                let chains = Shared::new(Chains::after(node.chains.as_deref(), &change)?);
                node.install(chains.clone());
                let mut next = state.with(to, node);
                match state.decided.get(epoch as usize) {
                    Some(earlier) => next.has_conflict |= *earlier != chains,
                    None => next.decided.push(chains),
                }
                Some(next)
            }
        }
    }
}

impl State {
    fn node(&self, id: Id) -> &Node {
        &self.nodes[id as usize - 1]
    }

    fn with(&self, id: Id, node: Node) -> Self {
        let mut next = self.clone();
        next.nodes[id as usize - 1] = Shared::new(node);
        next.forget_dead_votes(id);
        next
    }

    fn send_asks(&mut self, from: Id) {
        let node = self.nodes[from as usize - 1].clone();
        let Some(proposer) = &node.proposer else { return };
        for to in proposer.missing() {
            self.network.send(Message { from, to, epoch: node.epoch(), body: Body::Ask(proposer.ask()) });
        }
    }

    /// Drops the votes that their [`Proposer`] ignores, which only tell states apart. The requests stay, so an acceptor
    /// can repeat such a vote in a later phase or attempt.
    fn forget_dead_votes(&mut self, id: Id) {
        let node = &self.nodes[id as usize - 1];
        self.network.retain(|message| match &message.body {
            Body::Vote(vote) if message.to == id => node.counts(message.from, message.epoch, vote),
            Body::Vote(_) | Body::Ask(_) => true,
        });
    }
}

impl Node {
    fn start(process: Process, chains: Option<Shared<Chains>>) -> Self {
        let stored = (chains.clone(), Acceptor::default());
        Self { process, chains, acceptor: Acceptor::default(), stored, proposer: None, round: 0 }
    }

    fn epoch(&self) -> Epoch {
        self.chains.as_ref().map_or(0, |chains| chains.epoch)
    }

    /// Whether a vote would change the running attempt.
    fn counts(&self, from: Id, epoch: Epoch, vote: &Vote<Change>) -> bool {
        let Some(before) = self.proposer.as_ref().filter(|_| epoch == self.epoch()) else { return false };
        let mut after = before.clone();
        after.on_vote(from, vote.clone()) != Step::Wait || after != *before
    }

    /// `Strict::install`.
    fn install(&mut self, chains: Shared<Chains>) {
        (self.chains, self.acceptor, self.proposer) = (Some(chains), Acceptor::default(), None);
    }
}

pub const ALL_DECIDED: Goal =
    ("every epoch is decided", |model, state| state.decided.len() as u64 == model.last_epoch());

pub const DECIDED_TWICE: Goal = ("two proposers decide the same value", |model, state| {
    2 <= state.nodes.iter().filter(|node| node.epoch() == model.last_epoch()).count()
});

pub const NEW_VOTER_VOTES: Goal =
    ("a new voter votes", |_, state| state.node(4).acceptor != Acceptor::default());

pub const VOTE_SURVIVES: Goal = ("a restarted voter has a vote", |_, state| {
    state.nodes.iter().any(|node| 1 < node.process.starts && node.acceptor != Acceptor::default())
});

pub const NEW_DIRECTORY_VOTES: Goal = ("a new directory is made a voter and votes", |_, state| {
    (1..).zip(&state.nodes).any(|(id, it)| it.process.directory != id && it.acceptor != Acceptor::default())
});
