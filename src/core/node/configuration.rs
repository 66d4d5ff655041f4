//! Decides with the other members which of them may answer items, and which of their copies are current.
//! See docs/internals/guard.md.
//!
//! Invariant: once an item write is acknowledged, every copy that later answers an item command for its key has that write
//! or a newer one.

mod copies;
mod founding;
mod hold;
mod leases;
mod members;
mod message;
mod planning;
mod publishing;
mod spreading;
mod stored;
mod survey;
mod timed;
mod value;
mod voting;

use super::boot::Boot;
use super::current_view::CurrentView;
use super::foundation::Foundation;
use super::metadata::Metadata;
use crate::cluster::link::Link;
use crate::cluster::paxos::Acceptor;
use crate::cluster::{ClusterView, Turn};
use crate::replica::Replica;
use crate::replica::anti_entropy::AntiEntropy;
use crate::replica::state::{Leave, ReplicaStates};
use crate::requests::shared::deadline::Deadline;
use crate::requests::{RequestContext, Requests};
use message::Message;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use value::{Configuration, Id, Life};
use violet_base::clock::HybridClock;
use violet_base::config::{Config, Consistency, MinorityItems};
use violet_base::ids::MemberId;
use violet_base::metrics::Metric;
use violet_base::peer::{FrameVersions, PartitionSet};
use violet_base::sorted::{VecMap, VecSet};
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// An unanswered request is repeated after this long plus the RTT, which is at the controller's next tick.
const RESEND_AFTER: Duration = Duration::from_millis(45);

/// Whether a process with this newest frame version takes part in the configuration.
fn speaks_configuration(newest: u8) -> bool {
    FrameVersions::CONFIGURATION <= newest
}

/// Runs the item guard.
#[derive(Debug)]
pub(crate) struct Configurator {
    me: Id,
    seed: u64,
    /// Whether this node takes part, which it does outside strict mode.
    is_used: bool,
    /// Whether the guard applies to this node's own answers.
    is_on: bool,
    bootstrap_expect: usize,
    view: Arc<CurrentView>,
    link: Arc<Link>,
    clock: Arc<HybridClock>,
    states: Arc<ReplicaStates>,
    replica: Arc<Replica>,
    anti_entropy: Arc<AntiEntropy>,
    requests: Arc<Requests>,
    shared: Arc<RequestContext>,
    metadata: Arc<Metadata>,
    /// When a worker should run a step.
    due: Deadline,
    /// A command that waits after this time, in nanoseconds, makes a worker run a step.
    waits_seen_until: AtomicU64,
    is_verifying: AtomicBool,
    /// Locked before anti-entropy, the handovers, the metadata and the replica states.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    life: Life,
    value: Option<Arc<Configuration>>,
    adopted_at: Instant,
    /// The registers that were founded up to this cluster time are void.
    void_until: u64,
    acceptor: Acceptor<Configuration>,
    /// The log offset from which the acceptor's state is durable, and since when votes have waited for that.
    votes_synced_at: u64,
    syncing_since: Option<Instant>,
    voting: voting::Voting,
    wishing: planning::Wishing,
    lease: leases::Lease,
    grants: leases::Grants,
    copies: copies::Copies,
    are_claims_stale: bool,
    surveys: survey::Surveys,
    founding: founding::Founding,
    /// The end of the [`hold`].
    held_until: Option<Instant>,
    published: publishing::Published,
    contacts: VecMap<Id, members::Contact>,
    /// The members that have left or were forgotten.
    gone: VecSet<MemberId>,
    /// Whether the guard relies on timeouts, and until when another member has asked for that.
    is_timed: bool,
    timed_until: Instant,
    /// Whether this node answers without a configuration: it relies on timeouts, or has no other member.
    needs_none: bool,
    outnumbered_by: VecSet<MemberId>,
    own_messages: VecDeque<Message>,
    must_store: bool,
    stored_current: PartitionSet,
    random_numbers: u64,
}

/// One step under the lock, with the latest view.
struct Step<'a, 't> {
    node: &'a Configurator,
    state: &'a mut State,
    turn: &'a mut Turn<'t>,
}

