//! The checksummed protobuf envelope of 2017 to 2025.
//!
//! ```text
//! Msg        { bytes messageID = 1; bytes payload = 2; fixed64 checkSum = 3; }
//! KVRequest  { uint32 command = 1; bytes key = 2; bytes value = 3; int32 version = 4; }
//! KVResponse { uint32 errCode = 1; bytes value = 2; int32 pid = 3; int32 version = 4;
//!              int32 overloadWaitTime = 5; int32 membershipCount = 6; }
//! ```
//!
//! The checksum is the CRC-32 (IEEE) of the ID and payload bytes. Fields may appear in any order, the last
//! occurrence wins, and unknown fields are skipped. The codec uses no generated code, so decoding borrows
//! from the datagram and does not allocate.
//!
//! proto2 decoders require `errCode`, `payload` and `checkSum`, so these are always encoded, even when zero.
//! A value in a reply always includes its version. proto3 encoders may omit default values, so a *reply*
//! without a payload decodes as success. A missing checksum is accepted only if the correct checksum is 0;
//! otherwise many raw datagrams would parse as envelopes.

use std::sync::LazyLock;

use super::{
    DropReason, Format, GET_PLACEMENT_COMMAND, GET_SIBLINGS_COMMAND, Key, LOCATE_COMMAND, MESSAGE_ID_BYTES,
    MessageId, Operation, PROTOBUF_VALUE_BYTES_MAX, PUT_WITH_CONTEXT_COMMAND, Rejected, Request, Response,
    ResponseError, Status, Value, placement, siblings,
};

const WIRE_VARINT: u64 = 0;
const WIRE_FIXED64: u64 = 1;
const WIRE_BYTES: u64 = 2;
const WIRE_GROUP: u64 = 3;
const WIRE_GROUP_END: u64 = 4;
const WIRE_FIXED32: u64 = 5;
const VARINT_BYTES_MAX: usize = 10;
/// The nesting limit for groups, the same as in protobuf libraries.
const GROUPS_DEEP_MAX: usize = 100;
/// Tags are a field number from 1 to 2^29 - 1 and three bits of wire type. Anything else is no message.
const FIELD_TAGS: std::ops::RangeInclusive<u64> = 1 << 3..=u32::MAX as u64;

/// Cloning a hasher skips its CPU feature detection.
static HASHER: LazyLock<crc32fast::Hasher> = LazyLock::new(crc32fast::Hasher::new);

/// CRC-32 over id and payload, widened to the 64 bits of the field.
#[inline]
#[must_use]
pub fn checksum(id: &[u8], payload: &[u8]) -> u64 {
    let mut hasher = HASHER.clone();
    hasher.update(id);
    hasher.update(payload);
    u64::from(hasher.finalize())
}

/// A well-formed `Msg` with a 16-byte ID and no trailing bytes. Parsing verifies the checksum only if the
/// field is absent; use [`Self::is_intact`].
#[derive(Clone, Copy, Debug)]
pub struct Envelope<'a> {
    /// The message id.
    pub id: MessageId,
    /// The raw payload bytes.
    pub payload: &'a [u8],
    /// The checksum as written.
    pub checksum: u64,
}

impl<'a> Envelope<'a> {
    /// Parses the outer message; `None` if the datagram is not an envelope.
    #[must_use]
    #[inline]
    pub fn parse(datagram: &'a [u8]) -> Option<Self> {
        let (envelope, has_payload) = Self::parse_loosely(datagram)?;
        has_payload.then_some(envelope)
    }

    /// The fast path for the encoding that protobuf libraries produce: exactly the three fields, in order.
    #[inline(always)]
    fn parse_usual(datagram: &'a [u8]) -> Option<Self> {
        let rest = datagram.strip_prefix(&[(1 << 3 | WIRE_BYTES) as u8, MESSAGE_ID_BYTES as u8])?;
        let (id, rest) = rest.split_first_chunk::<MESSAGE_ID_BYTES>()?;
        let mut rest = Fields(rest.strip_prefix(&[(2 << 3 | WIRE_BYTES) as u8])?);
        let length = usize::try_from(rest.varint()?).ok()?;
        let (payload, rest) = rest.0.split_at_checked(length)?;
        let sum = rest.strip_prefix(&[(3 << 3 | WIRE_FIXED64) as u8])?;
        Some(Self { id: MessageId(*id), payload, checksum: u64::from_le_bytes(sum.try_into().ok()?) })
    }

