//! The receive queues and the scheduling state of a simulated thread.

use super::{DATAGRAM_OVERHEAD_BYTES, QUEUE_BYTES_MAX};
use std::collections::VecDeque;
use std::net::SocketAddr;
use violet_base::time::Instant;

#[derive(Debug)]
pub(super) struct Queued {
    pub(super) from: SocketAddr,
    pub(super) received_at: Instant,
    pub(super) bytes: Box<[u8]>,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) datagrams: VecDeque<Queued>,
    pub(super) bytes: usize,
}

impl Queue {
    /// `false` when the buffer is full.
    pub(super) fn push(&mut self, datagram: Queued) -> bool {
        let cost = datagram.bytes.len() + DATAGRAM_OVERHEAD_BYTES;
        if QUEUE_BYTES_MAX < self.bytes + cost {
            return false;
        }
        self.bytes += cost;
        self.datagrams.push_back(datagram);
        true
    }

    pub(super) fn pop(&mut self) -> Option<Queued> {
        let datagram = self.datagrams.pop_front()?;
        self.bytes -= datagram.bytes.len() + DATAGRAM_OVERHEAD_BYTES;
        Some(datagram)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.datagrams.is_empty()
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Thread {
    pub(super) busy_until: Instant,
    pub(super) ticked_at: Instant,
    /// The one wake-up that counts; others in the world's queue are stale.
    pub(super) wakes_at: Instant,
    /// After a pause, the thread runs its tick before it reads its queue.
    pub(super) ticks_first: bool,
}

impl Thread {
    pub(super) fn new(now: Instant) -> Self {
        Self { busy_until: now, ticked_at: Instant::ZERO, wakes_at: Instant::FAR, ticks_first: false }
    }
}
