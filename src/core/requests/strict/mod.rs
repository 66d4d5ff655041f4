//! `consistency=strict`: chain replication with an epoch per partition, and a layout that three or five voters agree on
//! (Vertical Paxos, Lamport et al. 2009). See docs/internals/strict.md.
//!
//! | Part | Pure state machine | Driver |
//! |---|---|---|
//! | Layout register | [`chains`], [`paxos`] | `register`, `stored` |
//! | Failure detection and shrinking | [`detector`], [`leader`] | `register`, `withdrawal`, `rivals` |
//! | Reads and writes | [`link`] | `routing`, `held`, `reads`, `execute`, `writes`, `confirmations`, `resends`, `import` |
//! | Batches | [`link`] | `bundles`, `read_groups` |
//! | At-most-once | [`completions`], `sessions`, `pacing` | `retries` |
//! | Growing and reordering | [`link`], [`target`] | `newcomer` with `mirror`, and `head` |
//! | Restarts and recovery | [`compare`] | `labels`, `survey`, `resume`, `recover` |
//! | `backups` | [`logs`], [`crate::backup`] | [`ramcloud`] |
//!
//! It takes the place of the default protocol and of anti-entropy. Gossip and its layout only suggest where data goes.
//!
//! Invariant: safety depends on no clock and no failure detector. A node that cannot serve safely stays silent or refuses.

mod bundles;
pub mod chains;
pub mod compare;
pub mod completions;
mod confirmations;
pub mod detector;
mod execute;
mod head;
mod held;
mod import;
pub mod items;
mod labels;
mod leader;
pub mod link;
pub mod logs;
pub mod message;
mod mirror;
mod newcomer;
mod operator;
mod pacing;
pub mod paxos;
mod preload;
pub mod ramcloud;
mod read_groups;
mod reads;
mod recover;
mod register;
mod resends;
mod resume;
mod retries;
mod rivals;
mod routing;
mod scans;
mod sessions;
mod slots;
mod space;
pub mod status;
mod stored;
pub mod survey;
pub mod target;
#[cfg(test)]
mod tests;
mod withdrawal;
mod writes;

pub use labels::Replayed;
pub use stored::{Unusable, has_backups};

use crate::cluster::Turn;
use crate::config::Config;
use crate::ids::MemberId;
use crate::metrics::Metric;
use crate::peer::Message;
use crate::requests::op::ReplyTo;
use crate::requests::shared::Shared;
use crate::requests::shared::cold::{ParkedFrame, Sender, Waiters};
use crate::requests::shared::deadline::Deadline;
use crate::storage::Budget;
use crate::sync::Mutex;
use crate::time::Instant;
use arc_swap::ArcSwapOption;
use bundles::Output;
use chains::{Chains, Id, Process};
use message::{Body, Control};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Strict mode on one node; all threads share it.
///
/// Lock order: `copies`, `register`, one slot, and then the engine or any other lock here.
#[derive(Debug)]
pub struct Strict {
    shared: Arc<Shared>,
    me: Id,
    /// Set when the log has been replayed.
    process: OnceLock<Process>,
    /// The newest value of the layout register, published after the slots have been updated to it.
    chains: ArcSwapOption<Chains>,
    /// The [`Chains::register`] of `chains`, or 0 before the first value.
    register_id: AtomicU64,
    /// This node reaches a majority of the voters.
    has_quorum: AtomicBool,
    /// See [`Strict::is_superseded`].
    is_superseded: AtomicBool,
    /// The log is closed, so nothing may change any more.
    is_closed: AtomicBool,
    register: Mutex<register::Register>,
    slots: slots::Slots,
    space: space::Space,
    sessions: sessions::Sessions,
    pacing: pacing::Pacing,
    held: held::Held,
    read_groups: read_groups::ReadGroups,
    /// The frames that wait for a value on disk. A request is parked as a frame from this node.
    pub(super) waiters: Waiters<ParkedFrame>,
    timers: Mutex<confirmations::Timers>,
    copies: Mutex<newcomer::Copies>,
    ramcloud: Option<ramcloud::RamCloud>,
    /// When [`Strict::tick`] is due; `register_due` is the deadline of its work on the layout register.
    due: Deadline,
    register_due: Deadline,
}