    /// As [`Self::parse`], but the payload may be absent; says whether it was there.
    #[inline(always)]
    fn parse_loosely(datagram: &'a [u8]) -> Option<(Self, bool)> {
        if let Some(envelope) = Self::parse_usual(datagram) {
            return Some((envelope, true));
        }
        // A session ID starts like an unknown fixed32 field. Wire types 6 and 7 in the next tag are invalid.
        if matches!(datagram, [0xf5, 0x56, _, _, _, _, tag, ..] if tag & 6 == 6) {
            return None;
        }
        Self::parse_any_order(datagram)
    }

    #[inline(never)]
    fn parse_any_order(datagram: &'a [u8]) -> Option<(Self, bool)> {
        let mut id = None;
        let mut payload = None;
        let mut sum = None;
        let mut fields = Fields(datagram);
        while let Some(field) = fields.next()? {
            match field {
                (1, Field::Bytes(bytes)) => id = Some(<[u8; MESSAGE_ID_BYTES]>::try_from(bytes).ok()?),
                (2, Field::Bytes(bytes)) => payload = Some(bytes),
                (3, Field::Fixed64(number)) => sum = Some(number),
                (1..=3, _) => return None,
                _ => {}
            }
        }
        let (id, bytes) = (id?, payload.unwrap_or_default());
        let envelope = Self { id: MessageId(id), payload: bytes, checksum: sum.unwrap_or(0) };
        (sum.is_some() || envelope.is_intact()).then_some((envelope, payload.is_some()))
    }

    /// Whether a datagram is a whole message with a wrong checksum, whatever the length of its ID.
    #[inline(always)]
    pub(crate) fn has_wrong_checksum(datagram: &[u8]) -> bool {
        const ID_TAG: u8 = (1 << 3 | WIRE_BYTES) as u8;
        #[cold]
        fn check(datagram: &[u8]) -> Option<bool> {
            let mut fields = Fields(datagram);
            let (id, payload) = (fields.bytes(1)?, fields.bytes(2)?);
            let sum = fields.0.strip_prefix(&[(3 << 3 | WIRE_FIXED64) as u8])?;
            Some(u64::from_le_bytes(sum.try_into().ok()?) != checksum(id, payload))
        }
        matches!(datagram, [ID_TAG, ..]) && check(datagram) == Some(true)
    }

    /// Whether the checksum matches the ID and payload.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.checksum == checksum(&self.id.0, self.payload)
    }

    /// Decodes the payload as a request.
    ///
    /// # Errors
    /// [`Rejected::Drop`] for a bad checksum, or [`Rejected::Answer`] for an invalid payload.
    pub fn decode_request(&self) -> Result<Request<'a>, Rejected> {
        if !self.is_intact() {
            return Err(Rejected::Drop(DropReason::Checksum));
        }
        let reject = |status| Rejected::Answer { format: Format::Protobuf, id: self.id, status };
        let accept = |operation| Ok(Request { format: Format::Protobuf, id: self.id, operation });
        // GET and PUT as protobuf libraries write them.
        let mut fields = Fields(self.payload);
        match (fields.number(1), fields.bytes(2)) {
            (Some(2), Some(key)) if fields.0.is_empty() => {
                return accept(Operation::Get { key: Key::parse(key).map_err(reject)? });
            }
            (Some(1), Some(key)) => {
                if let Some(value) = fields.last_value(3)
                    && value.bytes.len() <= PROTOBUF_VALUE_BYTES_MAX
                {
                    return accept(Operation::Put { key: Key::parse(key).map_err(reject)?, value });
                }
            }
            _ => {}
        }
        accept(decode_operation(self.payload).map_err(reject)?)
    }
}

