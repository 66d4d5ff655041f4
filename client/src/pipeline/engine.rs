//! The sans-I/O core of the pipeline.
//!
//! An operation is encoded once, so every retry has the same bytes. It waits for its key, joins a server's
//! queue and leaves in a *flight*: one request or batch with one timer. A timeout dissolves the flight and routes its
//! operations again. Replies are matched by the operation's own ID, so a late one still counts. Queues and
//! flights hold sequence numbers, which stop resolving once the operation is complete.

mod access;
mod cutting;
mod deadlines;
mod large;
mod receive;
mod relist;
mod retry;
mod transmit;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::key_order::KeyOrder;
use super::receive_buffer::ReceiveBuffer;
use super::router::Router;
use super::window::Window;
use super::{Command, Completion, Datagrams, Error, Options, OptionsError, Output, SubmitError, Ticket};
use crate::cookies::{Cookies, Refusals};
use crate::distances::Distances;
use crate::exchange::Backoff;
use crate::ids::{Session, scramble};
use crate::placement::Placement;
use crate::prepared::{Kind, Owned, Prepared};
use crate::timing::{Pace, Rtt};
use crate::wire::batch::pieces::Reassembly;
use crate::wire::batch::{Batch, REQUESTS_MAX, request_pieces};
use crate::wire::{MessageId, Operation, Request};
use deadlines::Expiry;
pub(crate) use retry::Outage;
pub use transmit::Flush;

/// Timeouts in batches before an operation is sent alone. Other servers may ignore batches.
const BATCH_ATTEMPTS: usize = 2;
/// Operations worth a system call while their server is busy anyway.
const BURST_OPERATIONS: usize = 3 * REQUESTS_MAX;
/// The most that a reply adds to its value.
const REPLY_OVERHEAD_BYTES: usize = 46;
/// The assumed size of a GET reply until one arrives.
const FIRST_REPLY_BYTES: usize = 512;
/// The window is full while it holds this many bytes of values for streams.
const STREAM_BYTES_MAX: usize = 32 << 20;

/// The state machine behind [`super::Pipeline`], for use in your own event loop.
///
/// After [`Self::submit`], [`Self::on_datagram`] or [`Self::on_timeout`], call [`Self::transmit`] and
/// [`Self::next_completion`] until they return `None`, then sleep until [`Self::deadline`]. `now` is measured
/// from any fixed origin.
///
/// On its own it has no streams, so values are limited to 59,000 bytes, and it adapts its timeouts only if there is an
/// [`Options::deadline`]. That counts from the first [`Self::transmit`] after the submission.
#[derive(Debug)]
pub struct Engine {
    options: Options,
    router: Router,
    cookies: Cookies,
    /// Swapped with the caller's buffer when datagrams are sealed.
    sealed: Datagrams,
    /// The last decrypted reply.
    plaintext: Vec<u8>,
    window: Window,
    order: KeyOrder,
    slots: Vec<Slot>,
    free_slots: Vec<usize>,
    flights: Vec<Flight>,
    free_flights: Vec<usize>,
    pieces: Reassembly,
    /// Indexed like the router's servers.
    links: Vec<Link>,
    /// The link that transmits first, for fairness.
    next_link: usize,
    /// The end of each overload backoff, with its sequence number.
    backoffs: BTreeSet<(Duration, u32)>,
    completions: VecDeque<Completion>,
    submitted: u64,
    answered: u64,
    /// The value of `answered` at the last timeout or send error.
    answered_at_silence: Option<u64>,
    has_new_silence: bool,
    consecutive_failures: usize,
    /// Set when queued operations were failed because no server answers.
    pub(crate) outage: Option<Outage>,
    batching: Batching,
    next_batch: u64,
    has_burst: bool,
    /// No flight times out before this.
    timeout_at: Duration,
    /// When a partial batch that was held back is due.
    linger_until: Duration,
    in_flight_bytes: usize,
    /// The congestion window: halved on timeouts, regrown by replies.
    in_flight_bytes_max: usize,
    /// A decaying maximum of the size of GET replies.
    reply_bytes: usize,
    /// A GET has been answered, so `reply_bytes` is more than a guess.
    has_read: bool,
    receive_buffer: ReceiveBuffer,
    rtt: Rtt,
    /// What `options.policy` was derived from; `None` if it is fixed.
    pace: Option<Pace>,
    /// In ticket order, which is also the order of their times.
    expiries: VecDeque<Expiry>,
    /// See [`Options::single_bytes_max`].
    single_bytes_max: Option<usize>,
    /// Makes the IDs of limited reads unique.
    read_salt: u64,
    /// A node refused an item command in a batch, so they go alone until this time.
    items_alone_until: Duration,
    /// A node refused request pieces, so none are sent until this time.
    uncut_until: Duration,
    /// The batch that is being cut.
    long_batch: Batch,
    /// A value was too long for a plain GET.
    has_long_values: bool,
    has_streams: bool,
    /// By sequence number, the commands that the streams have yet to take.
    stream_commands: BTreeMap<u32, Owned>,
    /// Those of them that no longer wait for their key.
    stream_queue: VecDeque<u32>,
    stream_bytes: usize,
}

