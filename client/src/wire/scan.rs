//! Lists names by prefix, a page at a time (private command 0x2c).
//!
//! ```text
//! value of the request   cursor length(1) cursor prefix(rest)
//! value of the reply     cursor length(1) cursor, then for each name: length(1) name
//! ```
//!
//! A cursor is opaque, and any node accepts it. The first request and the last page have an empty one. A page may have no names.

use super::item::NAME_BYTES_MAX;
use super::{Format, MessageId, Operation, Request, Status, protobuf, raw};

/// The command number.
pub const COMMAND: u32 = 0x2c;
/// The cluster does not allow scans.
pub const DISABLED: Status = Status::Other(0x42);
/// Some keys may exist on no reachable node, so the scan cannot be completed.
pub const INCOMPLETE: Status = Status::Other(0x43);

/// The request for one page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Query<'a> {
    /// That of the previous page.
    pub cursor: &'a [u8],
    /// Up to [`NAME_BYTES_MAX`] bytes.
    pub prefix: &'a [u8],
}

/// The value of a successful reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page<'a> {
    /// Where to continue; empty at the end.
    pub cursor: &'a [u8],
    /// In no particular order.
    pub names: Vec<&'a [u8]>,
}

impl<'a> Query<'a> {
    /// Appends the request.
    pub fn encode(&self, format: Format, id: MessageId, out: &mut Vec<u8>) {
        let request = Request { format, id, operation: Operation::Unknown(COMMAND) };
        let bytes = 1 + self.cursor.len() + self.prefix.len();
        let value = |out: &mut Vec<u8>| {
            push_field(self.cursor, out);
            out.extend_from_slice(self.prefix);
        };
        match format {
            Format::Raw => raw::encode_with_value(&request, bytes, out, value),
            Format::Protobuf => protobuf::encode_with_value(&request, &[], bytes, out, value),
        }
    }

    /// Decodes a request whose command number is [`COMMAND`].
    ///
    /// # Errors
    /// The status to answer with.
    pub fn decode(format: Format, datagram: &'a [u8]) -> Result<Self, Status> {
        let value = match format {
            Format::Raw => raw::value_behind_key(datagram),
            Format::Protobuf => protobuf::value_of_request(datagram),
        };
        let (cursor, prefix) = value.and_then(split_field).ok_or(Status::Malformed)?;
        if prefix.len() <= NAME_BYTES_MAX { Ok(Self { cursor, prefix }) } else { Err(Status::InvalidKey) }
    }
}

impl<'a> Page<'a> {
    /// Appends the value of the reply.
    pub fn encode(&self, out: &mut Vec<u8>) {
        push_field(self.cursor, out);
        self.names.iter().for_each(|name| push_field(name, out));
    }

    /// Decodes the value of a reply.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let ((cursor, mut rest), mut names) = (split_field(bytes)?, Vec::new());
        while !rest.is_empty() {
            let (name, after) = split_field(rest)?;
            names.push(name);
            rest = after;
        }
        Some(Self { cursor, names })
    }
}

fn push_field(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(u8::try_from(bytes.len()).expect("cursors and names have at most 255 bytes"));
    out.extend_from_slice(bytes);
}

fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first()?;
    rest.split_at_checked((*length).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Response, Value, decode_response, encode_response};

    const ID: MessageId = MessageId([0xf5; 16]);

    #[test]
    fn queries_and_pages_survive_both_formats() {
        for format in [Format::Raw, Format::Protobuf] {
            for length in [0, NAME_BYTES_MAX, NAME_BYTES_MAX + 1] {
                let (query, mut datagram) = (Query { cursor: b"c", prefix: &[7; 300][..length] }, Vec::new());
                query.encode(format, ID, &mut datagram);
                let expected = if length <= NAME_BYTES_MAX { Ok(query) } else { Err(Status::InvalidKey) };
                assert_eq!(Query::decode(format, &datagram), expected);
            }
            let (page, mut bytes) = (Page { cursor: b"", names: vec![b"a", b"bc"] }, Vec::new());
            page.encode(&mut bytes);
            let (value, mut reply) = (Some(Value { bytes: &bytes, version: 0 }), Vec::new());
            encode_response(
                format,
                &Response { value, ..Response::of_status(ID, Status::Success) },
                &mut reply,
            );
            let value = decode_response(format, COMMAND, &reply).unwrap().value.unwrap();
            assert_eq!([Page::decode(value.bytes), Page::decode(&bytes[..5])], [Some(page), None]);
        }
    }
}
