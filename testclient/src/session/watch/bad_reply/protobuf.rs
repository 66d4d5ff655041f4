//! Explains invalid protobuf replies, from the outside in: envelope, message ID, checksum, payload.

use violet_client::wire::protobuf::{Envelope, checksum};

use super::{Awaited, common_prefix, id_defect, short_hex};
use violet_measure::raw_datagram::{Field, read_fields};

/// The name and type of each field, by its number from 1.
type Schema = [(&'static str, &'static str)];

const ENVELOPE: &Schema = &[("messageID", "bytes"), ("payload", "bytes"), ("checkSum", "fixed64")];
const RESPONSE: &Schema = &[
    ("errCode", "varint"),
    ("value", "bytes"),
    ("pid", "varint"),
    ("version", "varint"),
    ("overloadWaitTime", "varint"),
    ("membershipCount", "varint"),
];
const ID_BYTES: usize = 16;
/// The longest length prefix that is recognized before an envelope.
const PREFIX_BYTES_MAX: usize = 4;
/// Fields of one message that are printed.
const FIELDS_SHOWN_MAX: usize = 8;

/// Whether a datagram begins with two of the envelope's fields, or has an envelope after a length prefix.
pub fn resembles_envelope(datagram: &[u8]) -> bool {
    let (fields, rest) = read_fields(datagram);
    match fields[..] {
        [Field::Bytes(1, _), Field::Bytes(2, _) | Field::Fixed64(3, _), ..] => true,
        [Field::Bytes(1, id)] => id.len() == ID_BYTES && rest.first() == Some(&0x12),
        _ => prefix_bytes(datagram).is_some(),
    }
}

/// The number of bytes before a complete envelope, which may be 0.
fn prefix_bytes(datagram: &[u8]) -> Option<usize> {
    (0..=PREFIX_BYTES_MAX).find(|&skipped| datagram.get(skipped..).and_then(Envelope::parse).is_some())
}

/// The outermost defect.
pub fn defect(awaited: &Awaited<'_>, datagram: &[u8]) -> String {
    let (fields, rest) = read_fields(datagram);
    if let Some(defect) = envelope_defect(awaited, datagram, &fields, rest) {
        return defect;
    }
    let (id, payload) = (bytes_of(&fields, 1), bytes_of(&fields, 2));
    if awaited.id.map_or(id.len() != ID_BYTES, |expected| expected.0 != id) {
        return id_defect(awaited.id, id);
    }
    match last(&fields, 3) {
        Some(&Field::Fixed64(_, got)) if got == checksum(id, payload) => {
            payload_defect(payload).unwrap_or_else(|| id_defect(awaited.id, id))
        }
        Some(&Field::Fixed64(_, got)) => checksum_defect(awaited, id, payload, got),
        _ => "bad envelope: it has no checkSum (field 3)".to_owned(),
    }
}