/// What is known about the servers' support for batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Batching {
    /// No batch has been answered. Try them from this time on.
    Unknown(Duration),
    Supported,
    Unsupported,
}

/// How an operation travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transport {
    Datagram,
    Stream {
        value_bytes: u32,
    },
    /// No stream could be opened, so it goes alone, in datagrams of any size.
    Fragments,
}

/// An incomplete operation.
#[derive(Debug)]
struct Slot {
    ticket: Ticket,
    kind: Kind,
    transport: Transport,
    hash: u64,
    sequence: u32,
    id: MessageId,
    datagram: Vec<u8>,
    server: usize,
    flight: Option<usize>,
    attempts: Attempts,
}

#[derive(Debug, Default)]
struct Attempts {
    sent: u32,
    /// Timeouts and backoffs, which select the server.
    retries: u32,
    batch_timeouts: u32,
    single_timeouts: u32,
    refusals: Refusals,
    /// An attempt ended without a result or a refusal, so it may have executed.
    may_have_executed: bool,
    /// It was resent early because the server list changed.
    was_redirected: bool,
    /// When the oldest attempt that may have executed was due.
    started_at: Option<Duration>,
    /// [`Engine::answered`] at the first attempt.
    answered_before: u64,
    first_server: usize,
    backoff: Backoff,
}

/// A request or batch that awaits replies.
#[derive(Debug, Default)]
struct Flight {
    /// `None` for a single request.
    batch_id: Option<MessageId>,
    /// It went in pieces, which a single request does as a batch of one.
    is_cut: bool,
    has_write: bool,
    server: usize,
    sequences: Vec<u32>,
    /// Operations still in this flight; 0 if the entry is free.
    open: usize,
    /// A bit for each request whose reply the server omitted.
    omitted: u64,
    bytes: usize,
    /// The length of its longest datagram.
    request_bytes: usize,
    /// The space reserved in the receive buffer.
    charge: usize,
    sent_at: Duration,
    deadline: Duration,
}

impl Flight {
    /// Whether it has several requests, which can be retried alone.
    fn is_shared(&self) -> bool {
        1 < self.sequences.len()
    }
}

/// The sending state for one server.
#[derive(Debug, Default)]
struct Link {
    queue: VecDeque<u32>,
    flights: usize,
    sent_at: Duration,
    /// It does not split replies, so GET batches must be small enough for one reply datagram.
    ignores_reply_limit: bool,
    /// A batch in pieces has timed out, so batches fill only one datagram until this time.
    lossy_until: Duration,
    /// Why the last datagram could not be sent.
    send_error: Option<io::Error>,
}

impl Engine {
    /// Creates an engine. `seed` must be random outside tests, because it determines the session ID.
    ///
    /// # Errors
    /// [`OptionsError`] if the list is empty or an option is out of range.
    pub fn new(servers: &[SocketAddr], options: Options, seed: u64) -> Result<Self, OptionsError> {
        if servers.is_empty() {
            return Err(OptionsError(Error::NoServers.to_string()));
        }
        options.check()?;
        let mut engine = Self {
            router: Router::new(servers, &options, scramble(!seed)),
            cookies: Cookies::new(options.keys.clone()),
            sealed: Datagrams::default(),
            plaintext: Vec::new(),
            window: Window::new(Session::new(seed)),
            order: KeyOrder::new(options.window),
            slots: Vec::new(),
            free_slots: Vec::new(),
            flights: Vec::new(),
            free_flights: Vec::new(),
            pieces: Reassembly::default(),
            links: Vec::new(),
            next_link: 0,
            backoffs: BTreeSet::new(),
            completions: VecDeque::new(),
            submitted: 0,
            answered: 0,
            answered_at_silence: None,
            has_new_silence: false,
            consecutive_failures: 0,
            outage: None,
            batching: Batching::Unknown(Duration::ZERO),
            next_batch: scramble(seed),
            has_burst: false,
            timeout_at: Duration::MAX,
            linger_until: Duration::MAX,
            in_flight_bytes: 0,
            in_flight_bytes_max: options.in_flight_bytes,
            reply_bytes: FIRST_REPLY_BYTES,
            has_read: false,
            receive_buffer: ReceiveBuffer::new(),
            rtt: Rtt::default(),
            pace: None,
            expiries: VecDeque::new(),
            single_bytes_max: options.single_bytes_max(servers),
            read_salt: scramble(scramble(seed)),
            items_alone_until: Duration::ZERO,
            uncut_until: Duration::ZERO,
            long_batch: Batch::default(),
            has_long_values: false,
            has_streams: false,
            stream_commands: BTreeMap::new(),
            stream_queue: VecDeque::new(),
            stream_bytes: 0,
            options,
        };
        if engine.options.deadline.is_some() {
            engine.adapt_timeouts();
        }
        Ok(engine)
    }

