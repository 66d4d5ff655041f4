//! The send path for peer frames: piggybacked acknowledgements, fragmentation and authentication.
//!
//! Invariant: every frame, including each fragment, has its own sequence number and MAC, and carries this node's status.

use super::{ClusterView, Member, Peer, Turn};
use crate::config::CutFrames;
use crate::ids::{Generation, MemberId, Token};
use crate::metrics::Metric;
use crate::outbox::{Lane, Outbox};
use crate::peer::fragments::{self, FRAGMENT_BYTES_MAX};
use crate::peer::message::answered::push_answered;
use crate::peer::{
    DATAGRAM_FRAME_BYTES_MAX, ENVELOPE_BYTES, Envelope, FrameKey, JOINED_BYTES_MAX, LOOPBACK_BYTES_MAX,
    MemberStatus, Message,
};
use crate::time::Instant;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// An empty acknowledgement list, the kind of [`Message::Writes`] and its token.
const WRITES_HEADER_BYTES: usize = 1 + 1 + size_of::<Token>();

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
            | Message::Writes { .. }
            | Message::WritesStored { .. }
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
            | Message::Strict(_)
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
            if out.len() - start <= FRAGMENT_BYTES_MAX {
                return;
            }
            if DATAGRAM_FRAME_BYTES_MAX < ENVELOPE_BYTES + out.len() - start {
                member.peer.has_streamed.store(true, Ordering::Relaxed);
            } else if self.cuts(member) {
                more_fragments = fragment_bodies(&member.peer, &out[start..]);
                out.splice(start.., more_fragments.remove(0));
            }
        });
        if !more_fragments.is_empty() {
            self.send_fragments(now, member, lane, outbox, &more_fragments);
        }
    }

    /// Sends the encoded entries of a write group in as few frames as the path allows. Frames that are nearly full are
    /// padded to one length, so that GSO can send them together.
    pub fn send_writes<'a>(
        &self,
        turn: &mut Turn<'_>,
        to: u16,
        token: Token,
        entries: impl Iterator<Item = &'a [u8]>,
    ) {
        let member = turn.view.member(to);
        let ignores_mtu = member.address.ip().is_loopback() && !self.cuts(member);
        let frame_bytes = if ignores_mtu { LOOPBACK_BYTES_MAX } else { JOINED_BYTES_MAX };
        let room = frame_bytes - ENVELOPE_BYTES - WRITES_HEADER_BYTES;
        member.peer.note_asked(turn.now);
        let mut entries = entries.peekable();
        while let Some(first) = entries.next() {
            let message = Message::Writes { token, entries: first };
            if room < first.len() {
                self.send(turn.now, turn.view, to, &message, turn.outbox);
                continue;
            }
            self.seal(turn.now, member, Lane::Replication, turn.outbox, |out| {
                let end = out.len() + WRITES_HEADER_BYTES + room;
                push_answered(out, [].into_iter());
                message.encode(out);
                while let Some(entry) = entries.next_if(|entry| out.len() + entry.len() <= end) {
                    out.extend_from_slice(entry);
                }
                if !ignores_mtu && end - out.len() <= room / 4 {
                    out.resize(end, 0);
                }
            });
            if ignores_mtu {
                turn.outbox.ignore_mtu();
            }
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
            sequence: member.peer.next_sequence(),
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
    fragments::cut(peer.next_sequence(), whole, |fragment| {
        let mut body = Vec::with_capacity(JOINED_BYTES_MAX);
        push_answered(&mut body, [].into_iter());
        Message::Fragment(fragment).encode(&mut body);
        bodies.push(body);
    });
    bodies
}