fn envelope_defect(
    awaited: &Awaited<'_>,
    datagram: &[u8],
    fields: &[Field<'_>],
    rest: &[u8],
) -> Option<String> {
    // A raw server takes the first 16 bytes of any request for the ID, and appends its code.
    if !resembles_envelope(datagram) && common_prefix(awaited.request, datagram) == ID_BYTES {
        return Some("the reply is in the raw format; use --format raw".to_owned());
    }
    let has = |number| last(fields, number).is_some();
    let cause = if let Some(bytes @ 1..) = prefix_bytes(datagram) {
        format!("a length prefix of {bytes} bytes precedes it; send the message alone")
    } else if awaited.id.is_some_and(|id| datagram.starts_with(&id.0)) {
        "the reply starts with the bare message ID; wrap ID, payload and checksum in a Msg".to_owned()
    } else if rest.is_empty() && matches!(fields, [Field::Varint(1, _), ..]) {
        "the reply is a bare KVResponse; wrap it in a Msg".to_owned()
    } else if rest.is_empty() {
        mistyped(fields, ENVELOPE)
            .or_else(|| (!has(1)).then(|| "it has no messageID (field 1)".to_owned()))?
    } else if has(1) && has(3) {
        format!("{} extra bytes follow it; send only the encoded bytes, not the whole buffer", rest.len())
    } else if let (true, Some(name)) = (has(1) || rest[0] == 0x0a, cut_field(rest, ENVELOPE)) {
        format!("it is truncated inside {name}; is the send buffer too small?")
    } else {
        format!("it is not valid protobuf from byte {}", datagram.len() - rest.len())
    };
    Some(format!("bad envelope: {cause}"))
}

fn checksum_defect(awaited: &Awaited<'_>, id: &[u8], payload: &[u8], got: u64) -> String {
    let expected = checksum(id, payload);
    let crc = expected as u32;
    // A second mistake may have sign-extended the wrong CRC.
    let is = |candidate: u64| got == candidate || got == sign_extended(candidate as u32);
    let cause = if got == sign_extended(crc) {
        "it is sign-extended; widen the CRC-32 as an unsigned number"
    } else if got == expected.swap_bytes() || is(crc.swap_bytes().into()) || got == expected << 32 {
        "its byte order is wrong; fixed64 is little-endian"
    } else if got == 0 {
        "it was never set"
    } else if is(checksum(&[], payload)) {
        "it covers only the payload; it must cover the message ID and then the payload"
    } else if is(checksum(id, &[])) {
        "it covers only the message ID; it must cover the message ID and then the payload"
    } else if is(checksum(payload, id)) {
        "it covers the payload before the message ID; the ID comes first"
    } else if Envelope::parse(awaited.request).is_some_and(|request| is(request.checksum)) {
        "it is the request's checksum; compute it again over the reply's payload"
    } else if is((!crc).into()) {
        "its bits are inverted; CRC-32 ends with an XOR"
    } else {
        "it must be the CRC-32 (IEEE) of the message ID and then the payload; reset a reused CRC object"
    };
    format!("wrong checksum: {cause} (expected {expected:#018x}, got {got:#018x})")
}

fn sign_extended(crc: u32) -> u64 {
    i64::from(crc.cast_signed()).cast_unsigned()
}

fn payload_defect(payload: &[u8]) -> Option<String> {
    let (fields, rest) = read_fields(payload);
    let cause = if Envelope::parse(payload).is_some() {
        "it is another Msg; it must be a KVResponse".to_owned()
    } else if rest.is_empty() {
        mistyped(&fields, RESPONSE)?
    } else if let Some(name) = cut_field(rest, RESPONSE) {
        format!("it is truncated inside {name}")
    } else {
        format!("it is not a valid KVResponse from byte {}", payload.len() - rest.len())
    };
    Some(format!("bad payload: {cause}"))
}

/// Names the first field whose type differs from the schema.
fn mistyped(fields: &[Field<'_>], schema: &Schema) -> Option<String> {
    fields.iter().find_map(|field| {
        let (number, got) = (field.number(), type_name(field.wire_type()));
        let (name, expected) = entry(schema, number)?;
        (got != expected).then(|| {
            format!("{name} (field {number}) is encoded as {got}, not {expected}; check the .proto file")
        })
    })
}

/// The field that unreadable bytes begin, if their tag is in the schema.
fn cut_field(rest: &[u8], schema: &Schema) -> Option<&'static str> {
    let tag = *rest.first()?;
    entry(schema, (tag >> 3).into()).filter(|(_, kind)| *kind == type_name(tag & 7)).map(|(name, _)| name)
}

fn type_name(wire_type: u8) -> &'static str {
    match wire_type {
        0 => "varint",
        1 => "fixed64",
        2 => "bytes",
        5 => "fixed32",
        _ => "group",
    }
}

fn entry(schema: &Schema, number: u64) -> Option<(&'static str, &'static str)> {
    schema.get(usize::try_from(number).ok()?.checked_sub(1)?).copied()
}

fn last<'a, 'b>(fields: &'a [Field<'b>], number: u64) -> Option<&'a Field<'b>> {
    fields.iter().rfind(|field| field.number() == number)
}

fn bytes_of<'a>(fields: &[Field<'a>], number: u64) -> &'a [u8] {
    match last(fields, number) {
        Some(Field::Bytes(_, bytes)) => bytes,
        _ => &[],
    }
}

/// The fields that can be read.
pub fn decoded(datagram: &[u8]) -> String {
    let message = &datagram[prefix_bytes(datagram).unwrap_or(0)..];
    match read_fields(message).0[..] {
        [Field::Varint(1, _), ..] => fields_text(message, RESPONSE),
        _ => fields_text(message, ENVELOPE),
    }
}

fn fields_text(message: &[u8], schema: &Schema) -> String {
    let (fields, rest) = read_fields(message);
    let text = |field: &Field<'_>| {
        let value = match *field {
            Field::Bytes(2, payload) if schema == ENVELOPE => fields_text(payload, RESPONSE),
            Field::Bytes(_, bytes) => short_hex(bytes),
            Field::Varint(_, number) => number.cast_signed().to_string(),
            Field::Fixed64(_, number) => format!("{number:#018x}"),
            Field::Fixed32(_, number) => format!("{number:#010x}"),
        };
        match entry(schema, field.number()) {
            Some((name, _)) => format!("{name} {value}"),
            None => format!("field {} {value}", field.number()),
        }
    };
    let mut parts: Vec<String> = fields.iter().take(FIELDS_SHOWN_MAX).map(text).collect();
    if FIELDS_SHOWN_MAX < fields.len() {
        parts.push(format!("{} more fields", fields.len() - FIELDS_SHOWN_MAX));
    }
    if !rest.is_empty() {
        parts.push(format!("{} unreadable bytes", rest.len()));
    }
    format!("{{{}}}", parts.join(", "))
}
