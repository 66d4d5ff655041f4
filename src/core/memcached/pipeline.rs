//! The commands of one connection that wait for the cluster or for an earlier reply, and its output.
//!
//! TCP clients do not retransmit, so this retries each request with identical bytes, as a native client does. The request
//! IDs form a [session](violet_client::wire::session), which frees completion records early.
//!
//! The requests of one command, such as the keys of a `get`, share one timeout: each inherits the delay of those that it has
//! waited for. Prompt round trips and waits for the client are no delay, so a healthy cluster serves any number of keys.
//!
//! Invariant: replies leave in the order of their commands, and only the first may hold a large value. A read that is
//! expected to be large is sent only when its reply has room, so that replicas do not send values that are then dropped.

use super::order::Access;
use super::{Outcome, Room, Style, text};
use crate::cluster::Turn;
use crate::config::MemcachedOrder;
use crate::metrics::Metric;
use crate::requests::FrontEnd;
use crate::requests::available::coordinator::items::transfer_time;
use crate::requests::available::front_end::batch::connection_address;
use crate::time::{Duration, Instant};
use std::collections::VecDeque;
use violet_client::wire::item::{self, CONFLICT, Command, NOT_ACTIVATED, Reply, Verb};
use violet_client::wire::session::{NOT_PROTOBUF, SessionId};
use violet_client::{Format, MessageId, Status, wire};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The most commands in progress.
pub(super) const WINDOW_MAX: usize = 32;
/// No command starts while this much output is unsent. A longer reply is large.
pub(super) const OUTPUT_BYTES_MAX: usize = 16 * 1024;
/// The interval of the first retries, which doubles every four. A failover takes about 400 ms.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// A round trip of up to this long, plus the transfer of its value, uses none of the timeout of the command's later requests.
const PROMPT_MAX: Duration = RETRY_AFTER;
/// That transfer may be as slow as 250 kB/s, because the large replies of all connections queue on one stream.
const PROMPT_PER_BYTE: Duration = Duration::from_micros(4);
/// How often a large read that waits for room tries again.
const ROOM_POLL: Duration = Duration::from_millis(10);

/// The pipeline of one connection.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    connection: u64,
    /// The requests so far.
    sequence: u64,
    slots: VecDeque<Slot>,
    /// The command that new requests belong to.
    budget: Budget,
    /// What that command's timeout is reported as, once it has had one.
    timed_out: Option<Status>,
    /// Why a part of the command that is being answered has failed.
    failure: Option<Status>,
    /// The length of the last reply, if that was large. The next read is expected to be as long.
    large_bytes: usize,
    output: Vec<u8>,
    sent: usize,
}

/// How much of its timeout a command has used.
#[derive(Clone, Copy, Debug, Default)]
struct Budget {
    /// Counts the connection's commands.
    command: u64,
    delay: Duration,
}

#[derive(Debug)]
struct Slot {
    style: Style,
    echo: Box<[u8]>,
    state: Result<(Status, Box<[u8]>), Waiting>,
}

#[derive(Debug)]
struct Waiting {
    id: MessageId,
    sequence: u64,
    /// What it does to which key, and its datagram; `None` for a flush.
    request: Option<(Access, Vec<u8>)>,
    /// That of its command before `started`.
    budget: Budget,
    tries: u32,
    retry_at: Instant,
    /// `None` while it waits for room.
    started: Option<Instant>,
    /// The expected length of a large reply, or 0. It counts as held from `started` on.
    large_bytes: usize,
    /// What a timeout is reported as.
    refusal: Status,
}

impl Pipeline {
    pub(super) fn new(connection: u64) -> Self {
        Self { connection, ..Self::default() }
    }

    fn waiting(&self) -> impl Iterator<Item = &Waiting> {
        self.slots.iter().filter_map(|slot| slot.state.as_ref().err())
    }

