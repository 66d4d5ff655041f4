//! The data plane: the entry point of workers.
//!
//! [`Node::handle`] takes one datagram of the client or peer lane to completion: it authenticates
//! frames of members and passes each message to its handler; everything else is a client's. It never
//! blocks, reads no clock and sends nothing itself. Many threads call it at once.

pub mod capacity;
mod catch_up;
pub mod disk;
mod fencing;
mod frames;
pub mod health;
mod import;
pub mod operations;
mod outdated;
pub mod persisted_state;
pub mod state;
mod statistics;
mod sweep;
mod timeouts;

use crate::clock::HybridClock;
use crate::cluster::layout::Layout;
use crate::cluster::link::Link;
use crate::cluster::{ClusterView, Peer, Turn};
use crate::config::Config;
use crate::events::Recent;
use crate::ids::{Generation, MemberId, Site};
use crate::log::Log;
use crate::metrics::{Metric, Metrics};
use crate::outbox::{Datagram, Outbox};
use crate::peer::fragments::Reassembly;
use crate::peer::greeting::Accord;
use crate::peer::transfer::{REPLICAS, WATCH};
use crate::peer::{FrameKey, Message, frames};
use crate::replica::anti_entropy::AntiEntropy;
use crate::replica::hint::Hints;
use crate::replica::state::timeouts::suspect_after;
use crate::replica::state::{Join, ReplicaStates, Rules};
use crate::replica::witness::Witnesses;
use crate::replica::{Replica, listing};
use crate::requests::shared::reply_cache::ReplyCache;
use crate::requests::{NodeRequest, Parts, Roles, Settings};
use crate::storage::Budget;
use crate::storage::chunks::Chunks;
use crate::storage::ram::Ram;
use crate::time::{Duration, Instant};
use arc_swap::ArcSwap;
use health::Reports;
use operations::Refusal;
use outdated::DirectoryCheck;
use parking_lot::Mutex;
use persisted_state::PersistedState;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use violet_client::Status;
use violet_client::members::operations::{CANCEL_LEAVE, CHANGE_REPLICAS};

/// What a process takes beside values, hints and records: code, stacks, tables, receive batches.
/// Measured; see "Memory budget" in docs/internals/storage.md.
const PROCESS_BYTES: usize = 9 * 1024 * 1024;
/// One part in this many of the memory is never given to values: a full node must still be able to
/// recognise repeats and keep hints.
const RECORDS_SHARE: usize = 16;
/// How often the node does what has no deadline of its own.
const TICK_EVERY: Duration = Duration::from_millis(100);
/// A member that owes a sign of life for one part in this many of `suspect-after-ms` (11 ms) is asked for one at the next
/// tick. With that the ping is out in time for a client's first repeat, which may come after 150 ms: it goes past a member
/// that has not answered a ping for 30 ms.
const PING_SHARE: u32 = 32;

/// What a process is born with.
#[derive(Clone, Debug)]
pub struct Boot {
    /// Moment of the start.
    pub now: Instant,
    /// The operating system's process id.
    pub pid: u32,
    /// Random seed, new at every start.
    pub seed: u64,
    /// What it must have in common with the other members.
    pub accord: Accord,
    /// The first member list (addresses), this node's own included or not.
    pub members: Vec<SocketAddr>,
    /// Sites of members that are on one, as the list has them.
    pub sites: BTreeMap<SocketAddr, Site>,
    /// Where changes of the data are appended, if it is to be kept.
    pub log: Option<Arc<Log>>,
    /// Values go on large memory pages. Not where many nodes share a process and each holds little: to
    /// clear the pages takes longer than anything else then.
    pub huge_pages: bool,
}

impl Boot {
    /// Which start this is.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.now.as_millis()
    }
}

/// What the members that a process was told to join make of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// One of them answers, or there is none to join.
    TakenIn,
    /// None of them says anything yet.
    Unheard,
    /// One refuses it, and none has taken it in.
    Refused,
}

