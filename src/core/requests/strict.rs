//! `consistency=strict`: chain replication with an epoch per partition, and a layout that three or five voters agree on
//! (Vertical Paxos, Lamport et al. 2009). See docs/internals/strict.md.
//!
//! [`Strict`] only dispatches. Each component may call only those above it in this table.
//!
//! | Component | Module | Pure state machines |
//! |---|---|---|
//! | `Published`, `Wakeups`, `Outbound` | `published`, `wakeups`, `bundles` | [`chains`] |
//! | `SpaceMonitor`, `Dedup` | `space_monitor`, `retries` | `space`, [`completions`], `sessions`, `pacing` |
//! | `LocalCopy` | `local_copy` | [`chain_state`] |
//! | `Consensus` | `register` | [`paxos`](crate::cluster::paxos), [`detector`], `leader`, [`compare`] |
//! | `LogMaster`, `BackupNode`, `LogController` | `log_master`, `backup_node`, `log_controller` | [`ramcloud`], [`logs`], [`violet_store::backup`] |
//! | `Replication` | `replication` | [`chain_state`] |
//! | `ChainHead`, `Newcomer` | `head`, `newcomer` | [`target`] |
//!
//! It takes the place of the default protocol and of anti-entropy. Gossip and its layout only suggest where data goes.
//!
//! Invariant: safety depends on no clock and no failure detector. A node that cannot serve safely stays silent or refuses.

mod backup_node;
mod bundles;
pub mod chain_state;
pub mod chains;
pub mod compare;
pub mod completions;
pub mod detector;
mod handles;
mod head;
mod held;
mod leader;
mod local_copy;
mod log_controller;
mod log_master;
pub mod logs;
pub mod message;
mod newcomer;
mod pacing;
mod published;
pub mod ramcloud;
mod read_group;
mod register;
mod replication;
mod retries;
mod sessions;
mod slots;
mod space;
mod space_monitor;
pub mod status;
pub mod target;
#[cfg(test)]
mod tests;
mod wakeups;
mod withdrawal;

pub use local_copy::LocalCopy;
pub use local_copy::labels::Replayed;
pub use published::Published;
pub use register::Consensus;
pub use register::stored::{Unusable, has_backups};
pub use replication::Replication;

use crate::cluster::Turn;
use crate::requests::op::ReplyTo;
use crate::requests::shared::RequestContext;
use crate::requests::shared::cold::Sender;
use crate::requests::shared::deadline::Deadline;
use backup_node::BackupNode;
use bundles::{Outbound, Output, STAGE_KEYS};
use handles::Handles;
use head::ChainHead;
use local_copy::Stage;
use log_controller::LogController;
use log_master::LogMaster;
use message::{Body, Bundled, ControlMessage, Write};
use newcomer::Newcomer;
use pacing::Pacing;
use ramcloud::RamCloud;
use retries::Dedup;
use sessions::Sessions;
use slots::Slots;
use space::Space;
use space_monitor::SpaceMonitor;
use std::sync::Arc;
use violet_base::config::Config;
use violet_base::ids::MemberId;
use violet_base::metrics::Metric;
use violet_base::peer::Message;
use violet_base::time::Instant;
use violet_store::storage::Budget;
use violet_wire::Key;
use wakeups::Wakeups;

/// Strict mode on one node; all threads share it.
///
/// Lock order: `copies`, `register`, one slot, and then the engine or any other lock here.
#[derive(Debug)]
pub struct Strict {
    shared: Arc<RequestContext>,
    slots: Arc<Slots>,
    due: Arc<Deadline>,
    ramcloud: Option<Arc<RamCloud>>,
    /// The register's latest value and this node's standing in it, which any thread reads without a lock.
    pub published: Arc<Published>,
    outbound: Arc<Outbound>,
    /// Keeps and logs the completion records and sessions.
    pub dedup: Arc<Dedup>,
    /// Changes this node's copy of a partition, and the label that describes it.
    pub local_copy: Arc<LocalCopy>,
    /// Runs the layout register: heartbeats, votes, proposals and their log entries.
    pub consensus: Arc<Consensus>,
    /// Replicates this node's log in rounds, and releases the replies that wait for them.
    pub master: Arc<LogMaster>,
    /// Stores and serves the segments of other masters.
    pub backup: Arc<BackupNode>,
    /// Routes reads and writes along their chains.
    pub replication: Arc<Replication>,
    /// Freezes and seals the chains that this node heads, while they grow or are reordered.
    pub head: Arc<ChainHead>,
    /// Copies the partitions whose chains this node should join.
    pub newcomer: Arc<Newcomer>,
}