    /// Whether there is room for another command.
    pub(super) fn has_room(&self, room: Room) -> bool {
        let is_serial = room == Room::Tight || self.large_bytes != 0;
        let (window, output_bytes) = if is_serial { (1, 1) } else { (WINDOW_MAX, OUTPUT_BYTES_MAX) };
        self.slots.len() < window && self.output().len() < output_bytes
    }

    /// Whether a request for one key, or a command about all (`None`), must wait for an earlier one.
    pub(super) fn conflicts(&self, next: Option<&Access>, order: MemcachedOrder) -> bool {
        self.waiting().any(|earlier| match (&earlier.request, next) {
            (Some((earlier, _)), Some(next)) => !next.may_overlap(earlier, order),
            _ => true,
        })
    }

    /// Whether a read is in progress.
    pub(super) fn is_reading(&self) -> bool {
        self.waiting().flat_map(|waiting| &waiting.request).any(|(access, _)| access.verb == Verb::Get)
    }

    /// Gives the next requests a new timeout.
    pub(super) fn begin_command(&mut self) {
        self.budget = Budget { command: self.budget.command + 1, delay: Duration::ZERO };
        self.timed_out = None;
    }

    /// The status of the current command's remaining requests, if it has timed out.
    pub(super) fn timed_out(&self) -> Option<Status> {
        self.timed_out
    }

    /// Whether the reply with a value of this length may be kept in the slot with this index, or in a new one.
    pub(super) fn may_hold(&self, index: Option<usize>, bytes: usize, room: Room) -> bool {
        bytes <= OUTPUT_BYTES_MAX
            || (index.unwrap_or(self.slots.len()) == 0
                && room.allows(bytes)
                && self.output().len() < OUTPUT_BYTES_MAX)
    }

    /// A number that is unique to the next request.
    pub(super) fn next_hash(&mut self) -> u64 {
        self.sequence += 1;
        xxh3_64_with_seed(&self.sequence.to_le_bytes(), self.connection)
    }

    /// Adds a command that has its result.
    #[inline]
    pub(super) fn push_done(&mut self, style: Style, echo: &[u8], outcome: &Outcome<'_>) {
        if self.slots.is_empty() {
            self.large_bytes = 0;
            return self.emit(style, echo, outcome);
        }
        let mut reply = Vec::new();
        outcome.reply.encode(&mut reply);
        self.slots.push_back(Slot { style, echo: echo.into(), state: Ok((outcome.status, reply.into())) });
    }

