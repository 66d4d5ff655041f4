//! State shared by the three roles, and request forwarding with a hop limit. For replies see [`answer`].
//!
//! Invariant: a request is forwarded at most `HOPS_MAX` times, even if views disagree.

pub mod answer;
pub mod clients;
pub mod cold;
pub mod commit;
mod durability;
pub mod items;
pub mod mutation;
pub mod pacer;
pub mod pending;
pub mod reply_cache;
pub mod watch;

use crate::clock::HybridClock;
use crate::cluster::link::Link;
use crate::cluster::{Holders, Turn};
use crate::config::{BatchExecution, Config, Consistency, FanOut, ReadRule, ReplyMode, WriteRule};
use crate::ids::{MemberId, OwnAddress, RequestKey, Token};
use crate::metrics::Metric;
use crate::peer::{ClientAddress, FastPath, Message, SESSIONS_SINCE};
use crate::replica::Replica;
use crate::replica::state::{ReplicaStates, Rules, timeouts};
use crate::requests::access::Access;
use crate::requests::available::front_end::batch::{BATCHES_MAX, Batch};
use crate::time::{Duration, Instant};
use clients::Clients;
use pending::Pending;
use reply_cache::{Cost, Progress, ReplyCache, RequestId};
use std::net::SocketAddr;
use std::sync::Arc;
use violet_client::wire::session::SessionId;
use violet_client::wire::{self, Accept, Format};
use violet_client::{Key, MessageId};
use watch::Watch;

/// Enough hops to visit every replica, plus one.
const HOPS_MAX: u8 = crate::cluster::REPLICAS_MAX as u8 + 1;
/// The longest delay of a read acknowledgement. It is also capped at a third of `hedge-after-ms`.
const ANSWER_HOLD_MAX: Duration = Duration::from_millis(10);
/// One member may account for `1 / PEER_SHARE` of the pending-operation limit.
const PEER_SHARE: usize = 8;

/// The settings of the request path.
#[derive(Clone, Debug)]
pub struct Settings {
    pub(crate) replicas: usize,
    pub(super) write_rule: WriteRule,
    pub(super) read_rule: ReadRule,
    pub(super) fan_out: FanOut,
    pub(super) reply_mode: ReplyMode,
    pub(super) batch_execution: BatchExecution,
    pub(crate) accept: Accept,
    pub(super) hint_after: Duration,
    pub(super) hedge_after: Duration,
    /// How long a holder may delay a read acknowledgement.
    pub(super) answer_hold: Duration,
    pub(super) suspect_after: Duration,
    /// Older frames are refused everywhere.
    pub(super) stale_after: Duration,
    pub(super) patience: Duration,
    pub(super) reply_window: Duration,
    /// Limit on operations that wait for one member.
    pub(super) peer_pending_max: i64,
    pub(super) is_strict: bool,
    /// The node activates record format 2 as soon as all members support it.
    pub(super) activates: bool,
    /// The longest value of an item.
    pub(super) item_bytes_max: usize,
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
            batch_execution: match config.consistency {
                Consistency::Available => config.batch_execution,
                Consistency::Strict => BatchExecution::Split,
            },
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
            is_strict: config.consistency == Consistency::Strict,
            activates: config.wants_format_2(),
            item_bytes_max: config.item_bytes_max(),
        }
    }

    /// How long retries are deduplicated.
    #[must_use]
    pub fn reply_window(&self) -> Duration {
        self.reply_window
    }
}

/// The sender of a request and its reply route.
#[derive(Clone, Copy, Debug)]
pub struct Client {
    pub(super) address: SocketAddr,
    /// The address of the front end that it sent to.
    pub(super) asked: OwnAddress,
    pub(super) format: Format,
    pub(super) id: MessageId,
    /// The front end that forwarded the request; `None` for this node.
    pub(super) front_end: Option<MemberId>,
    /// The request is a mutation, so its acknowledgement needs a commit token.
    pub(super) mutates: bool,
    /// The request is an item command.
    pub(super) wants_item: bool,
    /// It receives replies only from its front end.
    pub(super) needs_proxy: bool,
    /// The front end's token for a [witnessed write](crate::requests::available::front_end::fast_path), or 0.
    pub(super) fast_path: Token,
}

/// A request as it arrived at this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival<'a> {
    pub(super) client: Client,
    pub(super) request: RequestKey,
    pub(super) datagram: &'a [u8],
    pub(super) waited: Duration,
    pub(super) hops: u8,
    pub(super) fast_path: Option<FastPath>,
}

impl Arrival<'_> {
    pub(super) fn id(&self) -> RequestId {
        RequestId::new(self.request, self.client.id)
    }
}

/// State common to all roles.
#[derive(Debug)]
pub struct Shared {
    /// The active settings.
    pub settings: Settings,
    pub(super) link: Link,
    pub(crate) clock: Arc<HybridClock>,
    pub(super) replica: Arc<Replica>,
    /// Copied from the replica, because every reply checks it.
    pub(super) has_commit_queue: bool,
    pub(super) states: Arc<ReplicaStates>,
    pub(crate) rules: Rules,
    pub(super) reply_cache: ReplyCache,
    pub(super) clients: Clients,
    pub(crate) access: Access,
    pub(super) batches: Pending<Batch>,
    pub(crate) waiters: cold::Waiters,
    /// Live request tracing.
    pub watch: Watch,
}

