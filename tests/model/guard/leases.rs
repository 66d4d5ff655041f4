//! The configuration and its leases: the server's [`Acceptor`] and [`Proposer`] under the rules for voters.
//!
//! Members do not affect each other's leases, so the model follows one, the *holder*. Time is the order in which its
//! requests expire: the lease length never changes, so a wait that begins after a request ends after that request has
//! expired.
//!
//! A request or an ask may arrive late, repeatedly or never. That includes a voter that withholds its grants because a
//! deactivation is proposed. Replies arrive at once, which is the earliest that a lease can begin or a change be decided;
//! [`crate::register`] delays votes too. Nothing is decided once a quorum of the voters has lost its state.
//! The server then lets all other voters decide, which may contradict a decision that only the lost ones knew.

use super::members::{Id, MEMBERS_MAX, Members};
use crate::cluster::paxos::{Acceptor, Ask, Ballot, Proposer, Step};
use stateright::{Model, Property};

/// The limits of one search.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub nodes: usize,
    /// Each of these is the holder in turn.
    pub holders: &'static [Id],
    /// The voters of epoch 0, in which the holder is active.
    pub voters: &'static [Id],
    /// For each later epoch, the competing proposals. Each has one attempt, with rising ballots.
    pub proposals: &'static [&'static [Proposal]],
    /// The holder's requests for a lease.
    pub requests: u8,
    pub may_return: bool,
    pub restarts: u8,
    pub new_lives: u8,
}

