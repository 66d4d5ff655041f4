//! The front end role: decodes client datagrams and routes them by preference list (Dynamo, 4.5).
//!
//! [`FrontEnd::on_datagram`] is the entry point. A mutation goes to its coordinator, the first usable holder of its
//! key. A read is served locally or by other holders ([`get`], [`siblings`]).
//!
//! Invariant: no request for a key is routed before the node has joined and knows the layout.

pub mod batch;
pub mod fast_path;
mod flush;
pub mod get;
pub mod hedge;
mod items;
pub mod placement_queries;
pub mod read_op;
pub mod read_repair;
pub mod siblings;

use crate::cluster::isolation;
use crate::config::ReplyMode;
use crate::ids::{OwnAddress, RequestKey, Token};
use crate::metrics::Metric;
use crate::outbox::Datagram;
use crate::peer::Message;
use crate::replica::state::Join;
use crate::requests::access::{Trust, admin_command_name};
use crate::requests::available::coordinator::siblings::is_acceptable;
use crate::requests::shared::mutation::{Change, Mutation};
use crate::requests::shared::pending::{Next, Pending};
use crate::requests::strict::Strict;
use crate::requests::{Arrival, Client, Coordinator, Holder, Shared, Turn};
use crate::time::{Duration, Instant};
use fast_path::FastWrite;
use read_op::ReadOp;
use siblings::SiblingsRead;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use violet_client::wire::{self, DropReason, Rejected, item};
use violet_client::{Key, Operation, Request, Response, Status};

/// Limit on requests deferred during isolation: 10 MB at 10 KB each.
const DEFERRED_MAX: usize = 1_024;

/// A request that the node handles outside the request path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRequest {
    /// Report statistics.
    Stats,
    /// Hand off all data and leave the cluster.
    Leave,
}

/// A request that waits while this node checks whether it is still isolated.
#[derive(Debug)]
struct Deferred {
    client: Client,
    received_at: Instant,
    datagram: Box<[u8]>,
    /// Unreachable members were probed after it arrived.
    has_asked: bool,
}

/// Handles client requests.
#[derive(Debug)]
pub struct FrontEnd {
    pub(super) shared: Arc<Shared>,
    pub(super) holder: Arc<Holder>,
    coordinator: Arc<Coordinator>,
    strict: Option<Arc<Strict>>,
    pid: u32,
    /// Witnessed writes.
    pub(super) fast_path: Pending<FastWrite>,
    pub(super) reads: Pending<ReadOp>,
    pub(super) siblings_reads: Pending<SiblingsRead>,
    deferred: Pending<Deferred>,
    flushes: Pending<flush::Flush>,
    /// The token of the last flush that was logged.
    logged_flush: std::sync::atomic::AtomicU64,
    /// When a read last went out to replicas, in nanoseconds.
    pub(super) last_read_at: AtomicU64,
    /// Reads that may still be hedged, in hundredths.
    pub(super) hedge_credit: AtomicU64,
    /// Until when the budget for read repair is spent, in nanoseconds.
    pub(super) repaired_until: AtomicU64,
}

impl FrontEnd {
    /// Creates the role.
    #[must_use]
    pub fn new(
        coordinator: Arc<Coordinator>,
        strict: Option<Arc<Strict>>,
        pid: u32,
        pending_max: usize,
        seed: u64,
    ) -> Self {
        Self {
            shared: Arc::clone(&coordinator.shared),
            holder: Arc::clone(&coordinator.holder),
            coordinator,
            strict,
            pid,
            fast_path: Pending::new(pending_max, seed),
            reads: Pending::new(pending_max, seed),
            siblings_reads: Pending::new(siblings::READS_MAX.min(pending_max), seed),
            deferred: Pending::new(DEFERRED_MAX.min(pending_max), seed),
            flushes: Pending::new(flush::FLUSHES_MAX, seed),
            logged_flush: 0.into(),
            last_read_at: AtomicU64::new(0),
            hedge_credit: AtomicU64::new(hedge::HEDGE_CREDIT_MAX),
            repaired_until: AtomicU64::new(0),
        }
    }

