//! The wire format of the TCP stream from one member to another.
//!
//! A stream is a [bulk conversation](super::bulk) whose requests are frames. The sender does not wait for responses. They are
//! empty, and each acknowledges one frame.
//!
//! The connection begins with [`STREAM_MAGIC`] and has no TLS, because its frames are encrypted already.
//! Each of them carries a [`Part`].

use super::fields::Reader;

/// Precedes the hello of a connection that carries only frames.
pub const STREAM_MAGIC: [u8; 4] = *b"VltF";
/// Set in the sequence number of a frame with a [`Part`]. Datagrams overtake such frames, so they are numbered separately.
pub const STREAM_SEQUENCE_BIT: u64 = 1 << 63;

/// The queue in which a message waits. Parts of different classes are interleaved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Forwarded and replicated writes.
    Write,
    /// The values that reads return.
    Reply,
    /// Hints and read repair.
    Repair,
}

impl Class {
    /// All classes, by their number on the wire.
    pub const ALL: [Self; 3] = [Self::Write, Self::Reply, Self::Repair];
}

/// A slice of an encoded message, or all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part<'a> {
    /// The message's queue. Each class has at most one incomplete message.
    pub class: Class,
    /// The message's sequence number within the stream.
    pub message: u32,
    /// The length of the message.
    pub total_bytes: u32,
    /// The offset of this part in the message.
    pub offset: u32,
    /// The time since the sender queued the message.
    pub queued_ms: u32,
    /// The time since the sender queued it or would last have resent it. It counts toward `stale-after-ms`.
    pub age_ms: u32,
    /// The slice.
    pub bytes: &'a [u8],
}

impl<'a> Part<'a> {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.class as u8);
        for number in [self.message, self.total_bytes, self.offset, self.queued_ms, self.age_ms] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(self.bytes);
    }

    pub(super) fn decode(reader: &mut Reader<'a>) -> Option<Self> {
        Some(Self {
            class: *Class::ALL.get(usize::from(reader.u8()?))?,
            message: reader.u32()?,
            total_bytes: reader.u32()?,
            offset: reader.u32()?,
            queued_ms: reader.u32()?,
            age_ms: reader.u32()?,
            bytes: std::mem::take(&mut reader.0),
        })
    }
}