impl Strict {
    /// The state of a starting node. It takes part after [`Consensus::restore`].
    #[must_use]
    pub fn new(
        shared: Arc<RequestContext>,
        config: &Config,
        budget: Arc<Budget>,
        ramcloud: Option<RamCloud>,
        me: MemberId,
        seed: u64,
        now: Instant,
    ) -> Self {
        let slots = Slots::new(1 << config.partitions_log2);
        budget.charge(slots.bytes());
        shared.replica.numbers.keep_all();
        let base = Handles {
            me: me.0,
            sessions: Arc::new(Sessions::new((config.memory_mib as usize) << 20, slots.count())),
            slots: Arc::new(slots),
            pacing: Arc::new(Pacing::new(config, Arc::clone(&budget))),
            space: Arc::new(Space::new(config, budget)),
            held: Arc::default(),
            timers: Arc::default(),
            due: Arc::default(),
            ramcloud: ramcloud.map(Arc::new),
            shared,
        };
        let published = Arc::new(Published::new(&base));
        let wakeups = Arc::new(Wakeups::new(&base));
        let outbound = Arc::new(Outbound::new(&base));
        let space_monitor = Arc::new(SpaceMonitor::new(&base, &published, &wakeups));
        let dedup = Arc::new(Dedup::new(&base, &wakeups));
        let local_copy = Arc::new(LocalCopy::new(&base, &published, &space_monitor));
        let consensus = Arc::new(Consensus::new(
            &base,
            seed,
            now,
            &published,
            &wakeups,
            &outbound,
            &space_monitor,
            &dedup,
            &local_copy,
        ));
        let master = Arc::new(LogMaster::new(&base, &published, &outbound, &consensus));
        let backup = Arc::new(BackupNode::new(&base, &published, &outbound));
        let logs = Arc::new(LogController::new(
            &base,
            &published,
            &wakeups,
            &outbound,
            &dedup,
            &local_copy,
            &consensus,
            &master,
            &backup,
        ));
        let replication = Arc::new(Replication::new(
            &base,
            config,
            seed,
            &published,
            &wakeups,
            &outbound,
            &space_monitor,
            &dedup,
            &local_copy,
            &master,
        ));
        let head = Arc::new(ChainHead::new(&base, &published, &wakeups, &outbound));
        let newcomer = Arc::new(Newcomer::new(
            &base,
            &published,
            &outbound,
            &space_monitor,
            &dedup,
            &local_copy,
            &consensus,
            &master,
            &logs,
            &head,
        ));
        let Handles { shared, slots, due, ramcloud, .. } = base;
        Self {
            shared,
            slots,
            due,
            ramcloud,
            published,
            outbound,
            dedup,
            local_copy,
            consensus,
            master,
            backup,
            replication,
            head,
            newcomer,
        }
    }

    /// Handles another member's message.
    #[inline]
    pub(super) fn on_message(&self, turn: &mut Turn<'_>, from: Sender, message: &Message<'_>) {
        match *message {
            Message::Strict(bytes) => self.on_frame(turn, from, bytes),
            Message::Replies { client, entries } => self.shared.relay_all(turn, client, entries),
            Message::Reply { client, asked, datagram, .. } => {
                self.shared.relay(turn, ReplyTo::from_wire(client), asked, datagram)
            }
            _ => turn.outbox.count(Metric::PeerUnexpected),
        }
    }

    #[inline(never)]
    fn on_frame(&self, turn: &mut Turn<'_>, from: Sender, bytes: &[u8]) {
        if self.shared.watch.needs_attention(turn.now, turn.outbox.frame.received_at) {
            self.replication.report_late_frame(turn, bytes);
        }
        self.on_body(turn, &mut Output::immediate(), from, bytes);
    }

