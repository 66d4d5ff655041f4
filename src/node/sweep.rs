//! Tombstone GC and hint expiry. Ages are measured in cluster time ([`crate::clock`]).

use super::Node;
use crate::cluster::{Member, MemberState, Turn};
use crate::metrics::Metric;
use crate::time::{Duration, Instant};
use std::sync::atomic::Ordering;

/// How long the GC horizon stays where a returning node was told it is: until its comparisons take over.
const HORIZON_HELD_FOR: Duration = Duration::from_secs(5);

/// How often the GC horizon is computed and hints expire.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// Tombstones wait for a member that is down and may come back with what was removed, for so many times `hint-keep-s`.
const HINT_KEEPS: u32 = 24;

/// What a member had not got for this long before it was last heard is taken for missed: clocks differ.
pub(super) const DEPARTURE_MARGIN: Duration = Duration::from_secs(5);

/// Whether a member takes part with all that it is to hold.
pub(super) fn is_back(member: &Member) -> bool {
    member.state == MemberState::Alive && member.peer.member_status().full
}

impl Node {
    /// Collects a batch of tombstones, and now and then expires hints.
    pub(super) fn sweep(&self, turn: &mut Turn<'_>) {
        if !self.states.condition().has_joined() {
            return;
        }
        let swept_at = Instant::from_nanos(self.swept_at.load(Ordering::Relaxed));
        if SWEEP_EVERY <= turn.now.since(swept_at) {
            self.swept_at.store(turn.now.as_nanos(), Ordering::Relaxed);
            let tombstones_from = self.tombstones_from(turn).as_nanos();
            self.replica.keep_tombstones_from(tombstones_from);
            let mut horizon = tombstones_from.min(self.others_keep_from(turn));
            if turn.now.as_nanos() < self.horizon_held_until.load(Ordering::Relaxed) {
                horizon = horizon.min(self.swept_until.load(Ordering::Relaxed));
            }
            self.horizon.store(horizon, Ordering::Relaxed);
            self.swept_until.fetch_max(horizon, Ordering::Relaxed);
            let expired = self.replica.hints.sweep(self.expired_before(turn.now).as_nanos());
            turn.outbox.count_many(Metric::HintsDropped, expired as u64);
        }
        self.replica.sweep(self.horizon.load(Ordering::Relaxed));
    }

    /// Keeps the GC horizon from advancing for a while.
    pub(super) fn hold_horizon(&self, now: Instant) {
        self.horizon_held_until.store((now + HORIZON_HELD_FOR).as_nanos(), Ordering::Relaxed);
    }

    /// The newest tombstone known to have been collected in the cluster.
    pub(super) fn purged_until(&self) -> u64 {
        self.purged_elsewhere.load(Ordering::Relaxed).max(self.replica.purged_until())
    }

    /// Versions before this are older than `hint-keep-s`.
    fn expired_before(&self, now: Instant) -> Instant {
        let then = now - self.hint_keep;
        if inject!(self.replica, gc_uses_local_time) { then } else { self.clock().time_at(then) }
    }

    /// A member that is away for longer has forgotten removals that it has not heard of.
    pub(crate) fn comes_back_within(&self) -> Duration {
        self.hint_keep * HINT_KEEPS
    }

    /// From when on the other owners of what is held here keep tombstones.
    fn others_keep_from(&self, turn: &Turn<'_>) -> u64 {
        if inject!(self.replica, tombstones_without_agreement)
            || inject!(self.replica, tombstone_gc_ignores_peers)
        {
            return u64::MAX;
        }
        let is_usable = |id| {
            let index = turn.view.index_of(id);
            index.is_some_and(|index| turn.view.is_usable(index, turn.now, turn.suspect_after))
        };
        self.anti_entropy.tombstones_from(is_usable)
    }

    /// The GC horizon by this node's own knowledge. It precedes `hint-keep-s` and the departure of every member that may
    /// return with its data, and does not advance during a handoff.
    fn tombstones_from(&self, turn: &Turn<'_>) -> Instant {
        if inject!(self.replica, tombstones_without_agreement) {
            return self.expired_before(turn.now);
        }
        let departed = turn.view.members().iter().filter_map(|member| match member.state {
            MemberState::Down(since)
                if !member.has_left() && turn.now.since(since) < self.comes_back_within() =>
            {
                Some(member.peer.heard_at().min(since))
            }
            MemberState::Down(_) => None,
            MemberState::Alive => member.peer.unreachable_since(turn.now),
        });
        let handoff =
            self.may_receive_leftovers(turn).then(|| Instant::from_nanos(self.replica.tombstones_from()));
        // The persisted state also knows the members that were gone before this process started.
        let (persisted, given_up_before) =
            (self.persisted.lock(), self.clock().time_at(turn.now - self.comes_back_within()));
        let gone_before = persisted.departed.values().copied().filter(|seen_at| given_up_before < *seen_at);
        let absences = departed
            .map(|heard_at| self.last_contact(heard_at))
            .chain(gone_before)
            .chain(persisted.synced_until());
        absences
            .map(|since| since - DEPARTURE_MARGIN)
            .chain(handoff.map(|horizon| horizon.max(given_up_before)))
            .fold(self.expired_before(turn.now), Instant::min)
    }
}
