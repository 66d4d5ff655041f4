//! Tells the [request path](crate::replica::state::guard) what it may answer.
//!
//! Invariant: a lease is published after the copies and the active members that it is valid with.

use super::{Configurator, State, Step};
use crate::replica::state::guard::{Awaited, ItemCopy, Refusal, Standing};
use violet_base::ids::MemberId;
use violet_base::peer::PartitionSet;
use violet_base::time::{Duration, Instant};

/// The partitions of an absent member that have a source are struck within this time. Commands for the others are refused.
const SOURCES_AWAITED_FOR: Duration = Duration::from_secs(2);

/// What was published last.
#[derive(Debug, Default)]
pub(super) struct Published {
    /// The current and the absent partitions, with the state of the latter.
    copies: Option<(PartitionSet, PartitionSet, ItemCopy)>,
    /// The partitions that only absent members may have.
    absent: PartitionSet,
    /// Whether those members are all back, so that commands wait for them.
    are_absent_back: bool,
    /// The absent partitions of the configuration, and since when they have been the same.
    unsourced: (PartitionSet, Instant),
    /// Until when the writes that began without a configuration may be acknowledged.
    grace_until: Instant,
    /// Until when a founder holds commands back.
    pub(super) founding_until: Instant,
    /// Whether this node has been active with all its possible copies current, in this activation.
    pub(super) has_caught_up: bool,
    has_served: bool,
    /// Whether other coordinators may have gone on without this node since it last had a lease.
    is_broken: bool,
    is_refusing: bool,
}

impl Published {
    /// Other coordinators may go on without this node from now on.
    pub(super) fn end_service(&mut self) {
        (self.is_broken, self.grace_until, self.founding_until) = (true, Instant::ZERO, Instant::ZERO);
    }

    pub(super) fn is_refusing(&self) -> bool {
        self.is_refusing
    }
}

impl Configurator {
    pub(super) fn publish_copies(&self, state: &mut State) {
        let mut current = match state.value {
            Some(_) => state.copies.current.clone(),
            None if state.needs_none => state.copies.assigned.clone(),
            None => PartitionSet::default(),
        };
        current.remove_all(if state.value.is_some() {
            &state.copies.blocked
        } else {
            &state.published.absent
        });
        let of_absent = if state.published.are_absent_back { ItemCopy::Returning } else { ItemCopy::Absent };
        let copies = Some((current, state.published.absent.clone(), of_absent));
        if let Some((current, absent, _)) =
            copies.as_ref().filter(|_| self.is_on && copies != state.published.copies)
        {
            self.states.guard.publish_copies(|partition| match current.contains(partition) {
                true => ItemCopy::Current,
                false if absent.contains(partition) => of_absent,
                false => ItemCopy::Outdated,
            });
        }
        state.published.copies = copies;
    }
}

impl Step<'_, '_> {
    fn lease_until(&self) -> Instant {
        let (state, void_until) = (&*self.state, self.node.states.guard.suspended_at());
        let Some(value) = state.value.as_ref().filter(|it| self.activation(it).is_some()) else {
            return Instant::ZERO;
        };
        let until = state.lease.until(value, void_until);
        // No decision is possible without the only voter.
        let is_sole = value.voters.len() == 1 && self.is_voter(value) && !state.acceptor.has_accepted();
        if is_sole && self.turn.now < until { Instant::FAR } else { until }
    }

    /// Why this node refuses items. After a start or a pause, the members first get time to reply.
    fn refusal(&self, has_lease: bool) -> Option<Refusal> {
        let state = &*self.state;
        if state.needs_none {
            let lost = &state.outnumbered_by;
            return (!lost.is_empty()).then(|| Refusal::Outnumbered(lost.iter().copied().collect()));
        }
        let is_due = state.published.is_refusing
            || (state.founding.listed.is_none()
                && self.node.states.condition().has_joined()
                && self.other_members().all(|id| self.generation_of(id) == 0))
            || 3 * self.node.view.base_timeout() <= self.turn.now.since(self.node.states.resumed_at());
        match &state.value {
            _ if has_lease || !is_due => None,
            Some(value) => self.lacking_voters(value).map(Refusal::NoQuorum),
            None => {
                let missing = self.lacking_founders();
                let missing = missing.filter(|it| self.wants_founding() || self.is_evident_minority(it))?;
                let is_new = state.founding.listed.is_none();
                Some(if is_new { Refusal::NoFounders(missing) } else { Refusal::NoQuorum(missing) })
            }
        }
    }