#[inline(never)]
fn decode_operation(payload: &[u8]) -> Result<Operation<'_>, Status> {
    let mut command = 0u32;
    let mut key: &[u8] = &[];
    let mut value = Value::default();
    let mut fields = Fields(payload);
    while let Some(field) = fields.next().ok_or(Status::Malformed)? {
        match field {
            (1, Field::Varint(number)) => command = number as u32,
            (2, Field::Bytes(bytes)) => key = bytes,
            (3, Field::Bytes(bytes)) => value.bytes = bytes,
            (4, Field::Varint(number)) => value.version = number as i32,
            (1..=4, _) => return Err(Status::Malformed),
            _ => {}
        }
    }
    if let Some(operation) = Operation::without_key(command) {
        return Ok(operation);
    }
    if command == GET_PLACEMENT_COMMAND {
        return Ok(Operation::GetPlacement { offset: placement::offset_of(key)? });
    }
    let key = Key::parse(key)?;
    match command {
        1 if PROTOBUF_VALUE_BYTES_MAX < value.bytes.len() => Err(Status::InvalidValue),
        1 => Ok(Operation::Put { key, value }),
        2 => Ok(Operation::Get { key }),
        PUT_WITH_CONTEXT_COMMAND => {
            let (context, bytes) = siblings::split_context(value.bytes)?;
            Ok(Operation::PutWithContext { key, context, value: Value { bytes, ..value } })
        }
        GET_SIBLINGS_COMMAND => Ok(Operation::GetSiblings { key }),
        LOCATE_COMMAND => Ok(Operation::Locate { key }),
        3 => Ok(Operation::Remove { key }),
        _ => Err(Status::UnknownCommand),
    }
}

/// Appends a protobuf request. PUT and PutWithContext always include the version, as the 2019 course client
/// does for PUT.
pub fn encode_request(request: &Request<'_>, out: &mut Vec<u8>) {
    let operation = &request.operation;
    encode_envelope(&request.id, operation_bytes(operation), out, |out| push_operation(operation, out));
}

/// Appends a request with an optional key (empty for none) and a value of length `bytes`, which `value` writes.
pub(super) fn encode_with_value(
    request: &Request<'_>,
    key: &[u8],
    bytes: usize,
    out: &mut Vec<u8>,
    value: impl FnOnce(&mut Vec<u8>),
) {
    encode_with_version(request, key, (bytes, 0), out, value);
}

/// Like [`encode_with_value`], with a version field unless that is 0.
#[inline(always)]
pub(super) fn encode_with_version(
    request: &Request<'_>,
    key: &[u8],
    (bytes, version): (usize, i32),
    out: &mut Vec<u8>,
    value: impl FnOnce(&mut Vec<u8>),
) {
    let key_bytes = if key.is_empty() { 0 } else { bytes_bytes(key.len()) };
    let version_bytes = if version == 0 { 0 } else { i32_bytes(version) };
    encode_envelope(
        &request.id,
        operation_bytes(&request.operation) + key_bytes + bytes_bytes(bytes) + version_bytes,
        out,
        |out| {
            push_operation(&request.operation, out);
            if !key.is_empty() {
                push_bytes(out, 2, key);
            }
            push_tagged(out, 3 << 3 | WIRE_BYTES, bytes as u64);
            value(out);
            if version != 0 {
                push_i32(out, 4, version);
            }
        },
    );
}

/// The key field of an encoded request.
pub(super) fn key_of_request(datagram: &[u8]) -> Option<&[u8]> {
    bytes_of_request(datagram, 2)
}

/// The value field of an encoded request.
pub(super) fn value_of_request(datagram: &[u8]) -> Option<&[u8]> {
    bytes_of_request(datagram, 3)
}

/// The version field of an encoded request.
pub(super) fn version_of_request(datagram: &[u8]) -> Option<u64> {
    if let Field::Varint(version) = field_of_request(datagram, 4)? { Some(version) } else { None }
}

fn bytes_of_request(datagram: &[u8], wanted: u64) -> Option<&[u8]> {
    if let Field::Bytes(bytes) = field_of_request(datagram, wanted)? { Some(bytes) } else { None }
}

fn field_of_request(datagram: &[u8], wanted: u64) -> Option<Field<'_>> {
    let mut fields = Fields(Envelope::parse(datagram)?.payload);
    let mut found = None;
    while let Some((number, field)) = fields.next()? {
        if number == wanted {
            found = Some(field);
        }
    }
    found
}

