//! The queue of events, ordered by time and then by when they were made.

use super::background::Stream;
use super::bulk::Ask;
use super::cold_reads::Read;
use super::snapshots::Taker;
use crate::world::host::Plane;
use std::net::SocketAddr;
use violet_base::time::Instant;

#[derive(Debug)]
pub(super) enum Event {
    Arrive {
        from: SocketAddr,
        to: SocketAddr,
        bytes: Box<[u8]>,
    },
    Wake {
        node: usize,
        plane: Plane,
    },
    /// A step in the log replay of a machine's process with this number.
    Replay {
        node: usize,
        boot: u32,
    },
    Client {
        client: usize,
    },
    /// A read from a node's disk takes or delivers its bytes.
    ColdRead(Box<Read>),
    /// A bulk request reaches the member that it is for.
    Question {
        ask: Ask,
        request: Vec<u8>,
    },
    /// A bulk response, or `None` for a failure, reaches the requester's machine.
    Received {
        ask: Ask,
        response: Option<Vec<u8>>,
    },
    /// The requester's controller handles a bulk response.
    Answer {
        ask: Ask,
        response: Option<Vec<u8>>,
    },
    /// A TCP connection may put more bytes on its link.
    Burst(super::tcp::Direction),
    /// Something happens to the frame stream with this number.
    Connection(super::streams::Ends, u64, super::streams::Happening),
    /// A memcached connection gets a reply from its node, or has a deadline.
    Session {
        index: usize,
        reply: Option<Box<[u8]>>,
    },
    /// The clients of [`World::items`](super::World::items) make their next step.
    Items,
    /// The clients of [`World::verbs`](super::World::verbs) make their next step.
    Verbs,
    /// The time of a hold on this node is over.
    EndHold(usize),
    /// The next write of a stream.
    Stream(Stream),
    /// A client sends `flush_all`.
    Flush,
    /// The client that takes snapshots makes its next step.
    Snapshot(Box<Taker>),
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) at: Instant,
    pub(super) sequence: u64,
    pub(super) event: Event,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}
