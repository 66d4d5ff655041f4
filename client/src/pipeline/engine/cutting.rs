//! Decides which requests go in [pieces](request_pieces), and falls back for nodes and paths that cannot take them.
//!
//! Invariant: a write that may have executed keeps its bytes, by which nodes recognize it. So it never moves to a stream.

use std::time::Duration;

use super::path::WIDE_ATTEMPTS;
use super::{Batching, Engine, Kind, Transport};
use crate::pipeline::Datagrams;
use crate::wire::MessageId;
use crate::wire::batch::{BYTES_MAX, LENGTH_BYTES, OVERHEAD_BYTES_MAX, request_pieces};

/// How long to avoid pieces after a node has refused them. It may be upgraded.
const UNCUT_FOR: Duration = Duration::from_secs(30);

impl Engine {
    fn may_cut(&self, now: Duration) -> bool {
        self.uncut_until.max(self.items_alone_until) <= now && self.batching != Batching::Unsupported
    }

    /// The limit on the requests of a batch for a server that takes datagrams of this size.
    pub(super) fn batch_bytes_max(&self, now: Duration, datagram_bytes: usize) -> usize {
        let is_cut = self.may_cut(now) && !self.router.is_narrow;
        (datagram_bytes - OVERHEAD_BYTES_MAX).max(if is_cut {
            request_pieces::batch_bytes_max(datagram_bytes)
        } else {
            0
        })
    }

    /// Whether a request that travels alone goes in pieces. Other servers than Violet must get a plain PUT, so until a
    /// batch is answered, only one of its retries does.
    pub(super) fn is_cut_alone(&self, now: Duration, index: usize, datagram_bytes: usize) -> bool {
        let slot = &self.slots[index];
        let bytes_max = match slot.transport {
            _ if self.router.is_narrow => BYTES_MAX,
            Transport::Datagram => request_pieces::batch_bytes_max(datagram_bytes),
            Transport::Stream { .. } | Transport::Fragments => return false,
        };
        let may_cut_put =
            self.batching == Batching::Supported || slot.attempts.single_timeouts == WIDE_ATTEMPTS;
        (datagram_bytes + 1..=bytes_max - LENGTH_BYTES).contains(&slot.datagram.len())
            && self.may_cut(now)
            && (slot.kind.is_item() || (slot.kind == Kind::Put && may_cut_put))
    }

    /// Whether an item that was queued for pieces must take a stream instead.
    pub(super) fn needs_stream_instead(&self, now: Duration, index: usize) -> bool {
        let slot = &self.slots[index];
        !self.may_cut(now)
            && self.has_streams
            && slot.kind.is_item()
            && !slot.kind.is_read()
            && slot.transport == Transport::Datagram
            && !slot.attempts.may_have_executed
            && self.single_limit().is_some()
            && self.request_bytes_max(now, slot.server) < slot.datagram.len()
    }

    pub(super) fn encode_pieces(
        &mut self,
        datagram_bytes: usize,
        id: MessageId,
        slots: &[usize],
        out: &mut Datagrams,
    ) {
        self.long_batch.clear();
        for &index in slots {
            assert!(self.long_batch.push(&self.slots[index].datagram), "the selection fits a batch");
        }
        let mut pieces = Vec::from_iter(self.long_batch.cut(datagram_bytes));
        // A full queue drops the end of a burst, and the node keeps the pieces that it has.
        if self.slots[slots[0]].attempts.retries % 2 == 1 {
            pieces.reverse();
        }
        pieces.iter().for_each(|piece| out.push(|out| piece.encode(self.options.format, id, out)));
    }

    /// Sends the requests of a flight again without pieces.
    #[cold]
    pub(super) fn on_pieces_refused(&mut self, now: Duration, number: usize) {
        self.uncut_until = now + UNCUT_FOR;
        self.slots_in(number, u64::MAX).into_iter().for_each(|index| self.requeue(index));
    }
}
