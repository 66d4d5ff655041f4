//! The send path for messages: the choice of transport, piggybacked acknowledgements, and lists.

use super::relay::Path;
use super::sealing::{Route, count_frames};
use super::{Link, Payload, SMALL_BYTES_MAX};
use crate::cluster::{ClusterView, Member, Turn};
use crate::outbox::{Bundling, Lane, Outbox};
use violet_base::metrics::traffic::FrameKind;
use violet_base::peer::Message;
use violet_base::peer::message::answered::push_answered;
use violet_base::peer::notice::Notice;
use violet_base::time::Instant;

/// The most bytes before the list entries in a frame body: an empty acknowledgement list, the kind and the other fields.
const LIST_HEADER_BYTES_MAX: usize = 32;

impl Link {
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

    /// Like [`Self::send`], but `contents` may supply the frame kind and payload description, where only the caller
    /// knows them.
    #[inline(always)]
    pub fn send_as(
        &self,
        now: Instant,
        (view, to): (&ClusterView, u16),
        message: &Message<'_>,
        contents: Option<&(FrameKind, Option<Payload>)>,
        outbox: &mut Outbox,
    ) {
        if matches!(message, Message::Ping | Message::Probe { .. } | Message::Compare { .. }) {
            view.member(to).peer.note_checked(now);
        } else if message.wants_answer() {
            view.member(to).peer.note_asked(now);
        }
        self.send_unwatched(now, (view, to), message, contents, outbox);
    }

    /// Like [`Self::send_as`], but does not start the member's failure detector.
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
        let answered = member.peer.take_answered(now);
        self.send_body(now, member, (message, kind), outbox, |out| {
            push_answered(out, answered.iter().copied());
            message.encode(out);
        });
    }

    /// Sends encoded entries in as few messages as the path allows. They must be the last field of the message.
    pub fn send_list<'a>(
        &self,
        turn: &mut Turn<'_>,
        to: u16,
        message_of: impl Fn(&'a [u8]) -> Message<'a>,
        entries: impl Iterator<Item = &'a [u8]>,
    ) {
        let (member, kind) = (turn.view.member(to), message_of(&[]).kind_and_bytes().0);
        let room = self.bundle_bytes_max(member, turn.outbox.bundling());
        // A longer entry may need the stream.
        let entry_bytes_max =
            if member.peer.flow.is_constrained() { SMALL_BYTES_MAX } else { room - LIST_HEADER_BYTES_MAX };
        if message_of(&[]).wants_answer() {
            member.peer.note_asked(turn.now);
        }
        let mut entries = entries.peekable();
        while let Some(first) = entries.next() {
            let message = message_of(first);
            if entry_bytes_max < first.len() {
                self.send(turn.now, turn.view, to, &message, turn.outbox);
                continue;
            }
            self.send_body(turn.now, member, (&message, kind), turn.outbox, |out| {
                let end = out.len() + room;
                push_answered(out, [].into_iter());
                message.encode(out);
                while let Some(entry) =
                    entries.next_if(|entry| entry.len() <= entry_bytes_max && out.len() + entry.len() <= end)
                {
                    out.extend_from_slice(entry);
                }
            });
        }
    }

    #[inline(always)]
    fn send_body(
        &self,
        now: Instant,
        member: &Member,
        (message, kind): (&Message<'_>, FrameKind),
        outbox: &mut Outbox,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let (is_lossy, is_relayed) = (member.peer.flow.loss.is_recent(), member.peer.relay.is_on());
        if is_lossy {
            self.report_heavy_loss(now, member, message, outbox);
        }
        let is_tracked = is_lossy && self.may_track(member, message, kind);
        if is_tracked || is_relayed {
            let mut body = Vec::new();
            write(&mut body);
            return match is_tracked {
                true => self.send_tracked(now, member, kind, body, outbox),
                false => self.send_encoded(now, member, (message, kind), &body, outbox),
            };
        }
        self.send_directly(now, member, (message, kind), outbox, write);
    }

    /// Sends a message without acknowledgements or tracking.
    pub(super) fn send_once(
        &self,
        now: Instant,
        member: &Member,
        (message, kind): (&Message<'_>, FrameKind),
        outbox: &mut Outbox,
    ) {
        let mut body = outbox.lend();
        push_answered(&mut body, [].into_iter());
        message.encode(&mut body);
        self.send_encoded(now, member, (message, kind), &body, outbox);
        outbox.give_back(body);
    }

    /// Sends the encoded body of a message, through the member's relay if it has one.
    #[inline(never)]
    fn send_encoded(
        &self,
        now: Instant,
        member: &Member,
        (message, kind): (&Message<'_>, FrameKind),
        body: &[u8],
        outbox: &mut Outbox,
    ) {
        let (lane, stamp) = (lane_of(message), self.stamp(now));
        if is_bundled(message, outbox) {
            return self.stage(stamp, (member, lane), kind, outbox, |out| out.extend_from_slice(body));
        }
        let sent = self.seal_body(&self.route(member, lane, stamp), outbox, body);
        count_frames(outbox, kind, sent);
        member.peer.flow.window.on_sent(sent.bytes);
    }

    #[inline(always)]
    fn send_directly(
        &self,
        now: Instant,
        member: &Member,
        (message, kind): (&Message<'_>, FrameKind),
        outbox: &mut Outbox,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let (lane, stamp) = (lane_of(message), self.stamp(now));
        if is_bundled(message, outbox) {
            return self.stage(stamp, (member, lane), kind, outbox, write);
        }
        let sent = self.seal_in_place(&Route { member, lane, stamp, path: Path::Direct }, outbox, write);
        count_frames(outbox, kind, sent);
        member.peer.flow.window.on_sent(sent.bytes);
    }

    /// [`Self::send`] with the time, view and outbox of a turn.
    pub(crate) fn send_message(&self, turn: &mut Turn<'_>, to: u16, message: &Message<'_>) {
        self.send(turn.now, turn.view, to, message, turn.outbox);
    }

    pub(crate) fn send_notice(&self, turn: &mut Turn<'_>, to: u16, notice: &Notice) {
        self.send_message(turn, to, &Message::Notice(&notice.encode()));
    }
}

/// Probes and echoes are never bundled: a probe counts the frames before it, and measures the RTT of one packet.
#[inline(always)]
fn is_bundled(message: &Message<'_>, outbox: &Outbox) -> bool {
    outbox.bundling() != Bundling::Off && !matches!(message, Message::Probe { .. } | Message::Echo { .. })
}

#[inline]
fn lane_of(message: &Message<'_>) -> Lane {
    match message {
        Message::Forward { .. }
        | Message::Forwards { .. }
        | Message::Tracked { .. }
        | Message::Reply { .. }
        | Message::Replies { .. } => Lane::Forwarding,
        _ => Lane::Replication,
    }
}
