//! Keeps the members that this node counts, and publishes the [item guard](crate::replica::state::guard).
//!
//! Invariant: members are added and dead ones dropped only while the node has a majority, so no join and no timeout
//! rescues a minority. A node that regains its majority fences itself before it answers items again.

use super::{Control, TICK_EVERY};
use crate::cluster::membership::ListingReason;
use crate::cluster::{ClusterView, Member, Peer, majority};
use crate::node::metadata::persisted_state::PersistedState;
use crate::outbox::Outbox;
use crate::replica::state::guard::Refusal;
use violet_base::config::{Config, Consistency, MinorityItems};
use violet_base::ids::MemberId;
use violet_base::peer::Message;
use violet_base::sorted::CompactSort;
use violet_base::time::{Duration, Instant};

/// A node that has regained its majority fences itself after this long, even if members are still syncing.
const POSTPONED_FOR_MAX: Duration = Duration::from_secs(5);

/// The controller's part of the guard.
#[derive(Debug)]
pub(super) struct Guarding {
    is_on: bool,
    /// The other members that this node counts, by ID.
    counted: Vec<MemberId>,
    /// The node has not yet been part of a majority that had joined.
    is_new: bool,
    /// The counted members come from the log, and those that are missing may have newer data.
    awaits_stored: bool,
    had_joined: bool,
    /// What was published last.
    holds_until: Instant,
    /// The last review at which the guard did not hold.
    failed_at: Instant,
    /// Since when the node has had a majority.
    majority_since: Option<Instant>,
    /// Whether this process has been able to answer items.
    has_served: bool,
    /// Whether the node tells the members that it is outnumbered. A new node does not, or new nodes would block each other.
    pub(super) is_outnumbered: bool,
}

impl Guarding {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            is_on: config.minority_items == MinorityItems::Refuse
                && config.consistency != Consistency::Strict,
            counted: Vec::new(),
            is_new: true,
            awaits_stored: false,
            had_joined: false,
            holds_until: Instant::ZERO,
            failed_at: Instant::ZERO,
            majority_since: None,
            has_served: false,
            is_outnumbered: false,
        }
    }

    /// Continues with the members that the previous process counted, or else with all that it listed.
    pub(super) fn recall(&mut self, persisted: &PersistedState, me: MemberId) {
        let stored = persisted.identity.as_ref().and_then(|identity| identity.counted.as_ref());
        let stored: Option<Vec<MemberId>> = stored.map(|ids| ids.iter().copied().map(MemberId).collect());
        self.is_new = stored.as_ref().is_some_and(Vec::is_empty);
        self.counted = stored.unwrap_or_else(|| persisted.members().iter().map(|name| name.id).collect());
        self.counted.retain(|id| ![me, persisted.id()].contains(id));
        self.counted.compact_sort();
        self.awaits_stored = 2 <= self.counted.len();
    }

    /// See [`StoredIdentity::counted`](crate::node::metadata::identity::StoredIdentity::counted).
    pub(super) fn to_store(&self, me: MemberId) -> Option<Vec<u64>> {
        self.is_on.then(|| self.counted.iter().chain([&me]).filter(|_| !self.is_new).map(|id| id.0).collect())
    }

    /// Whether the node must prove its majority even in a large cluster that looks calm.
    pub(super) fn is_in_doubt(&self, now: Instant) -> bool {
        self.is_on && !self.is_new && self.holds_until <= now
    }
}

impl Control {
    /// Counts the majority, publishes the guard, and pings the members whose replies it needs. Call it every tick.
    pub(super) fn review_guard(&mut self, now: Instant, outbox: &mut Outbox) {
        let view = self.node.view();
        if !self.guarding.is_on {
            return self.note_service(now);
        }
        let mut counted = self.guarding.counted.clone();
        counted.retain(|id| !self.has_retired(&view, *id));
        let next = self.members_to_count(&view, &counted);
        let mut blocked = self.obstacle_to_start(&view, &counted);
        if self.guarding.is_new {
            counted.clear();
        }
        let mut until =
            if blocked.is_some() { Instant::ZERO } else { self.majority_until(now, &view, &counted) };
        let has_majority = now < until;
        if has_majority && self.postpones_fence(now, &view) {
            (until, blocked) = (Instant::ZERO, Some(Refusal::Rejoining));
        }
        self.guarding.majority_since = has_majority.then(|| self.guarding.majority_since.unwrap_or(now));
        if now < until {
            let next_until = self.majority_until(now, &view, &next);
            if now + 2 * TICK_EVERY < next_until {
                (until, self.guarding.counted) = (next_until, next.clone());
                counted.clone_from(&next);
                self.guarding.is_new &= !self.node.states().condition().has_joined();
            }
            self.on_majority(now, &view, &counted, outbox);
        } else {
            self.guarding.failed_at = now;
        }
        self.ask_for_replies(now, &view, &counted, outbox);
        if counted != next && now < until {
            self.ask_for_replies(now, &view, &next, outbox);
        }
        let refusal = (until <= now).then(|| self.refusal_of(now, &view, &counted, blocked)).flatten();
        self.guarding.is_outnumbered = refusal.is_some() && !self.guarding.is_new && !has_majority;
        self.guarding.holds_until = until;
        self.node.states().guard.publish(until, 2 <= counted.len().max(next.len()), refusal);
    }

