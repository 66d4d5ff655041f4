//! Runs [Paxos](crate::cluster::paxos) for the configuration, as a voter and as a proposer.
//!
//! Invariant: a voter accepts a change only after the leases of the members that it deactivates have ended, and its vote
//! leaves only after an fsync.

use super::message::{Body, Doubts, Wish};
use super::value::{Configuration, Id};
use super::{RESEND_AFTER, Step};
use crate::cluster::paxos::{Ask, Ballot, Proposer, Step as Progress, Vote};
use std::collections::VecDeque;
use violet_base::ids::MemberId;
use violet_base::metrics::Metric;
use violet_base::sorted::{VecMap, VecSet};
use violet_base::time::{Duration, Instant};

/// How often the votes check whether their fsync has ended.
const FSYNC_POLL_EVERY: Duration = Duration::from_millis(1);
/// A proposer that was outbid waits for a random part of this, so that another one can finish.
const BACKOFF_MAX_MS: u64 = 250;

/// This node's part in the next decision.
#[derive(Debug, Default)]
pub(super) struct Voting {
    /// When this voter first accepted a change, or started with one.
    pub(super) accepted_at: Option<Instant>,
    /// The votes that wait for the fsync of a log offset, each with its receiver.
    unsynced: VecDeque<(u64, Id, Vote<Configuration>)>,
    /// The last request that waits for the end of some leases: when it is due, its sender, and the members.
    postponed: Option<(Instant, Id, Ask<Configuration>, VecSet<Id>)>,
    /// The last wish of each member, and its arrival.
    pub(super) wishes: VecMap<Id, (Instant, Wish)>,
    /// When a member first accused another, and when the first source was reported.
    pub(super) accused_at: Option<Instant>,
    pub(super) sourced_at: Option<Instant>,
    /// What the founders have reported.
    pub(super) doubts: Doubts,
    proposal: Option<Proposal>,
    round: u64,
    retry_at: Instant,
}

/// A change that this node wants decided, and who decides it.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) next: Configuration,
    pub(super) voters: VecSet<Id>,
    pub(super) quorum: usize,
    pub(super) tie_breaker: Option<Id>,
}

#[derive(Debug)]
struct Proposal {
    proposer: Proposer<Configuration>,
    voters: VecSet<Id>,
    deactivated: VecSet<Id>,
    sent_at: Instant,
}

impl Step<'_, '_> {
    /// The active members that a change deactivates.
    fn deactivated_by(&self, next: &Configuration) -> VecSet<Id> {
        let active = self.state.value.iter().flat_map(|value| &value.active);
        active.filter(|(id, it)| next.active.get(id) != Some(it)).map(|(id, _)| *id).collect()
    }

    pub(super) fn on_ask(&mut self, from: Id, ask: &Ask<Configuration>, deactivated: VecSet<Id>) {
        let (now, is_read_only) = (self.turn.now, self.node.replica.journal.is_read_only());
        let deactivated =
            if let Ask::Accept(_, next) = ask { self.deactivated_by(next) } else { deactivated };
        let may_vote = match self.state.value.clone() {
            None => self.may_vote_on_founding(),
            Some(value) => {
                let mut due = now;
                for (&id, activation) in value.active.iter().filter(|(id, _)| deactivated.contains(id)) {
                    let until = self.state.grants.revoke(now, &value, id);
                    // A forgotten member may still run, but the process of an earlier life does not.
                    if !self.has_other_life(id, activation.life)
                        && !inject!(self.node.replica, voters_ignore_leases)
                    {
                        due = due.max(until);
                    }
                }
                if matches!(ask, Ask::Prepare(_)) {
                    // The second phase then arrives as the leases end.
                    due = due - self.turn.round_trip(MemberId(from));
                }
                self.state.voting.postponed = (now < due).then(|| (due, from, ask.clone(), deactivated));
                due <= now && self.is_voter(&value) && !is_read_only
            }
        };
        if !may_vote {
            return;
        }
        let before = self.state.acceptor.clone();
        let vote = self.state.acceptor.on_ask(ask);
        if self.state.acceptor.has_accepted() {
            self.state.voting.accepted_at.get_or_insert(now);
        }
        if before != self.state.acceptor {
            self.store();
            let log = self.node.replica.journal.local_log().filter(|_| !is_read_only);
            self.state.votes_synced_at = log.map_or(0, |log| log.request_sync());
        }
        let unsynced = &mut self.state.voting.unsynced;
        unsynced.retain(|(_, to, _)| *to != from);
        unsynced.push_back((self.state.votes_synced_at, from, vote));
    }

