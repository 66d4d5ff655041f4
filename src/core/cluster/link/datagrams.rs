//! The send path for peer frames: piggybacked acknowledgements, fragmentation, and encryption or authentication.
//!
//! Invariant: every frame, including each fragment, has its own sequence number and tag, and carries this node's status.

use super::{Link, Payload, SMALL_BYTES_MAX};
use crate::cluster::{ClusterView, Member, Turn};
use crate::config::CutFrames;
use crate::metrics::Metric;
use crate::metrics::traffic::FrameKind;
use crate::outbox::{Lane, Outbox};
use crate::peer::fragments;
use crate::peer::message::answered::push_answered;
use crate::peer::{
    BATCHES_SINCE, ENCRYPTION_BYTES, ENVELOPE_BYTES, Envelope, JOINED_BYTES_MAX, LOOPBACK_BYTES_MAX, Message,
};
use crate::time::Instant;

/// What precedes the entries in the body of a frame: an empty acknowledgement list, the kind and the other fields.
const LIST_HEADER_BYTES_MAX: usize = 32;

/// How the frames of one message travel. It is chosen once, because the member's version may change meanwhile.
#[derive(Clone, Copy)]
struct Route<'a> {
    member: &'a Member,
    kind: FrameKind,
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

impl Link {
    #[inline]
    fn route<'a>(&self, member: &'a Member, kind: FrameKind, message: &Message<'_>) -> Route<'a> {
        Route { member, kind, lane: lane_of(message), is_encrypted: self.encrypts_for(&member.peer) }
    }

    /// Sends a message to the member with this index in the view.
    #[inline]
    pub fn send(
        &self,
        now: Instant,
        view: &ClusterView,
        to: u16,
        message: &Message<'_>,
        outbox: &mut Outbox,
    ) {
        self.send_as(now, (view, to), message, None, outbox);
    }

    /// The same for a message whose contents only the caller knows.
    #[inline(always)]
    pub fn send_as(
        &self,
        now: Instant,
        (view, to): (&ClusterView, u16),
        message: &Message<'_>,
        contents: Option<&(FrameKind, Option<Payload>)>,
        outbox: &mut Outbox,
    ) {
        if message.wants_answer() {
            view.member(to).peer.note_asked(now);
        }
        self.send_unwatched(now, (view, to), message, contents, outbox);
    }

    /// The same without starting the member's failure detector.
    pub fn send_unwatched(
        &self,
        now: Instant,
        (view, to): (&ClusterView, u16),
        message: &Message<'_>,
        contents: Option<&(FrameKind, Option<Payload>)>,
        outbox: &mut Outbox,
    ) {
        let (member, (kind, bytes)) = (view.member(to), message.kind_and_bytes());
        let kind = contents.map_or(kind, |(kind, _)| *kind);
        if SMALL_BYTES_MAX < bytes
            && self.take_large(
                now,
                (view, member),
                (message, kind, contents.and_then(|(_, payload)| *payload)),
                outbox,
            )
        {
            return;
        }
        let route = self.route(member, kind, message);
        let answered = member.peer.take_answered(now);
        let mut more_fragments = Vec::new();
        self.seal(now, route, outbox, |out| {
            let start = out.len();
            push_answered(out, answered.iter().copied());
            message.encode(out);
            if fragments::bytes_max(route.is_encrypted) < out.len() - start && self.cuts(member) {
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
        let route = self.route(member, message_of(&[]).kind_and_bytes().0, &message_of(&[]));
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

    fn seal(&self, now: Instant, route: Route<'_>, outbox: &mut Outbox, body: impl FnOnce(&mut Vec<u8>)) {
        let (Route { member, kind, lane, is_encrypted }, mut bytes) = (route, 0);
        outbox.send(lane, member.address, |out| {
            let start = out.len();
            self.seal_into(member, is_encrypted, (member.peer.next_sequence(), now), out, body);
            bytes = out.len() - start;
        });
        outbox.count_frame(kind, bytes);
        member.peer.flow.window.on_sent(bytes);
    }

    /// Appends a frame with this sequence number and time.
    #[inline]
    pub(super) fn seal_into(
        &self,
        member: &Member,
        is_encrypted: bool,
        (sequence, sent_at): (u64, Instant),
        out: &mut Vec<u8>,
        body: impl FnOnce(&mut Vec<u8>),
    ) {
        let envelope = Envelope {
            sender: self.me,
            generation: self.generation,
            sequence,
            sent_at,
            member_status: self.member_status(),
            newest: self.key.newest(),
        };
        let (id, newest) = (member.id, member.peer.newest_frames());
        if is_encrypted {
            self.key.encrypt((id, newest, member.peer.addressed_generation()), &envelope, out, body);
        } else {
            self.key.seal((id, newest), &envelope, out, body);
        }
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
    fragments::cut(route.member.peer.next_fragmented(), whole, route.is_encrypted, |fragment| {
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