/// This process's data plane.
#[derive(Debug)]
pub struct Node {
    me: MemberId,
    site: Site,
    view: ArcSwap<ClusterView>,
    link: Link,
    states: Arc<ReplicaStates>,
    replica: Arc<Replica>,
    anti_entropy: AntiEntropy,
    roles: Roles,
    budget: Arc<Budget>,
    metrics: Arc<Metrics>,
    events: Recent,
    configured: timeouts::Configured,
    suspect_after: Duration,
    stale_after: Duration,
    hint_keep: Duration,
    ticked_at: AtomicU64,
    swept_at: AtomicU64,
    /// How long a datagram waited for its turn lately, at most, and when that was.
    lateness: AtomicU64,
    late_at: AtomicU64,
    /// Tombstones before this cluster time are eligible for GC now, and the largest value that this has had.
    horizon: AtomicU64,
    swept_until: AtomicU64,
    /// The horizon does not advance before this local time.
    horizon_held_until: AtomicU64,
    /// The newest tombstone that other members or earlier processes have collected.
    purged_elsewhere: AtomicU64,
    /// Locked before `persisted`.
    directory_check: Mutex<DirectoryCheck>,
    /// Only leaf locks are taken while it is held.
    reports: Mutex<Reports>,
    /// Keeps the partition table of the last capacity check cached. A leaf lock.
    last_plan: Mutex<Option<Layout>>,
    /// The other members could take over this node's data.
    failover_fits: AtomicBool,
    /// Written down for the next process. Locked before the engine and the log.
    persisted: Mutex<PersistedState>,
    /// [`Node::replicas_change`].
    replicas: AtomicU64,
    /// Layouts of other members that the controller has not seen yet. A leaf lock.
    heard_layouts: Mutex<Vec<HeardLayouts>>,
    /// Pieces of long frames. A leaf lock, too.
    reassembly: Mutex<Reassembly>,
}

/// The layouts that a member uses, the one in force first.
#[derive(Clone, Debug)]
pub(crate) struct HeardLayouts {
    /// The member that uses them; none when they are from this node's own log.
    pub(crate) peer: Option<Arc<Peer>>,
    pub(crate) lists: Vec<Vec<MemberId>>,
    /// Those that it settled lately.
    pub(crate) settled: Vec<Vec<MemberId>>,
    /// It was there while this node stood still, for the so many-th time ([`ReplicaStates::round`]).
    pub(crate) after_gap: Option<u64>,
    /// This node has caught up, and asked only which members to place.
    pub(crate) only_placed: bool,
}

