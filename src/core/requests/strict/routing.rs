//! Takes client requests from the front end and routes them along their chain. A request that cannot proceed, because its
//! chain is changing or has an unreachable member, is held here until it can.
//!
//! Invariant: a mutation is never answered "overloaded". Its client would retry under a new ID, and a copy that is still
//! under way would then execute twice.

use super::Strict;
use super::message::{Body, Command, Request};
use crate::cluster::Turn;
use crate::config::ReplyMode;
use crate::ids::MemberId;
use crate::metrics::Metric;
use crate::requests::{Arrival, Client, Shared};
use crate::time::{Duration, Instant};
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use violet_client::wire::item::Verb;
use violet_client::wire::session::SessionId;
use violet_client::{Key, Operation, Refusal, Status};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Twice through the longest chain, since a read restarts when the epoch changes.
pub const HOPS_MAX: u8 = 2 * super::chains::CHAIN_MAX as u8 + 2;
/// The limit on the memory of held requests.
pub const HELD_BYTES_MAX: usize = 512 << 10;
/// A paced write is held only below these limits, without and with a session, so that other requests find room.
const PACED_BYTES_MAX: usize = HELD_BYTES_MAX / 8;
const PACED_SESSION_BYTES_MAX: usize = HELD_BYTES_MAX / 4 * 3;
/// What a held request takes beside its encoding.
const HELD_OVERHEAD_BYTES: usize = 48;
/// How often held requests are tried without a reason to expect progress.
const RETRY_EVERY: Duration = Duration::from_millis(25);

/// The held requests, oldest first.
#[derive(Debug, Default)]
pub(super) struct Held {
    requests: VecDeque<(Instant, Box<[u8]>)>,
    bytes: usize,
    retry_at: Instant,
}

/// What became of a request on this node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Routed {
    /// The ledger has counted it.
    Done,
    /// It goes on to this member.
    To(super::chains::Id),
    /// It continues as this command.
    As(Command<'static>),
    /// It must wait.
    Hold,
}

impl Strict {
    /// Takes a client's request if it concerns the data.
    #[inline(never)]
    pub(crate) fn take(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, operation: &Operation<'_>) -> bool {
        let (key, command) = match *operation {
            Operation::Get { key } => (key, Command::Get { epoch: 0, vouched: 0 }),
            Operation::Put { key, value } => (key, Command::Mutate(arrival.request.short(), Some(value))),
            Operation::Remove { key } => (key, Command::Mutate(arrival.request.short(), None)),
            Operation::GetSiblings { .. } | Operation::PutWithContext { .. } => {
                self.shared.answer_status(turn, &arrival.client, Status::UnknownCommand);
                return true;
            }
            Operation::Wipeout => {
                self.shared.answer_status(turn, &arrival.client, Refusal::CommandDisabled.status());
                return true;
            }
            _ => return false,
        };
        self.start(turn, arrival, key, command);
        true
    }

    /// Takes a client's item command.
    pub(crate) fn take_item(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, key: Key, verb: Verb) {
        let command = match verb {
            Verb::Get => Command::Get { epoch: 0, vouched: 0 },
            _ => Command::Item(arrival.request.short(), arrival.datagram),
        };
        self.start(turn, arrival, key, command);
    }

    #[inline(always)]
    fn start(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, key: Key, command: Command<'_>) {
        let (clients, from) = (&self.shared.clients, arrival.client.address);
        let mut client = Client { front_end: Some(MemberId(self.me)), ..arrival.client };
        if clients.is_forwarded(turn.now, arrival.request, from)
            && self.shared.settings.reply_mode == ReplyMode::Auto
        {
            // The client may be unable to receive direct replies from other members.
            client.needs_proxy = true;
        }
        clients.note_forwarded(turn.now, arrival.request, from, client.needs_proxy);
        self.route(
            turn,
            Request { register: 0, client, hops: 0, waited_ms: 0, key, command },
            arrival.waited,
        );
    }

    pub(super) fn on_request(&self, turn: &mut Turn<'_>, request: Request<'_>, late_by: Duration) {
        turn.outbox.count(Metric::ForwardsReceived);
        // After a clock has frozen, frames seem late for minutes. A read takes several hops, so that must not add up.
        let is_read = matches!(request.command, Command::Get { .. });
        let counted = if is_read { Duration::from_millis(request.waited_ms.into()) } else { Duration::ZERO };
        self.route(turn, request, late_by.saturating_sub(counted));
    }