impl Configurator {
    pub(super) fn new(base: &Foundation, config: &Config, boot: &Boot, metadata: &Arc<Metadata>) -> Self {
        let is_used = config.consistency != Consistency::Strict;
        let mut state = State { life: life_of(boot.seed), must_store: true, ..State::default() };
        state.copies.assigned = assigned_in(&base.view.load());
        let configurator = Self {
            me: base.me.0,
            seed: boot.seed,
            is_used,
            is_on: is_used && config.minority_items == MinorityItems::Refuse,
            bootstrap_expect: config.bootstrap_expect,
            view: Arc::clone(&base.view),
            link: Arc::clone(&base.link),
            clock: Arc::clone(&base.clock),
            states: Arc::clone(&base.states),
            replica: Arc::clone(&base.replica),
            anti_entropy: Arc::clone(&base.anti_entropy),
            requests: Arc::clone(&base.requests),
            shared: Arc::clone(&base.requests.shared),
            metadata: Arc::clone(metadata),
            due: Deadline::default(),
            waits_seen_until: 0.into(),
            is_verifying: false.into(),
            state: Mutex::new(state),
        };
        configurator.due.clear();
        if configurator.is_on {
            base.states.guard.publish_lease(Instant::ZERO, Instant::ZERO);
        }
        configurator
    }

    /// Runs a handler, and then all that is due if it returns `true`. In a turn with an old view, it does nothing.
    fn step(&self, turn: &mut Turn<'_>, handler: impl FnOnce(&mut Step<'_, '_>) -> bool) {
        let state = &mut *self.state.lock();
        if !self.is_used || turn.view.is_superseded() {
            return;
        }
        let mut step = Step { node: self, state, turn };
        if handler(&mut step) {
            step.advance();
        }
    }

    /// Does what is due. The controller calls it in every tick.
    pub(crate) fn tick(&self, turn: &mut Turn<'_>) {
        self.step(turn, |_| true);
    }

    /// Does what cannot wait for the controller: it sends fsynced votes, and acts for a command that has begun to wait.
    #[inline]
    pub(super) fn poll(&self, turn: &mut Turn<'_>) {
        let has_waited =
            self.waits_seen_until.load(Ordering::Relaxed) < self.states.guard.waited_at().as_nanos();
        if has_waited || self.due.get() <= turn.now {
            self.due.clear();
            self.waits_seen_until.store((turn.now + RESEND_AFTER / 2).as_nanos(), Ordering::Relaxed);
            self.tick(turn);
        }
    }

    /// When to call [`Self::poll`].
    #[inline]
    pub(super) fn next_deadline(&self) -> Instant {
        self.due.get()
    }

    /// Handles the body of a [`Notice::Configuration`](violet_base::peer::notice::Notice::Configuration).
    pub(super) fn on_message(&self, turn: &mut Turn<'_>, from: u16, bytes: &[u8]) {
        let from = turn.view.member(from).id.0;
        match postcard::from_bytes(bytes) {
            Ok(message) if speaks_configuration(self.link.key().newest()) => {
                self.step(turn, |step| step.receive(from, message));
            }
            Ok(_) | Err(_) => turn.outbox.count(Metric::PeerMalformed),
        }
    }

    /// Whether some copies wait for comparisons.
    #[inline]
    pub(crate) fn is_verifying(&self) -> bool {
        self.is_verifying.load(Ordering::Relaxed)
    }

    fn set_verifying(&self, is_verifying: bool) {
        self.is_verifying.store(is_verifying, Ordering::Relaxed);
    }

    /// Records that an item write is acknowledged without this replica. The reply must wait for the log's fsync.
    pub(super) fn on_missed_write(&self, turn: &mut Turn<'_>, partition: u16) {
        let mut step = Step { node: self, state: &mut self.state.lock(), turn };
        step.state.copies.current.remove_all(&[partition].into_iter().collect());
        step.state.copies.required.remove(&partition);
        step.state.surveys.on_missed_write(partition);
        self.publish_copies(step.state);
        step.store_if_changed();
    }

    /// Publishes a view, after the guard has stopped answering what that view does not allow.
    pub(crate) fn publish_view(&self, now: Instant, view: ClusterView, gone: VecSet<MemberId>) {
        let state = &mut *self.state.lock();
        let old = self.view.load_full();
        state.gone = gone;
        if self.is_used && (old.layout(), old.layout_lists()) != (view.layout(), view.layout_lists()) {
            state.copies.required.clear();
            state.surveys.on_change(now, true);
        }
        if self.is_used {
            state.copies.assigned = assigned_in(&view);
            state.review_claims(&view, self.states.condition().has_joined());
            self.publish_copies(state);
        }
        self.view.publish(view);
    }