    /// Whether a member has stopped cleanly, left or been forgotten, so that it serves nothing.
    fn has_retired(&self, view: &ClusterView, id: MemberId) -> bool {
        let reason = self.membership.known().get(&id).map(|known| known.listing_reason);
        // A withdrawn seed may still run at another address.
        reason != Some(ListingReason::Withdrawn)
            && (reason.is_some_and(ListingReason::is_gone)
                || view
                    .index_of(id)
                    .map(|index| view.member(index))
                    .is_some_and(|member| member.has_left() || member.peer.member_status().has_stopped()))
    }

    /// The members of the layout that this process has heard or counts already.
    fn members_to_count(&self, view: &ClusterView, counted: &[MemberId]) -> Vec<MemberId> {
        let known = view.members().iter().filter(|member| {
            member.id != self.me.id
                && view.is_placed(member.id)
                && (Instant::ZERO < member.peer.heard_at() || counted.binary_search(&member.id).is_ok())
        });
        known.map(|member| member.id).filter(|id| !self.has_retired(view, *id)).collect()
    }

    /// What keeps a new or restarted node from counting its majority.
    fn obstacle_to_start(&mut self, view: &ClusterView, counted: &[MemberId]) -> Option<Refusal> {
        let others = || view.members().iter().filter(|it| it.id != self.me.id && !it.has_left());
        let is_heard = |peer: &Peer| Instant::ZERO < peer.heard_at();
        let outnumbered = || {
            others().filter(|it| {
                it.peer.member_status().isolated && Instant::ZERO < it.peer.reachability.replied_at()
            })
        };
        let guarding = &mut self.guarding;
        if guarding.is_new {
            return if others().next().is_some() && !others().any(|it| is_heard(&it.peer)) {
                Some(Refusal::SeedsUnheard(others().map(|it| it.id).collect()))
            } else {
                outnumbered().next().map(|_| Refusal::JoinedMinority(outnumbered().map(|it| it.id).collect()))
            };
        }
        if !guarding.awaits_stored {
            return None;
        }
        let is_missing = |id: &MemberId| view.index_of(*id).is_none_or(|it| !is_heard(&view.member(it).peer));
        let missing: Vec<MemberId> = counted.iter().copied().filter(is_missing).collect();
        let has_joined = self.node.states().condition().has_joined();
        // A cluster that was running when this node joined has the current data.
        let has_joined_running = has_joined
            && !std::mem::replace(&mut guarding.had_joined, true)
            && others().any(|it| it.peer.member_status().joined)
            && outnumbered().next().is_none();
        // Forgetting one member does not bring back what the others have.
        let known = self.membership.known();
        let is_forgotten =
            |id: &&MemberId| known.get(id).is_some_and(|it| it.listing_reason == ListingReason::Forgotten);
        let absent = missing.len() + guarding.counted.iter().filter(is_forgotten).count();
        guarding.awaits_stored = view.changed_replicas().unwrap_or(self.replicas) <= absent
            && !missing.is_empty()
            && !has_joined_running;
        guarding.awaits_stored.then_some(Refusal::StartedWithout(missing))
    }

    /// For how long a reply proves that its sender is reached, on top of the RTT.
    fn reply_lasts(&self, now: Instant) -> Duration {
        2 * self.node.view.base_timeout() + self.node.view.suspect_after(now)
    }

    /// Until when this node has a majority among itself and these members.
    fn majority_until(&self, now: Instant, view: &ClusterView, others: &[MemberId]) -> Instant {
        let lasts = self.reply_lasts(now);
        if self.watching_since == Instant::FAR && 2 <= others.len() {
            // In a large cluster, a network partition first raises the alarm.
            return now + lasts;
        }
        // The members were not pinged before the alarm, so they get some time from then on.
        let is_alarm = self.node.replica().journal.is_large(view) && now < self.guarding.holds_until;
        let grace = self.node.view.suspect_after(now) * 2 / 3 * self.pace.stretch();
        let alarm_until = if is_alarm { self.watching_since + grace } else { Instant::ZERO };
        majority::lasts_until(view, others, |peer| {
            (peer.reachability.replied_at() + lasts).max(alarm_until) + peer.round_trip()
        })
    }