    /// Handles a client datagram. Returns requests that concern the whole node, which the caller must answer.
    pub fn on_datagram(&self, turn: &mut Turn<'_>, datagram: &Datagram<'_>) -> Option<(Client, NodeRequest)> {
        let waited = turn.now.since(datagram.received_at);
        if self.shared.settings.patience < waited {
            turn.outbox.count(Metric::DroppedOld);
            return None;
        }
        if batch::place_of(datagram.from).is_some() {
            // A reply to this source address would end up in another client's batch.
            turn.outbox.count(Metric::DroppedAddress);
            return None;
        }
        if self.shared.access.is_restricted() {
            return self.take_if_admitted(turn, datagram);
        }
        self.take_request_inline(turn, datagram, Trust::Client)
    }

    #[inline(never)]
    fn take_if_admitted(
        &self,
        turn: &mut Turn<'_>,
        datagram: &Datagram<'_>,
    ) -> Option<(Client, NodeRequest)> {
        let (request, trust) = self.shared.access.admit(turn.now, datagram, turn.outbox)?;
        self.take_request(turn, &request, trust)
    }

    /// A request, alone or in a batch.
    #[inline(never)]
    pub(crate) fn take_request(
        &self,
        turn: &mut Turn<'_>,
        datagram: &Datagram<'_>,
        trust: Trust,
    ) -> Option<(Client, NodeRequest)> {
        self.take_request_inline(turn, datagram, trust)
    }

    /// Inlined for nodes without access control, where `trust` is then a constant.
    #[inline(always)]
    fn take_request_inline(
        &self,
        turn: &mut Turn<'_>,
        datagram: &Datagram<'_>,
        trust: Trust,
    ) -> Option<(Client, NodeRequest)> {
        let is_batched = trust == Trust::Batched;
        let waited = turn.now.since(datagram.received_at);
        let request = match wire::decode_request(datagram.bytes, self.shared.settings.accept) {
            Ok(request) => request,
            Err(rejected) => {
                self.reject(turn, datagram, rejected);
                return None;
            }
        };
        let needs_proxy = match self.shared.settings.reply_mode {
            // Only this node knows the batch, or the size limit of the reply.
            _ if matches!(trust, Trust::Batched | Trust::Unverified) => true,
            ReplyMode::Direct => false,
            ReplyMode::Proxy => true,
            ReplyMode::Auto => self.shared.clients.needs_proxy(turn.now, datagram.from),
        };
        let client = Client {
            address: datagram.from,
            asked: datagram.to,
            format: request.format,
            id: request.id,
            front_end: None,
            mutates: matches!(
                request.operation,
                Operation::Put { .. }
                    | Operation::PutWithContext { .. }
                    | Operation::Remove { .. }
                    | Operation::Wipeout
            ),
            needs_proxy,
            fast_path: 0,
            wants_item: false,
        };
        let is_mistaken = is_batched && inject!(self.shared.replica, batches_are_one_request);
        let own_batch = batch::place_of(datagram.from).filter(|_| is_mistaken);
        let arrival = Arrival {
            client,
            request: own_batch
                .map_or_else(|| RequestKey::of(datagram.bytes), |(token, _)| RequestKey(token.into())),
            datagram: datagram.bytes,
            waited,
            hops: 0,
            fast_path: None,
        };
        if matches!(request.operation, Operation::Unknown(item::COMMAND)) && !is_batched {
            self.take_item(turn, &arrival, datagram.received_at);
            return None;
        }
        turn.outbox.take_up(datagram.received_at).count(match request.operation {
            Operation::Put { .. } => Metric::RequestsPut,
            Operation::Get { .. } => Metric::RequestsGet,
            Operation::Remove { .. } => Metric::RequestsRemove,
            _ => Metric::RequestsOther,
        });
        if self.shared.watch.is_on(turn.now) {
            let from = self.real_client(datagram.from);
            self.shared.watch.on_request(turn.now, waited, &request.operation, from);
        }
        match request.operation {
            Operation::Get { .. } | Operation::Put { .. } | Operation::Remove { .. } => {}
            _ if is_batched => {
                self.shared.answer_status(turn, &client, Status::UnknownCommand);
                return None;
            }
            Operation::Unknown(wire::batch::COMMAND) => {
                self.start_batch(turn, datagram, &arrival);
                return None;
            }
            Operation::GetStats => return Some((client, NodeRequest::Stats)),
            _ if admin_command_name(&request.operation).is_some_and(|command| {
                !self.shared.access.admit_command(turn.now, datagram, command, trust, turn.outbox)
            }) =>
            {
                return None;
            }
            Operation::Leave => return Some((client, NodeRequest::Leave)),
            _ => {}
        }
        if self.strict.as_ref().is_some_and(|strict| strict.take(turn, &arrival, &request.operation)) {
            return None;
        }
        if request.operation.key().is_none() || self.may_route(turn, &arrival, datagram.received_at) {
            self.dispatch(turn, &arrival, &request);
        }
        None
    }