    /// Handles a frame's body, or one in a bundle.
    fn on_body(&self, turn: &mut Turn<'_>, output: &mut Output, from: Sender, bytes: &[u8]) {
        if self.published.is_closed() {
            return;
        }
        let sender = turn.view.member(from.member).id.0;
        match Body::decode(bytes) {
            Some(Body::Request(request)) => self.replication.on_request(turn, output, request, from.late_by),
            Some(Body::Write { partition, epoch, sequence, write }) => {
                self.replication.on_write(
                    turn,
                    output,
                    partition,
                    compare::Position { epoch, sequence },
                    write,
                );
            }
            Some(Body::Bundle(bodies)) if !output.is_bundled() => self.on_bundle(turn, from, bodies),
            Some(Body::Check(check)) => self.replication.on_check(turn, output, sender, check),
            Some(Body::Validated { token, validated }) => {
                self.replication.on_validated(turn, sender, token, validated)
            }
            Some(Body::Fetch(key, version)) => self.replication.on_fetch(turn, from, bytes, &key, version),
            Some(Body::Fetched(key, version, value)) => {
                self.replication.on_fetched(turn, key, version, value)
            }
            Some(Body::Append(append, [chunk, _])) => self.backup.on_append(turn, sender, &append, chunk),
            Some(Body::Ack(ack)) => self.master.on_ack(turn, sender, &ack),
            Some(Body::BackupSpace(space)) => self.master.on_backup_space(turn.now, sender, space),
            Some(Body::Confirm(confirmed, held)) => self.replication.on_confirm(turn, &confirmed, held),
            Some(Body::Control(ControlMessage::Offer(incarnation, offers))) => {
                self.head.on_offer(turn, (sender, incarnation), offers)
            }
            Some(Body::Control(ControlMessage::Abandoned(offers))) => {
                self.newcomer.on_abandoned(turn.now, sender, &offers)
            }
            Some(Body::Control(ControlMessage::Thaw(partitions))) => {
                self.head.on_thaw(turn.now, sender, &partitions)
            }
            Some(Body::Control(ControlMessage::Poll(partition, epoch, last))) => {
                self.replication.on_poll(turn, output, sender, (partition, epoch), last)
            }
            Some(Body::Control(ControlMessage::Missing(partition, epoch, missing))) => {
                self.replication.on_missing(turn, output, (partition, epoch), &missing)
            }
            Some(Body::Control(control)) => self.consensus.on_register_message(turn, sender, control),
            Some(Body::Bundle(_)) | None => turn.outbox.count(Metric::PeerMalformed),
        }
    }

    /// Runs the timers of the data plane.
    pub fn tick(&self, turn: &mut Turn<'_>) {
        self.shared.expire_batches(turn);
        if turn.now < self.next_deadline() {
            return;
        }
        // Each part sets its next deadline, as does any handler that runs meanwhile.
        self.due.clear();
        if !self.published.is_closed() {
            self.consensus.tick_register(turn);
            self.outbound.bundling(turn, |turn, output| {
                self.replication.tick_writes(turn, output);
                self.replication.tick_held(turn, output);
            });
            self.replication.tick_checks(turn);
            self.ramcloud.iter().for_each(|cloud| self.master.pump(turn, cloud));
        }
    }

    /// When [`Strict::tick`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        self.due.get()
    }

    #[inline(never)]
    fn on_bundle(&self, turn: &mut Turn<'_>, from: Sender, mut bodies: Bundled<'_>) {
        let _reservation = self.shared.replica.journal.reserve_log(|| bodies.clone().count());
        self.replication.batching(turn, |turn, output| {
            while self.prefetch_bodies(turn, bodies.clone().take(STAGE_KEYS)) {
                for bytes in bodies.by_ref().take(STAGE_KEYS) {
                    self.on_body(turn, output, from, bytes);
                }
            }
        });
    }

    /// Prefetches the keys in `bodies`. Returns `false` if `bodies` is empty.
    fn prefetch_bodies<'a>(&self, turn: &Turn<'_>, bodies: impl Iterator<Item = &'a [u8]>) -> bool {
        let (mut keys, mut is_any) = (Stage::<(u16, Key)>::new(), false);
        for bytes in bodies {
            is_any = true;
            match Body::decode(bytes) {
                Some(Body::Request(request)) => {
                    keys.push((RequestContext::partition_of(turn, &request.key), request.key))
                }
                Some(Body::Write { partition, write, .. }) if partition < self.slots.count() => {
                    if let Some(Write { effect: Some(effect), .. }) = Write::decode(write) {
                        keys.push((partition, effect.key));
                    }
                }
                _ => {}
            }
        }
        self.local_copy.prefetch(keys.iter().map(|(partition, key)| (*partition, key)));
        is_any
    }

    /// Whether the node may leave: it has offered no copy, and the register has released it.
    #[must_use]
    pub fn is_dispensable(&self) -> bool {
        let has_offers = self.newcomer.has_offers();
        self.consensus.is_released() && !has_offers
    }

    /// The state of `backups`, if that is set.
    #[must_use]
    pub fn ramcloud(&self) -> Option<&RamCloud> {
        self.ramcloud.as_deref()
    }
}
