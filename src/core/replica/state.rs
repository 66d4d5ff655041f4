//! The replica state machine: the one place that decides whether a copy may be read, may order writes, or may be skipped.
//!
//! **Invariant.** Under `write-rule=all-live`, a write is acknowledged only when every replica that may still serve reads
//! of its partition has stored it. It has two halves:
//!
//! - A coordinator skips a replica only for a [`Skip`] reason, each of which implies that the replica has stopped serving.
//! - A replica that may have been skipped serves again only after a sync that began later.
//!
//! A coordinator cannot tell a paused replica from one behind a network partition, and a replica cannot detect a pause
//! that froze its clock.  For these exceptions see
//! "Consistency" in docs/internals/failure-model.md.
//!
//! ```text
//!   Joining ──► Syncing(reason) ──catch-up, then digest sync──► InSync ──new layout──► HandingOff ──► Fallback
//!                 ▲      ▲                                       │  │
//!                 │      └──pause, healed partition, missed write┘  ▼
//!                 └──────────────────readmitted──────────────── Degraded
//! ```
//!
//! [`ReplicaStates`] stores the state and makes all transitions; [`Rules`] answers the request path's questions. Neither
//! sends anything or reads a clock.

pub mod catch_up;
mod condition;
pub mod guard;
mod pauses;
mod rules;
mod status;
pub mod sync_guard;
#[cfg(test)]
mod tests;
pub mod timeouts;

pub use condition::{
    Completions, Condition, Directory, FullySynced, Join, Leave, Network, Service, SyncReason, Unready,
};
pub use rules::{Candidacy, Degradation, LateReplica, Reader, ReplicaState, Rules, Skip, Wait};
pub use status::CopyStatus;

use crate::cluster::isolation::Review;
use catch_up::{Answer, CatchUp, Progress, Responder};
use condition::Event;
use crossbeam_utils::atomic::AtomicCell;
use pauses::Heartbeats;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use violet_base::clock::HybridClock;
use violet_base::ids::MemberId;
use violet_base::sorted::VecSet;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};

/// A sync that waits for a member says so more often than this.
const AWAITED_TTL: Duration = Duration::from_secs(1);

const _: () = assert!(AtomicCell::<Condition>::is_lock_free());

/// The state of this node's copy of every partition. The request path reads it without a lock.
#[derive(Debug)]
pub struct ReplicaStates {
    /// Whether items may be answered.
    pub guard: guard::Guard,
    condition: AtomicCell<Condition>,
    /// By partition: why it must be compared with the other replicas before it is served.
    syncing: Box<[AtomicCell<Option<SyncReason>>]>,
    /// The time of the last fence, in nanoseconds.
    fenced_at: AtomicU64,
    heartbeats: Heartbeats,
    started_at: Instant,
    /// A leaf lock, held during every transition.
    history: Mutex<History>,
}

/// What recovery needs to know about earlier transitions.
#[derive(Debug)]
struct History {
    catch_up: CatchUp,
    /// The end of the last pause, or the start.
    resumed_at: Instant,
    /// The start of the last pause.
    paused_at: Instant,
    /// See [`ReplicaStates::unrecorded_pauses`].
    pauses: Option<Pauses>,
    /// Until when the node received all writes, before the last fence or ejection.
    absent_since: Instant,
    /// While isolated: the last contact with the majority, and how long requests are held.
    isolation: Option<(Instant, Duration)>,
    /// When the node first dropped a replicated write in this round.
    dropped_write_at: Option<Instant>,
    /// By partition: when a coordinator last fenced it.
    missed_write_at: BTreeMap<u16, Instant>,
    /// When a data directory was restored, and its latest version in cluster time.
    restored: Option<(Instant, Instant)>,
    /// Partitions that were synced while none of their earlier replicas was reachable.
    orphans: VecSet<u16>,
    /// See [`ReplicaStates::served_until`].
    served_until: Instant,
    /// When each absent member last kept a sync from ending.
    awaited: BTreeMap<MemberId, Instant>,
}

/// One pause, or several without a completed catch-up between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pauses {
    /// The start of the first pause.
    pub began: Instant,
    /// The end of the last pause.
    pub ended: Instant,
    /// How long the node was running in between.
    pub running: Duration,
}

/// Transitions.
impl ReplicaStates {
    /// The state of a process that starts now.
    #[must_use]
    pub fn new(partitions: u16, fence_after: Duration, now: Instant) -> Self {
        Self {
            guard: guard::Guard::new(partitions),
            condition: Condition::START.into(),
            syncing: (0..partitions).map(|_| Condition::START.fence.into()).collect(),
            fenced_at: now.as_nanos().into(),
            heartbeats: Heartbeats::new(fence_after, now),
            started_at: now,
            history: Mutex::new(History {
                catch_up: CatchUp::new(1, now),
                resumed_at: now,
                paused_at: now,
                pauses: None,
                absent_since: now,
                isolation: None,
                dropped_write_at: None,
                missed_write_at: BTreeMap::new(),
                restored: None,
                orphans: VecSet::new(),
                served_until: Instant::ZERO,
                awaited: BTreeMap::new(),
            }),
        }
    }

