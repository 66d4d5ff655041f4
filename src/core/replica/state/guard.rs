//! The item guard as the request path sees it. The controller [counts the majority](crate::cluster::majority) and publishes
//! the result here. See "The item guard" in docs/internals/replication.md.
//!
//! Invariant: an item write leaves out a replica only after that replica, if it is outnumbered, has stopped answering items.

use super::Rules;
use crate::cluster::Turn;
use crate::cluster::link::postpones_search;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use violet_base::ids::MemberId;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_wire::Key;

/// Whether this node may answer items. The default always does, and makes no write wait.
#[derive(Debug)]
pub struct Guard {
    /// When the replies that prove this node's majority expire, in nanoseconds.
    holds_until: AtomicU64,
    /// When the node last regained a majority that it had lost.
    regained_at: AtomicU64,
    /// Whether the cluster is large enough for a member to be outnumbered.
    has_minorities: AtomicBool,
    /// A leaf lock.
    refusal: Mutex<Option<Refusal>>,
}

/// Why a node refuses items, with the members that it lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It reaches too few of the members that it counts.
    Outnumbered(Vec<MemberId>),
    /// It has restarted without so many members that they may have the only current copies.
    StartedWithout(Vec<MemberId>),
    /// It is new, and has heard none of its seeds.
    SeedsUnheard(Vec<MemberId>),
    /// It is new, and these members say that they are outnumbered.
    JoinedMinority(Vec<MemberId>),
    /// It has a majority again, and has yet to catch up with it.
    Rejoining,
}

impl Default for Guard {
    fn default() -> Self {
        Self {
            holds_until: Instant::FAR.as_nanos().into(),
            regained_at: 0.into(),
            has_minorities: false.into(),
            refusal: Mutex::default(),
        }
    }
}

impl Guard {
    /// Whether this node may answer items now.
    #[inline]
    #[must_use]
    pub fn holds(&self, now: Instant) -> bool {
        now.as_nanos() < self.holds_until.load(Ordering::Acquire)
    }

    /// Whether the guard has held without a break, so that no other coordinator has gone on without this node.
    #[inline]
    #[must_use]
    pub fn has_held_since(&self, now: Instant, since: Instant) -> bool {
        self.holds(now) && self.regained_at.load(Ordering::Relaxed) <= since.as_nanos()
    }

    /// Why items are refused. It is `None` while the guard holds, and for a moment after a start or a pause, when requests wait.
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        self.refusal.lock().clone()
    }

    /// Whether there is a [`Self::refusal`].
    #[must_use]
    pub fn refuses(&self) -> bool {
        self.refusal.lock().is_some()
    }

    /// Whether item writes wait for absent replicas.
    #[must_use]
    pub fn has_minorities(&self) -> bool {
        self.has_minorities.load(Ordering::Relaxed)
    }

    /// Records the end of a break. Call it before [`Self::publish`].
    pub fn on_regained(&self, now: Instant) {
        self.regained_at.store(now.as_nanos(), Ordering::Relaxed);
    }

    /// Takes the controller's count.
    pub fn publish(&self, holds_until: Instant, has_minorities: bool, refusal: Option<Refusal>) {
        self.has_minorities.store(has_minorities, Ordering::Relaxed);
        *self.refusal.lock() = refusal;
        self.holds_until.store(holds_until.as_nanos(), Ordering::Release);
    }
}

impl Rules {
    /// Whether a copy that [may be read](Self::may_read) may also decide an item command.
    #[inline]
    #[must_use]
    pub fn vouches_for(&self, now: Instant, partition: u16, key: &Key) -> bool {
        self.states.guard.holds(now)
            && !(self.replica.completeness.is_orphaned(partition) && self.may_be_on_absent(partition, key))
    }

    /// Whether a key may exist on absent replicas, so that its absence here proves nothing. A cache may lose any key.
    #[cold]
    pub fn may_be_on_absent(&self, partition: u16, key: &Key) -> bool {
        !self.replica.eviction.is_configured()
            && self.replica.meta(partition, key).is_none()
            && !inject!(self.replica, orphans_prove_absence)
    }

    /// How much longer an item write must wait before it leaves out a member that is not available.
    #[cold]
    #[must_use]
    pub fn wait_for_absent(&self, turn: &Turn<'_>, index: u16) -> Duration {
        let (view, member) = (turn.view, turn.view.member(index));
        let (peer, status) = (&*member.peer, member.peer.member_status());
        let serves_nothing = member.has_left()
            || status.has_stopped()
            || (status.ejected && turn.is_usable(index))
            || peer.addressed_generation() == 0;
        if serves_nothing
            || !self.states.guard.has_minorities()
            || inject!(self.replica, items_wait_for_nobody)
        {
            return Duration::ZERO;
        }
        // The member's own timeout applies, and its last proof may be a reply from the farthest member.
        let own_timeout = Duration::from_millis(peer.suspect_after_ms().unwrap_or(0));
        let timeout = turn.suspect_after.max(own_timeout);
        let live = (0..).zip(view.members()).filter(|(other, _)| view.is_up(*other));
        let farthest = live.map(|(_, it)| it.peer.round_trip()).fold(peer.round_trip(), Duration::max);
        // The alarm of a large cluster, and a postponed search for a relay, take longer.
        let limit = match self.replica.journal.is_large(view) || postpones_search(turn, index) {
            true => 5 * (timeout + farthest),
            false => timeout * 7 / 2 + 2 * farthest,
        };
        // A member that is marked down is no longer asked.
        let unanswered_for = match view.is_up(index) {
            true => peer.unanswered_for(turn.now),
            false => turn.now.since(peer.reachability.replied_at()),
        };
        limit.saturating_sub(unanswered_for)
    }

    /// The longest [wait](Self::wait_for_absent) for a replica of the partition.
    #[must_use]
    pub fn wait_for_replicas(&self, turn: &Turn<'_>, partition: u16) -> Duration {
        let absent = turn.view.other_replicas(partition).filter(|replica| !turn.is_available(*replica));
        absent.map(|replica| self.wait_for_absent(turn, replica)).max().unwrap_or_default()
    }
}
