//! Explains invalid raw replies, whose layout is `id(16) code(1) [length(2) value(length)]`.

use violet_client::wire::decode_response;
use violet_client::{Format, Operation};

use super::{Awaited, ID_MATCH_BYTES_MIN, common_prefix, id_defect, protobuf, short_hex};

const ID_BYTES: usize = 16;

/// Whether a datagram is long enough for a reply, or begins like the awaited one.
pub fn resembles_reply(awaited: &Awaited<'_>, datagram: &[u8]) -> bool {
    ID_BYTES < datagram.len() || ID_MATCH_BYTES_MIN <= common_prefix(awaited.request, datagram)
}

/// The first defect.
pub fn defect(awaited: &Awaited<'_>, datagram: &[u8]) -> String {
    let matching = awaited.id.map_or(0, |id| common_prefix(&id.0, datagram));
    if matching < ID_BYTES && protobuf::resembles_envelope(datagram) {
        return "the reply is in the protobuf format; use --format protobuf".to_owned();
    }
    let Some((id, [_, body @ ..])) = datagram.split_first_chunk::<ID_BYTES>() else {
        return match matching {
            ID_BYTES => "the reply ends after the message ID; the response code must follow".to_owned(),
            // The last byte is taken for the code.
            ID_MATCH_BYTES_MIN.. => id_defect(awaited.id, &datagram[..datagram.len() - 1]),
            _ => "the reply is too short for a message ID of 16 bytes and a response code".to_owned(),
        };
    };
    match awaited.id {
        Some(expected) if matching < ID_BYTES && datagram[1..].starts_with(&expected.0) => {
            "the response code precedes the message ID; it must follow it".to_owned()
        }
        Some(_) if matching < ID_BYTES => id_defect(awaited.id, id),
        _ if decode_response(Format::Raw, awaited.command, datagram).is_ok() => id_defect(awaited.id, id),
        _ => format!("bad value length: {}", length_defect(awaited.command, body)),
    }
}

fn length_defect(command: u32, body: &[u8]) -> String {
    let Some((&field, value)) = body.split_first_chunk::<2>() else {
        return "the reply ends inside the length field, which has 2 bytes".to_owned();
    };
    let (length, present) = (usize::from(u16::from_le_bytes(field)), value.len());
    if usize::from(u16::from_be_bytes(field)) == present && length != present {
        format!("its byte order is wrong; write {present} as little-endian")
    } else if [Operation::GetPid.command(), Operation::GetMembershipCount.command()].contains(&command) {
        format!("a number needs the length 4 and then 4 bytes, but {} bytes follow the code", body.len())
    } else {
        format!(
            "the field says {length}, but {present} bytes follow; it is missing or the reply is truncated"
        )
    }
}

/// The fields that can be read.
pub fn decoded(datagram: &[u8]) -> String {
    let (id, rest) = datagram.split_at(datagram.len().min(ID_BYTES));
    let rest = match rest {
        [] => String::new(),
        [code] => format!(", code {code}"),
        [code, _] => format!(", code {code}, 1 unreadable byte"),
        [code, low, high, value @ ..] => {
            format!(", code {code}, length {}, value {}", u16::from_le_bytes([*low, *high]), short_hex(value))
        }
    };
    format!("{{ID {}{rest}}}", short_hex(id))
}