    /// Applies an event to the node's condition, and returns the previous condition.
    fn apply(&self, _lock: &History, event: Event) -> Condition {
        self.condition.swap(self.condition().after(event))
    }

    /// Stops serving all partitions and starts a new catch-up round. Writes may have been missed since `since`.
    pub fn fence(&self, now: Instant, reason: SyncReason, since: Instant) {
        let mut history = self.history.lock();
        let since = history.isolation.map_or(since, |(isolated_since, _)| since.min(isolated_since));
        self.fence_locked(&mut history, now, reason, since);
    }

    fn fence_locked(&self, history: &mut History, now: Instant, reason: SyncReason, since: Instant) {
        self.heartbeats.expire_turns_before(now);
        let before = self.apply(history, Event::Fenced(reason));
        if reason == SyncReason::Pause {
            (history.paused_at, history.resumed_at) = (since, now);
            history.pauses = Some(match history.pauses.filter(|_| before.was_paused()) {
                Some(Pauses { began, ended, running }) => {
                    Pauses { began, ended: now, running: running + since.since(ended) }
                }
                None => Pauses { began: since, ended: now, running: Duration::ZERO },
            });
        }
        if !before.is_fenced() && !before.is_ejected() {
            history.absent_since = since;
        }
        self.syncing.iter().for_each(|partition| partition.store(Some(reason)));
        self.fenced_at.fetch_max(now.as_nanos(), Ordering::AcqRel);
        let fenced_since = if before.is_fenced() { history.catch_up.since } else { now };
        history.catch_up = CatchUp::new(history.catch_up.round + 1, fenced_since);
        history.dropped_write_at = None;
    }

    /// Forgets the pauses that ended by `until`. They are too short to matter, or have become an absence, which keeps
    /// their start until it is checked.
    pub fn on_pauses_recorded(&self, until: Instant) {
        self.history.lock().pauses.take_if(|pauses| pauses.ended <= until);
    }

    /// Advances the catch-up with the `live` members, and with the `awaited` ones however long they take.
    pub fn poll_catch_up(
        &self,
        is_due: impl Fn(MemberId) -> bool,
        live: impl Iterator<Item = MemberId>,
        awaited: &VecSet<MemberId>,
    ) -> Progress {
        let condition = self.condition();
        if !condition.is_fenced() {
            return Progress::Idle;
        }
        let members = live.chain(awaited.iter().copied()).collect();
        self.history.lock().catch_up.poll(is_due, members, awaited, condition.has_joined())
    }

    /// A member has answered a poll.
    pub fn on_catch_up_answer(&self, member: MemberId, answer: Answer) {
        self.history.lock().catch_up.on_answer(member, answer);
    }

    /// A member's frame was dropped as too old. The member is running and may be skipping this node, so the catch-up must
    /// not abandon it. If its clock was frozen, its frames are accepted again within a second.
    pub fn on_stale_frame(&self, member: MemberId) {
        if self.condition().is_fenced() {
            self.history.lock().catch_up.on_stale_frame(member);
        }
    }

    /// Adds a member to the catch-up after a healed partition. Returns `false` if there is none, so that the member needs a new one.
    pub fn extend_catch_up(&self, member: MemberId) -> bool {
        let mut history = self.history.lock();
        let is_running = self.condition().fence == Some(SyncReason::Reconnected);
        if is_running {
            history.catch_up.add(member);
        }
        is_running
    }

    /// Lifts the fence and returns its duration, unless a new round has begun or this one was extended.
    ///
    /// # Panics
    /// If the round is not [complete](Progress::Complete).
    pub fn end_catch_up(&self, now: Instant, round: u64) -> Option<Duration> {
        let history = self.history.lock();
        (history.catch_up.round == round && !history.catch_up.is_extended).then(|| {
            assert!(history.catch_up.waits_only_for(|_| false), "the fence is lifted with hints outstanding");
            self.apply(&history, Event::CaughtUp(history.catch_up.completions));
            now.since(history.catch_up.since)
        })
    }

    /// Marks a partition that a new layout assigns to this node as syncing. Call it before a worker can see that layout.
    pub fn begin_sync(&self, partition: u16) {
        let _ = self.syncing[usize::from(partition)].compare_exchange(None, Some(SyncReason::Assigned));
    }

    /// Serves a partition again, if it has missed no write since the comparisons in `proof` began.
    ///
    /// # Panics
    /// If the comparisons were accepted during the catch-up.
    pub fn end_sync(&self, proof: &sync_guard::Synced) {
        self.advance_sync(proof, None);
    }

