//! The hellos that a client with a key sends before its first sealed or plain request to a node. No I/O.
//!
//! They keep a key name or value from reaching a node that requires encryption. Invariant: a hello has an ID of its own, so that
//! an open node's answer is never taken for the result of the request.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::{Keys, status_of};
use crate::ids::successor;
use crate::wire::access::{Refusal, RefusalReply};
use crate::wire::{self, Accept, Format, MessageId, Operation, Response, Status};

/// The answers to hellos are awaited for this long after the last one.
const AWAITED_FOR: Duration = Duration::from_secs(10);
/// The most unanswered hellos. A forgotten one costs a retry.
const AWAITED_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct Hellos {
    /// The nodes that have answered a hello without a challenge.
    pub(super) open_nodes: BTreeSet<SocketAddr>,
    /// By the ID of each unanswered hello: its node, and the ID of its request.
    awaited: BTreeMap<[u8; 16], (SocketAddr, MessageId)>,
    sent: u64,
    sent_at: Duration,
}

impl Hellos {
    /// Appends a hello, unless the request names no key. Returns whether it did.
    pub(super) fn replace(
        &mut self,
        now: Duration,
        keys: &Keys,
        server: SocketAddr,
        request: &[u8],
        out: &mut Vec<u8>,
    ) -> bool {
        let Ok(request) = wire::decode_request(request, Accept::Auto) else { return false };
        if request.operation.key().is_none() && !matches!(request.operation, Operation::Unknown(_)) {
            return false;
        }
        if AWAITED_MAX <= self.awaited.len() {
            self.awaited.clear();
        }
        (self.sent, self.sent_at) = (self.sent + 1, now);
        let unique = u128::from_be_bytes(successor(request.id).0) ^ u128::from(self.sent);
        let id = MessageId(unique.to_be_bytes());
        self.awaited.insert(id.0, (server, request.id));
        keys.hello(keys.preferred_kind()).encode_for_sealing(request.format, id, out);
        true
    }

    #[inline]
    pub(super) fn are_awaited(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// If a datagram answers a hello, rewrites it as the answer to the request that the hello replaced. The answer of a
    /// node without access control becomes a challenge without a cookie, so that the request is sent at once.
    pub(super) fn translate<'a>(
        &mut self,
        now: Duration,
        format: Format,
        datagram: &[u8],
        buffer: &'a mut Vec<u8>,
    ) -> Option<&'a [u8]> {
        if self.sent_at + AWAITED_FOR < now {
            self.awaited.clear();
        }
        let (hello, status) = status_of(format, datagram)?;
        let (server, id) = self.awaited.remove(&hello.0)?;
        buffer.clear();
        match RefusalReply::decode(format, datagram) {
            Some(reply) => RefusalReply { id, ..reply }.encode(format, buffer),
            None if status == Status::Overload => {
                wire::encode_response(format, &Response::of_status(id, status), buffer)
            }
            None => {
                self.open_nodes.insert(server);
                RefusalReply { id, refusal: Refusal::SourceUnverified, cookie: None }.encode(format, buffer);
            }
        }
        Some(buffer)
    }
}