/// The length of what [`push_operation`] appends.
#[inline]
fn operation_bytes(operation: &Operation<'_>) -> usize {
    let arguments = match operation {
        Operation::GetPlacement { offset } => bytes_bytes(size_of_val(offset)),
        Operation::Put { value, .. } => bytes_bytes(value.bytes.len()) + i32_bytes(value.version),
        Operation::PutWithContext { context, value, .. } => {
            bytes_bytes(siblings::put_with_context_bytes(context, value.bytes)) + i32_bytes(value.version)
        }
        _ => 0,
    };
    let key = operation.key().map_or(0, |key| bytes_bytes(key.as_bytes().len()));
    number_bytes(operation.command().into()) + key + arguments
}

#[inline]
fn push_operation(operation: &Operation<'_>, out: &mut Vec<u8>) {
    push_number(out, 1, u64::from(operation.command()));
    if let Some(key) = operation.key() {
        push_bytes(out, 2, key.as_bytes());
    }
    match operation {
        Operation::GetPlacement { offset } => push_bytes(out, 2, &offset.to_le_bytes()),
        Operation::Put { value, .. } => {
            push_bytes(out, 3, value.bytes);
            push_i32(out, 4, value.version);
        }
        Operation::PutWithContext { context, value, .. } => {
            push_varint(out, 3 << 3 | WIRE_BYTES);
            push_varint(out, siblings::put_with_context_bytes(context, value.bytes) as u64);
            siblings::push_with_context(context, value.bytes, out);
            push_i32(out, 4, value.version);
        }
        _ => {}
    }
}

/// Appends a protobuf response.
pub fn encode_response(response: &Response<'_>, out: &mut Vec<u8>) {
    let code = u64::from(response.status.code(Format::Protobuf));
    let optional = |number: Option<i32>| number.map_or(0, i32_bytes);
    let value_bytes =
        response.value.map_or(0, |value| bytes_bytes(value.bytes.len()) + i32_bytes(value.version));
    let payload_bytes = number_bytes(code)
        + value_bytes
        + optional(response.pid)
        + optional(response.overload_wait_ms)
        + optional(response.membership_count);
    encode_envelope(&response.id, payload_bytes, out, |out| {
        push_number(out, 1, code);
        if let Some(value) = response.value {
            push_bytes(out, 2, value.bytes);
        }
        if let Some(pid) = response.pid {
            push_i32(out, 3, pid);
        }
        if let Some(value) = response.value {
            push_i32(out, 4, value.version);
        }
        if let Some(wait) = response.overload_wait_ms {
            push_i32(out, 5, wait);
        }
        if let Some(count) = response.membership_count {
            push_i32(out, 6, count);
        }
    });
}

/// Appends a success response with version 0 and a value of length `bytes`, which `value` writes.
#[inline]
pub(super) fn encode_success_with(
    id: &MessageId,
    bytes: usize,
    out: &mut Vec<u8>,
    value: impl FnOnce(&mut Vec<u8>),
) {
    encode_envelope(id, number_bytes(0) + bytes_bytes(bytes) + i32_bytes(0), out, |out| {
        push_number(out, 1, 0);
        push_tagged(out, 2 << 3 | WIRE_BYTES, bytes as u64);
        value(out);
        push_i32(out, 4, 0);
    });
}

/// Writes the envelope around a payload of this length.
fn encode_envelope(
    id: &MessageId,
    payload_bytes: usize,
    out: &mut Vec<u8>,
    payload: impl FnOnce(&mut Vec<u8>),
) {
    out.reserve(bytes_bytes(MESSAGE_ID_BYTES) + bytes_bytes(payload_bytes) + 1 + size_of::<u64>());
    push_bytes(out, 1, &id.0);
    push_tagged(out, 2 << 3 | WIRE_BYTES, payload_bytes as u64);
    let payload_at = out.len();
    payload(out);
    debug_assert_eq!(out.len() - payload_at, payload_bytes, "the length was told before");
    let sum = checksum(&id.0, &out[payload_at..]);
    out.push((3 << 3 | WIRE_FIXED64) as u8);
    out.extend_from_slice(&sum.to_le_bytes());
}

