//! The frames and bytes that a node sends to other members, by kind.

use super::{Metrics, Sheet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// What a frame is for. A fragment or part has the kind of its message, and a bundled message counts as a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// A forwarded request.
    Request,
    /// A reply for a client, or the result of a read.
    Reply,
    /// A replicated write.
    Write,
    /// A read from a replica.
    Read,
    /// The acknowledgement of a write.
    Ack,
    /// A query or report that keeps a request from executing twice.
    Completion,
    /// What a bundle adds to its messages, and a list of messages in strict mode.
    Bundle,
    /// Hinted handoff and read repair.
    Hint,
    /// The digests of anti-entropy.
    Compare,
    /// Pings, RTT probes and heartbeats.
    Liveness,
    /// Membership.
    Gossip,
    /// Anything else.
    Control,
}

impl FrameKind {
    /// All kinds in order, with their labels.
    pub const ALL: [(Self, &'static str); 12] = [
        (Self::Request, "request"),
        (Self::Reply, "reply"),
        (Self::Write, "write"),
        (Self::Read, "read"),
        (Self::Ack, "ack"),
        (Self::Completion, "completion"),
        (Self::Bundle, "bundle"),
        (Self::Hint, "hint"),
        (Self::Compare, "compare"),
        (Self::Liveness, "liveness"),
        (Self::Gossip, "gossip"),
        (Self::Control, "control"),
    ];
}

/// What was sent of one kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sent<T = u64> {
    /// The number of frames.
    pub frames: T,
    /// The total length of the frames, without the headers of UDP, TCP and IP.
    pub bytes: T,
}

pub(super) type Traffic = [Sent<AtomicU64>; FrameKind::ALL.len()];

impl Sheet {
    /// Counts a sent frame. As with [`Sheet::add`], only the sheet's own thread may call this.
    #[inline]
    pub fn add_frame(&self, kind: FrameKind, length: usize) {
        let Sent { frames, bytes } = &self.traffic[kind as usize];
        frames.store(frames.load(Relaxed).wrapping_add(1), Relaxed);
        bytes.store(bytes.load(Relaxed).wrapping_add(length as u64), Relaxed);
    }
}

impl Metrics {
    /// What all threads have sent of one kind.
    #[must_use]
    pub fn sent(&self, kind: FrameKind) -> Sent {
        self.0.lock().iter().map(|sheet| &sheet.traffic[kind as usize]).fold(Sent::default(), |sum, one| {
            Sent { frames: sum.frames + one.frames.load(Relaxed), bytes: sum.bytes + one.bytes.load(Relaxed) }
        })
    }
}
