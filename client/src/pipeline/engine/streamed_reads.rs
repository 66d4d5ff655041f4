//! Sends the short reads of a busy pipeline on open streams, which cost less per read than batches of datagrams.
//!
//! Such a read has one attempt on its stream, and is no [`Job`](crate::pipeline::streams::Job). After any trouble it goes
//! in datagrams, which have the retries and the failover.
//!
//! Invariant: until a read of a [group](super::cover) goes in datagrams, its slot holds its key in place of a datagram.

use std::net::SocketAddr;
use std::time::Duration;

use super::tcp_attempts::{DISTANT_RTT, OPEN_INTERVAL, PIECES_BYTES_MAX};
use super::{Engine, Lane, Slot};
use crate::pipeline::Output;
use crate::pipeline::streams::ShortRead;
use crate::prepared::{Prepared, command_for};
use crate::wire::item::Verb;

/// Fewer reads for one server are cheaper in a datagram.
const PART_READS_MIN: usize = 16;
/// A node admits few streams, so a client takes one only after so many reads within [`OPEN_INTERVAL`].
const BUSY_READS: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct StreamedReads {
    /// The sequence numbers of the reads that the streams have yet to take.
    pub(super) queue: Vec<u32>,
    /// The reads that could have used a stream since `counted_from`.
    recent: usize,
    counted_from: Duration,
    paused_until: Duration,
    /// Scratch space for a slot's key while its datagram is encoded.
    key: Vec<u8>,
}

impl Engine {
    /// Whether so many reads for a server go on its stream. It asks for a stream if the client is busy enough.
    pub(super) fn streams_reads(&mut self, server: usize, reads: usize) -> bool {
        let now = self.tcp_attempts.now;
        if reads < PART_READS_MIN
            || !self.has_streams
            || self.is_on_hold()
            || now < self.streamed_reads.paused_until
            || PIECES_BYTES_MAX < self.mean_reply_bytes
            || self.tcp_attempts.is_lossy()
            || self.has_bulk(Lane::Reads)
            || Some(DISTANT_RTT) <= self.link(server).distance
        {
            return false;
        }
        if self.has_stream(Lane::Reads, server) {
            return true;
        }
        let state = &mut self.streamed_reads;
        if state.counted_from + OPEN_INTERVAL <= now {
            (state.counted_from, state.recent) = (now, 0);
        }
        state.recent += reads;
        if BUSY_READS <= state.recent {
            self.ask_for_stream(Lane::Reads, server);
        }
        false
    }

    /// Passes the queued reads to `send`, which returns whether a stream has taken one.
    pub(in crate::pipeline) fn feed_short_reads(
        &mut self,
        mut send: impl FnMut(SocketAddr, ShortRead<'_>) -> bool,
    ) {
        let mut queue = std::mem::take(&mut self.streamed_reads.queue);
        for sequence in queue.drain(..) {
            let Some(index) = self.window.slot(sequence) else { continue };
            let Slot { ticket, id, kind, server, datagram: ref key, .. } = self.slots[index];
            let command = Prepared { kind, arguments: command_for(Verb::Get, key) };
            let read = ShortRead { ticket, sequence, id, command, reply_bytes: self.mean_reply_bytes };
            if !send(self.router.address(server), read) {
                self.encode_read(index);
                self.push_to_queue(index);
            }
        }
        self.streamed_reads.queue = queue;
    }

    /// Completes a read, or sends it in datagrams if its stream has no result for it.
    #[inline]
    pub(in crate::pipeline) fn on_short_read(&mut self, sequence: u32, output: Option<Output>) {
        if output.is_none() {
            self.streamed_reads.paused_until = self.tcp_attempts.now + OPEN_INTERVAL;
        }
        let Some(index) = self.window.slot(sequence) else { return };
        let Some(output) = output else {
            self.encode_read(index);
            return self.enqueue(index);
        };
        self.note_read_size(self.slots[index].hash, super::large::value_bytes(&output));
        (self.answered, self.consecutive_failures) = (self.answered + 1, 0);
        self.complete(index, Ok(output));
    }

    /// Replaces the key in a read's slot by its datagram.
    #[inline]
    pub(super) fn encode_read(&mut self, index: usize) {
        let (slot, key) = (&mut self.slots[index], &mut self.streamed_reads.key);
        key.clear();
        key.append(&mut slot.datagram);
        let command = Prepared { kind: slot.kind, arguments: command_for(Verb::Get, key) };
        command.encode_item(self.options.format, slot.id, &mut slot.datagram);
    }
}
