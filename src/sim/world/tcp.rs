//! The bandwidth that TCP connections take from their links.
//!
//! Congestion control is ideal: a connection keeps one burst in the queue of its link, where it competes with datagrams and
//! other connections. Everything else waits at the sender, in order.

use super::{Event, World};
use crate::world::network::Place;
use std::collections::{BTreeMap, VecDeque};
use violet_base::time::{Duration, Instant};

/// What a connection puts in the queue of its link at once.
const BURST_BYTES: usize = 16 << 10;

/// One direction of a connection between two machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Direction {
    pub(super) from: usize,
    pub(super) to: usize,
    /// The number of a frame stream, or 0 for the bulk transport.
    pub(super) connection: u64,
}

/// Bytes to transmit, and what happens some time after the last has left.
#[derive(Debug)]
pub(super) struct Transmission {
    pub(super) bytes: usize,
    pub(super) then: Vec<(Duration, Event)>,
}

/// The directions that are transmitting.
pub(super) type SendBuffers = BTreeMap<Direction, VecDeque<Transmission>>;

impl World {
    pub(super) fn transmit(&mut self, direction: Direction, transmission: Transmission) {
        let buffer = self.send_buffers.entry(direction).or_default();
        buffer.push_back(transmission);
        if buffer.len() == 1 {
            self.send_burst(direction);
        }
    }

    /// Transmits a request or response of the bulk transport, which arrives `at` that time if its link has no limit.
    pub(super) fn transmit_bulk(
        &mut self,
        (from, to): (usize, usize),
        bytes: usize,
        at: Instant,
        arrival: Event,
    ) {
        self.bulk_bytes += bytes as u64;
        self.transmit(
            Direction { from, to, connection: 0 },
            Transmission { bytes, then: vec![(at.since(self.now), arrival)] },
        );
    }

    /// Goes on when the last burst has left.
    pub(super) fn send_burst(&mut self, direction: Direction) {
        while let Some(buffer) = self.send_buffers.get_mut(&direction) {
            if let Some(sent) = buffer.pop_front_if(|first| first.bytes == 0) {
                sent.then.into_iter().for_each(|(after, event)| self.push(self.now + after, event));
                continue;
            }
            let Some(first) = buffer.front_mut() else { break };
            let bytes = first.bytes.min(BURST_BYTES);
            first.bytes -= bytes;
            let left_at =
                self.network.occupy(self.now, Place::Node(direction.from), Place::Node(direction.to), bytes);
            if self.now < left_at {
                return self.push(left_at, Event::Burst(direction));
            }
        }
        self.send_buffers.remove(&direction);
    }
}