    /// Whether a request for a key may be routed now. Otherwise it is refused, dropped or deferred.
    #[inline(always)]
    fn may_route(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, received_at: Instant) -> bool {
        if !self.shared.states.condition().has_joined() {
            self.refuse_before_join(turn, arrival);
            return false;
        }
        let Some(time) = self.shared.states.holds_requests_for() else { return true };
        self.defer(turn, arrival, received_at, time);
        false
    }

    /// Answers "overloaded" if the join may take long, and otherwise drops the request. The retry of a logged write is always
    /// dropped, so that its client keeps the ID.
    #[cold]
    fn refuse_before_join(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>) {
        let is_blocked = matches!(self.shared.states.condition().join, Join::Refused | Join::AwaitingMembers);
        let is_retry = self.shared.reply_cache.look_up(turn.now, arrival.id()).is_some()
            && !inject!(self.shared.replica, retries_are_shed);
        if is_blocked && !is_retry {
            // No backoff is suggested: the wait depends on an operator or another machine.
            self.shared.answer_status(turn, &arrival.client, Status::Overload);
        } else {
            turn.outbox.count(Metric::DroppedFenced);
        }
    }

    /// Defers a request for `time` while this node checks whether it is still isolated.
    fn defer(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, received_at: Instant, time: Duration) {
        if self.deferred.is_full() {
            return self.coordinator.shed_write(turn, arrival, Metric::ShedPending);
        }
        turn.outbox.count(Metric::RequestsHeld);
        let has_asked = self.probe_unreachable(turn);
        let deferred =
            Deferred { client: arrival.client, received_at, datagram: arrival.datagram.into(), has_asked };
        // Probes are rate-limited. Wait for the next one, since the network may have healed after the last.
        let time = if has_asked { time } else { isolation::ASK_EVERY };
        self.deferred.insert(self.deferred.token(), turn.now + time, deferred);
    }

    /// Pings some unreachable members. Returns whether any was due.
    fn probe_unreachable(&self, turn: &mut Turn<'_>) -> bool {
        let mut has_asked = false;
        for lost in isolation::lost_to_ping(turn.view, turn.now) {
            self.shared.send(turn, lost, &Message::Ping);
            has_asked = true;
        }
        has_asked
    }

    /// Dispatches a deferred request, unless the node is still isolated and has yet to probe for it.
    fn serve_deferred(&self, turn: &mut Turn<'_>, token: Token) {
        let time = self.shared.states.holds_requests_for();
        let held = self.deferred.update(token, |deferred| match time {
            Some(time) if !std::mem::replace(&mut deferred.has_asked, true) => {
                (Next::WakeAt(turn.now + time), ())
            }
            Some(_) | None => (Next::Remove, ()),
        });
        let deferred = match held {
            Some(((), Some(deferred))) => deferred,
            Some(((), None)) => {
                self.probe_unreachable(turn);
                return;
            }
            None => return,
        };
        let request = wire::decode_request(&deferred.datagram, wire::Accept::Auto);
        let request = request.expect("it was decoded before it was held");
        let arrival = Arrival {
            client: deferred.client,
            request: RequestKey::of(&deferred.datagram),
            datagram: &deferred.datagram,
            waited: turn.now.since(deferred.received_at),
            hops: 0,
            fast_path: None,
        };
        self.dispatch(turn, &arrival, &request);
    }

