//! Sends and dispatches the guard's messages, and spreads each decided configuration to all members.
//!
//! Invariant: a node adopts only a later epoch of its register, or another register together with a new life.

use super::leases::{Grants, Lease};
use super::message::{Body, Message};
use super::value::{Configuration, Id};
use super::{RESEND_AFTER, Step, speaks_configuration};
use std::sync::Arc;
use violet_base::metrics::Metric;
use violet_base::peer::notice::Notice;
use violet_base::time::{Duration, Instant};

/// How often a member that has not shown its life, or does not know the configuration, is greeted.
const GREET_EVERY: Duration = Duration::from_millis(500);
/// The longest time that a founder holds its first commands back until its copies are current.
const FOUNDING_AWAITED_FOR: Duration = Duration::from_secs(1);

impl Step<'_, '_> {
    fn version(&self) -> (u64, u64) {
        self.state.value.as_ref().map_or((0, 0), |value| (value.founded, value.epoch))
    }

    /// Sends a message. One to this node itself is handled at the end of the step.
    pub(super) fn send(&mut self, to: Id, body: Body) {
        let (founded, epoch) = self.version();
        self.send_message(to, Message { founded, epoch, life: self.state.life, body });
    }

    fn send_message(&mut self, to: Id, message: Message) {
        let understands =
            self.peer(to).and_then(|peer| peer.newest_frames()).is_some_and(speaks_configuration);
        if to == self.node.me {
            self.state.own_messages.push_back(message);
        } else if let Some(index) = self.index_of(to).filter(|_| understands) {
            let bytes = postcard::to_extend(&message, Vec::new()).expect("a vector takes any length");
            self.turn.outbox.count(Metric::ConfigurationMessages);
            self.node.link.send_notice(self.turn, index, &Notice::Configuration(bytes));
        }
    }

    /// Handles a message. Returns whether it may have changed more than a lease.
    pub(super) fn receive(&mut self, from: Id, Message { founded, epoch, life, body }: Message) -> bool {
        let generation = self.generation_of(from);
        let contact = self.state.contacts.entry(from).or_default();
        let is_news = (contact.generation, contact.life) != (generation, life);
        (contact.generation, contact.life, contact.founded, contact.epoch) =
            (generation, life, founded, epoch);
        if let Body::Discard(millis) = body {
            self.state.timed_until =
                self.state.timed_until.max(self.turn.now + Duration::from_millis(millis));
            // Without a time, the sender objects to one register, which this node may have replaced since.
            if 0 < millis || self.version().0 <= founded {
                self.discard(true);
            }
            return true;
        }
        let timed_for = self.state.is_timed.then(|| self.timed_for()).flatten();
        if timed_for.is_some() || (1..=self.state.void_until).contains(&founded) {
            self.send_discard(from, founded, timed_for.unwrap_or_default());
            return false;
        }
        if let Body::Configuration(value) = &body
            && self.prefers(value)
        {
            self.adopt(value.clone());
        }
        let own = self.version();
        let is_behind = own.0 == 0 || (own.0 == founded && own.1 < epoch);
        if own != (founded, epoch) && !is_behind {
            self.teach(from);
        } else if own != (founded, epoch) || matches!(body, Body::Hello { wants_reply: true }) {
            if !matches!(body, Body::Configuration(_)) {
                self.send(from, Body::Hello { wants_reply: false });
            }
            return is_news;
        }
        let value = self.state.value.clone().filter(|_| own.0 == founded);
        match (body, value) {
            (Body::AskLease(asked_at), Some(value)) => {
                self.on_ask_lease(&value, from, epoch, asked_at);
                return is_news;
            }
            (Body::Grant(asked_at), Some(value)) => {
                let had_lease = self.node.states.guard.holds(self.turn.now);
                if self.activation(&value).is_some_and(|it| it.since <= epoch)
                    && !self.has_other_voter(&value, from)
                {
                    self.peer(from).into_iter().for_each(|peer| peer.reachability.on_reply(self.turn.now));
                    self.state.lease.on_grant(&value, from, Instant::from_nanos(asked_at).min(self.turn.now));
                    self.publish_lease();
                }
                return is_news || !had_lease;
            }
            (Body::Survey(serial, claim, held), Some(value)) => {
                self.on_survey(&value, from, serial, &claim, &held);
                return is_news;
            }
            (Body::Report(serial, report), Some(value)) => {
                self.peer(from).into_iter().for_each(|peer| peer.reachability.on_reply(self.turn.now));
                self.on_report(&value, from, serial, report);
                return value.active.keys().all(|id| *id == self.node.me || !self.state.surveys.awaits(*id));
            }
            _ if own != (founded, epoch) => {}
            (Body::Resign, _) => self.state.grants.on_resign(from, generation),
            (Body::Wish(wish), value) => {
                self.state.founding.is_wished |= value.is_none();
                let before = self.state.voting.wishes.insert(from, (self.turn.now, wish.clone()));
                return before.is_none_or(|(_, it)| it != wish);
            }
            (Body::Ask(ask, deactivated), _) => self.on_ask(from, &ask, deactivated),
            (Body::Vote(vote, doubts), _) => self.on_vote(from, vote, &doubts),
            (Body::Hello { .. }, _) => return is_news,
            (_, _) => {}
        }
        true
    }

    fn has_other_voter(&self, value: &Configuration, id: Id) -> bool {
        value.voters.get(&id).is_none_or(|life| self.has_other_life(id, *life))
    }

