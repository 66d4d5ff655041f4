//! Sends the reads of a multi-key call or a pipeline to few replicas, so that they share few batches.
//!
//! New reads wait here without a server until a batch is full or the engine transmits. The engine then repeatedly takes
//! the replica that has most of the remaining keys. Each client breaks ties in its own random order, so all replicas serve.

use std::mem::take;

use super::{Engine, Lane};
use crate::ids::scramble;
use crate::wire::batch::REQUESTS_MAX;

#[derive(Debug, Default)]
pub(super) struct Cover {
    /// The sequence numbers of the reads without a server.
    reads: Vec<u32>,
    /// By server, a bit for each of those reads that it can answer.
    masks: Vec<u64>,
    /// The servers with a mask, in this client's order.
    candidates: Vec<usize>,
}

const _: () = assert!(REQUESTS_MAX <= u64::BITS as usize);

impl Engine {
    /// Whether the server of a new operation is chosen together with those of other reads.
    #[inline]
    pub(super) fn is_read_in_group(&self, index: usize) -> bool {
        let kind = self.slots[index].kind;
        kind.is_read() && kind.is_item() && self.single_call.is_none() && self.router.is_routing()
    }

    /// Adds a read, which has only its key so far.
    #[inline]
    pub(super) fn join_group(&mut self, index: usize, key: &[u8]) {
        self.slots[index].datagram.extend_from_slice(key);
        self.cover.reads.push(self.slots[index].sequence);
        if self.cover.reads.len() == REQUESTS_MAX {
            self.route_group();
        }
    }

    /// Gives each waiting read its server, and queues it.
    pub(in crate::pipeline) fn route_group(&mut self) {
        if self.cover.reads.is_empty() {
            return;
        }
        let mut cover = take(&mut self.cover);
        let mut open = self.find_candidates(&mut cover);
        while open != 0 {
            let gain = |&server: &usize| {
                let keys = (cover.masks[server] & open).count_ones();
                (0 < keys && self.has_partial_batch(server), keys)
            };
            let server =
                cover.candidates.iter().copied().max_by_key(gain).expect("an open read has a replica");
            let mut taken = cover.masks[server] & open;
            open &= !taken;
            let is_streamed = self.streams_reads(server, taken.count_ones() as usize);
            self.has_burst |= is_streamed;
            while taken != 0 {
                let sequence = cover.reads[taken.trailing_zeros() as usize];
                let index = self.window.slot(sequence).expect("only pending reads are open");
                self.slots[index].server = server;
                if is_streamed && !self.tcp_attempts.is_long(self.slots[index].hash) {
                    self.streamed_reads.queue.push(sequence);
                } else {
                    self.encode_read(index);
                    if !self.starts_on_stream(index) {
                        self.push_to_queue(index);
                    }
                }
                taken &= taken - 1;
            }
        }
        cover.reads.clear();
        cover.candidates.drain(..).for_each(|server| cover.masks[server] = 0);
        self.cover = cover;
    }

    /// Fills the masks, and returns the reads that are in one. A read without a healthy replica is routed alone.
    fn find_candidates(&mut self, cover: &mut Cover) -> u64 {
        let mut open = 0;
        cover.masks.resize(self.router.server_count(), 0);
        for (position, &sequence) in cover.reads.iter().enumerate() {
            let Some(index) = self.window.slot(sequence) else { continue };
            for server in self.router.nearest_replicas(self.slots[index].hash) {
                if cover.masks[server] == 0 {
                    cover.candidates.push(server);
                }
                cover.masks[server] |= 1 << position;
                open |= 1 << position;
            }
            if open >> position == 0 {
                self.encode_read(index);
                self.enqueue(index);
            }
        }
        cover.candidates.sort_unstable_by_key(|&server| scramble(self.read_salt ^ server as u64));
        open
    }

    /// Whether further reads for this server can share a datagram with some that are queued.
    fn has_partial_batch(&self, server: usize) -> bool {
        let queued =
            self.links.get(server).map_or(0, |link| link.queues[Lane::Reads as usize].sequences.len());
        (1..REQUESTS_MAX).contains(&queued)
    }
}