    /// Runs a request again that has waited for a value on disk.
    pub(crate) fn resume(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>) {
        if self.shared.settings.patience < arrival.waited {
            return turn.outbox.count(Metric::DroppedColdReads);
        }
        if let Some(time) = self.shared.states.holds_requests_for() {
            return self.defer(turn, arrival, turn.now - arrival.waited, time);
        }
        let request = wire::decode_request(arrival.datagram, wire::Accept::Auto);
        self.dispatch(turn, arrival, &request.expect("it was decoded before it was parked"));
    }

    fn dispatch(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, request: &Request<'_>) {
        if let Some((key, change)) = Change::of(&request.operation) {
            if is_acceptable(&change, self.shared.clock.latest(turn.now)) {
                return self.route_write(turn, arrival, key, change);
            }
            return self.shared.answer_status(turn, &arrival.client, Status::Malformed);
        }
        let mut answer = |response: Response<'_>| self.shared.answer(turn, &arrival.client, &response);
        let response = Response::of_status(request.id, Status::Success);
        match request.operation {
            Operation::GetSiblings { key } => self.start_siblings_read(turn, arrival, key),
            Operation::Get { key } => self.start_read(turn, arrival, key),
            Operation::Wipeout => self.coordinator.wipe(turn, arrival),
            Operation::Shutdown => {
                self.shared.answer(turn, &arrival.client, &response);
                turn.outbox.request_exit();
            }
            Operation::IsAlive => answer(response),
            Operation::GetPid => answer(Response { pid: i32::try_from(self.pid).ok(), ..response }),
            Operation::GetMembershipCount => {
                let count = i32::try_from(turn.view.alive_count()).ok();
                self.shared.answer(turn, &arrival.client, &Response { membership_count: count, ..response });
            }
            Operation::GetMembershipList => {
                let text = placement_queries::list_members(turn.view);
                self.shared.answer_text(turn, &arrival.client, &text);
            }
            Operation::Locate { key } => {
                let text = placement_queries::locate(turn, &key);
                self.shared.answer_text(turn, &arrival.client, &text);
            }
            Operation::GetPlacement { offset } => self.answer_placement(turn, arrival, offset),
            Operation::Unknown(item::COMMAND) => {
                let (key, command) = item::Command::decode(request.format, arrival.datagram)
                    .expect("it was decoded before it waited");
                self.dispatch_item(turn, arrival, key, &command);
            }
            // Only `Unknown` gets here. Mutations were routed above, and the node handles GetStats and Leave.
            Operation::Put { .. }
            | Operation::PutWithContext { .. }
            | Operation::Remove { .. }
            | Operation::GetStats
            | Operation::Leave
            | Operation::Unknown(_) => {
                self.shared.answer_status(turn, &arrival.client, Status::UnknownCommand)
            }
        }
    }

    /// Routes a mutation to its coordinator.
    fn route_write(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, key: Key, change: Change<'_>) {
        let partition = Shared::partition_of(turn, &key);
        // A retry suggests a failed coordinator, so it bypasses silent holders. They still get the write as long as
        // they may serve reads.
        let from = arrival.client.address;
        let is_repeat = self.shared.clients.is_forwarded(turn.now, arrival.request, from);
        let holders = self.shared.holders(turn, partition);
        let mutation = Mutation { partition, key, change, holders: holders.as_slice() };
        let my_place = mutation.place_of(turn.view.me());
        // A second coordinator would break the atomicity of item commands, so they wait until the first is unavailable.
        let leader = mutation.leading_place(turn, is_repeat && !arrival.client.wants_item);
        let is_mine = my_place == Some(leader);
        if is_mine && self.coordinator.accepts(turn, arrival, partition) {
            return self.coordinator.start_write(turn, arrival, &mutation);
        }
        // If this node is first but may not coordinate, the next holder does.
        let next = if is_mine { (leader + 1) % mutation.holders.len() } else { leader };
        let Some(to) = mutation.other_at(next, turn.view.me()) else {
            return self.coordinator.start_alone(turn, arrival, &mutation);
        };
        let mut arrival = *arrival;
        if is_repeat && self.shared.settings.reply_mode == ReplyMode::Auto {
            // The client may be unable to receive direct replies from other members.
            arrival.client.needs_proxy = true;
        }
        self.shared.clients.note_forwarded(turn.now, arrival.request, from, arrival.client.needs_proxy);
        if !is_repeat && next == leader {
            arrival.fast_path = self.begin_fast_path(turn, &arrival, &mutation, to);
        }
        self.shared.forward(turn, to, &arrival);
    }

