//! The send path for peer frames: piggybacked acknowledgements, fragmentation and authentication.
//!
//! Invariant: every frame, including each fragment, has its own sequence number and MAC, and carries this node's status.

use super::{ClusterView, FrameLane, Member, Peer};
use crate::config::CutFrames;
use crate::ids::{Generation, MemberId};
use crate::metrics::Metric;
use crate::outbox::{Lane, Outbox};
use crate::peer::fragments::{self, FRAGMENT_BYTES_MAX};
use crate::peer::message::answered::push_answered;
use crate::peer::{Envelope, FrameKey, JOINED_BYTES_MAX, MemberStatus, Message};
use crate::time::Instant;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// This process as a sender of peer frames.
#[derive(Clone, Debug)]
pub struct Link {
    me: MemberId,
    generation: Generation,
    key: FrameKey,
    cut_frames: CutFrames,
    /// A packed [`MemberStatus`].
    member_status: Arc<AtomicU64>,
}

impl Link {
    /// The link of one process.
    #[must_use]
    pub fn new(me: MemberId, generation: Generation, key: FrameKey, cut_frames: CutFrames) -> Self {
        Self { me, generation, key, cut_frames, member_status: Arc::default() }
    }

    /// The key that authenticates frames.
    #[must_use]
    pub fn key(&self) -> &FrameKey {
        &self.key
    }

    /// Sets the status that every frame advertises.
    pub fn say(&self, member_status: MemberStatus) {
        self.member_status.store(member_status.pack(), Ordering::Release);
    }

    /// Sets the advertised low-memory flag.
    pub fn advertise_low_memory(&self, short: bool) {
        if self.member_status().short != short {
            self.member_status
                .fetch_xor(MemberStatus { short: true, ..MemberStatus::default() }.pack(), Ordering::AcqRel);
        }
    }

    /// Whether both this node and a member understand frames of this version.
    #[must_use]
    pub fn speaks(&self, peer: &Peer, version: u8) -> bool {
        version <= self.key.newest().min(peer.newest_frames())
    }

    /// The advertised status.
    #[must_use]
    pub fn member_status(&self) -> MemberStatus {
        MemberStatus::unpack(self.member_status.load(Ordering::Acquire))
    }

    /// Sends a message to the member with this index in the view.
    pub fn send(
        &self,
        now: Instant,
        view: &ClusterView,
        to: u16,
        message: &Message<'_>,
        outbox: &mut Outbox,
    ) {
        let member = view.member(to);
        if message.wants_answer() {
            member.peer.note_asked(now);
        }
        let lane = match message {
            Message::Forward { .. } | Message::Reply { .. } => Lane::Forwarding,
            Message::Witness { .. }
            | Message::Witnessed { .. }
            | Message::Write { .. }
            | Message::Chained { .. }
            | Message::Stored { .. }
            | Message::Undo { .. }
            | Message::Undone { .. }
            | Message::Read { .. }
            | Message::ReadHit { .. }
            | Message::ReadMiss { .. }
            | Message::ReadValue { .. }
            | Message::ReadRecord { .. }
            | Message::Hint { .. }
            | Message::HintStored { .. }
            | Message::CatchUp { .. }
            | Message::HintsLeft { .. }
            | Message::AskCompletion { .. }
            | Message::Completion { .. }
            | Message::Finished { .. }
            | Message::Compare { .. }
            | Message::Compared { .. }
            | Message::Covered { .. }
            | Message::ReadRepair { .. }
            | Message::Notice(_)
            | Message::Ping
            | Message::Pong
            | Message::Fragment(_)
            | Message::Probe { .. }
            | Message::Echo { .. } => Lane::Replication,
        };
        let answered = member.peer.take_answered(now);
        let mut more_fragments = Vec::new();
        self.seal(now, member, lane, outbox, |out| {
            let start = out.len();
            push_answered(out, answered.iter().copied());
            message.encode(out);
            if FRAGMENT_BYTES_MAX < out.len() - start && self.cuts(member) {
                more_fragments = fragment_bodies(&member.peer, &out[start..]);
                out.splice(start.., more_fragments.remove(0));
            }
        });
        if !more_fragments.is_empty() {
            self.send_fragments(now, member, lane, outbox, &more_fragments);
        }
    }

    #[inline(never)]
    fn send_fragments(
        &self,
        now: Instant,
        member: &Member,
        lane: Lane,
        outbox: &mut Outbox,
        bodies: &[Vec<u8>],
    ) {
        outbox.count(Metric::FramesCut);
        for body in bodies {
            self.seal(now, member, lane, outbox, |out| out.extend_from_slice(body));
        }
    }

    fn cuts(&self, member: &Member) -> bool {
        match self.cut_frames {
            CutFrames::Auto => member.peer.is_far() || !member.address.ip().is_loopback(),
            CutFrames::Far => member.peer.is_far(),
            CutFrames::Always => true,
            CutFrames::Never => false,
        }
    }

    fn seal(
        &self,
        now: Instant,
        member: &Member,
        lane: Lane,
        outbox: &mut Outbox,
        body: impl FnOnce(&mut Vec<u8>),
    ) {
        let envelope = Envelope {
            sender: self.me,
            generation: self.generation,
            sequence: member.peer.next_sequence(FrameLane::Peer),
            sent_at: now,
            member_status: self.member_status(),
            newest: self.key.newest(),
        };
        let to = (member.id, member.peer.newest_frames());
        outbox.send(lane, member.address, |out| self.key.seal(to, &envelope, out, body));
    }
}

/// Splits the body of a long frame into the bodies of its fragments.
#[inline(never)]
fn fragment_bodies(peer: &Peer, whole: &[u8]) -> Vec<Vec<u8>> {
    let mut bodies = Vec::new();
    fragments::cut(peer.next_sequence(FrameLane::Peer), whole, |fragment| {
        let mut body = Vec::with_capacity(JOINED_BYTES_MAX);
        push_answered(&mut body, [].into_iter());
        Message::Fragment(fragment).encode(&mut body);
        bodies.push(body);
    });
    bodies
}