/// What becomes of the holder, and the next voters.
#[derive(Clone, Copy, Debug)]
pub enum Proposal {
    Active(&'static [Id]),
    Inactive(&'static [Id]),
}

/// A rule that the model breaks on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    VoterDoesNotWait,
    VoterGrantsAfterAccepting,
    StartIsNoGrant,
    NewVotersDoNotWait,
    NewEpochEndsWait,
    SkippedEpochIsNoGrant,
    NewerGrantCounts,
    AnyHalfGrants,
    TieBreaksAmongThree,
    AcceptorIsNotFsynced,
    NewLifeVotes,
    GrantKeepsReturn,
    ReturnOfOlderProcessCounts,
    ReturnOfOlderEpochCounts,
}

/// One search.
#[derive(Clone)]
pub struct LeasesModel {
    pub bounds: Bounds,
    /// States that it must reach.
    pub goals: &'static [Goal],
    pub mutation: Option<Mutation>,
}

/// A "sometimes" property.
pub type Goal = (&'static str, fn(&LeasesModel, &State) -> bool);

type Epoch = u8;
/// Counts the holder's restarts.
type Process = u8;
/// The number of a request, from 1.
type Request = u8;

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct State {
    nodes: [Node; MEMBERS_MAX],
    holder: Holder,
    /// The attempts in progress with their epochs. They outlive their proposers, as their messages do.
    attempts: Vec<(Epoch, Proposer<Configuration>)>,
    /// The first value that any attempt has decided for each epoch.
    decided: Vec<Configuration>,
    has_conflict: bool,
    /// The last request that has expired.
    expired: Request,
    restarts_left: u8,
    new_lives_left: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Configuration {
    voters: Members,
    lives: [u8; MEMBERS_MAX],
    /// The epoch that activated the holder, if it is active.
    activation: Option<Epoch>,
}

#[derive(Clone, Debug, Default, PartialEq, Hash)]
struct Node {
    life: u8,
    epoch: Epoch,
    acceptor: Acceptor<Configuration>,
    /// The epoch and the acceptor of its last vote.
    fsynced: (Epoch, Acceptor<Configuration>),
    /// It accepts the holder's deactivation only after this request has expired.
    waits_for: Option<Request>,
    /// The last return that was sent to this process. It may arrive at any time.
    sent_return: Option<(Epoch, Process)>,
    /// The holder's newest process that it has heard.
    heard: Process,
    /// The process that has returned its lease in this epoch.
    returned_by: Option<Process>,
}

#[derive(Clone, Debug, Default, PartialEq, Hash)]
struct Holder {
    id: Id,
    process: Process,
    /// Its last request.
    requested: Request,
    /// The requests up to this one are those of earlier processes.
    forgotten: Request,
    /// Each voter's last grant, with that voter's epoch.
    grants: [Option<(Request, Epoch)>; MEMBERS_MAX],
    /// This process never holds a lease for this activation again.
    returned: Option<Epoch>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Request,
    Grant {
        voter: Id,
        request: Request,
    },
    /// The oldest request expires, and with it the waits for it.
    Expire,
    /// The holder returns its lease, or repeats that, and tells all nodes.
    Return,
    HearReturn(Id),
    /// A voter answers the current ask of an attempt.
    Vote {
        voter: Id,
        attempt: usize,
    },
    /// A node learns a decided value. It may skip epochs.
    Learn(Id, Epoch),
    /// A node restarts from its last vote.
    Restart(Id),
    NewLife(Id),
}

impl Model for LeasesModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let voters = Members::of(self.bounds.voters);
        let first = |id: &Id| {
            let mut state = State {
                nodes: Default::default(),
                holder: Holder { id: *id, ..Holder::default() },
                attempts: Vec::new(),
                decided: vec![Configuration { voters, lives: [0; MEMBERS_MAX], activation: Some(0) }],
                has_conflict: false,
                expired: 0,
                restarts_left: self.bounds.restarts,
                new_lives_left: self.bounds.new_lives,
            };
            self.propose(&mut state);
            state
        };
        self.bounds.holders.iter().map(first).collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let holder = &state.holder;
        if state.activation().is_some() {
            actions.extend((holder.requested < self.bounds.requests).then_some(Action::Request));
        }
        let may_return = self.bounds.may_return && state.known(holder.id).activation.is_some();
        actions.extend(may_return.then_some(Action::Return));
        actions.extend((state.expired < holder.requested).then_some(Action::Expire));
        // Nothing follows the last value, so no node needs to learn it.
        let epochs = state.decided.len().min(self.bounds.proposals.len()) as Epoch;
        for (id, node) in state.nodes[..self.bounds.nodes].iter().enumerate() {
            if self.is_voter(state, id) {
                let requests = state.expired.max(holder.forgotten) + 1..=holder.requested;
                actions.extend(requests.map(|request| Action::Grant { voter: id, request }));
                actions.extend(node.sent_return.map(|_| Action::HearReturn(id)));
                let attempts = state.attempts.iter().enumerate().filter(|(_, it)| it.0 == node.epoch);
                actions.extend(attempts.map(|(attempt, _)| Action::Vote { voter: id, attempt }));
            }
            actions.extend((node.epoch + 1..epochs).map(|epoch| Action::Learn(id, epoch)));
            actions.extend((0 < state.restarts_left).then_some(Action::Restart(id)));
            actions.extend((0 < state.new_lives_left).then_some(Action::NewLife(id)));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Request => next.holder.requested += 1,
            Action::Grant { voter, request } => self.grant(&mut next, voter, request)?,
            Action::Expire => next.expired += 1,
            Action::Return => {
                next.holder.returned = state.known(state.holder.id).activation;
                let sent = Some((state.holder_epoch(), state.holder.process));
                next.nodes[..self.bounds.nodes].iter_mut().for_each(|node| node.sent_return = sent);
            }
            Action::HearReturn(id) => self.hear_return(&mut next.nodes[id])?,
            Action::Vote { voter, attempt } => self.vote(&mut next, voter, attempt)?,
            Action::Learn(id, epoch) => self.learn(&mut next, id, epoch),
            Action::Restart(id) => {
                next.restarts_left -= 1;
                self.restart(&mut next, id);
            }
            Action::NewLife(id) => {
                next.new_lives_left -= 1;
                next.nodes[id] = Node { life: state.nodes[id].life + 1, ..Node::default() };
                self.restart(&mut next, id);
            }
        }
        next.forget_expired();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let goals = self.goals.iter().map(|(name, is_reached)| Property::sometimes(name, *is_reached));
        let invariants = [
            Property::always("one configuration per epoch", |_, state: &State| !state.has_conflict),
            Property::always("a deactivated member has no lease", |model: &Self, state| {
                let later = &state.decided[usize::from(state.holder_epoch())..];
                !model.holds_lease(state) || later.iter().all(|it| it.activation == state.activation())
            }),
        ];
        goals.chain(invariants).collect()
    }
}

impl LeasesModel {
    fn has(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    fn is_voter(&self, state: &State, id: Id) -> bool {
        let Configuration { voters, lives, .. } = state.known(id);
        voters.contains(id) && (lives[id] == state.nodes[id].life || self.has(Mutation::NewLifeVotes))
    }

    fn holds_lease(&self, state: &State) -> bool {
        let counts = |epoch| epoch <= state.holder_epoch() || self.has(Mutation::NewerGrantCounts);
        let voters = state.known(state.holder.id).voters;
        let granting =
            Members::matching(|id| state.holder.grants[id].is_some_and(|(_, epoch)| counts(epoch)))
                .intersection(voters);
        let breaks_tie = granting.iter().next() == voters.iter().next() || self.has(Mutation::AnyHalfGrants);
        state.activation().is_some() && voters.len() < 2 * granting.len() + usize::from(breaks_tie)
    }

    fn grant(&self, state: &mut State, voter: Id, request: Request) -> Option<()> {
        state.known(voter).activation?;
        let node = &mut state.nodes[voter];
        if node.acceptor.has_accepted() && !self.has(Mutation::VoterGrantsAfterAccepting) {
            return None;
        }
        if node.returned_by == Some(state.holder.process) {
            return None;
        }
        node.returned_by = node.returned_by.filter(|_| self.has(Mutation::GrantKeepsReturn));
        (node.heard, node.waits_for) = (state.holder.process, node.waits_for.max(Some(request)));
        state.holder.grants[voter] = Some((request, node.epoch));
        Some(())
    }

    fn hear_return(&self, node: &mut Node) -> Option<()> {
        let (epoch, process) = node.sent_return?;
        let is_newest = node.heard <= process || self.has(Mutation::ReturnOfOlderProcessCounts);
        let is_in_epoch = epoch == node.epoch || self.has(Mutation::ReturnOfOlderEpochCounts);
        (is_newest && is_in_epoch).then(|| (node.heard, node.returned_by) = (process, Some(process)))
    }

    /// Begins the attempts that follow the last decided value.
    fn propose(&self, state: &mut State) {
        let (epoch, last) = (state.decided.len() - 1, state.decided[state.decided.len() - 1]);
        let lives = state.nodes.each_ref().map(|node| node.life);
        let has_same_life = lives[state.holder.id] == last.lives[state.holder.id];
        let ids = || last.voters.iter().map(|id| id as u64);
        let can_tie = last.voters.len().is_multiple_of(2) || self.has(Mutation::TieBreaksAmongThree);
        for (round, proposal) in (1..).zip(self.bounds.proposals.get(epoch).copied().unwrap_or_default()) {
            let (voters, activation) = match proposal {
                Proposal::Active(ids) => {
                    (ids, last.activation.filter(|_| has_same_life).or(Some(epoch as Epoch + 1)))
                }
                Proposal::Inactive(ids) => (ids, None),
            };
            let change = Configuration { voters: Members::of(voters), lives, activation };
            let (ballot, quorum) = (Ballot { round, proposer: 0 }, last.voters.len() / 2 + 1);
            let proposer = Proposer::new(ballot, ids().collect(), quorum, change);
            state
                .attempts
                .push((epoch as Epoch, proposer.with_tie_breaker(ids().next().filter(|_| can_tie))));
        }
    }

    fn vote(&self, state: &mut State, voter: Id, attempt: usize) -> Option<()> {
        let ask = state.attempts[attempt].1.ask();
        if matches!(&ask, Ask::Accept(_, change) if self.must_wait(state, voter, change)) {
            return None;
        }
        let node = &mut state.nodes[voter];
        let (epoch, vote) = (node.epoch, node.acceptor.on_ask(&ask));
        let acceptor = Some(node.acceptor.clone()).filter(|_| !self.has(Mutation::AcceptorIsNotFsynced));
        node.fsynced = (epoch, acceptor.unwrap_or_default());
        match state.attempts[attempt].1.on_vote(voter as u64, vote) {
            Step::Wait | Step::Ask => {}
            // A lost refusal leaves the attempt more to do.
            Step::Outbid(_) => return None,
            Step::Decided(change) => {
                state.attempts.remove(attempt);
                if let Some(earlier) = state.decided.get(usize::from(epoch) + 1) {
                    state.has_conflict |= *earlier != change;
                } else {
                    state.decided.push(change);
                    self.propose(state);
                }
            }
        }
        Some(())
    }

    /// Whether a change deactivates the holder while it may have a lease.
    fn must_wait(&self, state: &State, voter: Id, change: &Configuration) -> bool {
        let (node, known, holder) = (&state.nodes[voter], state.known(voter), state.holder.id);
        let has_ended = node.returned_by.is_some() || known.lives[holder] != state.nodes[holder].life;
        let is_waiting = node.waits_for.is_some() && !self.has(Mutation::VoterDoesNotWait);
        known.activation.is_some() && change.activation != known.activation && is_waiting && !has_ended
    }

    fn learn(&self, state: &mut State, id: Id, epoch: Epoch) {
        let (before, after) = (state.known(id), state.decided[usize::from(epoch)]);
        let has_same_voters = before.voters == after.voters
            && after.voters.iter().all(|voter| before.lives[voter] == after.lives[voter]);
        let node = &mut state.nodes[id];
        let is_next = epoch == node.epoch + 1 || self.has(Mutation::SkippedEpochIsNoGrant);
        if !(is_next && (has_same_voters || self.has(Mutation::NewVotersDoNotWait))) {
            node.waits_for = Some(state.holder.requested);
        } else if self.has(Mutation::NewEpochEndsWait) {
            node.waits_for = None;
        }
        (node.epoch, node.acceptor, node.returned_by) = (epoch, Acceptor::default(), None);
    }

    fn restart(&self, state: &mut State, id: Id) {
        let (node, holder) = (&mut state.nodes[id], &mut state.holder);
        (node.epoch, node.acceptor) = node.fsynced.clone();
        node.waits_for = Some(holder.requested).filter(|_| !self.has(Mutation::StartIsNoGrant));
        (node.sent_return, node.heard, node.returned_by) = Default::default();
        if id == holder.id {
            (holder.forgotten, holder.grants) = (holder.requested, Default::default());
            // Only returns tell processes apart.
            (holder.process, holder.returned) = (holder.process + u8::from(self.bounds.may_return), None);
        }
    }
}

impl State {
    /// The configuration that a node knows.
    fn known(&self, id: Id) -> Configuration {
        self.decided[usize::from(self.nodes[id].epoch)]
    }

