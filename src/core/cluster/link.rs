//! The send path for peer frames: piggybacked acknowledgements, fragmentation, and encryption or authentication.
//!
//! Invariant: every frame, including each fragment, has its own sequence number and tag, and carries this node's status.

use super::{ClusterView, Member, Peer, Turn};
use crate::config::CutFrames;
use crate::ids::{Generation, MemberId};
use crate::metrics::Metric;
use crate::outbox::{Lane, Outbox};
use crate::peer::fragments;
use crate::peer::message::answered::push_answered;
use crate::peer::{
    BATCHES_SINCE, DATAGRAM_FRAME_BYTES_MAX, ENCRYPTION_BYTES, ENVELOPE_BYTES, Envelope, FrameKey,
    JOINED_BYTES_MAX, LOOPBACK_BYTES_MAX, MemberStatus, Message,
};
use crate::time::Instant;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// What precedes the entries in the body of a frame: an empty acknowledgement list, the kind and the other fields.
const LIST_HEADER_BYTES_MAX: usize = 32;

/// How the frames of one message travel. It is chosen once, because the member's version may change meanwhile.
#[derive(Clone, Copy)]
struct Route<'a> {
    member: &'a Member,
    lane: Lane,
    is_encrypted: bool,
}

impl Route<'_> {
    /// What a frame adds to its body.
    #[inline]
    fn overhead_bytes(&self) -> usize {
        ENVELOPE_BYTES + if self.is_encrypted { ENCRYPTION_BYTES } else { 0 }
    }
}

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

    /// The start of this process.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// Whether the traffic to a member is encrypted.
    #[must_use]
    #[inline]
    pub fn encrypts_for(&self, peer: &Peer) -> bool {
        self.key.encrypts_for(peer.newest_frames())
    }

    #[inline]
    fn route<'a>(&self, member: &'a Member, message: &Message<'_>) -> Route<'a> {
        Route { member, lane: lane_of(message), is_encrypted: self.encrypts_for(&member.peer) }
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
        let route = self.route(member, message);
        let answered = member.peer.take_answered(now);
        let mut more_fragments = Vec::new();
        self.seal(now, route, outbox, |out| {
            let start = out.len();
            push_answered(out, answered.iter().copied());
            message.encode(out);
            if out.len() - start <= fragments::bytes_max(route.is_encrypted) {
                return;
            }
            if DATAGRAM_FRAME_BYTES_MAX < route.overhead_bytes() + out.len() - start {
                member.peer.has_streamed.store(true, Ordering::Relaxed);
            } else if self.cuts(member) {
                more_fragments =
                    fragment_bodies(route, self.speaks(&member.peer, BATCHES_SINCE), &out[start..]);
                out.truncate(start);
                out.extend_from_slice(&more_fragments.remove(0));
            }
        });
        if !more_fragments.is_empty() {
            self.send_fragments(now, route, outbox, &more_fragments);
        }
    }

    /// Sends encoded entries in as few frames as the path allows. They must be the last field of the message. Frames that are
    /// nearly full are padded with zeros to one length, so that GSO can send them together.
    pub fn send_list<'a>(
        &self,
        turn: &mut Turn<'_>,
        to: u16,
        message_of: impl Fn(&'a [u8]) -> Message<'a>,
        entries: impl Iterator<Item = &'a [u8]>,
    ) {
        let member = turn.view.member(to);
        let ignores_mtu = member.address.ip().is_loopback() && !self.cuts(member);
        let frame_bytes = if ignores_mtu { LOOPBACK_BYTES_MAX } else { JOINED_BYTES_MAX };
        let route = self.route(member, &message_of(&[]));
        let room = frame_bytes - route.overhead_bytes();
        if message_of(&[]).wants_answer() {
            member.peer.note_asked(turn.now);
        }
        let mut entries = entries.peekable();
        while let Some(first) = entries.next() {
            let message = message_of(first);
            if room < LIST_HEADER_BYTES_MAX + first.len() {
                self.send(turn.now, turn.view, to, &message, turn.outbox);
                continue;
            }
            self.seal(turn.now, route, turn.outbox, |out| {
                let end = out.len() + room;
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
    fn send_fragments(&self, now: Instant, route: Route<'_>, outbox: &mut Outbox, bodies: &[Vec<u8>]) {
        outbox.count(Metric::FramesCut);
        for body in bodies {
            self.seal(now, route, outbox, |out| out.extend_from_slice(body));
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
        Route { member, lane, is_encrypted }: Route<'_>,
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
        let (id, newest) = (member.id, member.peer.newest_frames());
        outbox.send(lane, member.address, |out| {
            if is_encrypted {
                self.key.encrypt((id, newest, member.peer.addressed_generation()), &envelope, out, body);
            } else {
                self.key.seal((id, newest), &envelope, out, body);
            }
        });
    }
}

#[inline]
fn lane_of(message: &Message<'_>) -> Lane {
    match message {
        Message::Forward { .. }
        | Message::Forwards { .. }
        | Message::Reply { .. }
        | Message::Replies { .. } => Lane::Forwarding,
        _ => Lane::Replication,
    }
}

/// Splits the body of a long frame into the bodies of its fragments.
#[inline(never)]
fn fragment_bodies(route: Route<'_>, may_pad: bool, whole: &[u8]) -> Vec<Vec<u8>> {
    let mut bodies = Vec::new();
    fragments::cut(route.member.peer.next_sequence(), whole, route.is_encrypted, |fragment| {
        let mut body = Vec::with_capacity(JOINED_BYTES_MAX);
        push_answered(&mut body, [].into_iter());
        Message::Fragment(fragment).encode(&mut body);
        if may_pad {
            body.resize(body.len() + fragment.padding_bytes(route.is_encrypted), 0);
        }
        bodies.push(body);
    });
    bodies
}