impl Strict {
    /// The state of a starting node. It takes part after [`Strict::restore`].
    #[must_use]
    pub fn new(
        shared: Arc<Shared>,
        config: &Config,
        budget: Arc<Budget>,
        ramcloud: Option<ramcloud::RamCloud>,
        me: MemberId,
        seed: u64,
        now: Instant,
    ) -> Self {
        let slots = slots::Slots::new(1 << config.partitions_log2);
        budget.charge(slots.bytes());
        shared.replica.numbers.keep_all();
        Self {
            me: me.0,
            process: OnceLock::new(),
            chains: ArcSwapOption::empty(),
            register_id: AtomicU64::new(0),
            has_quorum: AtomicBool::new(false),
            is_superseded: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            register: Mutex::new(register::Register::new(me.0, seed, now, shared.settings.suspect_after)),
            sessions: sessions::Sessions::new((config.memory_mib as usize) << 20, slots.count()),
            slots,
            pacing: pacing::Pacing::new(config, Arc::clone(&budget)),
            space: space::Space::new(config, budget),
            held: held::Held::default(),
            read_groups: read_groups::ReadGroups::new(config, seed),
            waiters: Waiters::new(&shared, seed),
            timers: Mutex::default(),
            copies: Mutex::default(),
            ramcloud,
            due: Deadline::default(),
            register_due: Deadline::default(),
            shared,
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
        self.on_body(turn, &mut Output::immediate(), from, bytes);
    }

    /// Handles a frame's body, or one in a bundle.
    fn on_body(&self, turn: &mut Turn<'_>, output: &mut Output, from: Sender, bytes: &[u8]) {
        if self.is_closed.load(Ordering::Relaxed) {
            return;
        }
        let sender = turn.view.member(from.member).id.0;
        match Body::decode(bytes) {
            Some(Body::Request(request)) => self.on_request(turn, output, request, from.late_by),
            Some(Body::Write { partition, epoch, sequence, write }) => {
                self.on_write(turn, output, partition, compare::Position { epoch, sequence }, write);
            }
            Some(Body::Bundle(bodies)) if !output.is_bundled() => self.on_bundle(turn, from, bodies),
            Some(Body::Check(check)) => self.on_check(turn, output, sender, check),
            Some(Body::Vouch { token, vouched }) => self.on_vouch(turn, sender, token, vouched),
            Some(Body::Fetch(key, version)) => self.on_fetch(turn, from, bytes, &key, version),
            Some(Body::Fetched(key, version, value)) => self.on_fetched(turn, key, version, value),
            Some(Body::Append(append, [chunk, _])) => self.on_append(turn, sender, &append, chunk),
            Some(Body::Ack(ack)) => self.on_ack(turn, sender, &ack),
            Some(Body::Room(room)) => self.on_room(turn.now, sender, room),
            Some(Body::Confirm(confirmed, held)) => self.on_confirm(turn, &confirmed, held),
            Some(Body::Control(Control::Offer(incarnation, offers))) => {
                self.on_offer(turn, (sender, incarnation), offers)
            }
            Some(Body::Control(Control::Abandoned(offers))) => self.on_abandoned(turn.now, sender, &offers),
            Some(Body::Control(Control::Thaw(partitions))) => self.on_thaw(turn.now, sender, &partitions),
            Some(Body::Control(Control::Poll(partition, epoch, last))) => {
                self.on_poll(turn, output, sender, (partition, epoch), last)
            }
            Some(Body::Control(Control::Missing(partition, epoch, missing))) => {
                self.on_missing(turn, output, (partition, epoch), &missing)
            }
            Some(Body::Control(control)) => self.on_register_message(turn, sender, control),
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
        if !self.is_closed.load(Ordering::Relaxed) {
            self.tick_register(turn);
            self.bundling(turn, |turn, output| {
                self.tick_writes(turn, output);
                self.tick_held(turn, output);
            });
            self.tick_checks(turn);
            self.ramcloud.iter().for_each(|cloud| self.pump(turn, cloud));
        }
    }

    /// When [`Strict::tick`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        self.due.get()
    }

    /// Accounts for the memory of counter results, and drops frames that have waited too long for the disk. Their
    /// senders retry.
    pub(super) fn review_tables(&self, now: Instant) {
        self.shared.replica.numbers.review();
        while self.waiters.take_overdue(now).is_some() {}
    }

    fn process(&self) -> Process {
        self.process.get().copied().unwrap_or_default()
    }

    /// The register's value, if it lists this process as active.
    fn chains_if_active(&self) -> Option<Arc<Chains>> {
        self.chains
            .load_full()
            .filter(|chains| chains.lists(self.me, &self.process()) && chains.is_active(self.me))
    }

    /// Sends a body to another member. With `durability=sync` it leaves once the log is fsynced up to `after_offset`.
    fn send(&self, turn: &mut Turn<'_>, to: Id, body: &Body<'_>, after_offset: u64) {
        let Some(to) = turn.view.index_of(MemberId(to)).filter(|to| *to != turn.view.me()) else { return };
        let (mut bytes, first) = (turn.outbox.lend(), turn.outbox.sends().len());
        body.encode(&mut bytes);
        let contents = (body.kind(), body.payload());
        self.shared.link.send_as(
            turn.now,
            (turn.view, to),
            &Message::Strict(&bytes),
            Some(&contents),
            turn.outbox,
        );
        turn.outbox.give_back(bytes);
        Self::delay_frames(turn, first, after_offset);
    }

    /// Makes the frames from index `first` on wait for the fsync of a log offset, unless that is 0.
    #[inline]
    fn delay_frames(turn: &mut Turn<'_>, first: usize, after_offset: u64) {
        if after_offset != 0 {
            turn.outbox.require(after_offset);
            turn.outbox.mark_dependent(first);
        }
    }

    fn send_control(&self, turn: &mut Turn<'_>, to: Id, control: Control) {
        self.send(turn, to, &Body::Control(control), 0);
    }

    /// The injected bugs.
    fn injected(&self) -> crate::inject::Bugs {
        self.shared.replica.injected()
    }
}