    /// Limits the data in flight to what the socket can hold. Pass `SO_RCVBUF` and `SO_SNDBUF` as the system reports them.
    pub fn set_socket_buffers(&mut self, receive_bytes: usize, send_bytes: usize) {
        self.receive_buffer.resize(receive_bytes);
        // The kernel charges a fragmented request about 1.6 times its size.
        self.options.in_flight_bytes = self.options.in_flight_bytes.min(send_bytes / 8 * 5).max(1);
        self.in_flight_bytes_max = self.in_flight_bytes_max.min(self.options.in_flight_bytes);
    }

    /// Queues an operation.
    ///
    /// # Errors
    /// [`SubmitError`] if the window is full or the command is invalid. Nothing was queued.
    pub fn submit(&mut self, command: Command<'_>) -> Result<Ticket, SubmitError> {
        let prepared = Prepared::new(command, self.options.format).map_err(SubmitError::Invalid)?;
        if !self.has_streams && !prepared.fits_datagram() {
            return Err(SubmitError::Invalid(Error::ValueLength(prepared.arguments.value.bytes.len())));
        }
        if self.is_full() {
            return Err(SubmitError::Full);
        }
        Ok(self.submit_prepared(prepared))
    }

    /// Queues an operation. The window must have room.
    #[inline(always)]
    pub(crate) fn submit_prepared(&mut self, prepared: Prepared<'_>) -> Ticket {
        if request_pieces::ITEM_BYTES_MAX < prepared.arguments.value.bytes.len()
            && prepared.exceeds_datagram(self.single_bytes_max, &self.options.keys)
            && self.has_streams
        {
            return self.submit_to_stream(prepared);
        }
        let (prepared, format) = (prepared.for_long_values(self.has_long_values), self.options.format);
        let operation = prepared.operation(format);
        let index = self.open_slot(prepared.kind, &operation);
        let slot = &mut self.slots[index];
        prepared.encode(&Request { format, id: slot.id, operation }, &mut slot.datagram);
        self.start(index)
    }

    /// Fills a slot, except for its datagram.
    #[inline(always)]
    fn open_slot(&mut self, kind: Kind, operation: &Operation<'_>) -> usize {
        // Any node serves a scan.
        let hash = operation.key().map_or(self.read_salt, |key| xxh3_64(key.as_bytes()));
        let index = self.free_slots.pop().unwrap_or(self.slots.len());
        let (sequence, id) = self.window.open(index);
        let ticket = self.next_ticket();
        self.submitted += 1;
        let slot = |datagram| {
            let attempts = Attempts::default();
            Slot {
                ticket,
                kind,
                transport: Transport::Datagram,
                hash,
                sequence,
                id,
                datagram,
                server: 0,
                flight: None,
                attempts,
            }
        };
        match self.slots.get_mut(index) {
            Some(old) => *old = slot(std::mem::take(&mut old.datagram)),
            None => self.slots.push(slot(Vec::new())),
        }
        self.slots[index].datagram.clear();
        if self.options.deadline.is_some() {
            self.expiries.push_back(Expiry { ticket, index, at: None });
        }
        index
    }

    /// Queues a new operation, or lets it wait for its key.
    #[inline(always)]
    fn start(&mut self, index: usize) -> Ticket {
        let Slot { ticket, kind, hash, .. } = self.slots[index];
        if self.order.acquire(hash, index, !kind.is_read()) {
            self.enqueue(index);
        }
        ticket
    }

