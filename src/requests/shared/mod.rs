//! What the three roles of a node share: settings, its data, its clock, what is remembered of requests and clients, and
//! how a request goes on to another member. How clients are answered: [`answer`].

pub mod answer;
pub mod clients;
pub mod mutation;
pub mod pending;
pub mod reply_cache;
pub mod watch;

use crate::clock::HybridClock;
use crate::cluster::link::Link;
use crate::cluster::{Holders, Turn};
use crate::config::{Config, FanOut, ReadRule, ReplyMode, WriteRule};
use crate::ids::{MemberId, OwnAddress, RequestKey, Token};
use crate::metrics::Metric;
use crate::peer::{ClientAddress, FastPath, Message};
use crate::replica::Replica;
use crate::replica::state::{ReplicaStates, Rules, timeouts};
use crate::requests::front_end::batch::{BATCHES_MAX, Batch};
use crate::time::{Duration, Instant};
use clients::Clients;
use pending::Pending;
use reply_cache::ReplyCache;
use std::net::SocketAddr;
use std::sync::Arc;
use violet_client::wire::{self, Accept, Format};
use violet_client::{Key, MessageId};
use watch::Watch;

/// Most members that a request passes through on its way to its coordinator: all holders, and one more.
const HOPS_MAX: u8 = crate::cluster::REPLICAS_MAX as u8 + 1;
/// The word that a read was answered is held back for this long at most, and for a third of `hedge-after-ms`.
const ANSWER_HOLD_MAX: Duration = Duration::from_millis(10);
/// One member may have one in so many of the operations in progress waiting for it.
const PEER_SHARE: usize = 8;

/// The settings of the request path, as they are used.
#[derive(Clone, Debug)]
pub struct Settings {
    pub(super) replicas: usize,
    pub(super) write_rule: WriteRule,
    pub(super) read_rule: ReadRule,
    pub(super) fan_out: FanOut,
    pub(super) reply_mode: ReplyMode,
    pub(super) accept: Accept,
    pub(super) hint_after: Duration,
    pub(super) hedge_after: Duration,
    /// For how long a front end may wait for the word that its read was answered.
    pub(super) answer_hold: Duration,
    pub(super) suspect_after: Duration,
    /// Older frames are refused everywhere.
    pub(super) stale_after: Duration,
    pub(super) patience: Duration,
    pub(super) reply_window: Duration,
    /// Most operations that wait for one member.
    pub(super) peer_pending_max: i64,
}

impl Settings {
    /// The part of the configuration that the request path needs.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        Self {
            replicas: config.replicas,
            write_rule: config.write_rule,
            read_rule: config.read_rule,
            fan_out: config.fan_out,
            reply_mode: config.reply_mode,
            accept: match config.protocol {
                crate::config::Protocol::Auto => Accept::Auto,
                crate::config::Protocol::Raw => Accept::Raw,
                crate::config::Protocol::Protobuf => Accept::Protobuf,
            },
            hint_after: Duration::from_millis(config.hint_after_ms),
            hedge_after: Duration::from_millis(config.hedge_after_ms),
            answer_hold: (Duration::from_millis(config.hedge_after_ms) / 3).min(ANSWER_HOLD_MAX),
            suspect_after: timeouts::suspect_after(config.suspect_after_ms),
            stale_after: Duration::from_millis(config.stale_after_ms),
            patience: Duration::from_millis(config.patience_ms),
            reply_window: Duration::from_millis(config.reply_window_ms),
            peer_pending_max: i64::try_from(config.pending_max / PEER_SHARE).unwrap_or(i64::MAX),
        }
    }

    /// For how long a repeated request is recognised.
    #[must_use]
    pub fn reply_window(&self) -> Duration {
        self.reply_window
    }
}

/// The client that asked, and how it can be answered.
#[derive(Clone, Copy, Debug)]
pub struct Client {
    /// Where it sent from.
    pub(super) address: SocketAddr,
    /// Which address of its front end it asked.
    pub(super) asked: OwnAddress,
    pub(super) format: Format,
    pub(super) id: MessageId,
    /// The front end that passed the request on; `None` when this node is it.
    pub(super) front_end: Option<MemberId>,
    /// The request is a mutation, so its acknowledgement needs a commit token.
    pub(super) mutates: bool,
    /// It takes replies only from its front end.
    pub(super) needs_proxy: bool,
    /// The front end's operation, if that may answer before the coordinator does ([`fast_path`]); 0 = none.
    pub(super) fast_path: Token,
}

/// A mutation or read on its way through this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival<'a> {
    pub(super) client: Client,
    pub(super) request: RequestKey,
    pub(super) datagram: &'a [u8],
    pub(super) waited: Duration,
    pub(super) hops: u8,
    pub(super) fast_path: Option<FastPath>,
}

/// What the roles have in common.
#[derive(Debug)]
pub struct Shared {
    /// The settings in force.
    pub settings: Settings,
    pub(super) link: Link,
    pub(crate) clock: Arc<HybridClock>,
    pub(super) replica: Arc<Replica>,
    pub(super) states: Arc<ReplicaStates>,
    pub(crate) rules: Rules,
    pub(super) reply_cache: ReplyCache,
    pub(super) clients: Clients,
    /// Requests that came together and are answered together.
    pub(super) batches: Pending<Batch>,
    /// What programs watch.
    pub watch: Watch,
}