impl Node {
    /// A node that holds nothing yet. Its view is made by the controller
    /// ([`crate::control::Control::start`]) before any datagram is handled.
    #[must_use]
    pub fn new(config: &Config, boot: &Boot, view: ClusterView, metrics: Arc<Metrics>) -> Self {
        let me = MemberId::of(config.address());
        let listed_site = boot.sites.get(&config.address()).copied().unwrap_or_default();
        let memory_bytes = config.memory_mib as usize * 1024 * 1024;
        let log_bytes = boot.log.as_ref().map_or(0, |log| log.limit_bytes());
        let budget = Arc::new(Budget::new(memory_bytes - PROCESS_BYTES - log_bytes));
        let share = |mib: u64, part: usize| (mib as usize * 1024 * 1024).min(memory_bytes / part);
        let hints = Hints::new(Arc::clone(&budget), share(config.hints_mib, 4));
        let chunks = Chunks::new(Arc::clone(&budget), memory_bytes / RECORDS_SHARE, boot.huge_pages);
        let engine = Ram::new(chunks, boot.seed, boot.log.clone());
        let witnesses = Witnesses::new(Arc::clone(&budget), boot.seed);
        let replica = Arc::new(Replica::new(Box::new(engine), hints, witnesses, boot.log.clone()));
        let states = Arc::new(ReplicaStates::new(
            view.partitions(),
            Duration::from_millis(config.fence_after_ms),
            boot.now,
        ));
        let link = Link::new(me, boot.generation(), FrameKey::peer(&boot.accord), config.cut_frames);
        let window = Duration::from_millis(config.reply_window_ms);
        let stale_after = Duration::from_millis(config.stale_after_ms);
        let hint_keep = Duration::from_secs(config.hint_keep_s);
        let clock = Arc::new(HybridClock::new(boot.seed, Duration::from_millis(config.max_clock_offset_ms)));
        let await_for = Duration::from_secs(config.await_members_s);
        let rules = Rules::new(Arc::clone(&states), Arc::clone(&replica), Arc::clone(&clock), await_for);
        let anti_entropy = AntiEntropy::new(
            Arc::clone(&replica),
            Arc::clone(&states),
            link.clone(),
            Arc::clone(&clock),
            rules.clone(),
            stale_after,
        );
        anti_entropy.adopt(&view, &view);
        let roles = Roles::new(Parts {
            settings: Settings::new(config),
            pid: boot.pid,
            link: link.clone(),
            clock,
            rules,
            replica: Arc::clone(&replica),
            states: Arc::clone(&states),
            reply_cache: ReplyCache::new(window, share(config.reply_cache_mib, 8), Arc::clone(&budget)),
            pending_max: config.pending_max,
            seed: boot.seed,
        });
        Self {
            me,
            site: if config.site.is_none() { listed_site } else { config.site },
            view: ArcSwap::from_pointee(view),
            link,
            states,
            replica,
            anti_entropy,
            roles,
            budget,
            metrics,
            events: Recent::default(),
            configured: timeouts::Configured {
                fence_after: Duration::from_millis(config.fence_after_ms),
                suspect_after: Duration::from_millis(config.suspect_after_ms),
            },
            suspect_after: suspect_after(config.suspect_after_ms),
            stale_after,
            hint_keep,
            ticked_at: AtomicU64::new(0),
            swept_at: AtomicU64::new(boot.now.as_nanos()),
            lateness: AtomicU64::new(0),
            late_at: AtomicU64::new(0),
            horizon: AtomicU64::new(0),
            swept_until: AtomicU64::new(0),
            horizon_held_until: AtomicU64::new(0),
            purged_elsewhere: AtomicU64::new(0),
            directory_check: Mutex::default(),
            reports: Mutex::default(),
            last_plan: Mutex::default(),
            failover_fits: AtomicBool::new(true),
            persisted: Mutex::default(),
            replicas: AtomicU64::new(0),
            heard_layouts: Mutex::default(),
            reassembly: Mutex::default(),
        }
    }

    /// Handles one datagram of the client or peer lane to completion; never blocks.
    pub fn handle(&self, now: Instant, datagram: &Datagram<'_>, outbox: &mut Outbox) {
        self.detect_worker_pause(now, outbox);
        self.note_lateness(now, now.since(datagram.received_at));
        let view = self.view.load();
        let mut turn = Turn { now, view: &view, suspect_after: self.suspect_after(now), outbox };
        if self.link.key().claims(datagram.bytes) {
            let mut one = *datagram;
            return frames(datagram.bytes).for_each(|frame| {
                one.bytes = frame;
                self.on_frame(&mut turn, &one);
            });
        }
        if view.is_address_of_member(datagram.from) {
            // A reply, or a damaged or forged frame. Taken as a request it would be answered to a
            // member, which would take the answer as a request (a raw "unknown command" reads as WIPEOUT).
            return turn.outbox.count(Metric::DroppedFromMember);
        }
        if datagram.received_at < self.states.fenced_at() {
            return turn.outbox.count(Metric::DroppedFenced);
        }
        match self.roles.front_end.on_datagram(&mut turn, datagram) {
            Some((client, NodeRequest::Stats)) => {
                self.roles.shared.answer_text(&mut turn, &client, &self.stats_json());
            }
            Some((client, NodeRequest::Leave)) => match self.begin_leaving() {
                Ok(()) => self.roles.shared.answer_status(&mut turn, &client, Status::Success),
                Err(refusal @ (Refusal::NoCapacity(_) | Refusal::Wiped(_))) => {
                    self.roles.shared.answer_with_text(
                        &mut turn,
                        &client,
                        Status::OutOfSpace,
                        &refusal.to_string(),
                    );
                }
                Err(_) => self.roles.shared.answer_status(&mut turn, &client, Status::InternalFailure),
            },
            None => {}
        }
    }