/// Puts another id into a request that [`encode_request`] wrote, and mends the checksum.
pub(super) fn replace_id(datagram: &mut [u8], id: MessageId) {
    let envelope = Envelope::parse(datagram).expect("encode_request writes an envelope");
    let sum = checksum(&id.0, envelope.payload);
    let (head, tail) = (2, datagram.len() - size_of::<u64>());
    datagram[head..head + MESSAGE_ID_BYTES].copy_from_slice(&id.0);
    datagram[tail..].copy_from_slice(&sum.to_le_bytes());
}

/// Decodes a protobuf response.
///
/// # Errors
/// [`ResponseError`] if the envelope, checksum or payload is invalid.
#[inline]
pub fn decode_response(datagram: &[u8]) -> Result<Response<'_>, ResponseError> {
    let (envelope, _) = Envelope::parse_loosely(datagram).ok_or(ResponseError::Malformed)?;
    if !envelope.is_intact() {
        return Err(ResponseError::Checksum);
    }
    // A success as Violet writes it.
    let mut fields = Fields(envelope.payload);
    if fields.number(1) == Some(0) {
        let success = Response::of_status(envelope.id, Status::Success);
        if fields.0.is_empty() {
            return Ok(success);
        }
        if let Some(value) = fields.last_value(2) {
            return Ok(Response { value: Some(value), ..success });
        }
    }
    let mut code = 0u32;
    let mut value = None;
    let mut version = None;
    let mut response = Response::of_status(envelope.id, Status::Success);
    let mut fields = Fields(envelope.payload);
    while let Some(field) = fields.next().ok_or(ResponseError::Malformed)? {
        match field {
            (1, Field::Varint(number)) => code = number as u32,
            (2, Field::Bytes(bytes)) => value = Some(bytes),
            (3, Field::Varint(number)) => response.pid = Some(number as i32),
            (4, Field::Varint(number)) => version = Some(number as i32),
            (5, Field::Varint(number)) => response.overload_wait_ms = Some(number as i32),
            (6, Field::Varint(number)) => response.membership_count = Some(number as i32),
            (1..=6, _) => return Err(ResponseError::Malformed),
            _ => {}
        }
    }
    response.status = Status::from_code(code, Format::Protobuf);
    if value.is_some() || version.is_some() {
        let bytes = value.unwrap_or_default();
        response.value = Some(Value { bytes, version: version.unwrap_or_default() });
    }
    Ok(response)
}

enum Field<'a> {
    Varint(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
    /// A wire type that the course protocol does not use.
    Other,
}

