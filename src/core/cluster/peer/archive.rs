//! What a node keeps of a removed member's [`Peer`].
//!
//! Invariant: sequence numbers continue in both directions. A forgotten member may only have been paused, and return as the same process.

use super::{Peer, Traffic};
use crate::cluster::inbound::{Inbound, Watermarks};
use std::sync::atomic::Ordering::Relaxed;
use violet_base::time::Instant;

/// The sequence numbers of a [`Peer`], and how its absence began.
#[derive(Clone, Copy, Debug)]
pub struct ArchivedPeer {
    inbound: Watermarks,
    sequence: u64,
    stream_sequence: u64,
    test_sequence: u64,
    fragmented: u64,
    heard_at: u64,
    lost: bool,
}

impl ArchivedPeer {
    /// Archives a peer that no view refers to.
    #[must_use]
    pub fn of(peer: &Peer) -> Self {
        Self {
            inbound: peer.inbound.lock().watermarks(),
            sequence: peer.traffic.sequence.load(Relaxed),
            stream_sequence: peer.stream_sequence.load(Relaxed),
            test_sequence: peer.test_sequence.load(Relaxed),
            fragmented: peer.traffic.fragmented.load(Relaxed),
            heard_at: peer.traffic.heard_at.load(Relaxed),
            lost: peer.lost.load(Relaxed),
        }
    }

    /// The state of that member, which was unreachable until now.
    #[must_use]
    pub fn restore(self, now: Instant) -> Peer {
        let inbound = Inbound::from(self.inbound);
        let traffic = Traffic {
            sequence: self.sequence.into(),
            fragmented: self.fragmented.into(),
            heard_at: self.heard_at.into(),
            ..Traffic::default()
        };
        let peer = Peer {
            traffic: traffic.into(),
            stream_sequence: self.stream_sequence.into(),
            test_sequence: self.test_sequence.into(),
            generation: inbound.generation.into(),
            lost: self.lost.into(),
            ..Peer::default()
        };
        *peer.inbound.lock() = inbound;
        peer.note_unreachable(now);
        peer
    }
}
