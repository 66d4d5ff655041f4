//! Decides which requests go in [pieces](request_pieces), and falls back for nodes and paths that cannot take them.
//!
//! Invariant: a write that may have executed keeps its bytes, by which nodes recognize it. So it never moves to a stream.

use std::time::Duration;

use super::{Batching, Engine, Kind, Transport};
use crate::pipeline::Datagrams;
use crate::wire::MessageId;
use crate::wire::batch::{LENGTH_BYTES, OVERHEAD_BYTES_MAX, request_pieces};

/// How long to avoid pieces after a node has refused them. It may be upgraded.
const UNCUT_FOR: Duration = Duration::from_secs(30);
/// How long batches stay within one datagram after a longer one was lost.
pub(super) const LOSSY_FOR: Duration = Duration::from_secs(10);

impl Engine {
    fn may_cut(&self, now: Duration) -> bool {
        self.uncut_until.max(self.items_alone_until) <= now && self.batching != Batching::Unsupported
    }

    /// The limit on the requests of a batch for a server that takes datagrams of this size.
    pub(super) fn batch_bytes_max(&self, now: Duration, server: usize, datagram_bytes: usize) -> usize {
        let is_cut = self.may_cut(now) && self.links[server].lossy_until <= now;
        (datagram_bytes - OVERHEAD_BYTES_MAX).max(if is_cut {
            request_pieces::batch_bytes_max(datagram_bytes)
        } else {
            0
        })
    }

    /// Whether a request that travels alone goes in pieces. Other servers than Violet must get a plain PUT.
    pub(super) fn is_cut_alone(&self, now: Duration, index: usize, datagram_bytes: usize) -> bool {
        let slot = &self.slots[index];
        (datagram_bytes + 1..=request_pieces::batch_bytes_max(datagram_bytes) - LENGTH_BYTES)
            .contains(&slot.datagram.len())
            && self.may_cut(now)
            && slot.transport == Transport::Datagram
            && (slot.kind.is_item() || (slot.kind == Kind::Put && self.batching == Batching::Supported))
    }

    /// Whether an item that was queued for pieces must take a stream instead.
    pub(super) fn needs_stream_instead(&self, now: Duration, index: usize) -> bool {
        let slot = &self.slots[index];
        !self.may_cut(now)
            && self.has_streams
            && slot.kind.is_item()
            && slot.transport == Transport::Datagram
            && !slot.attempts.may_have_executed
            && self.single_bytes_max.is_some()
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
        self.long_batch
            .cut(datagram_bytes)
            .for_each(|piece| out.push(|out| piece.encode(self.options.format, id, out)));
    }

    /// Sends the requests of a flight again without pieces.
    #[cold]
    pub(super) fn on_pieces_refused(&mut self, now: Duration, number: usize) {
        self.uncut_until = now + UNCUT_FOR;
        self.slots_in(number, u64::MAX).into_iter().for_each(|index| self.requeue(index));
    }
}
