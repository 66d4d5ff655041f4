//! Keeps item commands from running or committing against the [guard](crate::replica::state::guard).
//!
//! Invariant: an item write is answered only if the guard has held since it arrived. Otherwise not even its retry is,
//! because another coordinator may have evaluated the same record.

use super::Coordinator;
use super::write_op::{Ack, WriteOp};
use crate::cluster::{HolderInfo, Turn};
use crate::replica::state::guard::{ItemCopy, POLL_EVERY};
use crate::requests::available::arrival::{Arrival, DEFERRED_MAX, Deferred, WaitingOp};
use crate::requests::available::mutation::Mutation;
use crate::requests::op::{Op, Requester};
use crate::requests::shared::answer::RETIRED;
use crate::requests::shared::progress::Progress;
use crate::requests::shared::targets::{Target, TargetState};
use violet_base::config::WriteRule;
use violet_base::ids::RequestKey;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_wire::{Format, Status};

/// Waiting items leave the rest of the deferred requests' table to the plain commands.
const WAITING_MAX: usize = DEFERRED_MAX * 3 / 4;

impl Coordinator {
    /// Whether a request that arrived at this time may be answered, as far as the guard is concerned.
    #[inline]
    pub(super) fn has_lease_for(&self, turn: &Turn<'_>, client: &Requester, since: Instant) -> bool {
        !client.is_item() || self.shared.states.guard.has_held_since(turn.now, since)
    }

    /// Whether the guard lets a write that arrived at this time be acknowledged.
    #[inline]
    pub(super) fn may_acknowledge(
        &self,
        turn: &Turn<'_>,
        client: &Requester,
        partition: u16,
        since: Instant,
    ) -> bool {
        let guard = &self.shared.states.guard;
        !client.is_item()
            || (guard.has_held_since(turn.now, since) && guard.copy(partition) == ItemCopy::Current)
    }

    /// How long a write must wait before it is evaluated.
    #[inline(always)]
    pub(super) fn guard_delay(
        &self,
        turn: &Turn<'_>,
        arrival: &Arrival<'_>,
        mutation: &Mutation<'_>,
    ) -> Duration {
        let (view, holders) = (turn.view, mutation.holders);
        let has_all_replicas = || {
            view.is_settled()
                && holders.iter().filter(|it| it.current_replica).count()
                    == view.replicas_of(mutation.partition).len()
        };
        if !arrival.op.client.is_item() {
            Duration::ZERO
        } else if !self.may_acknowledge(
            turn,
            &arrival.op.client,
            mutation.partition,
            turn.now - arrival.waited,
        ) {
            POLL_EVERY
        } else if has_all_replicas() {
            Duration::ZERO
        } else {
            self.wait_for_replicas(turn, mutation.partition, holders)
        }
    }

    /// Ends a leadership that was taken without a member that is back, because that member may still think that it leads.
    /// Returns whether there was such a leadership to review.
    #[inline]
    pub(super) fn review_skipped(&self, turn: &mut Turn<'_>, client: &Requester, partition: u16) -> bool {
        let has_skipped = client.is_item() && self.leaderships.has_skipped(partition);
        if has_skipped {
            self.review_leaderships(turn);
        }
        has_skipped
    }

    /// Whether a write that has waited with its permit may no longer be evaluated with it.
    pub(super) fn must_start_again(
        &self,
        turn: &mut Turn<'_>,
        arrival: &Arrival<'_>,
        mutation: &Mutation<'_>,
    ) -> bool {
        !self.guard_delay(turn, arrival, mutation).is_zero()
            || (self.review_skipped(turn, &arrival.op.client, mutation.partition)
                && !self.leaderships.has(mutation.partition))
    }

    /// Under a weaker write rule, a replica may be left out at any time.
    #[cold]
    pub(super) fn wait_for_replicas(
        &self,
        turn: &Turn<'_>,
        partition: u16,
        holders: &[HolderInfo],
    ) -> Duration {
        match self.shared.settings.write_rule {
            WriteRule::AllLive => self.shared.rules.wait_for_replicas(turn, partition, holders),
            WriteRule::Quorum | WriteRule::One => Duration::ZERO,
        }
    }

    /// Starts the wait for a coordinator that the front end has passed over, from when the front end began to wait for it.
    #[cold]
    pub(super) fn adopt_suspicion(&self, turn: &Turn<'_>, arrival: &Arrival<'_>, mutation: &Mutation<'_>) {
        let view = turn.view;
        let front_end = arrival.op.client.front_end.and_then(|id| view.index_of(id));
        let has_same_holders =
            front_end.is_some_and(|it| view.member(it).peer.member_status().layout == view.layout());
        let Some(first) = mutation.other_at(mutation.leading_place(turn, false), view.me()) else { return };
        // An item goes to another holder only after that much silence.
        let (peer, asked_at) = (&view.member(first).peer, turn.now - self.shared.settings.suspect_after);
        if has_same_holders && front_end != Some(first) && peer.heard_at() < asked_at {
            peer.note_asked(asked_at);
        }
    }

