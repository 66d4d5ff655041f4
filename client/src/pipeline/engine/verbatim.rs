//! Runs a request that the blocking client has built itself: a sibling call, `ask_any`, or a PUT under a fixed policy.
//!
//! A verbatim request leaves alone and whole, never takes a stream, and has no fallback. Any reply is its result. It is routed like
//! a command, except that without a key, or under a fixed policy, it goes to the servers in [turns](Turns).

use std::net::SocketAddr;

use xxhash_rust::xxh3::xxh3_64;

use super::{Engine, Expiry, Kind, Slot};
use crate::exchange::{Reply, TEXT_ATTEMPTS, is_write, returns_text};
use crate::ids::scramble;
use crate::pipeline::{NETWORK_DATAGRAM_BYTES, Output};
use crate::placement::stored_key;
use crate::wire::batch::{pieces, split_reply_id};
use crate::wire::{self, MessageId, Operation, Request, Response, text_parts};

/// The state of the verbatim request, beside that in its slot. No other operation is pending meanwhile.
#[derive(Debug)]
pub(super) struct Verbatim {
    index: usize,
    pub(super) id_form: IdForm,
    turns: Turns,
    /// Set if the reply may arrive in parts.
    parts: Option<text_parts::Reassembly>,
    /// Whether a part of the reply has arrived during this attempt.
    has_part: bool,
    text_attempts: usize,
    reply: Option<(SocketAddr, Reply)>,
}

/// What a request's ID tells the node.
#[derive(Clone, Copy, Debug)]
pub(super) enum IdForm {
    /// It acknowledges the earlier writes.
    Session,
    /// The value must come in pieces of at most this size.
    Pieces(u16),
    /// The text or page must fit datagrams of this size.
    Split(u16),
    /// Nothing, like the ID of a course client.
    Opaque,
}

/// The course clients' order of attempts: the first server twice, and then each of the others. A second run of the schedule leaves
/// out the first server, and starts with those that were not asked. Under zero-hop routing, a key's first replica is not special.
#[derive(Debug, Default)]
struct Turns {
    /// The current server comes first. Empty until the order is planned.
    servers: Vec<usize>,
    /// How far `servers` has been rotated since it was planned.
    taken: usize,
    /// The request's retries when the current turn began.
    retries: u32,
}

impl IdForm {
    /// The ID of the request with this sequence number and session ID.
    pub(super) fn id(self, salt: u64, sequence: u32, session_id: MessageId) -> MessageId {
        let number = salt ^ u64::from(sequence);
        match self {
            Self::Session => session_id,
            Self::Pieces(bytes) => pieces::limited_read_id(bytes, number),
            Self::Split(bytes) => split_reply_id(bytes, number),
            // With a first byte of 0x40 to 0x7f, it is no session ID, and a raw request does not look like an envelope.
            Self::Opaque => MessageId(
                (u128::from(scramble(salt) >> 2 | 1 << 62) << 64 | u128::from(number)).to_be_bytes(),
            ),
        }
    }
}

impl Engine {
    /// Queues a verbatim request as the only operation of a single call. It completes with [`Output::Done`] if it is answered.
    pub(crate) fn submit_verbatim(&mut self, operation: Operation<'_>) {
        let (format, ticket) = (self.options.format, self.next_ticket());
        let kind = Kind::verbatim(&operation);
        let hash = operation.key().map_or(0, |key| xxh3_64(stored_key(format, key).as_bytes()));
        (self.submitted, self.pending) = (self.submitted + 1, self.pending + 1);
        assert!(self.order.acquire(hash, !kind.is_read()), "no other operation is pending");
        let (index, id_form) = (self.open_slot(ticket, hash, kind), self.id_form(&operation));
        let slot = &mut self.slots[index];
        slot.id = id_form.id(self.read_salt, slot.sequence, slot.id);
        wire::encode_request(&Request { format, id: slot.id, operation }, &mut slot.datagram);
        if self.options.deadline.is_some() {
            self.expiries.push_back(Expiry { ticket, hash, index: Some(index), at: None });
        }
        self.verbatim = Some(Verbatim {
            index,
            id_form,
            turns: Turns::default(),
            parts: returns_text(&operation).then(text_parts::Reassembly::default),
            has_part: false,
            text_attempts: 0,
            reply: None,
        });
        self.router.is_exact = !self.options.adaptive;
        self.pass_breaker();
        self.enqueue(index);
    }