    /// Whether this node does not take part before others are there that may have newer data.
    #[must_use]
    pub fn waits(&self) -> bool {
        self.states.condition().join == Join::AwaitingMembers
    }

    /// What the members that this process was told to join make of it.
    #[must_use]
    pub fn admission(&self) -> Admission {
        let view = self.view.load();
        let is_heard = || view.members().iter().any(|member| Instant::ZERO < member.peer.heard_at());
        if self.states.condition().join == Join::Refused {
            Admission::Refused
        } else if view.members().len() == 1 || is_heard() {
            Admission::TakenIn
        } else {
            Admission::Unheard
        }
    }

    /// Whether bulk requests are taken from there: from other members, and from programs that have the cluster's key.
    #[must_use]
    pub fn may_ask(&self, id: MemberId) -> bool {
        id == MemberId::PROGRAM || (id != self.me && self.view.load().index_of(id).is_some())
    }

    /// Answers a bulk request: appends the response and returns `true`, or returns `false`
    /// when the request has no meaning. It copies up to some hundred KiB: not for the request path.
    pub fn answer_bulk(&self, from: MemberId, request: &[u8], response: &mut Vec<u8>) -> bool {
        if !self.may_ask(from) {
            return false;
        }
        let operation = match *request {
            // Its callers take any response for success.
            [REPLICAS, replicas] => return self.change_replicas(replicas).is_ok(),
            [CHANGE_REPLICAS, replicas] => Some(self.change_replicas(replicas)),
            [CANCEL_LEAVE] => Some(self.cancel_leave()),
            _ => None,
        };
        if let Some(result) = operation {
            response.extend(result.err().map_or_else(Vec::new, |refusal| refusal.to_string().into_bytes()));
            return true;
        }
        if let Some(question) = request.strip_prefix(&[WATCH]) {
            let now = Instant::from_nanos(self.ticked_at.load(Ordering::Relaxed));
            let Ok(question) = serde_json::from_slice(question) else { return false };
            response.extend_from_slice(self.roles.shared.watch.ask(now, &question).to_string().as_bytes());
            return true;
        }
        self.answer_import(request, response) || self.answer_listing(from, request, response)
    }

    fn answer_listing(&self, from: MemberId, request: &[u8], response: &mut Vec<u8>) -> bool {
        self.may_share(from)
            && listing::answer(&self.replica, &|partition| self.is_complete(partition), request, response)
    }

    /// Whether there is hardly any room left to remember requests in.
    #[must_use]
    pub fn remembers_nearly_all_it_can(&self) -> bool {
        self.roles.shared.reply_cache().is_nearly_full()
    }

    /// Comparisons with the other members.
    pub(crate) fn anti_entropy(&self) -> &AntiEntropy {
        &self.anti_entropy
    }

    /// Whether a member takes part; see [`ClusterView::is_there`].
    #[must_use]
    pub fn is_there(&self, view: &ClusterView, member: u16) -> bool {
        let now = Instant::from_nanos(self.ticked_at.load(Ordering::Relaxed));
        view.is_there(member, now, self.suspect_after(now))
    }

    /// The layouts that others have told of since the last call.
    pub(crate) fn take_heard_layouts(&self) -> Vec<HeardLayouts> {
        std::mem::take(&mut self.heard_layouts.lock())
    }

    /// Whether anything still waits here for others: operations, hints or data.
    pub(crate) fn is_empty(&self) -> bool {
        let (writes, reads) = self.roles.in_progress();
        writes + reads + self.replica.hints.usage().0 == 0 && self.replica.partitions_held().is_empty()
    }