    fn route(&self, turn: &mut Turn<'_>, mut request: Request<'_>, waited: Duration) {
        let waited_ms = u128::from(request.waited_ms) + waited.as_millis();
        if self.shared.settings.patience.as_millis() < waited_ms || self.is_closed.load(Ordering::Relaxed) {
            return turn.outbox.count(Metric::DroppedUnavailable);
        }
        request.waited_ms = waited_ms as u16;
        let register = self.register_id.load(Ordering::Acquire);
        if request.hops == 0 {
            request.register = register;
        }
        let partition = Shared::partition_of(turn, &request.key);
        let routed = match request.command {
            _ if register == 0 || register != request.register => Routed::Hold,
            Command::Get { epoch, vouched } => self.read(turn, partition, &mut request, (epoch, vouched)),
            Command::Mutate(hash, _) | Command::Item(hash, _) => self.order(turn, partition, &request, hash),
            Command::Expire(version) => self.order(
                turn,
                partition,
                &request,
                xxh3_64_with_seed(&request.client.id.0, version.time ^ version.writer),
            ),
        };
        match routed {
            Routed::As(command) => {
                let client = Client { mutates: matches!(command, Command::Expire(_)), ..request.client };
                self.route(
                    turn,
                    Request { client, command, hops: request.hops.max(1), ..request },
                    Duration::ZERO,
                );
            }
            Routed::Done => self.ramcloud.iter().for_each(|cloud| self.pump_replies(turn, cloud)),
            Routed::To(_) if HOPS_MAX <= request.hops => turn.outbox.count(Metric::DroppedHops),
            Routed::To(next) => {
                turn.outbox.count(Metric::Forwarded);
                self.send(turn, next, &Body::Request(Request { hops: request.hops + 1, ..request }), 0);
            }
            Routed::Hold => self.hold(turn, request),
        }
    }

    /// The client as this node must address it.
    pub(super) fn local(&self, client: Client) -> Client {
        Client { front_end: client.front_end.filter(|front_end| front_end.0 != self.me), ..client }
    }

    /// Holds a write that exceeds the paced rate, or drops it. Sessions bound their own requests in flight, so they may wait
    /// where a flood may not: a long queue would reach an overloaded member all at once, and prolong its next overload.
    #[cold]
    pub(super) fn delay(&self, turn: &Turn<'_>, request: &Request<'_>, is_overloaded: bool) -> Routed {
        let bytes_max = match SessionId::of(request.client.id) {
            Some(_) => PACED_SESSION_BYTES_MAX,
            None if is_overloaded => 0,
            None => PACED_BYTES_MAX,
        };
        if self.held.lock().bytes < bytes_max {
            turn.outbox.count(Metric::WritesDelayed);
            return Routed::Hold;
        }
        [Metric::WritesPaced, Metric::ShedPending].into_iter().for_each(|it| turn.outbox.count(it));
        Routed::Done
    }

    fn hold(&self, turn: &Turn<'_>, request: Request<'_>) {
        let mut bytes = Vec::new();
        Body::Request(request).encode(&mut bytes);
        let mut held = self.held.lock();
        if HELD_BYTES_MAX < held.bytes + bytes.len() + HELD_OVERHEAD_BYTES {
            return turn.outbox.count(Metric::ShedPending);
        }
        if held.requests.is_empty() {
            held.retry_at = turn.now + RETRY_EVERY;
            self.wake_at(held.retry_at);
        }
        held.bytes += bytes.len() + HELD_OVERHEAD_BYTES;
        held.requests.push_back((turn.now, bytes.into()));
    }

    /// Tries the held requests at the next tick.
    pub(super) fn release_held(&self, now: Instant) {
        self.held.lock().retry_at = now;
        self.wake_at(now);
    }

    pub(super) fn tick_held(&self, turn: &mut Turn<'_>) {
        let mut held = self.held.lock();
        if turn.now < held.retry_at {
            return held.requests.front().into_iter().for_each(|_| self.wake_at(held.retry_at));
        }
        let requests = std::mem::take(&mut *held).requests;
        drop(held);
        for (held_at, bytes) in requests {
            match Body::decode(&bytes) {
                // A pause may have frozen the clock, so that the request is older than it seems.
                Some(Body::Request(_)) if held_at < self.shared.states.fenced_at() => {
                    turn.outbox.count(Metric::DroppedFenced)
                }
                // Rounded up, or a request that is tried often would never age.
                Some(Body::Request(request)) => {
                    self.route(turn, request, turn.now.since(held_at) + Duration::from_micros(999))
                }
                _ => unreachable!("it was encoded here"),
            }
        }
    }

    /// The client requests that this node holds.
    #[must_use]
    pub fn unanswered(&self) -> usize {
        self.held.lock().requests.len()
    }
}