    /// Whether a stopping node should stay until the voters have deactivated it.
    pub(crate) fn awaits_deactivation(&self, turn: &mut Turn<'_>) -> bool {
        let mut awaits = false;
        self.step(turn, |step| {
            let is_active = |it: &Arc<_>| step.activation(it).is_some() && step.lacking_voters(it).is_none();
            awaits = step.state.value.as_ref().is_some_and(is_active);
            false
        });
        awaits
    }
}

fn life_of(random: u64) -> Life {
    (xxh3_64_with_seed(b"life", random) as Life).max(1)
}

/// The partitions that a view lets this node serve.
fn assigned_in(view: &ClusterView) -> PartitionSet {
    (0..view.partitions()).filter(|partition| view.is_read_replica(*partition, view.me())).collect()
}

impl State {
    /// Follows a change of the view or of the claims. Before the join, the layout is only a guess.
    fn review_claims(&mut self, view: &ClusterView, has_joined: bool) {
        if has_joined {
            self.copies.current = self.copies.current.intersection(&self.copies.assigned);
        }
        let me = view.member(view.me()).id.0;
        if let Some(value) = self.value.as_ref().filter(|value| value.active.contains_key(&me)) {
            self.copies.review_claims(value, view);
        }
        self.are_claims_stale = !has_joined;
    }
}

impl Step<'_, '_> {
    fn random(&mut self) -> u64 {
        self.state.random_numbers += 1;
        xxh3_64_with_seed(&self.state.random_numbers.to_le_bytes(), self.node.seed)
    }

    fn new_life(&mut self) -> Life {
        life_of(self.random())
    }

    fn review_claims(&mut self) {
        self.state.review_claims(self.turn.view, self.node.states.condition().has_joined());
    }

    fn store_if_changed(&mut self) {
        let has_changed = self.state.must_store || self.state.stored_current != self.state.copies.current;
        if has_changed && self.node.states.condition().has_joined() {
            self.store();
        }
    }

    /// Does all that is due, and handles the messages that this node sends to itself.
    fn advance(&mut self) {
        loop {
            self.review_mode();
            match self.state.value.clone() {
                Some(value) => self.follow(&value),
                None if self.state.needs_none || !self.node.states.condition().has_joined() => {}
                None if self.wants_founding() => self.wish_founding(),
                None => {}
            }
            self.verify();
            self.propose();
            self.release_votes();
            if self.state.own_messages.is_empty() {
                break;
            }
            while let Some(message) = self.state.own_messages.pop_front() {
                self.receive(self.node.me, message);
            }
        }
        self.store_if_changed();
        self.publish();
    }

    /// Decides whether this node needs a configuration, and whether its own still counts.
    fn review_mode(&mut self) {
        self.state.is_timed = self.timed_for().is_some();
        self.review_hold(self.state.is_timed);
        if self.state.is_timed {
            self.discard(true);
            self.state.must_store |= !std::mem::replace(&mut self.state.founding.has_timed_items, true);
            self.review_outnumbering();
        } else {
            self.state.outnumbered_by.clear();
            if self.state.value.as_ref().is_some_and(|value| self.is_extinct(value)) {
                self.discard(false);
            }
        }
        let is_alone = || self.other_members().all(|id| self.is_gone(id));
        self.state.needs_none = self.state.is_timed || (self.state.value.is_none() && is_alone());
        if self.state.founding.doubts_layout || !self.state.founding.doubts.is_empty() {
            self.review_doubts();
        }
        if self.node.states.condition().has_joined() {
            self.review_listed();
        }
    }

    /// Does this node's part in a configuration.
    fn follow(&mut self, value: &Configuration) {
        let condition = self.node.states.condition();
        self.greet(value);
        if self.state.are_claims_stale || !self.state.copies.blockers.is_empty() {
            self.review_claims();
        }
        if !condition.has_joined() {
            return;
        }
        if self.activation(value).is_some() {
            if !self.state.lease.has_resigned && (condition.is_ejected() || condition.leave == Leave::Exiting)
            {
                self.state.lease.has_resigned = true;
                self.state.published.end_service();
                // The voters stop waiting as soon as they hear of it.
                self.publish_lease();
            }
            if !self.state.lease.has_resigned {
                self.renew_lease(value);
            }
        }
        self.survey(value);
        self.wish(value);
    }
}
