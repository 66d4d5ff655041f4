//! Single-decree Paxos for one compare-and-set of a register: strict mode's layout, or the item guard's configuration.
//!
//! The voters of the value with epoch `e` decide on the one change that follows it. Because each value names the voters
//! of the next decision, any change of the voters is safe. There is no log: a node that is behind copies the whole value.
//!
//! Invariant: at most one change is decided per epoch, provided that an [`Acceptor`] is fsynced before its vote is sent.
//!
//! The protocol is CASPaxos with the voters inside the value. It is written here instead of taken from a Raft library
//! because the model checker needs state that is `Clone` and `Hash`.

use serde::{Deserialize, Serialize};
use violet_base::sorted::VecSet;

/// A member's ID.
type Id = u64;

/// Orders the attempts at one decision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// Rises with every attempt of a proposer.
    pub round: u64,
    /// The proposer's incarnation.
    pub proposer: u64,
}

/// A message to the voters.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Ask<Change> {
    /// Phase 1: accept no lower ballot.
    Prepare(Ballot),
    /// Phase 2: accept this change.
    Accept(Ballot, Change),
}

/// A voter's answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Vote<Change> {
    /// The voter promises this ballot, and reports the last change that it accepted, if any.
    Promised(Ballot, Option<(Ballot, Change)>),
    /// The voter has accepted the change of this ballot.
    Accepted(Ballot),
    /// The voter has already promised this higher ballot.
    Refused(Ballot),
}

/// A voter's state for the current epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Acceptor<Change> {
    promised: Ballot,
    accepted: Option<(Ballot, Change)>,
}

impl<Change> Default for Acceptor<Change> {
    fn default() -> Self {
        Self { promised: Ballot::default(), accepted: None }
    }
}

impl<Change: Clone> Acceptor<Change> {
    /// Whether it has accepted a change, which may be decided.
    #[must_use]
    pub fn has_accepted(&self) -> bool {
        self.accepted.is_some()
    }

    /// Handles a prepare or accept request, and returns the vote.
    pub fn on_ask(&mut self, ask: &Ask<Change>) -> Vote<Change> {
        let (Ask::Prepare(ballot) | Ask::Accept(ballot, _)) = *ask;
        if ballot < self.promised {
            return Vote::Refused(self.promised);
        }
        self.promised = ballot;
        match ask {
            Ask::Prepare(_) => Vote::Promised(ballot, self.accepted.clone()),
            Ask::Accept(_, change) => {
                self.accepted = Some((ballot, change.clone()));
                Vote::Accepted(ballot)
            }
        }
    }
}

/// One attempt to decide a change under one ballot. The decided change may be another proposer's.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposer<Change> {
    ballot: Ballot,
    voters: VecSet<Id>,
    quorum: usize,
    /// See [`Proposer::with_tie_breaker`].
    tie_breaker: Option<Id>,
    change: Change,
    /// The ballot under which a voter had accepted `change`.
    adopted: Option<Ballot>,
    is_accepting: bool,
    votes: VecSet<Id>,
}

/// The proposer's next step after a vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<Change> {
    /// Wait for more votes.
    Wait,
    /// Send the new [`Proposer::ask`].
    Ask,
    /// This change is decided.
    Decided(Change),
    /// The attempt has failed. The next one needs a round above this ballot's.
    Outbid(Ballot),
}

impl<Change: Clone> Proposer<Change> {
    /// An attempt under a ballot that was never used before.
    #[must_use]
    pub fn new(ballot: Ballot, voters: VecSet<Id>, quorum: usize, change: Change) -> Self {
        let (tie_breaker, adopted, votes) = (None, None, VecSet::new());
        Self { ballot, voters, quorum, tie_breaker, change, adopted, is_accepting: false, votes }
    }

    /// Counts one voter's vote twice, so that exactly half of an even number of voters can decide.
    #[must_use]
    pub fn with_tie_breaker(self, tie_breaker: Option<Id>) -> Self {
        Self { tie_breaker, ..self }
    }

    /// Whether the first phase is over.
    #[must_use]
    pub fn is_accepting(&self) -> bool {
        self.is_accepting
    }

    /// Replaces this proposer's own change. It has no effect once a change is adopted or the second phase has begun.
    pub fn amend(&mut self, change: Change) {
        if self.adopted.is_none() && !self.is_accepting {
            self.change = change;
        }
    }

    /// The message of the current phase.
    #[must_use]
    pub fn ask(&self) -> Ask<Change> {
        if self.is_accepting {
            Ask::Accept(self.ballot, self.change.clone())
        } else {
            Ask::Prepare(self.ballot)
        }
    }

    /// The voters that have not answered in the current phase.
    pub fn missing(&self) -> impl Iterator<Item = Id> {
        self.voters.difference(&self.votes).copied()
    }

    /// Counts a vote.
    pub fn on_vote(&mut self, from: Id, vote: Vote<Change>) -> Step<Change> {
        match vote {
            _ if !self.voters.contains(&from) => return Step::Wait,
            Vote::Refused(promised) if self.ballot < promised => return Step::Outbid(promised),
            Vote::Promised(ballot, accepted) if ballot == self.ballot && !self.is_accepting => {
                if let Some((ballot, change)) = accepted.filter(|(ballot, _)| self.adopted < Some(*ballot)) {
                    (self.adopted, self.change) = (Some(ballot), change);
                }
            }
            Vote::Accepted(ballot) if ballot == self.ballot && self.is_accepting => {}
            Vote::Refused(_) | Vote::Promised(..) | Vote::Accepted(_) => return Step::Wait,
        }
        self.votes.insert(from);
        debug_assert!(
            self.votes.iter().all(|id| self.voters.contains(id)),
            "only voters count towards a quorum"
        );
        let breaks_tie = self.tie_breaker.is_some_and(|id| self.votes.contains(&id));
        if self.votes.len() + usize::from(breaks_tie) < self.quorum {
            Step::Wait
        } else if self.is_accepting {
            Step::Decided(self.change.clone())
        } else {
            (self.is_accepting, self.votes) = (true, VecSet::new());
            Step::Ask
        }
    }
}