/// What the roles are built from.
#[derive(Debug)]
pub struct Parts {
    /// Settings.
    pub settings: Settings,
    /// The operating system's process id.
    pub pid: u32,
    /// How frames are sent.
    pub link: Link,
    /// Assigns versions.
    pub clock: Arc<HybridClock>,
    /// This node's data.
    pub replica: Arc<Replica>,
    /// The state of that data.
    pub states: Arc<ReplicaStates>,
    /// What follows from the state.
    pub rules: Rules,
    /// Records of mutations.
    pub reply_cache: ReplyCache,
    /// Most operations in progress.
    pub pending_max: usize,
    /// Seed of the tables' hashing.
    pub seed: u64,
}

impl Shared {
    /// Nothing is remembered yet.
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        Self {
            settings: parts.settings,
            link: parts.link,
            clock: parts.clock,
            replica: parts.replica,
            states: parts.states,
            rules: parts.rules,
            reply_cache: parts.reply_cache,
            clients: Clients::new(parts.seed),
            batches: Pending::new(BATCHES_MAX.min(parts.pending_max), parts.seed),
            watch: Watch::default(),
        }
    }

    /// Sends a message to another member.
    pub(super) fn send(&self, turn: &mut Turn<'_>, to: u16, message: &Message<'_>) {
        self.link.send(turn.now, turn.view, to, message, turn.outbox);
    }

    /// The partition of a key.
    pub(super) fn partition_of(turn: &Turn<'_>, key: &Key) -> u16 {
        turn.view.partition_of(key.as_bytes())
    }

    /// A majority of the replicas.
    pub(super) fn majority(&self, turn: &Turn<'_>, primaries: usize) -> usize {
        turn.view.changed_replicas().unwrap_or(self.settings.replicas).min(primaries) / 2 + 1
    }

    /// The members that a write of this partition goes to.
    pub(super) fn holders(&self, turn: &Turn<'_>, partition: u16) -> Holders {
        let holders = turn.view.holders(partition, turn.now, turn.suspect_after);
        if inject!(self.replica, no_dual_write) { holders.without_former() } else { holders }
    }

    /// Whether so many operations wait for a member that it gets no more: it is stuck, or nearly so, and must not
    /// fill the tables of nodes that are well.
    pub(super) fn is_full(&self, turn: &Turn<'_>, member: u16) -> bool {
        self.settings.peer_pending_max <= turn.view.member(member).peer.in_flight()
            && !inject!(self.replica, no_bound_per_peer)
    }

    #[cold]
    fn tell_of_forward(&self, turn: &Turn<'_>, to: u16, arrival: &Arrival<'_>) {
        let request = wire::decode_request(arrival.datagram, Accept::Auto);
        if let Some(key) = request.ok().and_then(|request| request.operation.key().copied()) {
            let to = turn.view.member(to).address;
            self.watch.on_step(turn.now, &key, || format!("forwarded to its coordinator {to}"));
        }
    }

    /// Passes a request on to another member, which answers the client.
    pub(super) fn forward(&self, turn: &mut Turn<'_>, to: u16, arrival: &Arrival<'_>) {
        if HOPS_MAX <= arrival.hops {
            return turn.outbox.count(Metric::DroppedHops);
        }
        turn.outbox.count(Metric::Forwarded);
        if self.watch.is_on(turn.now) {
            self.tell_of_forward(turn, to, arrival);
        }
        let Client { address, asked, needs_proxy, front_end, .. } = arrival.client;
        let message = Message::Forward {
            client: ClientAddress { address, needs_proxy, asked },
            front_end: front_end.unwrap_or(turn.view.member(turn.view.me()).id),
            waited_ms: u32::try_from(arrival.waited.as_millis()).unwrap_or(u32::MAX),
            hops: arrival.hops + 1,
            fast_path: arrival.fast_path,
            datagram: arrival.datagram,
        };
        self.send(turn, to, &message);
    }

    /// Gives back the memory of records that are too old, also where nothing is read.
    pub fn expire(&self, now: Instant) {
        self.reply_cache.expire(now);
    }

    /// What is remembered of requests.
    pub(crate) fn reply_cache(&self) -> &ReplyCache {
        &self.reply_cache
    }

    /// Bytes taken by the reply cache.
    #[must_use]
    pub fn reply_cache_bytes(&self) -> usize {
        self.reply_cache.bytes()
    }

    /// A member has not answered in time. If it was not heard of either, that is silence, not lateness.
    pub(super) fn note_late(&self, turn: &Turn<'_>, member: MemberId, asked_at: Instant) {
        if let Some(index) = turn.view.index_of(member) {
            let peer = &turn.view.member(index).peer;
            peer.usual_read.note(turn.now.since(asked_at));
            if asked_at < peer.heard_at() {
                peer.lateness.note(turn.now, true);
            }
        }
    }
}