    fn advance_sync(&self, proof: &sync_guard::Synced, remaining: Option<SyncReason>) {
        let history = self.history.lock();
        if history.catch_up.round == proof.round
            && history.missed_write_at.get(&proof.partition) <= Some(&proof.since)
            && history.dropped_write_at.is_none()
        {
            let condition = self.condition();
            assert!(!condition.is_fenced() && !condition.is_unverified(), "a sync ends in {condition:?}");
            self.syncing[usize::from(proof.partition)].store(remaining);
        }
    }

    /// This node is no replica of the partition, so it has nothing to sync in this round.
    pub fn release(&self, round: u64, partition: u16) {
        let history = self.history.lock();
        if history.catch_up.round == round && history.dropped_write_at.is_none() {
            self.syncing[usize::from(partition)].store(None);
        }
    }

    /// Records that all partitions of this node are in sync, unless a new round has begun.
    pub fn on_all_synced(&self, round: u64) {
        let history = self.history.lock();
        if history.catch_up.round == round {
            self.apply(&history, Event::AllPartitionsSynced);
        }
    }

    /// This node dropped a replicated write. The partition stays out of service until the next round has synced it.
    pub fn on_dropped_write(&self, now: Instant, partition: u16) {
        let mut history = self.history.lock();
        history.dropped_write_at.get_or_insert(now);
        self.syncing[usize::from(partition)].store(Some(SyncReason::MissedWrite));
    }

    /// Another replica commits a write without this node. The partition stays out of service until it is compared again.
    pub fn on_missed_write(&self, now: Instant, partition: u16) {
        let mut history = self.history.lock();
        let latest = history.missed_write_at.entry(partition).or_default();
        *latest = now.max(*latest);
        self.syncing[usize::from(partition)].store(Some(SyncReason::MissedWrite));
    }

    /// Advances the join. Only a node that has caught up and verified its data becomes [`Join::Joined`].
    pub fn advance_join(&self, join: Join) {
        self.apply(&self.history.lock(), Event::Join(join));
    }

    /// Compare-and-swap of the leave's progress; returns the previous value.
    pub fn advance_leave(&self, from: Leave, to: Leave) -> Leave {
        self.apply(&self.history.lock(), Event::Leave { from, to }).leave
    }

    /// Takes the node out of service until [`SyncReason::Readmitted`]. Returns `false` if it is ejected already.
    pub fn eject(&self, now: Instant) -> bool {
        let mut history = self.history.lock();
        let has_changed = self.apply(&history, Event::Ejected) != self.condition();
        if has_changed && !self.condition().is_fenced() {
            history.absent_since = now;
        }
        has_changed
    }

    /// Enters or leaves [`Service::Superseded`]. The node then stays ejected until [`SyncReason::Readmitted`].
    pub fn set_superseded(&self, is_superseded: bool) {
        self.apply(&self.history.lock(), Event::Superseded(is_superseded));
    }

    /// Sets the [`Network`] state from the latest isolation check. `connected_at` is the last contact with the majority.
    pub fn on_isolation_review(&self, review: &Review, is_minority: bool, connected_at: Instant) {
        let mut history = self.history.lock();
        let since = history.isolation.map_or(connected_at, |(since, _)| since);
        history.isolation = review.is_isolated.then_some((since, review.defer));
        let network = match (review.is_isolated, is_minority) {
            (true, _) => Network::Isolated,
            (false, true) => Network::Minority,
            (false, false) => Network::Connected,
        };
        self.apply(&history, Event::Network(network));
    }

    /// The process has loaded a data directory that was written until this cluster time.
    pub fn on_restored(&self, until: Instant, directory: Directory) {
        let mut history = self.history.lock();
        (history.restored, history.absent_since) = (Some((history.resumed_at, until)), until);
        self.apply(&history, Event::Directory(directory));
    }

    /// Records that the restored data was checked for deleted keys whose tombstones are gone, and may be shared.
    pub fn on_directory_verified(&self) {
        self.apply(&self.history.lock(), Event::Directory(Directory::Verified));
    }

    /// The earlier replicas of a partition may return with data that no reachable member has.
    pub fn note_orphan(&self, partition: u16) {
        self.history.lock().orphans.insert(partition);
    }

    /// See [`Self::served_until`].
    pub fn note_served_until(&self, time: Instant) {
        let mut history = self.history.lock();
        history.served_until = history.served_until.max(time);
    }

    /// A sync waits for this member, which may have newer data on its disk.
    fn note_awaited(&self, now: Instant, member: MemberId) {
        self.history.lock().awaited.insert(member, now);
    }
}

/// Queries.
impl ReplicaStates {
    /// The node-wide state.
    #[inline]
    #[must_use]
    pub fn condition(&self) -> Condition {
        self.condition.load()
    }