    fn holder_epoch(&self) -> Epoch {
        self.nodes[self.holder.id].epoch
    }

    /// The activation for which the holder may have a lease, as far as it knows.
    fn activation(&self) -> Option<Epoch> {
        let (id, known) = (self.holder.id, self.known(self.holder.id));
        known
            .activation
            .filter(|it| known.lives[id] == self.nodes[id].life && self.holder.returned != Some(*it))
    }

    /// Ends the grants and waits that have expired, and drops what only tells states apart.
    fn forget_expired(&mut self) {
        for (node, grant) in self.nodes.iter_mut().zip(&mut self.holder.grants) {
            node.waits_for = node.waits_for.filter(|request| self.expired < *request);
            *grant = grant.filter(|(request, _)| self.expired < *request);
            if self.restarts_left == 0 {
                node.fsynced = Default::default();
            }
        }
    }

    fn is_deactivated(&self) -> bool {
        self.decided.last().is_some_and(|last| last.activation.is_none())
    }
}

pub const DEACTIVATED: Goal = ("every epoch is decided after a lease has expired", |model, state| {
    model.bounds.proposals.len() < state.decided.len() && state.is_deactivated() && 0 < state.expired
});

pub const HALF_GRANTS: Goal = ("half of the voters grant a lease", |model, state| {
    let grants = state.holder.grants.iter().flatten().count();
    model.holds_lease(state) && 2 * grants == state.known(state.holder.id).voters.len()
});

pub const LEASE_OUTLIVES_EPOCH: Goal = ("a lease outlives its epoch", |model, state| {
    model.holds_lease(state) && state.holder.grants.iter().flatten().all(|it| it.1 < state.holder_epoch())
});

pub const RETURN_ENDS_WAIT: Goal = ("a return spares the voters their wait", |_, state| {
    state.is_deactivated() && state.holder.grants.iter().flatten().count() == state.decided[0].voters.len()
});

pub const REACTIVATED: Goal = ("a reactivated member holds a lease", |model, state| {
    model.holds_lease(state) && state.activation() != Some(0)
});

pub const NEW_LIFE_VOTES: Goal = ("a new life is made a voter and votes", |_, state| {
    state.nodes.iter().any(|node| 0 < node.life && node.acceptor.has_accepted())
});