    /// Votes on a postponed request if that is due, and sends the votes that are fsynced.
    pub(super) fn release_votes(&mut self) {
        let now = self.turn.now;
        if let Some((_, from, ask, deactivated)) = self.state.voting.postponed.take_if(|it| it.0 <= now) {
            self.on_ask(from, &ask, deactivated);
        }
        self.state.voting.postponed.iter().for_each(|it| self.node.due.wake_at(it.0));
        let durable = self.node.replica.journal.local_log().map_or(u64::MAX, |log| log.durable_offset());
        while let Some((_, to, vote)) = self.state.voting.unsynced.pop_front_if(|it| it.0 <= durable) {
            let doubts = if self.state.value.is_none() { self.doubts() } else { Doubts::new() };
            self.send(to, Body::Vote(vote, doubts));
        }
        if !self.state.voting.unsynced.is_empty() {
            self.turn.outbox.request_commit();
            // A disk that hangs is polled less and less.
            let waited = self.turn.now.since(*self.state.syncing_since.get_or_insert(self.turn.now));
            self.node.due.wake_at(self.turn.now + FSYNC_POLL_EVERY.max(waited / 4));
        } else {
            self.state.syncing_since = None;
        }
    }

    /// What the fresh wishes ask for.
    fn plan(&mut self) -> Option<Plan> {
        let (now, valid_for) = (self.turn.now, self.turn.suspect_after.max(4 * RESEND_AFTER));
        let round_trip = |id: Id| self.turn.round_trip(MemberId(id));
        self.state.voting.wishes.retain(|id, (at, _)| now.since(*at) < valid_for + round_trip(*id));
        match self.state.value.clone() {
            _ if self.state.voting.wishes.is_empty() => {
                (self.state.voting.accused_at, self.state.voting.sourced_at) = (None, None);
                None
            }
            Some(value) => self.plan_change(&value),
            None => self.plan_founding(),
        }
    }

    /// Begins, repeats or drops this node's proposal.
    pub(super) fn propose(&mut self) {
        let (now, plan) = (self.turn.now, self.plan());
        let deactivated = plan.as_ref().map(|plan| self.deactivated_by(&plan.next)).unwrap_or_default();
        let voting = &mut self.state.voting;
        voting.proposal.take_if(|it| match &plan {
            Some(plan) => {
                plan.voters != it.voters || (!it.proposer.is_accepting() && deactivated != it.deactivated)
            }
            // The voters that have accepted it ask for a decision themselves.
            None => !it.proposer.is_accepting() || 20 * RESEND_AFTER < now.since(it.sent_at),
        });
        match (&mut voting.proposal, plan) {
            (Some(proposal), Some(plan)) => proposal.proposer.amend(plan.next),
            (None, Some(Plan { next, voters, quorum, tie_breaker })) if voting.retry_at <= now => {
                voting.round += 1;
                let ballot = Ballot { round: voting.round, proposer: self.node.seed };
                let proposer =
                    Proposer::new(ballot, voters.clone(), quorum, next).with_tie_breaker(tie_breaker);
                voting.proposal = Some(Proposal { proposer, voters, deactivated, sent_at: Instant::ZERO });
            }
            (_, None) | (None, _) => return,
        }
        let Some(proposal) = &self.state.voting.proposal else { return };
        let farthest = proposal.proposer.missing().map(|id| self.response_time(id)).max();
        if RESEND_AFTER + farthest.unwrap_or_default() <= now.since(proposal.sent_at) {
            self.send_ask();
        }
    }

    fn send_ask(&mut self) {
        let Some(proposal) = &mut self.state.voting.proposal else { return };
        proposal.sent_at = self.turn.now;
        let (ask, deactivated) = (proposal.proposer.ask(), proposal.deactivated.clone());
        // A voter that has promised must go on withholding the leases.
        let asks_all = !proposal.proposer.is_accepting() && !deactivated.is_empty();
        let to = if asks_all { proposal.voters.clone() } else { proposal.proposer.missing().collect() };
        to.into_iter().for_each(|voter| self.send(voter, Body::Ask(ask.clone(), deactivated.clone())));
    }

    pub(super) fn on_vote(&mut self, from: Id, vote: Vote<Configuration>, doubts: &Doubts) {
        doubts.iter().for_each(|(id, it)| self.state.voting.doubts.entry(*id).or_default().add_all(it));
        // The founding needs this voter's life and doubts.
        self.propose();
        let voting = &mut self.state.voting;
        let Some(proposal) = &mut voting.proposal else { return };
        match proposal.proposer.on_vote(from, vote) {
            Progress::Wait => {}
            Progress::Ask => self.send_ask(),
            Progress::Outbid(ballot) => {
                (voting.proposal, voting.round) = (None, voting.round.max(ballot.round));
                let backoff = Duration::from_millis(self.random() % BACKOFF_MAX_MS);
                self.state.voting.retry_at = self.turn.now + backoff + 2 * self.response_time(from);
            }
            Progress::Decided(next) => {
                self.turn.outbox.count(Metric::Reconfigurations);
                self.adopt(next.clone());
                for id in self.other_members().filter(|id| self.reaches(*id)).collect::<Vec<_>>() {
                    self.send(id, Body::Configuration(next.clone()));
                }
            }
        }
    }
}