    pub(crate) fn tick(&self, turn: &mut Turn<'_>) {
        let now = turn.now;
        self.reads.each_due(now, |token| self.on_read_timeout(turn, token));
        self.siblings_reads.each_due(now, |token| self.on_siblings_timeout(turn, token));
        self.shared.batches.each_due(now, |token| self.on_batch_timeout(turn, token));
        self.flushes.each_due(now, |token| self.on_flush_timeout(turn, token));
        self.fast_path.each_due(now, |token| {
            self.fast_path.update(token, |_| (Next::Remove, ()));
        });
    }

    /// Serves requests that were deferred for long enough.
    pub(crate) fn serve_due(&self, turn: &mut Turn<'_>) {
        self.deferred.each_due(turn.now, |token| self.serve_deferred(turn, token));
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        let reads = self.reads.earliest().min(self.siblings_reads.earliest());
        let gathered = self.fast_path.earliest().min(self.shared.batches.earliest());
        reads.min(self.deferred.earliest()).min(gathered).min(self.flushes.earliest())
    }

    /// Requests that wait for other members or the disk.
    pub(crate) fn in_progress(&self) -> usize {
        self.reads.len()
            + self.siblings_reads.len()
            + self.deferred.len()
            + self.flushes.len()
            + self.shared.batches.len()
            + self.shared.parked_requests()
    }

    /// Drops the requests that began before this node was fenced.
    pub(crate) fn abandon(&self, turn: &mut Turn<'_>) {
        for op in self.reads.drain() {
            self.release(turn, &op);
            turn.outbox.count(Metric::DroppedFenced);
        }
        let others = self.siblings_reads.drain().len()
            + self.deferred.drain().len()
            + self.shared.batches.drain().len();
        turn.outbox.count_many(Metric::DroppedFenced, others as u64);
    }

    pub(crate) fn reject(&self, turn: &mut Turn<'_>, datagram: &Datagram<'_>, rejected: Rejected) {
        match rejected {
            Rejected::Drop(reason) => turn.outbox.count(match reason {
                DropReason::TooShort => Metric::DroppedTooShort,
                DropReason::Checksum => Metric::DroppedChecksum,
                DropReason::NotProtobuf => Metric::DroppedNotProtobuf,
            }),
            Rejected::Answer { format, id, status } => {
                let (address, asked) = (datagram.from, datagram.to);
                let (front_end, needs_proxy, fast_path) = (None, false, 0);
                let client = Client {
                    address,
                    asked,
                    format,
                    id,
                    front_end,
                    mutates: false,
                    wants_item: false,
                    needs_proxy,
                    fast_path,
                };
                self.shared.answer_status(turn, &client, status);
            }
        }
    }

    /// Relays another member's reply, unless the fast path has already answered the client.
    pub fn on_reply(
        &self,
        turn: &mut Turn<'_>,
        (client, asked): (SocketAddr, OwnAddress),
        token: Token,
        datagram: &[u8],
    ) {
        if token != 0 && self.end_fast_path(token) {
            return;
        }
        turn.outbox.count(Metric::RepliesForeign);
        self.shared.send_reply(turn, asked, client, |out| out.extend_from_slice(datagram));
    }
}