/// The dependencies of the roles.
#[derive(Debug)]
pub struct Parts {
    /// Settings.
    pub settings: Settings,
    /// The operating system's process id.
    pub pid: u32,
    /// Sends frames.
    pub link: Link,
    /// Assigns versions.
    pub clock: Arc<HybridClock>,
    /// This node's data.
    pub replica: Arc<Replica>,
    /// The state of that data.
    pub states: Arc<ReplicaStates>,
    /// Decides when that data may be served.
    pub rules: Rules,
    /// Deduplicates mutations.
    pub reply_cache: ReplyCache,
    /// Checks client datagrams.
    pub access: Access,
    /// Limit on operations per table.
    pub pending_max: usize,
    /// Seed of the tables' hashing.
    pub seed: u64,
}

impl Shared {
    /// Creates the state of a starting node.
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        Self {
            settings: parts.settings,
            link: parts.link,
            clock: parts.clock,
            has_commit_queue: parts.replica.commit_queue().is_some(),
            replica: parts.replica,
            states: parts.states,
            rules: parts.rules,
            reply_cache: parts.reply_cache,
            access: parts.access,
            clients: Clients::new(parts.seed),
            batches: Pending::new(BATCHES_MAX.min(parts.pending_max), parts.seed),
            waiters: Pending::new(cold::WAITERS_MAX.min(parts.pending_max), parts.seed),
            watch: Watch::default(),
        }
    }

    pub(super) fn send(&self, turn: &mut Turn<'_>, to: u16, message: &Message<'_>) {
        if self.is_sync() {
            return self.send_in_sync_mode(turn, to, message);
        }
        self.link.send(turn.now, turn.view, to, message, turn.outbox);
    }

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

    /// Whether a member has reached its in-flight limit. This bulkhead keeps a stuck member from filling the tables of
    /// healthy nodes.
    pub(super) fn is_full(&self, turn: &Turn<'_>, member: u16) -> bool {
        self.settings.peer_pending_max <= turn.view.member(member).peer.in_flight()
            && !inject!(self.replica, no_bound_per_peer)
    }

    #[cold]
    fn trace_forward(&self, turn: &Turn<'_>, to: u16, arrival: &Arrival<'_>) {
        let request = wire::decode_request(arrival.datagram, Accept::Auto);
        if let Some(key) = request.ok().and_then(|request| request.operation.key().copied()) {
            let to = turn.view.member(to).address;
            self.watch.on_step(turn.now, &key, || format!("forwarded to its coordinator {to}"));
        }
    }

    /// Forwards a request to a member, which becomes responsible for the reply.
    pub(super) fn forward(&self, turn: &mut Turn<'_>, to: u16, arrival: &Arrival<'_>) {
        if HOPS_MAX <= arrival.hops {
            return turn.outbox.count(Metric::DroppedHops);
        }
        turn.outbox.count(Metric::Forwarded);
        if self.watch.is_on(turn.now) {
            self.trace_forward(turn, to, arrival);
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

    /// Periodic maintenance of the reply cache.
    pub fn review_reply_cache(&self, turn: &Turn<'_>) {
        let versions = turn.view.members().iter().map(|member| member.peer.newest_frames());
        let has_older_members =
            versions.chain([self.link.key().newest()]).any(|version| (1..SESSIONS_SINCE).contains(&version));
        self.reply_cache.expire(turn.now);
        self.reply_cache.review(turn.now, !has_older_members);
    }

    /// Stores a completion record, or counts its loss.
    #[inline]
    pub(super) fn record(&self, turn: &Turn<'_>, request: impl Into<RequestId>, progress: Progress) {
        if !self.reply_cache.record(turn.now, request.into(), progress) {
            turn.outbox.count(Metric::CompletionsDropped);
        }
    }

    /// What pacing charges for a write with this many holders.
    pub(super) fn cost(turn: &Turn<'_>, holders: usize) -> Cost {
        Cost { records: holders, has_result: false, is_flooder: turn.outbox.serves_flooders() }
    }

    /// The session of a request, if the member can decode it.
    pub(super) fn session_for(&self, turn: &Turn<'_>, to: u16, client: &Client) -> Option<SessionId> {
        SessionId::of(client.id).filter(|_| self.link.speaks(&turn.view.member(to).peer, SESSIONS_SINCE))
    }

    pub(crate) fn reply_cache(&self) -> &ReplyCache {
        &self.reply_cache
    }

    /// Bytes taken by the reply cache.
    #[must_use]
    pub fn reply_cache_bytes(&self) -> usize {
        self.reply_cache.bytes()
    }

    /// Records a timeout. It counts as lateness only if the member has sent something since; otherwise it is silence.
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
