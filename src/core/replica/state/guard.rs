//! The item guard as the request path sees it. The node's `Configurator` publishes it. See docs/internals/guard.md.
//!
//! Invariant: an item command is answered only under a lease and from a current copy, and an item write reaches every
//! active replica that has not agreed to be skipped.

use super::Rules;
use crate::cluster::link::postpones_search;
use crate::cluster::{HolderInfo, Turn};
use crossbeam_utils::atomic::AtomicCell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use violet_base::ids::MemberId;
use violet_base::sorted::VecSet;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_wire::Key;

/// How often a waiting request checks whether it may go on.
pub const POLL_EVERY: Duration = Duration::from_millis(25);

/// Whether this node may answer items. Until something is published, it always may, and makes no write wait.
#[derive(Debug)]
pub struct Guard {
    /// The end of the lease, in nanoseconds.
    holds_until: AtomicU64,
    /// When the node last regained a lease after it was inactive or had refused items.
    regained_at: AtomicU64,
    /// See [`Self::waited_at`].
    waited_at: AtomicU64,
    /// See [`Self::suspend`].
    suspended_at: AtomicU64,
    /// Whether [`Standing::awaited`] may name any replica.
    awaits_replicas: AtomicBool,
    /// By partition.
    copies: Box<[AtomicCell<ItemCopy>]>,
    /// A leaf lock.
    standing: Mutex<Standing>,
}

/// Whether this node's copy of a partition answers items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemCopy {
    /// It has every acknowledged item write.
    Current,
    /// It may lack some, or the node is no replica.
    Outdated,
    /// No active member has a current copy, and absent members may have one.
    Absent,
    /// The absent members are back, but have yet to share their items. Commands and scans wait.
    Returning,
}

/// What the guard knows beyond the lease and the copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The unavailable replicas that an item write waits for.
    pub awaited: Awaited,
    /// Why all items are refused. It is `None` for a moment after a start or a pause, when requests wait.
    pub refusal: Option<Refusal>,
    /// The members that keep partitions [absent](ItemCopy::Absent).
    pub absent: Vec<MemberId>,
    /// Whether the node passes items to other members while it has no lease. Otherwise they wait.
    pub forwards: bool,
    /// Whether the node has yet to become active, or to make its copies current.
    pub is_catching_up: bool,
    /// Whether items wait because the node has started empty, and a former cluster may still call it.
    pub is_held: bool,
}

/// The unavailable replicas that an item write waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Awaited {
    /// None.
    #[default]
    None,
    /// Each, until a timeout. The cluster has a member of 0.8.0.
    Timed,
    /// The active members of the configuration.
    Active(VecSet<MemberId>),
}

/// Why a node refuses items, with the members that it lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It reaches no quorum of the voters, or of the members that could found a configuration.
    NoQuorum(Vec<MemberId>),
    /// It is new, and reaches too few of its seeds to found a configuration.
    NoFounders(Vec<MemberId>),
    /// The cluster has a member of 0.8.0, and this node is cut off from most members.
    Outnumbered(Vec<MemberId>),
}

fn load(time: &AtomicU64) -> Instant {
    Instant::from_nanos(time.load(Ordering::Acquire))
}

impl Guard {
    pub(super) fn new(partitions: u16) -> Self {
        Self {
            holds_until: Instant::FAR.as_nanos().into(),
            regained_at: 0.into(),
            waited_at: 0.into(),
            suspended_at: 0.into(),
            awaits_replicas: false.into(),
            copies: (0..partitions).map(|_| ItemCopy::Current.into()).collect(),
            standing: Mutex::default(),
        }
    }

    /// Whether this node has a lease.
    #[inline]
    #[must_use]
    pub fn holds(&self, now: Instant) -> bool {
        now < load(&self.holds_until)
    }

    /// Whether this node has a lease, and no other coordinator has gone on without it since then.
    #[inline]
    #[must_use]
    pub fn has_held_since(&self, now: Instant, since: Instant) -> bool {
        self.holds(now) && load(&self.regained_at) <= since
    }

    /// The state of this node's copy of a partition.
    #[inline]
    #[must_use]
    pub fn copy(&self, partition: u16) -> ItemCopy {
        self.copies[usize::from(partition)].load()
    }

    /// Whether this node has a lease and a current copy.
    #[inline]
    #[must_use]
    pub fn admits(&self, now: Instant, partition: u16) -> bool {
        self.holds(now) && self.copy(partition) == ItemCopy::Current
    }

    /// Reads what was published last.
    pub fn standing<T>(&self, read: impl FnOnce(&Standing) -> T) -> T {
        read(&self.standing.lock())
    }

    /// Whether there is a [`Standing::refusal`].
    #[must_use]
    pub fn refuses(&self) -> bool {
        self.standing(|it| it.refusal.is_some())
    }