    /// Whether the partition has yet to be compared with the other replicas.
    #[must_use]
    pub fn is_syncing(&self, partition: u16) -> bool {
        self.syncing[usize::from(partition)].load().is_some()
    }

    /// Whether the copy has every write that was sent to it. Repair relies on this; reads also depend on the layout.
    #[must_use]
    pub fn is_current(&self, partition: u16) -> bool {
        self.condition().is_serving() && !self.is_syncing(partition)
    }

    /// See [`Self::note_orphan`].
    #[must_use]
    pub fn is_orphan(&self, partition: u16) -> bool {
        self.history.lock().orphans.contains(&partition)
    }

    /// The last time at which this process served all its partitions without being isolated.
    #[must_use]
    pub fn served_until(&self) -> Instant {
        self.history.lock().served_until
    }

    /// The absent members that a sync waits for.
    #[must_use]
    pub fn awaited(&self, now: Instant) -> Vec<MemberId> {
        let mut history = self.history.lock();
        history.awaited.retain(|_, at| now.since(*at) < AWAITED_TTL);
        history.awaited.keys().copied().collect()
    }

    /// The number of fences so far, counting the start.
    #[must_use]
    pub fn round(&self) -> u64 {
        self.history.lock().catch_up.round
    }

    /// The time of the last fence. Datagrams received before it are dropped.
    #[inline]
    #[must_use]
    pub fn fenced_at(&self) -> Instant {
        Instant::from_nanos(self.fenced_at.load(Ordering::Acquire))
    }

    /// When the process started.
    #[must_use]
    pub fn started_at(&self) -> Instant {
        self.started_at
    }

    /// The end of the last pause, or the start. The silence of peers before it means nothing.
    #[must_use]
    pub fn resumed_at(&self) -> Instant {
        self.history.lock().resumed_at
    }

    /// The length of the last pause.
    #[must_use]
    pub fn last_pause(&self) -> Duration {
        let history = self.history.lock();
        history.resumed_at.since(history.paused_at)
    }

    /// The latest pauses, unless they have been [recorded](Self::on_pauses_recorded).
    #[must_use]
    pub fn unrecorded_pauses(&self) -> Option<Pauses> {
        self.history.lock().pauses
    }

    /// Since when the node may have missed writes, as of the last fence.
    #[must_use]
    pub fn absent_since(&self) -> Instant {
        self.history.lock().absent_since
    }

    /// [`Self::absent_since`] in cluster time.
    #[must_use]
    pub fn in_sync_until(&self, clock: &HybridClock) -> Instant {
        let since = self.absent_since();
        if since == self.restored_until() { since } else { clock.time_at(since) }
    }

    /// When a data directory was restored.
    #[must_use]
    pub fn restored_at(&self) -> Option<Instant> {
        self.history.lock().restored.map(|(at, _)| at)
    }

    /// No restored version is later than this cluster time.
    #[must_use]
    pub fn restored_until(&self) -> Instant {
        self.history.lock().restored.map_or(Instant::ZERO, |(_, until)| until)
    }

    /// See [`Self::on_dropped_write`].
    #[must_use]
    pub fn dropped_write_at(&self) -> Option<Instant> {
        self.history.lock().dropped_write_at
    }

    /// See [`Self::on_missed_write`].
    #[must_use]
    pub fn missed_write_at(&self, partition: u16) -> Instant {
        self.history.lock().missed_write_at.get(&partition).copied().unwrap_or_default()
    }

    /// How long an isolated node holds a request.
    #[inline]
    #[must_use]
    pub fn holds_requests_for(&self) -> Option<Duration> {
        self.condition().is_isolated().then(|| self.isolation_hold())?
    }

    #[cold]
    #[inline(never)]
    fn isolation_hold(&self) -> Option<Duration> {
        self.history.lock().isolation.map(|(_, hold)| hold)
    }

    /// Whether the catch-up has ended, or waits only for members that satisfy the predicate.
    #[must_use]
    pub fn waits_only_for(&self, predicate: impl Fn(&MemberId) -> bool) -> bool {
        !self.condition().is_fenced() || self.history.lock().catch_up.waits_only_for(predicate)
    }

    /// Whether the catch-up must also poll members that were down before the pause: they may have returned during it.
    #[must_use]
    pub fn polls_down_members(&self) -> bool {
        let condition = self.condition();
        condition.has_joined()
            && condition.was_paused()
            && self.history.lock().catch_up.answered_by != Some(Responder::Running)
    }

    /// Whether other members may have completion records, kept for `window`, that this node has missed.
    #[must_use]
    pub fn may_lack_completions(&self, now: Instant, window: Duration) -> bool {
        self.condition().completions == Completions::Incomplete && now.since(self.fenced_at()) < window
    }
}