    /// Delays a write by at most this time, and returns whether it did. The retry of one that has begun here goes on.
    #[cold]
    pub(super) fn delays_write(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, time: Duration) -> bool {
        let is_delayed =
            matches!(self.reply_cache.look_up(turn.now, arrival.id()), None | Some(Progress::Replicated));
        if is_delayed {
            self.delay_item(turn, arrival.op, (arrival.waited, arrival.hops), time);
        }
        is_delayed
    }

    /// Refuses an item command if this node reaches no quorum, and otherwise routes it again within this time.
    #[cold]
    pub(crate) fn delay_item(
        &self,
        turn: &mut Turn<'_>,
        op: &Op<'_>,
        (waited, hops): (Duration, u8),
        time: Duration,
    ) {
        let guard = &self.shared.states.guard;
        if !guard.holds(turn.now) {
            guard.note_wait(turn.now);
        }
        if guard.refuses() {
            return self.shared.refuse_item(turn, &op.client);
        }
        if WAITING_MAX <= self.deferred.len() || self.deferred.is_full() {
            turn.outbox.count(Metric::DroppedUnavailable);
            return self.shared.omit_reply(turn, &op.client);
        }
        // Another holder may get a current copy first, so all are asked again.
        let request = WaitingOp::new(op, waited, if guard.admits(turn.now, op.partition) { hops } else { 0 });
        let deferred = Deferred { request, since: turn.now, has_asked: true, forwarded_to: None };
        self.deferred.insert(self.deferred.token(), turn.now + time.min(POLL_EVERY), deferred);
    }

    /// How long an item write must still wait for a late target, if it may be neither replaced nor skipped yet.
    ///
    /// A replica that has stopped replying gets no hint meanwhile. This node may be the one that is cut off, and a hint
    /// would later tell the majority that the request has succeeded.
    pub(super) fn awaits_target(&self, turn: &Turn<'_>, op: &WriteOp, target: &Target) -> Option<Duration> {
        let index = self.guarded_replica(turn, op, target)?;
        if !turn.is_available(index) {
            return Some(self.shared.rules.wait_for_absent(turn, index)).filter(|time| !time.is_zero());
        }
        let peer = &turn.view.member(index).peer;
        let has_replied = target.sent_at + peer.round_trip() + self.shared.settings.hint_after / 2
            < peer.reachability.replied_at();
        (target.state == TargetState::Waiting && !has_replied).then_some(turn.suspect_after)
    }

    /// The index of a target that an item write may not simply leave out.
    fn guarded_replica(&self, turn: &Turn<'_>, op: &WriteOp, target: &Target) -> Option<u16> {
        let is_guarded = op.client.is_item()
            && self.shared.settings.write_rule == WriteRule::AllLive
            && self.shared.states.guard.awaits_replicas();
        turn.view
            .index_of(target.member)
            .filter(|it| is_guarded && turn.view.is_replica_of(op.partition, *it))
    }

    /// Whether the guard forbids skipping a target because it is unavailable.
    pub(super) fn must_reach(&self, turn: &Turn<'_>, op: &WriteOp, target: &Target) -> bool {
        self.guarded_replica(turn, op, target)
            .is_some_and(|index| !self.shared.rules.wait_for_absent(turn, index).is_zero())
    }

    /// Whether a write in flight must pause, because it lacks the lease that it began under.
    pub(super) fn lacks_lease(&self, turn: &Turn<'_>, op: &WriteOp) -> bool {
        op.ack != Ack::Sent && !self.has_lease_for(turn, &op.client, op.began)
    }

    /// Whether a write that [lacks its lease](Self::lacks_lease) can no longer be answered.
    pub(super) fn has_outlasted_guard(&self, turn: &Turn<'_>, op: &WriteOp) -> bool {
        let guard = &self.shared.states.guard;
        (guard.holds(turn.now) && !guard.has_held_since(turn.now, op.began))
            || guard.standing(|it| it.refusal.is_some() || it.forwards)
            || self.shared.settings.patience < turn.now.since(op.began)
    }

    /// Ends a write that all its targets have, but which [may not be acknowledged](Self::may_acknowledge). If this node has stayed
    /// active, a retry is answered later.
    #[cold]
    pub(super) fn finish_unacknowledged(&self, turn: &mut Turn<'_>, op: &WriteOp) {
        if self.has_outlasted_guard(turn, op) || !(op.kind.has_failed() || op.status() == Status::Success) {
            return self.retire(turn, &op.client, op.request);
        }
        turn.outbox.count(Metric::DroppedUnavailable);
        match op.kind.has_failed() {
            true => self.reply_cache.forget(op.request),
            false => self.reply_cache.suspend(op.request),
        }
        self.shared.omit_reply(turn, &op.client);
    }

    /// Leaves the outcome of a write unknown for good, also after a restart.
    #[cold]
    pub(super) fn retire(&self, turn: &mut Turn<'_>, client: &Requester, request: RequestKey) {
        turn.outbox.count(Metric::DroppedUnavailable);
        self.reply_cache.record_or_count(turn, request, Progress::Retired);
        let time = self.shared.clock.latest(turn.now);
        self.shared.replica.journal.note_done(time, request, RETIRED.code(Format::Protobuf));
        self.shared.omit_reply(turn, client);
    }
}