    fn answer_peer(&self, turn: &mut Turn<'_>, to: u16, message: &Message<'_>) {
        self.link.send(turn.now, turn.view, to, message, turn.outbox);
    }

    /// Works off what is due; called by the listener when [`Node::next_deadline`] has come.
    pub fn tick(&self, now: Instant, outbox: &mut Outbox) {
        self.detect_worker_pause(now, outbox);
        let view = self.view.load();
        let mut turn = Turn { now, view: &view, suspect_after: self.suspect_after(now), outbox };
        self.roles.tick(&mut turn);
        let ticked_at = Instant::from_nanos(self.ticked_at.load(Ordering::Relaxed));
        if now.since(ticked_at) < TICK_EVERY {
            return;
        }
        self.ticked_at.store(now.as_nanos(), Ordering::Relaxed);
        self.roles.shared.expire(now);
        self.roles.shared.reply_cache().look_for_room();
        self.note_synced();
        self.update_fence_timeout(&view);
        self.ping_silent_peers(&mut turn);
        while let Some((to, claim)) = self.replica.claim_again() {
            if let Some(to) = turn.view.index_of(to) {
                self.answer_peer(&mut turn, to, &claim.message());
            }
        }
        self.sweep(&mut turn);
    }

    /// A member that owes a sign of life is asked for one: some questions (a forwarded request) are
    /// answered to the client and not to this node.
    fn ping_silent_peers(&self, turn: &mut Turn<'_>) {
        for index in 0..turn.view.members().len() as u16 {
            let peer = &turn.view.member(index).peer;
            let silent_for = peer.silent_for(turn.now);
            // Gossip looks for those that were called down.
            let is_there = || turn.view.is_there(index, turn.now, turn.suspect_after);
            let quiet_for = turn.now.since(peer.heard_at());
            let may_be_deaf = !inject!(self.replica, any_frame_proves_liveness)
                && peer.reachability.review(turn.now, quiet_for, turn.suspect_after, peer.round_trip());
            let may_be_silent = self.suspect_after / PING_SHARE <= silent_for && is_there();
            if index != turn.view.me()
                && (may_be_deaf || may_be_silent)
                && peer.take_ping(turn.now, self.suspect_after / 4)
            {
                self.answer_peer(turn, index, &Message::Ping);
            }
        }
    }

    /// When [`Node::tick`] should be called next, at the latest.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        let ticked_at = Instant::from_nanos(self.ticked_at.load(Ordering::Relaxed));
        self.roles.next_deadline().min(ticked_at + TICK_EVERY)
    }

    /// This node's name.
    #[must_use]
    pub fn me(&self) -> MemberId {
        self.me
    }

    /// The cluster as this node sees it now.
    #[must_use]
    pub fn view(&self) -> Arc<ClusterView> {
        self.view.load_full()
    }

    /// Puts a new view in force; the controller's alone.
    pub(crate) fn publish(&self, view: ClusterView) {
        self.view.store(Arc::new(view));
    }

    pub(crate) fn link(&self) -> &Link {
        &self.link
    }

    pub(crate) fn clock(&self) -> &HybridClock {
        &self.roles.shared.clock
    }

    pub(crate) fn states(&self) -> &ReplicaStates {
        &self.states
    }

    /// This node's data.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// What has happened to this node of late, as its user was told.
    #[must_use]
    pub fn events(&self) -> &Recent {
        &self.events
    }

    /// The counts.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Plants bugs, for proving that the simulator finds them.
    #[cfg(test)]
    pub(crate) fn inject(&mut self, bugs: crate::sim::Bugs) {
        if bugs.reused_writer {
            self.roles.shared.clock.reuse(crate::sim::world::BEGIN.as_nanos(), self.me.0);
        }
        self.reassembly.get_mut().takes_spares_for_parts = bugs.spares_are_taken_for_parts;
        self.replica.hints.keeps_older.store(bugs.hint_keeps_older, Ordering::Relaxed);
        self.replica.bugs.get_or_init(|| bugs);
    }
}
