//! A datagram that no client would accept as its reply: what is wrong with it, what can be read of it, and its bytes.
//!
//! The client library's decoder decides whether a reply is valid. [`protobuf`] and [`raw`] only explain why it is not, and
//! recognize the usual mistakes. The source address is shown but not judged, because the course's clients ignore it.

mod protobuf;
mod raw;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;

use serde::Serialize;
use violet_client::wire::decode_response;
use violet_client::{Format, MessageId};

use super::hex;

/// Bytes of a reply that are printed, from its start and from its end. The JSON result has all of them.
const HEAD_BYTES_MAX: usize = 64;
const TAIL_BYTES_MAX: usize = 16;
/// Bytes of an ID or a value that are printed.
const FIELD_BYTES_MAX: usize = 32;
/// Two IDs with a common prefix of this length are taken to be related.
const ID_MATCH_BYTES_MIN: usize = 4;
/// U+FFFD in UTF-8, which a text decoder substitutes for invalid bytes.
const REPLACEMENT_CHARACTER: &[u8] = "\u{fffd}".as_bytes();

/// The request that a datagram should answer.
#[derive(Clone, Copy, Debug)]
pub struct Awaited<'a> {
    /// Its wire format.
    pub format: Format,
    /// Its command, which says how to read a raw reply.
    pub command: u32,
    /// Its ID; `None` if several requests share the socket.
    pub id: Option<MessageId>,
    /// Its bytes; empty if several requests share the socket.
    pub request: &'a [u8],
}

/// A defective reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BadReply {
    /// What is wrong, and the likely cause.
    pub defect: String,
    from: Option<SocketAddr>,
    decoded: String,
    hex: String,
    /// Its ID, if the datagram as such is a valid reply.
    #[serde(skip)]
    pub id: Option<MessageId>,
    /// Whether the server seems to have meant the awaited wire format.
    #[serde(skip)]
    pub is_in_format: bool,
}

impl BadReply {
    /// Explains a datagram that is invalid or has another ID than the awaited one.
    pub fn new(awaited: &Awaited<'_>, from: Option<SocketAddr>, datagram: &[u8]) -> Self {
        let defect = match awaited.format {
            _ if datagram.is_empty() => "the reply is an empty datagram".to_owned(),
            Format::Protobuf => protobuf::defect(awaited, datagram),
            Format::Raw => raw::defect(awaited, datagram),
        };
        Self::with_defect(awaited, from, datagram, defect)
    }

    /// Shows a datagram whose defect the caller has found.
    pub fn with_defect(
        awaited: &Awaited<'_>,
        from: Option<SocketAddr>,
        datagram: &[u8],
        defect: String,
    ) -> Self {
        let is_envelope = protobuf::resembles_envelope(datagram);
        let (decoded, is_in_format) = match awaited.format {
            Format::Protobuf => (protobuf::decoded(datagram), is_envelope),
            Format::Raw => (raw::decoded(datagram), !is_envelope && raw::resembles_reply(awaited, datagram)),
        };
        let id = decode_response(awaited.format, awaited.command, datagram).ok().map(|response| response.id);
        let from = from.map(|from| SocketAddr::new(from.ip().to_canonical(), from.port()));
        Self { defect, from, decoded, hex: hex(datagram), id, is_in_format }
    }

    /// The defect, the bytes and the decoded fields, a line each.
    pub fn text(&self) -> String {
        let Self { defect, decoded, hex, .. } = self;
        let bytes = hex.len() / 2;
        let from = self.from.map_or(String::new(), |from| format!(" from {from}"));
        let shown = if bytes <= HEAD_BYTES_MAX + TAIL_BYTES_MAX {
            hex.clone()
        } else {
            let (head, tail) = (&hex[..2 * HEAD_BYTES_MAX], &hex[hex.len() - 2 * TAIL_BYTES_MAX..]);
            format!("{head}…{tail} (--json FILE records all bytes)")
        };
        format!("{defect}\nreply of {bytes} bytes{from}: {shown}\ndecoded: {decoded}")
    }
}

/// Whether binary data seems to have passed through a text decoder.
pub fn is_mangled_as_text(bytes: &[u8]) -> bool {
    contains(bytes, REPLACEMENT_CHARACTER)
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

fn common_prefix(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

fn short_hex(bytes: &[u8]) -> String {
    match bytes.len() {
        0 => "(empty)".to_owned(),
        1..=FIELD_BYTES_MAX => hex(bytes),
        length => format!("{}… ({length} bytes)", hex(&bytes[..FIELD_BYTES_MAX])),
    }
}

/// Explains a message ID that is not the request's.
fn id_defect(expected: Option<MessageId>, got: &[u8]) -> String {
    let Some(MessageId(expected)) = expected else {
        return format!("wrong message ID: {} belongs to no pending request", short_hex(got));
    };
    let common = common_prefix(&expected, got);
    let cause = if got.iter().all(|&byte| byte == 0) {
        "it was never set; copy it from the request".to_owned()
    } else if common == expected.len() {
        format!("it has {} extra bytes", got.len() - common)
    } else if is_mangled_as_text(got) || got.eq_ignore_ascii_case(hex(&expected).as_bytes()) {
        "it was converted to text; keep it as bytes".to_owned()
    } else if got.iter().eq(expected.iter().rev()) {
        "its bytes are reversed".to_owned()
    } else if ID_MATCH_BYTES_MIN <= common && got[common..].iter().all(|&byte| byte == 0) {
        format!("it is truncated to {common} bytes; copy all 16")
    } else if ID_MATCH_BYTES_MIN <= common {
        format!("only its first {common} bytes match; copy all 16")
    } else {
        "every reply, even a cached one, must carry the ID of the request that it answers".to_owned()
    };
    format!("wrong message ID: {cause} (expected {}, got {})", hex(&expected), short_hex(got))
}