    /// Tells a member to discard the register that it has named.
    fn send_discard(&mut self, to: Id, founded: u64, timed_for: Duration) {
        let body = Body::Discard(timed_for.as_millis() as u64);
        self.send_message(to, Message { founded, epoch: 0, life: self.state.life, body });
    }

    /// Sends the configuration to a member that has another, unless it is on its way.
    fn teach(&mut self, member: Id) {
        let (Some(value), now) = (self.state.value.clone(), self.turn.now) else { return };
        let again_after = 2 * RESEND_AFTER + self.response_time(member);
        let taught = &mut self.state.contacts.entry(member).or_default().taught;
        if member != self.node.me && (taught.1 != value.epoch || taught.0 + again_after <= now) {
            *taught = (now, value.epoch);
            self.send(member, Body::Configuration((*value).clone()));
        }
    }

    /// Whether a configuration replaces this node's. Of two registers, that with a quorum in reach wins, and then the newer.
    fn prefers(&self, other: &Configuration) -> bool {
        let rank = |value: &Configuration| {
            (value.is_quorum(|id| self.reaches(id) && !self.is_lost(id, value.voters[&id])), value.founded)
        };
        !self.is_extinct(other)
            && self.state.value.as_ref().is_none_or(|own| match own.founded == other.founded {
                true => own.epoch < other.epoch,
                false => rank(own) < rank(other),
            })
    }

    /// Takes a decided configuration.
    pub(super) fn adopt(&mut self, new: Configuration) {
        if self.state.value.as_ref().is_some_and(|old| old.founded != new.founded) {
            self.discard(false);
        }
        let (now, old) = (self.turn.now, self.state.value.take());
        self.forget_older_lives(old.as_deref(), &new);
        self.review_hold(true);
        let (was, is) = (old.as_ref().and_then(|old| self.activation(old)), self.activation(&new));
        let state = &mut *self.state;
        match &old {
            Some(old) if old.epoch + 1 == new.epoch && old.voters == new.voters => {
                state.grants.continue_in(&new)
            }
            Some(_) | None => state.grants = Grants::unknown_until(now),
        }
        match old.filter(|_| was == is) {
            Some(old) => {
                let has_lost = old.active.iter().any(|(id, it)| new.active.get(id) != Some(it));
                state.surveys.on_change(now, has_lost && is.is_some());
                let had_lease = Instant::ZERO < state.lease.until(&old, Instant::ZERO);
                state.copies.follow_activations(&old, &new, had_lease);
                state.lease.on_new_epoch(&old, &new);
            }
            None => {
                let is_founder = is.is_some_and(|it| it.since == 1);
                state.lease = Lease::default();
                state.copies.reset();
                state.surveys.reset(now, is_founder);
                state.published.has_caught_up = false;
                if is_founder {
                    state.published.founding_until = now + FOUNDING_AWAITED_FOR;
                } else {
                    state.published.end_service();
                }
                if is.is_some() && !is_founder {
                    self.node.requests.protocol.hand_over_leaderships();
                }
            }
        }
        (state.acceptor, state.voting, state.wishing) = Default::default();
        (state.founding.doubts, state.founding.has_timed_items) = Default::default();
        (state.value, state.adopted_at) = (Some(Arc::new(new)), now);
        (state.must_store, state.are_claims_stale, state.needs_none) = (true, true, false);
        // The answers to later messages of this step must not overtake this.
        self.review_claims();
        self.publish();
        // A handler that has left out an inactive replica must not store its write after that replica's survey.
        self.node.states.expire_turns(now);
    }

    /// Forgets the lives that a new configuration may have replaced, so that their members do not count as lost.
    fn forget_older_lives(&mut self, old: Option<&Configuration>, new: &Configuration) {
        for (id, contact) in &mut self.state.contacts {
            let (before, life) = (old.and_then(|old| old.life_of(*id)), new.life_of(*id));
            if life.is_some_and(|life| life != contact.life) && life != before {
                contact.life = 0;
            }
        }
    }

    /// Drops the configuration and the votes. If it `is_void`, no member may bring it back.
    pub(super) fn discard(&mut self, is_void: bool) {
        let life = self.new_life();
        let state = &mut *self.state;
        (state.voting, state.wishing) = Default::default();
        if state.value.is_none() && !state.acceptor.has_accepted() {
            return;
        }
        if let Some(value) = state.value.take().filter(|_| is_void) {
            state.void_until = state.void_until.max(value.founded);
            state.founding.doubts.extend(value.absent.iter().map(|(id, it)| (*id, it.partitions.clone())));
        }
        (state.life, state.must_store) = (life, true);
        (state.acceptor, state.lease) = Default::default();
        state.copies.reset();
        state.surveys.reset(self.turn.now, false);
    }

    /// Greets the members whose lives this node needs, or that may not know the configuration.
    pub(super) fn greet(&mut self, value: &Configuration) {
        let (now, is_voter) = (self.turn.now, self.is_voter(value));
        // The voters of an outdated configuration may all have been replaced.
        let is_stranded = self.state.published.is_refusing();
        for id in self.other_members() {
            let is_informed = self.life_of(id).is_some() && self.state.contacts[&id].founded == value.founded;
            let is_needed = is_stranded || (!is_informed && (is_voter || value.voters.contains_key(&id)));
            if is_needed && self.is_usable(id) {
                let every = GREET_EVERY * if is_informed { 1 + self.turn.view.size() as u32 / 8 } else { 1 };
                let greeted_at = &mut self.state.contacts.entry(id).or_default().greeted_at;
                if every <= now.since(*greeted_at) {
                    *greeted_at = now;
                    self.send(id, Body::Hello { wants_reply: true });
                }
            }
        }
    }
}