/// Walks the fields of one message.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// The next field; `Some(None)` at the end, `None` when the bytes are no message.
    #[allow(clippy::option_option)]
    #[inline(always)]
    fn next(&mut self) -> Option<Option<(u64, Field<'a>)>> {
        if self.0.is_empty() {
            return Some(None);
        }
        let tag = self.tag()?;
        Some(Some((tag >> 3, self.field(tag, 0)?)))
    }

    /// Reads the next field if it is this varint field. After `None`, the position is unspecified.
    #[inline(always)]
    fn number(&mut self, field: u64) -> Option<u64> {
        self.0 = self.0.strip_prefix(&[(field << 3 | WIRE_VARINT) as u8])?;
        self.varint()
    }

    /// Like [`Self::number`], for a length-delimited field.
    #[inline(always)]
    fn bytes(&mut self, field: u64) -> Option<&'a [u8]> {
        self.0 = self.0.strip_prefix(&[(field << 3 | WIRE_BYTES) as u8])?;
        let length = usize::try_from(self.varint()?).ok()?;
        self.0.split_off(..length)
    }

    /// Reads a value in this field and its optional version, if they end the message.
    #[inline(always)]
    fn last_value(&mut self, field: u64) -> Option<Value<'a>> {
        let bytes = self.bytes(field)?;
        let version = if self.0.is_empty() { 0 } else { self.number(4)? as i32 };
        self.0.is_empty().then_some(Value { bytes, version })
    }

    #[inline]
    fn tag(&mut self) -> Option<u64> {
        self.varint().filter(|tag| FIELD_TAGS.contains(tag))
    }

    /// Reads the field that follows `tag`. `groups` is the current nesting depth.
    #[inline(always)]
    fn field(&mut self, tag: u64, groups: usize) -> Option<Field<'a>> {
        Some(match tag & 7 {
            WIRE_VARINT => Field::Varint(self.varint()?),
            WIRE_FIXED64 => Field::Fixed64(u64::from_le_bytes(*self.take()?)),
            WIRE_BYTES => {
                let length = usize::try_from(self.varint()?).ok()?;
                let (bytes, rest) = self.0.split_at_checked(length)?;
                self.0 = rest;
                Field::Bytes(bytes)
            }
            WIRE_FIXED32 => {
                self.take::<4>()?;
                Field::Other
            }
            WIRE_GROUP => self.skip_group(tag >> 3, groups + 1)?,
            _ => return None,
        })
    }

    /// Skips the fields of a group, up to the tag that ends it.
    #[cold]
    fn skip_group(&mut self, number: u64, groups: usize) -> Option<Field<'a>> {
        if GROUPS_DEEP_MAX < groups {
            return None;
        }
        loop {
            let tag = self.tag()?;
            if tag & 7 == WIRE_GROUP_END {
                return (tag >> 3 == number).then_some(Field::Other);
            }
            self.field(tag, groups)?;
        }
    }

    fn take<const N: usize>(&mut self) -> Option<&'a [u8; N]> {
        let (chunk, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(chunk)
    }

    #[inline(always)]
    fn varint(&mut self) -> Option<u64> {
        let (&first, rest) = self.0.split_first()?;
        if first < 0x80 {
            self.0 = rest;
            return Some(u64::from(first));
        }
        let (number, length) = long_varint(self.0)?;
        self.0 = &self.0[length..];
        Some(number)
    }
}

/// Returns a varint and its length.
#[inline]
fn long_varint(bytes: &[u8]) -> Option<(u64, usize)> {
    let mut number = 0u64;
    for (index, &byte) in bytes.iter().enumerate().take(VARINT_BYTES_MAX) {
        number |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            return Some((number, index + 1));
        }
    }
    None
}

/// Appends a one-byte tag and a varint.
#[inline(always)]
fn push_tagged(out: &mut Vec<u8>, tag: u64, number: u64) {
    if number < 0x80 {
        out.extend_from_slice(&[tag as u8, number as u8]);
    } else {
        out.extend_from_slice(&[tag as u8, number as u8 | 0x80]);
        push_varint(out, number >> 7);
    }
}

fn push_varint(out: &mut Vec<u8>, mut number: u64) {
    while 0x80 <= number {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Bytes of a number as a varint: seven bits each.
fn varint_bytes(number: u64) -> usize {
    if number < 0x80 { 1 } else { number.ilog2() as usize / 7 + 1 }
}

/// The encoded size of a varint field. All tags of the course protocol take one byte.
fn number_bytes(number: u64) -> usize {
    1 + varint_bytes(number)
}

fn i32_bytes(number: i32) -> usize {
    number_bytes(i64::from(number) as u64)
}

/// The encoded size of a length-delimited field, including its tag and length.
fn bytes_bytes(length: usize) -> usize {
    1 + varint_bytes(length as u64) + length
}

/// Appends a varint field whose number is below 16.
#[doc(hidden)]
#[inline(always)]
pub fn push_number(out: &mut Vec<u8>, field: u64, number: u64) {
    push_tagged(out, field << 3 | WIRE_VARINT, number);
}

/// Negative numbers take ten bytes, as every protobuf library writes them.
#[inline(always)]
fn push_i32(out: &mut Vec<u8>, field: u64, number: i32) {
    push_number(out, field, i64::from(number) as u64);
}

/// Appends a length-delimited field whose number is below 16.
#[doc(hidden)]
#[inline(always)]
pub fn push_bytes(out: &mut Vec<u8>, field: u64, bytes: &[u8]) {
    push_tagged(out, field << 3 | WIRE_BYTES, bytes.len() as u64);
    out.extend_from_slice(bytes);
}
