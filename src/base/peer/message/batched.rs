//! The entries of the messages that carry several requests, replies, reads or outcomes.
//!
//! ```text
//! SlotEntry      tag(1) length(2) datagram
//! ReadEntry      tag(1) wants value(1) key
//! ReadResult     tag(1) kind(1) [version [token(8) expiry(8)] value]
//! OutcomeEntry   status(1) has session(1) [session(13)] request(16)
//! ```
//!
//! A tag is the entry's place plus one. Invariant: no entry starts with zero, so zeros may pad a frame.

use super::super::fields::{
    ReadWrite, Reader, push_key, push_request, push_session, push_u64, push_value, push_version,
};
use crate::ids::{RequestKey, Version};
use violet_wire::batch::REQUESTS_MAX;
use violet_wire::item::CONFLICT;
use violet_wire::session::SessionId;
use violet_wire::{Key, Status, Value};

/// A longer request or value travels in a frame of its own, where the cost per frame no longer matters.
pub const ENTRY_BYTES_MAX: usize = 16 * 1024;

/// A client's request or the reply to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotEntry<'a> {
    /// Its index in the client's batch; 0 for a memcached connection.
    pub place: u8,
    /// The request or reply.
    pub datagram: &'a [u8],
}

/// One key of a read group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadEntry {
    /// Its index in the group.
    pub place: u8,
    /// Whether the replica should return the value. If not, it only confirms a miss.
    pub wants_value: bool,
    /// Whether it is known to be no item command. That needs frame version 13.
    pub is_plain: bool,
    /// The key.
    pub key: Key,
}

/// A replica's response to a [`ReadEntry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadResult<'a> {
    /// Its index in the group.
    pub place: u8,
    /// What the replica has.
    pub finding: Finding<'a>,
}

/// What a replica reports for one key of a read group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding<'a> {
    /// The replica may serve the key, and has no value for it.
    Miss,
    /// The replica has no value, and its copy of the partition is complete.
    Absent,
    /// The value that was asked for.
    Value {
        /// Its version.
        version: Version,
        /// The token and the expiry, if it is an item.
        item: Option<(u64, u64)>,
        /// The value.
        value: Value<'a>,
    },
    /// Anything else: the key must be read alone.
    Undecided,
}

/// The outcome of a request that no replicated write carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutcomeEntry {
    /// "No such key", success or a conflict.
    pub status: Status,
    /// The request's client session.
    pub session: Option<SessionId>,
    /// Which request.
    pub request: RequestKey,
}

/// Decodes entries up to the padding or the first invalid one. `decode` gets the first byte, less one.
#[inline]
fn decode_all<'a, T>(
    bytes: &'a [u8],
    decode: impl Fn(u8, &mut Reader<'a>) -> Option<T>,
) -> impl Iterator<Item = T> {
    let mut reader = Reader(bytes);
    let entries = std::iter::from_fn(move || {
        let place = reader.u8()?.checked_sub(1).filter(|place| usize::from(*place) < REQUESTS_MAX)?;
        decode(place, &mut reader)
    });
    entries.take(REQUESTS_MAX)
}

impl<'a> SlotEntry<'a> {
    /// Appends an entry whose datagram `write` appends.
    #[inline]
    pub fn encode_with(place: u8, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        out.extend([place + 1, 0, 0]);
        let start = out.len();
        write(out);
        let length = u16::try_from(out.len() - start).expect("long datagrams travel alone");
        out[start - 2..start].copy_from_slice(&length.to_le_bytes());
    }

    /// Decodes the entries of a message.
    #[inline]
    pub fn decode_all(bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        decode_all(bytes, |place, reader| {
            let length = reader.u16()?;
            Some(Self { place, datagram: reader.bytes(length.into())? })
        })
    }
}

impl ReadEntry {
    /// Appends the entry.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend([self.place + 1, u8::from(self.wants_value) | u8::from(self.is_plain) << 1]);
        push_key(out, &self.key);
    }

    /// Decodes the entries of a message.
    #[inline]
    pub fn decode_all(bytes: &[u8]) -> impl Iterator<Item = Self> {
        decode_all(bytes, |place, reader| {
            let flags = reader.u8().filter(|flags| *flags < 4)?;
            Some(Self { place, wants_value: flags & 1 != 0, is_plain: flags & 2 != 0, key: reader.key()? })
        })
    }
}

impl<'a> ReadResult<'a> {
    /// Appends the entry.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.place + 1);
        match self.finding {
            Finding::Miss => out.push(0),
            Finding::Absent => out.push(4),
            Finding::Undecided => out.push(1),
            Finding::Value { version, item, value } => {
                out.push(if item.is_some() { 3 } else { 2 });
                push_version(out, version);
                if let Some((token, expires_at)) = item {
                    push_u64(out, token);
                    push_u64(out, expires_at);
                }
                push_value(out, value);
            }
        }
    }

    /// Decodes the entries of a message.
    #[inline]
    pub fn decode_all(bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        decode_all(bytes, |place, reader| {
            let finding = match reader.u8()? {
                0 => Finding::Miss,
                4 => Finding::Absent,
                1 => Finding::Undecided,
                kind @ (2 | 3) => Finding::Value {
                    version: reader.version()?,
                    item: if kind == 3 { Some((reader.u64()?, reader.u64()?)) } else { None },
                    value: reader.value()?,
                },
                _ => return None,
            };
            Some(Self { place, finding })
        })
    }
}

impl OutcomeEntry {
    const STATUSES: [Status; 3] = [Status::NoSuchKey, Status::Success, CONFLICT];

    /// Appends the entry.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let code = Self::STATUSES.iter().position(|status| *status == self.status);
        out.extend([
            code.expect("only acknowledgements are recorded") as u8 + 1,
            self.session.is_some().into(),
        ]);
        push_session(out, self.session);
        push_request(out, &self.request);
    }

    /// Decodes the entries of a message.
    pub fn decode_all(bytes: &[u8]) -> impl Iterator<Item = Self> {
        decode_all(bytes, |code, reader| {
            let (status, has_session) = (*Self::STATUSES.get(usize::from(code))?, reader.flag()?);
            Some(Self { status, session: reader.session_if(has_session)?, request: reader.request()? })
        })
    }
}