    /// Whether the guard rests on a configuration, and not on timeouts.
    #[must_use]
    pub fn has_configuration(&self) -> bool {
        self.standing(|it| matches!(it.awaited, Awaited::Active(_)))
    }

    /// Whether item writes wait for unavailable replicas.
    #[must_use]
    pub fn awaits_replicas(&self) -> bool {
        self.awaits_replicas.load(Ordering::Relaxed)
    }

    /// Records that a command waits for the founding, a lease or a member.
    pub fn note_wait(&self, now: Instant) {
        self.waited_at.fetch_max(now.as_nanos(), Ordering::Relaxed);
    }

    /// When a command last waited; [`Instant::ZERO`] if none has.
    #[inline]
    #[must_use]
    pub fn waited_at(&self) -> Instant {
        load(&self.waited_at)
    }

    /// Ends the lease, because the clock that measures it has stood still.
    pub(super) fn suspend(&self, now: Instant) {
        self.suspended_at.store(now.as_nanos(), Ordering::SeqCst);
        if self.has_configuration() {
            self.holds_until.store(0, Ordering::SeqCst);
        }
    }

    /// Grants for requests up to this time are void.
    #[must_use]
    pub fn suspended_at(&self) -> Instant {
        load(&self.suspended_at)
    }

    /// Records the end of a break. Call it before [`Self::publish_lease`].
    pub fn on_regained(&self, now: Instant) {
        self.regained_at.store(now.as_nanos(), Ordering::Release);
    }

    /// Takes the end of the lease, which was computed with this [`Self::suspended_at`].
    pub fn publish_lease(&self, holds_until: Instant, suspended_at: Instant) {
        self.holds_until.store(holds_until.as_nanos(), Ordering::SeqCst);
        if self.suspended_at.load(Ordering::SeqCst) != suspended_at.as_nanos() {
            self.holds_until.store(0, Ordering::SeqCst);
        }
    }

    /// Takes the state of each copy.
    pub fn publish_copies(&self, state_of: impl Fn(u16) -> ItemCopy) {
        (0..).zip(&self.copies).for_each(|(partition, copy)| copy.store(state_of(partition)));
    }

    /// Takes all else.
    pub fn publish_standing(&self, standing: Standing) {
        self.awaits_replicas.store(standing.awaited != Awaited::None, Ordering::Relaxed);
        *self.standing.lock() = standing;
    }
}

impl Rules {
    /// Whether a copy that [may be read](Self::may_read) may also decide an item command.
    #[inline]
    #[must_use]
    pub fn vouches_for(&self, now: Instant, partition: u16, key: &Key) -> bool {
        self.states.guard.admits(now, partition)
            && !(self.replica.completeness.is_orphaned(partition) && self.may_be_on_absent(partition, key))
    }

    /// Whether a key may exist on absent replicas, so that its absence here proves nothing. A cache may lose any key.
    #[cold]
    pub fn may_be_on_absent(&self, partition: u16, key: &Key) -> bool {
        !self.replica.eviction.is_configured() && self.replica.meta(partition, key).is_none()
    }

    /// How long an item write must wait before it checks again whether it may leave out a member.
    #[cold]
    #[must_use]
    pub fn wait_for_absent(&self, turn: &Turn<'_>, index: u16) -> Duration {
        let (guard, id) = (&self.states.guard, turn.view.member(index).id);
        let (is_timed, is_active) = guard.standing(|standing| match &standing.awaited {
            Awaited::None => (false, false),
            Awaited::Timed => (true, false),
            Awaited::Active(members) => (false, members.contains(&id)),
        });
        if inject!(self.replica, items_wait_for_nobody) {
            Duration::ZERO
        } else if is_active {
            guard.note_wait(turn.now);
            POLL_EVERY
        } else if is_timed {
            self.timed_wait(turn, index)
        } else {
            Duration::ZERO
        }
    }

    /// The time until a member that is cut off from the majority has noticed that.
    fn timed_wait(&self, turn: &Turn<'_>, index: u16) -> Duration {
        let (view, member) = (turn.view, turn.view.member(index));
        let (peer, status) = (&*member.peer, member.peer.member_status());
        let serves_nothing = member.has_left()
            || status.has_stopped()
            || (status.ejected && turn.is_usable(index))
            || peer.addressed_generation() == 0;
        if serves_nothing {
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

    /// The longest [wait](Self::wait_for_absent) for a replica of the partition that is not among a write's holders.
    #[must_use]
    pub fn wait_for_replicas(&self, turn: &Turn<'_>, partition: u16, holders: &[HolderInfo]) -> Duration {
        let is_left_out = |replica: &u16| holders.iter().all(|holder| holder.member != *replica);
        let absent = turn.view.other_replicas(partition).filter(is_left_out);
        absent.map(|replica| self.wait_for_absent(turn, replica)).max().unwrap_or_default()
    }
}