    fn id_form(&self, operation: &Operation<'_>) -> IdForm {
        match (operation, self.single_bytes_max) {
            (Operation::Get { .. }, Some(bytes)) => IdForm::Pieces(bytes as u16),
            _ if is_write(operation) => IdForm::Session,
            _ if returns_text(operation) || matches!(operation, Operation::GetPlacement { .. }) => {
                IdForm::Split(self.options.datagram_bytes.unwrap_or(NETWORK_DATAGRAM_BYTES) as u16)
            }
            _ => IdForm::Opaque,
        }
    }

    /// Takes the reply to the verbatim request, and the server that was asked for it.
    pub(crate) fn take_reply(&mut self) -> Option<(SocketAddr, Reply)> {
        self.verbatim.take()?.reply
    }

    /// Whether a request has left under a fixed policy. A new socket or a download then waits for the next call.
    pub(super) fn is_schedule_running(&self) -> bool {
        self.router.is_exact && !self.asked.is_empty()
    }

    /// The verbatim request, if it awaits a reply with this ID.
    #[inline]
    pub(super) fn find_verbatim(&self, id: MessageId) -> Option<usize> {
        let index = self.verbatim.as_ref()?.index;
        let slot = &self.slots[index];
        (slot.id == id && 0 < slot.attempts.sent && self.window.slot(slot.sequence) == Some(index))
            .then_some(index)
    }

    /// Completes the verbatim request, unless this is a part of a text that is still incomplete.
    #[cold]
    pub(super) fn on_verbatim_reply(&mut self, from: SocketAddr, index: usize, response: &Response<'_>) {
        let verbatim = self.verbatim.as_mut().expect("it is pending");
        let mut reply = Reply::from(response);
        if let (Some(parts), Some(value)) = (&mut verbatim.parts, &mut reply.value)
            && text_parts::is_part(value)
        {
            verbatim.has_part = true;
            let Some(text) = parts.add(value) else { return };
            *value = text;
        }
        let server =
            if self.asked.contains(&from) { from } else { self.router.address(self.slots[index].server) };
        verbatim.reply = Some((server, reply));
        (self.answered, self.consecutive_failures) = (self.answered + 1, 0);
        self.complete(index, Ok(Output::Done));
    }

    /// Whether an attempt that has timed out is repeated without counting, because a part of its text shows that the server is alive.
    pub(super) fn repeats_for_text(&mut self) -> bool {
        let Some(verbatim) = self.verbatim.as_mut().filter(|_| self.options.adaptive) else { return false };
        let repeats = std::mem::take(&mut verbatim.has_part) && verbatim.text_attempts < TEXT_ATTEMPTS;
        verbatim.text_attempts += usize::from(repeats);
        repeats
    }

    /// The server whose turn it is, if this operation takes turns.
    #[inline]
    pub(super) fn turn(&mut self, index: usize) -> Option<usize> {
        let Kind::Verbatim { has_key, .. } = self.slots[index].kind else { return None };
        (self.router.is_exact || !has_key).then(|| self.take_turn(index, has_key))
    }

    #[inline(never)]
    fn take_turn(&mut self, index: usize, has_key: bool) -> usize {
        let Slot { hash, kind, sequence, ref attempts, .. } = self.slots[index];
        let turns = &mut self.verbatim.as_mut().expect("it is pending").turns;
        let is_by_key = has_key && self.router.is_zero_hop;
        let was_asked = |&server: &usize| self.asked.contains(&self.router.address(server));
        let is_retry = std::mem::replace(&mut turns.retries, attempts.retries) != attempts.retries;
        if is_retry && !turns.servers.is_empty() {
            turns.servers.rotate_left(1);
            turns.taken += 1;
            if attempts.single_timeouts as usize == self.options.policy.waits.len() {
                let taken = std::mem::take(&mut turns.taken) % turns.servers.len();
                turns.servers.rotate_right(taken);
                turns.servers.retain(|&server| is_by_key || server != attempts.first_server);
                turns.servers.sort_by_key(was_asked);
            }
        }
        if turns.servers.is_empty() {
            let spread = scramble(self.read_salt ^ u64::from(sequence)) as usize;
            (turns.servers, turns.taken) = (self.router.turns(is_by_key.then_some(hash), kind, spread), 0);
            turns.servers.sort_by_key(was_asked);
            // One lost datagram does not justify failover.
            if attempts.sent == 0 && !is_by_key {
                turns.servers.insert(0, turns.servers[0]);
            }
        }
        turns.servers[0]
    }

    /// Takes servers out of the turns. If none is left, the next attempt plans them again.
    pub(super) fn drop_turns(&mut self, matches: impl Fn(usize) -> bool) {
        if let Some(verbatim) = &mut self.verbatim {
            verbatim.turns.servers.retain(|&server| !matches(server));
        }
    }
}