    /// Adds a command, or a flush, that [`Pipeline::send_due`] passes to the cluster.
    pub(super) fn push_request(
        &mut self,
        style: Style,
        echo: &[u8],
        command: Option<(Access, &Command<'_>)>,
    ) {
        self.sequence += 1;
        let sequence = self.sequence;
        let id = SessionId {
            session: xxh3_64_with_seed(&(sequence >> u32::BITS).to_le_bytes(), !self.connection)
                | NOT_PROTOBUF,
            sequence: sequence as u32,
            lag: self
                .waiting()
                .next()
                .map_or(0, |oldest| (sequence - oldest.sequence).min(u16::MAX.into()) as u16),
        }
        .encode();
        let request = command.map(|(access, command)| {
            let mut datagram = Vec::with_capacity(128 + command.name.len() + command.value.bytes.len());
            command.encode(Format::Raw, id, &mut datagram);
            (access, datagram)
        });
        let is_read = command.is_some_and(|(_, command)| command.verb == Verb::Get);
        let waiting = Waiting {
            large_bytes: if is_read { self.large_bytes } else { 0 },
            id,
            sequence,
            request,
            budget: self.budget,
            tries: 0,
            retry_at: Instant::ZERO,
            started: None,
            refusal: Status::Overload,
        };
        self.slots.push_back(Slot { style, echo: echo.into(), state: Err(waiting) });
    }

    /// Sends the requests that are new or overdue, and fails the commands that have waited for `timeout`. Returns whether
    /// one has.
    pub(super) fn send_due(
        &mut self,
        front_end: &FrontEnd,
        turn: &mut Turn<'_>,
        timeout: Duration,
        room: Room,
    ) -> bool {
        let timeouts = self.fail_overdue(turn.now, timeout);
        turn.outbox.count_many(Metric::MemcachedTimeouts, timeouts);
        let address = connection_address(self.connection);
        let is_drained = self.output().len() < OUTPUT_BYTES_MAX;
        for (index, slot) in self.slots.iter_mut().enumerate() {
            let Some(waiting) = slot.state.as_mut().err().filter(|it| it.retry_at <= turn.now) else {
                continue;
            };
            let has_room = index == 0 && is_drained && room.allows(waiting.large_bytes);
            if waiting.started.is_none() && waiting.large_bytes != 0 && !has_room {
                waiting.retry_at = turn.now + ROOM_POLL;
                continue;
            }
            let deadline =
                *waiting.started.get_or_insert(turn.now) + timeout.saturating_sub(waiting.budget.delay);
            let request_bytes = waiting.request.as_ref().map_or(0, |(.., datagram)| datagram.len());
            let transfer = transfer_time(2 * (request_bytes + waiting.large_bytes));
            // While large replies fill the buffers, this request is more likely queued behind them than lost.
            let doublings = if room == Room::Ample { (waiting.tries / 4).min(2) } else { 3 };
            waiting.retry_at = deadline.min(turn.now + RETRY_AFTER * (1 << doublings) + transfer);
            waiting.tries += 1;
            match &waiting.request {
                Some((.., datagram)) => front_end.submit(turn, address, waiting.id, datagram),
                None => front_end.flush(turn, address, waiting.id),
            }
        }
        self.emit_done();
        timeouts != 0
    }

    /// Fails all requests of the commands that have used up `timeout`. Returns the number of those commands.
    fn fail_overdue(&mut self, now: Instant, timeout: Duration) -> u64 {
        let is_overdue = |it: &&Waiting| {
            it.retry_at <= now && it.started.is_some_and(|at| timeout <= it.budget.delay + now.since(at))
        };
        let mut commands = 0;
        loop {
            let Some(&Waiting { budget, refusal, .. }) = self.waiting().find(is_overdue) else {
                return commands;
            };
            for slot in &mut self.slots {
                if slot.state.as_ref().is_err_and(|it| it.budget.command == budget.command) {
                    slot.state = Ok((refusal, Box::default()));
                }
            }
            if self.budget.command == budget.command {
                self.timed_out = Some(refusal);
            }
            commands += 1;
        }
    }

    /// Passes the delay of an answered request on to those of its command that are not sent yet.
    fn charge(&mut self, used: Budget) {
        let waiting = self.slots.iter_mut().filter_map(|slot| slot.state.as_mut().err());
        let unsent = waiting.filter(|it| it.started.is_none()).map(|it| &mut it.budget);
        for budget in unsent.chain([&mut self.budget]).filter(|it| it.command == used.command) {
            budget.delay = budget.delay.max(used.delay);
        }
    }

    /// Takes the reply to a request. Returns its verb and status if it has ended.
    pub(super) fn on_reply(&mut self, now: Instant, datagram: &[u8], room: Room) -> Option<(Verb, Status)> {
        let response = wire::decode_response(Format::Raw, item::COMMAND, datagram).ok()?;
        let is_it = |slot: &Slot| slot.state.as_ref().is_err_and(|waiting| waiting.id == response.id);
        let index = self.slots.iter().position(is_it)?;
        let reply = response.value.unwrap_or_default().bytes;
        let may_hold = self.may_hold(Some(index), reply.len(), room);
        let state = &mut self.slots[index].state;
        let waiting = state.as_mut().err()?;
        let verb = waiting.request.as_ref().map_or(Verb::Remove, |(access, _)| access.verb);
        let prompt = PROMPT_MAX + PROMPT_PER_BYTE * reply.len() as u32;
        let delay = waiting.started.map_or(Duration::ZERO, |at| now.since(at).saturating_sub(prompt));
        let used = Budget { delay: waiting.budget.delay + delay, ..waiting.budget };
        let is_lost = reply.is_empty() && verb.counts();
        let may_hold = may_hold || (waiting.started.is_some() && reply.len() <= waiting.large_bytes);
        self.large_bytes = if OUTPUT_BYTES_MAX < reply.len() { reply.len() } else { 0 };
        match response.status {
            Status::Overload | NOT_ACTIVATED => waiting.refusal = response.status,
            // Only a read has a large reply, so it can be repeated.
            _ if !may_hold => {
                (waiting.started, waiting.tries, waiting.large_bytes) = (None, 0, reply.len());
                waiting.retry_at = Instant::ZERO;
            }
            Status::Success if is_lost => *state = Ok((Status::InternalFailure, Box::default())),
            status => *state = Ok((status, reply.into())),
        }
        let has_ended = state.is_ok();
        if !delay.is_zero() {
            self.charge(used);
        }
        self.emit_done();
        has_ended.then_some((verb, response.status))
    }

    fn emit_done(&mut self) {
        while let Some(Slot { style, echo, state: Ok((status, reply)) }) =
            self.slots.pop_front_if(|slot| slot.state.is_ok())
        {
            self.emit(style, &echo, &Outcome { status, reply: Reply::decode(&reply).unwrap_or_default() });
        }
        if self.slots.is_empty() {
            self.slots.shrink_to(1);
        }
    }

    #[inline]
    fn emit(&mut self, style: Style, echo: &[u8], outcome: &Outcome<'_>) {
        let is_part = matches!(style, Style::Part | Style::Text(text::Style::Value { .. }));
        if is_part && !matches!(outcome.status, Status::Success | Status::NoSuchKey | CONFLICT) {
            self.failure.get_or_insert(outcome.status);
        }
        let failure = if is_part || style == Style::NoReply { self.failure } else { self.failure.take() };
        let failed = failure.map(|status| Outcome { status, reply: Reply::default() });
        let outcome = failed.as_ref().unwrap_or(outcome);
        if !is_part || failure.is_none() {
            style.format(echo, outcome, &mut self.output);
        }
    }

    /// The bytes to send.
    pub(super) fn output(&self) -> &[u8] {
        &self.output[self.sent..]
    }

    pub(super) fn on_sent(&mut self, bytes: usize) {
        self.sent += bytes;
        if self.sent == self.output.len() {
            (self.output, self.sent) = (Vec::new(), 0);
        } else if self.output().len() < OUTPUT_BYTES_MAX {
            // More may be appended now, and the buffer must not grow by what was sent.
            (self.output, self.sent) = (self.output().to_vec(), 0);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.output().is_empty()
    }

    /// Whether only the cluster can let it proceed.
    pub(super) fn waits_for_cluster(&self) -> bool {
        let is_sent = |slot: &Slot| slot.state.as_ref().is_err_and(|waiting| waiting.started.is_some());
        self.output().is_empty() && self.slots.front().is_some_and(is_sent)
    }

    /// When [`Pipeline::send_due`] has work.
    pub(super) fn deadline(&self) -> Instant {
        self.waiting().map(|waiting| waiting.retry_at).min().unwrap_or(Instant::FAR)
    }

    /// The memory of its buffers.
    pub(super) fn held_bytes(&self) -> usize {
        let bytes = |slot: &Slot| match &slot.state {
            Ok((_, reply)) => reply.len(),
            Err(waiting) => {
                waiting.request.as_ref().map_or(0, |(.., datagram)| datagram.capacity())
                    + waiting.started.map_or(0, |_| waiting.large_bytes)
            }
        };
        self.output.capacity()
            + self.slots.iter().map(|slot| size_of::<Slot>() + slot.echo.len() + bytes(slot)).sum::<usize>()
    }
}