    /// The partitions that only absent members may have, and those members.
    fn review_absent(&mut self) -> Vec<MemberId> {
        let (now, mut absent) = (self.turn.now, PartitionSet::default());
        let members: Vec<_> = match &self.state.value {
            Some(value) => value.absent.iter().map(|(id, it)| (*id, it.partitions.clone())).collect(),
            None if self.state.needs_none => self.doubts().into_iter().collect(),
            None => Vec::new(),
        };
        members.iter().for_each(|(_, partitions)| absent.add_all(partitions));
        let published = &mut self.state.published;
        if published.unsourced.0 != absent {
            published.unsourced = (absent.clone(), now);
        }
        if self.state.value.is_some() && now.since(published.unsourced.1) < SOURCES_AWAITED_FOR {
            absent = absent.intersection(&published.absent);
        }
        published.absent = absent;
        let matters = |partitions: &PartitionSet| !partitions.intersection(&published.absent).is_empty();
        let members: Vec<_> = members.into_iter().filter(|(_, it)| matters(it)).map(|(id, _)| id).collect();
        self.state.published.are_absent_back = members.iter().all(|id| self.is_available(*id));
        if self.state.value.is_some() && self.state.published.are_absent_back {
            // They are about to be activated.
            self.state.published.absent = PartitionSet::default();
        }
        members.into_iter().filter(|id| !self.is_available(*id)).map(MemberId).collect()
    }

    /// Publishes only the lease, after a grant.
    pub(super) fn publish_lease(&mut self) {
        let (now, guard) = (self.turn.now, &self.node.states.guard);
        let is_serving = self.node.states.condition().has_joined() && self.state.outnumbered_by.is_empty();
        let (suspended_at, lease_until) = (guard.suspended_at(), self.lease_until());
        let published = &mut self.state.published;
        let until = match self.state.needs_none {
            _ if self.state.held_until.is_some() => Instant::ZERO,
            true if is_serving => {
                published.grace_until = now + self.node.view.base_timeout();
                Instant::FAR
            }
            true => Instant::ZERO,
            false if now < published.founding_until && !published.has_caught_up => published.grace_until,
            false => lease_until.max(published.grace_until),
        };
        if !self.node.is_on {
            return;
        }
        if now < until && std::mem::take(&mut published.is_broken) && published.has_served {
            guard.on_regained(now);
        }
        published.has_served |= now < until;
        guard.publish_lease(until, suspended_at);
    }

    pub(super) fn publish(&mut self) {
        let (now, lease_until) = (self.turn.now, self.lease_until());
        let (refusal, absent) = (self.refusal(now < lease_until), self.review_absent());
        let state = &mut *self.state;
        state.published.has_caught_up |= now < lease_until
            && state.surveys.has_ended
            && state.copies.required.is_empty()
            && state.copies.blockers.is_empty();
        state.published.is_refusing = refusal.is_some();
        if refusal.is_some() {
            state.published.end_service();
        }
        self.node.publish_copies(state);
        let (published, timeout) = (&state.published, self.node.view.base_timeout());
        let is_founding = now < published.founding_until && !published.has_caught_up;
        let awaited = match &state.value {
            Some(value) => Awaited::Active(value.active.keys().copied().map(MemberId).collect()),
            None if 3 <= self.turn.view.size() => Awaited::Timed,
            None => Awaited::None,
        };
        let standing = Standing {
            awaited,
            forwards: state.value.is_some()
                && refusal.is_none()
                && !is_founding
                && lease_until + timeout < now,
            is_catching_up: state.value.is_some() && !published.has_caught_up && !is_founding,
            is_held: state.held_until.is_some(),
            refusal,
            absent,
        };
        if self.node.is_on {
            self.node.states.guard.publish_standing(standing);
        }
        self.publish_lease();
    }
}