    /// Whether [`Options::window`] operations or 32 MiB for streams are pending, or the oldest is 65,536 submissions behind.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.options.window <= self.pending()
            || self.window.is_full()
            || STREAM_BYTES_MAX <= self.stream_bytes
    }

    /// The number of submitted operations whose completions have not been taken.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.slots.len() - self.free_slots.len() + self.completions.len()
    }

    /// Takes a finished operation, which frees its place in the window.
    #[inline]
    pub fn next_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    /// When to call [`Self::on_timeout`] and [`Self::transmit`] next; `None` if no timer is set.
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        let backoff = self.backoffs.first().map_or(Duration::MAX, |&(until, _)| until);
        Some(self.timeout_at.min(self.linger_until).min(backoff).min(self.next_expiry()))
            .filter(|&time| time < Duration::MAX)
    }

    pub(super) fn has_completion(&self) -> bool {
        !self.completions.is_empty()
    }

    /// Whether enough is queued to send before the caller has finished submitting.
    pub(super) fn has_burst(&self) -> bool {
        self.has_burst
    }

    pub(crate) fn next_ticket(&self) -> Ticket {
        Ticket(self.submitted)
    }

    pub(crate) fn distances(&mut self) -> &mut Distances {
        &mut self.router.distances
    }

    /// The unlisted members that have answered.
    pub(crate) fn learned_members(&self) -> impl Iterator<Item = SocketAddr> {
        self.router.learned().map(|server| self.router.address(server))
    }

    pub(crate) fn seed_placement(&mut self, now: Duration, placement: &Placement) {
        self.router.seed_placement(now, placement);
    }

    pub(crate) fn seed_suspect(&mut self, now: Duration, server: SocketAddr) {
        self.router.seed_suspect(now, server);
    }

    /// Routes an operation and queues it. Retries go first.
    fn enqueue(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        if matches!(slot.transport, Transport::Stream { .. }) {
            return self.stream_queue.push_back(slot.sequence);
        }
        let is_new = slot.attempts.sent == 0;
        // Behind NAT only the node that was asked can reply, and it takes a retry to make it proxy the reply.
        // Only a schedule for a deadline has enough attempts to do that at every node.
        let timeouts = slot.attempts.single_timeouts;
        let stays = timeouts % 2 == 1
            && (timeouts == 1 || self.pace.is_some_and(|pace| pace.wait_max.is_some()))
            && !self.router.is_routing()
            && self.router.is_listed(slot.server)
            && self.links[slot.server].send_error.is_none();
        if is_new || (self.options.failover && !stays) {
            let spread = slot.sequence as usize / REQUESTS_MAX;
            slot.server = self.router.route(slot.hash, slot.kind, spread, slot.attempts.retries as usize);
        }
        if self.links.len() <= slot.server {
            self.links.resize_with(slot.server + 1, Link::default);
        }
        let link = &mut self.links[slot.server];
        if is_new {
            link.queue.push_back(slot.sequence);
        } else {
            link.queue.push_front(slot.sequence);
        }
        self.has_burst |= link.queue.len() == if link.flights == 0 { REQUESTS_MAX } else { BURST_OPERATIONS };
    }

    /// Takes an operation out of its flight, if it is in one. The last one frees the flight.
    #[inline]
    fn detach(&mut self, index: usize) {
        let Some(number) = self.slots[index].flight.take() else { return };
        let flight = &mut self.flights[number];
        flight.open -= 1;
        if flight.open == 0 {
            self.in_flight_bytes -= flight.bytes;
            self.receive_buffer.release(flight.charge);
            self.links[flight.server].flights -= 1;
            self.free_flights.push(number);
        }
    }

    /// The operations still in a flight whose positions are in `mask`. Last first, so that requeuing them at
    /// the front keeps their order.
    fn slots_in(&self, number: usize, mask: u64) -> Vec<usize> {
        let sequences = self.flights[number].sequences.iter().enumerate().rev();
        sequences
            .filter(|(position, _)| mask >> position & 1 == 1)
            .filter_map(|(_, &sequence)| self.window.slot(sequence))
            .filter(|&index| self.slots[index].flight == Some(number))
            .collect()
    }

    #[inline(always)]
    fn complete(&mut self, index: usize, result: Result<Output, Error>) {
        self.completions.push_back(Completion { ticket: self.slots[index].ticket, result });
        self.release(index);
    }

    /// Frees a slot and starts the operations that waited for its key.
    fn release(&mut self, index: usize) {
        let Slot { hash, sequence, .. } = self.slots[index];
        self.detach(index);
        self.leave_stream(index);
        self.window.close(sequence);
        self.free_slots.push(index);
        let mut unblocked = Vec::new();
        self.order.release(hash, |next| unblocked.push(next));
        for next in unblocked {
            self.enqueue(next);
        }
    }

    fn batch_attempts(&self) -> u32 {
        BATCH_ATTEMPTS.min(self.options.policy.waits.len()) as u32
    }
}
