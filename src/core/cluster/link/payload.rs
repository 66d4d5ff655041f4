//! Describes a message with a value of more than one packet, which a link may queue for its stream.

use std::hash::{Hash, Hasher};
use violet_base::ids::{MemberId, Token, Version};
use violet_base::metrics::traffic::FrameKind;
use violet_base::peer::Message;
use violet_base::peer::stream::Class;
use violet_base::time::{Duration, Instant};
use violet_wire::Key;
use xxhash_rust::xxh3::Xxh3Default;

/// A value of up to this length fits one packet with its message, and is always sent by UDP.
pub const SMALL_BYTES_MAX: usize = 1_100;
/// The length of a request prefix that contains its ID and key, in either wire format.
const REQUEST_PREFIX_BYTES: usize = 512;
/// The length of a reply prefix that contains only its ID, in either wire format.
pub(super) const REPLY_PREFIX_BYTES: usize = 18;
const HEADER_BYTES: usize = 3 + 3 * 8;

/// Identifies a message across resends, so that a link does not queue it twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PayloadId(u64);

impl PayloadId {
    /// The ID of the message with these fields, the first of which names its kind.
    #[must_use]
    pub fn of(fields: impl Hash) -> Self {
        let mut hasher = Xxh3Default::new();
        fields.hash(&mut hasher);
        Self(hasher.finish().max(1))
    }

    /// The ID of a [`Message::Write`].
    #[must_use]
    pub fn of_write(token: Token, version: Version) -> Self {
        Self::of(("write", token, version.time, version.writer))
    }

    /// The ID on the stream to a relay, which may carry the same message for itself.
    pub(super) fn relayed_to(self, member: MemberId) -> Self {
        Self::of(("relayed", self.0, member.0))
    }

    /// The ID of a [`Message::Hint`].
    #[must_use]
    pub fn of_hint(key: &Key, version: Version) -> Self {
        Self::of(("hint", key.as_bytes(), version.time, version.writer))
    }
}

/// How a link queues and deduplicates a large message.
#[derive(Clone, Copy, Debug)]
pub struct Payload {
    /// The traffic class, which selects the queue.
    pub class: Class,
    /// The ID for deduplication, if the sender may resend the message.
    pub id: Option<PayloadId>,
    /// The further links that the value may cross before its sender gets an answer. It is in flight until then.
    pub onward_hops: u8,
}

impl Payload {
    /// A message whose answer comes from its receiver.
    #[must_use]
    pub fn new(class: Class, id: Option<PayloadId>) -> Self {
        Self { class, id, onward_hops: 0 }
    }

    /// Classifies a message. Returns `None` if it must not wait behind others.
    pub(super) fn of(message: &Message<'_>) -> Option<Self> {
        Some(match *message {
            Message::Forward { client, hops, datagram, .. } => Self {
                class: Class::Write,
                id: Some(PayloadId::of((
                    "forward",
                    client.address,
                    hops,
                    datagram.get(..REQUEST_PREFIX_BYTES),
                    datagram.len(),
                ))),
                onward_hops: 1,
            },
            Message::Write { token, write, .. } => {
                Self::new(Class::Write, Some(PayloadId::of_write(token, write.version)))
            }
            Message::Hint { write } | Message::Repair(write) => {
                Self::new(Class::Repair, Some(PayloadId::of_hint(&write.key, write.version)))
            }
            Message::Reply { client, datagram, .. } => Self::new(
                Class::Reply,
                Some(PayloadId::of(("reply", client, datagram.get(..REPLY_PREFIX_BYTES)))),
            ),
            Message::ReadValue { token, .. }
            | Message::ReadRecord { token, .. }
            | Message::Record { token, .. } => {
                Self::new(Class::Reply, Some(PayloadId::of((std::mem::discriminant(message), token))))
            }
            Message::Replies { .. } | Message::ReadResults { .. } => Self::new(Class::Reply, None),
            _ => return None,
        })
    }
}

/// Precedes a message for a stream in the outbox, where it may wait for an fsync before it is queued.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) payload: Payload,
    pub(super) kind: FrameKind,
    pub(super) sent_at: Instant,
    /// How long after the message's delivery its answer may arrive, excluding onward transfers.
    pub(super) answered_within: Duration,
}

impl Header {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let Payload { class, id, onward_hops } = self.payload;
        out.extend([class as u8, onward_hops, self.kind as u8]);
        for number in
            [id.map_or(0, |id| id.0), self.sent_at.as_nanos(), self.answered_within.as_nanos() as u64]
        {
            out.extend(number.to_le_bytes());
        }
    }

    /// Splits an outbox record into its header and the encoded message.
    pub(super) fn split(record: &[u8]) -> (Self, &[u8]) {
        let (head, message) = record.split_at(HEADER_BYTES);
        let [id, sent_at, within] =
            std::array::from_fn(|index| u64::from_le_bytes(head[3..].as_chunks().0[index]));
        let id = (id != 0).then_some(PayloadId(id));
        let header = Self {
            payload: Payload { class: Class::ALL[usize::from(head[0])], id, onward_hops: head[1] },
            kind: FrameKind::ALL[usize::from(head[2])].0,
            sent_at: Instant::from_nanos(sent_at),
            answered_within: Duration::from_nanos(within),
        };
        (header, message)
    }
}

/// Decodes the message in an outbox record for a stream, for traffic inspection.
#[must_use]
pub fn streamed_message(record: &[u8]) -> Option<Message<'_>> {
    Message::decode(record.get(HEADER_BYTES..)?)
}