    /// Whether the guard has not held throughout, and no catch-up has begun since or is still to come.
    fn needs_fence(&self, now: Instant) -> bool {
        let states = self.node.states();
        self.guarding.holds_until <= now
            && !states.condition().is_fenced()
            && states.fenced_at() < self.guarding.failed_at
    }

    /// Whether to refuse items a little longer, because members are back from a pause or a start. Until they are in sync, this
    /// node is needed for plain reads and as the source of their sync.
    fn postpones_fence(&self, now: Instant, view: &ClusterView) -> bool {
        let is_syncing = |(index, member): (u16, &Member)| {
            let status = member.peer.member_status();
            now.since(member.peer.heard_at()) < self.reply_lasts(now)
                && view.is_up(index)
                && (status.paused || !status.full)
        };
        self.needs_fence(now)
            && self.guarding.majority_since.is_none_or(|since| now.since(since) < POSTPONED_FOR_MAX)
            && (!view.is_settled() || (0..).zip(view.members()).any(is_syncing))
    }

    /// Fences the node if it [needs](Self::needs_fence) that.
    fn on_majority(&mut self, now: Instant, view: &ClusterView, counted: &[MemberId], outbox: &mut Outbox) {
        let states = self.node.states();
        if self.guarding.holds_until <= now && self.guarding.has_served {
            states.guard.on_regained(now);
        }
        if self.needs_fence(now) && !inject!(self.node.replica(), minorities_are_not_fenced) {
            self.node.fencing.rejoin(now, states.served_until().max(states.started_at()), outbox);
        }
        self.guarding.has_served |= states.condition().has_joined();
        self.note_service(match self.watching_since {
            // The alarm of a network partition has reached every node by then.
            Instant::FAR => now - 5 * self.node.view.suspect_after(now),
            _ => majority::lasts_until(view, counted, |peer| peer.reachability.replied_at()).min(now),
        });
    }

    /// Records that the node had a majority at this time, if it serves all its partitions.
    fn note_service(&self, at: Instant) {
        let states = self.node.states();
        if states.condition().is_serving() && self.node.link().member_status().full && states.fenced_at() < at
        {
            states.note_served_until(at);
        }
    }

    /// Pings half of the members before their replies expire, and all of them when that has not sufficed or one is missed.
    fn ask_for_replies(&self, now: Instant, view: &ClusterView, others: &[MemberId], outbox: &mut Outbox) {
        if others.len() < 2 || self.watching_since == Instant::FAR {
            return;
        }
        // These pings come just before those of the isolation check, which they replace.
        let due_after = 2 * self.node.view.suspect_after(now) - TICK_EVERY;
        let overdue_at =
            |peer: &Peer| peer.reachability.replied_at() + due_after + 3 * TICK_EVERY + peer.round_trip();
        let is_urgent = majority::lasts_until(view, others, overdue_at) <= now;
        let count = if is_urgent { others.len() } else { others.len().div_ceil(2) };
        // Replies from after a member was missed prove that this node serves without it.
        let missed_at = majority::successors(view, others)
            .filter_map(|index| view.member(index).peer.missed_since())
            .max()
            .filter(|at| now.since(*at) < due_after);
        for (rank, index) in majority::successors(view, others).enumerate() {
            let peer = &view.member(index).peer;
            let replied_at = peer.reachability.replied_at();
            let is_due = (rank < count && due_after < now.since(replied_at) + peer.round_trip() / 2)
                || (peer.missed_since().is_none() && missed_at.is_some_and(|at| replied_at <= at));
            let every =
                if is_urgent { TICK_EVERY * self.pace.stretch() } else { TICK_EVERY + peer.round_trip() };
            if is_due && peer.take_ping(now, every) {
                self.node.link().send(now, view, index, &Message::Ping, outbox);
            }
        }
    }

    /// Why a node without a majority refuses items. After a start or a pause, the members first get time to reply.
    fn refusal_of(
        &self,
        now: Instant,
        view: &ClusterView,
        counted: &[MemberId],
        blocked: Option<Refusal>,
    ) -> Option<Refusal> {
        let (states, lasts) = (self.node.states(), self.reply_lasts(now));
        let is_due = states.guard.refuses()
            || lasts <= now.since(states.resumed_at())
            || (blocked.is_some() && states.condition().has_joined());
        let is_missing = |id: &MemberId| {
            let peer = view.index_of(*id).map(|index| &view.member(index).peer);
            peer.is_none_or(|it| it.reachability.replied_at() + lasts + it.round_trip() <= now)
        };
        is_due.then(|| {
            blocked
                .unwrap_or_else(|| Refusal::Outnumbered(counted.iter().copied().filter(is_missing).collect()))
        })
    }
}
