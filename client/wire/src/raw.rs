//! The raw format of 2015 and 2016.
//!
//! ```text
//! request   id(16) command(1) key(32) [length(2, little endian) value(length)]     PUT, PutWithContext
//! response  id(16) code(1) [length(2, little endian) value(length)]                GET, GETPID, lists ...
//! ```
//!
//! Trailing bytes are allowed, because clients pad differently: administrative requests are 17 bytes (2015)
//! or 49 bytes (2016), and a small PUT may be padded to 83 bytes.
//!
//! For format detection, see [`super::decode_request`].

use super::{
    DropReason, Format, GET_PLACEMENT_COMMAND, GET_SIBLINGS_COMMAND, KEY_BYTES_MAX, Key, LOCATE_COMMAND,
    MESSAGE_ID_BYTES, MessageId, Operation, PUT_WITH_CONTEXT_COMMAND, RAW_VALUE_BYTES_MAX, Rejected, Request,
    Response, ResponseError, Status, Value, item, placement,
    siblings::{self, PUT_WITH_CONTEXT_BYTES_MAX},
};

/// The commands with a key, or something in its place, whose successful replies carry a value.
const COMMANDS_WITH_REPLY_VALUE: [u32; 5] =
    [2, PUT_WITH_CONTEXT_COMMAND, GET_SIBLINGS_COMMAND, LOCATE_COMMAND, GET_PLACEMENT_COMMAND];

/// Decodes a raw request.
///
/// # Errors
/// A datagram too short for an ID and a command is dropped. A value length of 0 or above the limit is
/// [`Status::InvalidValue`]; this is checked first, as the 2016 graders expect. A truncated request is
/// [`Status::Malformed`].
#[inline]
pub fn decode_request(datagram: &[u8]) -> Result<Request<'_>, Rejected> {
    let Some((id, rest)) = datagram.split_first_chunk::<MESSAGE_ID_BYTES>() else {
        return Err(Rejected::Drop(DropReason::TooShort));
    };
    let Some((&command, rest)) = rest.split_first() else {
        return Err(Rejected::Drop(DropReason::TooShort));
    };
    let id = MessageId(*id);
    let reject = |status| Rejected::Answer { format: Format::Raw, id, status };
    let accept = |operation| Ok(Request { format: Format::Raw, id, operation });
    // The common commands return separately, so that each is written straight into the result.
    match (command, rest.split_first_chunk::<KEY_BYTES_MAX>()) {
        (1, Some((key, rest))) => {
            let bytes = decode_value(rest, RAW_VALUE_BYTES_MAX).map_err(reject)?;
            accept(Operation::Put { key: Key::of_full_length(*key), value: Value { bytes, version: 0 } })
        }
        (2, Some((key, _))) => accept(Operation::Get { key: Key::of_full_length(*key) }),
        (3, Some((key, _))) => accept(Operation::Remove { key: Key::of_full_length(*key) }),
        _ => accept(decode_other(command, rest).map_err(reject)?),
    }
}

#[inline(never)]
fn decode_other(command: u8, rest: &[u8]) -> Result<Operation<'_>, Status> {
    if let Some(operation) = Operation::without_key(u32::from(command)) {
        return Ok(operation);
    }
    let Some((key, rest)) = rest.split_first_chunk::<KEY_BYTES_MAX>() else {
        return Err(Status::Malformed);
    };
    if u32::from(command) == GET_PLACEMENT_COMMAND {
        return Ok(Operation::GetPlacement { offset: placement::offset_of(key)? });
    }
    let key = Key::parse(key)?;
    match u32::from(command) {
        PUT_WITH_CONTEXT_COMMAND => {
            let (context, bytes) = siblings::split_context(decode_value(rest, PUT_WITH_CONTEXT_BYTES_MAX)?)?;
            Ok(Operation::PutWithContext { key, context, value: Value { bytes, version: 0 } })
        }
        GET_SIBLINGS_COMMAND => Ok(Operation::GetSiblings { key }),
        LOCATE_COMMAND => Ok(Operation::Locate { key }),
        _ => Err(Status::UnknownCommand),
    }
}

#[inline]
fn decode_value(rest: &[u8], bytes_max: usize) -> Result<&[u8], Status> {
    let Some((length, rest)) = rest.split_first_chunk::<2>() else {
        return Err(Status::Malformed);
    };
    let length = usize::from(u16::from_le_bytes(*length));
    if length == 0 || bytes_max < length {
        return Err(Status::InvalidValue);
    }
    rest.get(..length).ok_or(Status::Malformed)
}

/// Whether a datagram looks like a raw SHUTDOWN, WIPEOUT or Leave but has non-zero bytes after the command.
/// Real clients send no key (17 bytes, 2015) or an all-zero key (49 bytes, 2016).
///
/// A server that accepts both formats rejects such datagrams. Otherwise about 1 in 85 random datagrams would
/// execute a destructive command.
#[must_use]
pub fn is_doubtful_destruction(datagram: &[u8]) -> bool {
    match datagram.get(MESSAGE_ID_BYTES..) {
        Some([4 | 5 | 0x24, rest @ ..]) => rest.iter().any(|&byte| byte != 0),
        _ => false,
    }
}

/// Appends a raw request: the 49 bytes of the 2016 layout, plus the value of a PUT. Keys are zero-padded. A
/// command above 255 is encoded as the unassigned 255, so it cannot wrap to a valid command.
///
/// # Panics
/// If the value field exceeds 65,535 bytes.
pub fn encode_request(request: &Request<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(&request.id.0);
    out.push(u8::try_from(request.operation.command()).unwrap_or(u8::MAX));
    let mut key = request.operation.key().map_or([0; KEY_BYTES_MAX], |key| key.bytes);
    if let Operation::GetPlacement { offset } = request.operation {
        key[..4].copy_from_slice(&offset.to_le_bytes());
    }
    out.extend_from_slice(&key);
    if let Operation::Put { value, .. } = request.operation {
        push_value(value.bytes, out);
    } else if let Operation::PutWithContext { context, value, .. } = request.operation {
        push_length(siblings::put_with_context_bytes(&context, value.bytes), out);
        siblings::push_with_context(&context, value.bytes, out);
    }
}

/// Appends a request whose command has a value and no key.
pub(super) fn encode_with_value(
    request: &Request<'_>,
    bytes: usize,
    out: &mut Vec<u8>,
    value: impl FnOnce(&mut Vec<u8>),
) {
    encode_request(request, out);
    out.extend_from_slice(&long_length(bytes));
    value(out);
}

/// The length-prefixed value that follows the key of a raw request.
pub(super) fn value_behind_key(datagram: &[u8]) -> Option<&[u8]> {
    let (length, rest) = datagram.get(MESSAGE_ID_BYTES + 1 + KEY_BYTES_MAX..)?.split_first_chunk::<2>()?;
    rest.get(..usize::from(u16::from_le_bytes(*length)))
}

/// Appends a raw response. Only a success has a payload: the value, process ID or member count, whichever is
/// present first. A status code above 255 is encoded as 255.
#[inline(always)]
pub fn encode_response(response: &Response<'_>, out: &mut Vec<u8>) {
    // The reply to a GET has its own branch, which checks the capacity twice instead of four times.
    if let (Status::Success, Some(value)) = (response.status, response.value) {
        push_success(&response.id, value.bytes.len(), out);
        return out.extend_from_slice(value.bytes);
    }
    out.extend_from_slice(&response.id.0);
    out.push(u8::try_from(response.status.code(Format::Raw)).unwrap_or(u8::MAX));
    if response.status != Status::Success {
        return;
    }
    if let Some(number) = response.pid.or(response.membership_count) {
        push_value(&number.to_le_bytes(), out);
    }
}

/// Appends the header of a successful reply: its message ID, its status and the length of its value.
#[inline(always)]
pub(super) fn push_success(id: &MessageId, bytes: usize, out: &mut Vec<u8>) {
    let mut head = [0; MESSAGE_ID_BYTES + 3];
    head[..MESSAGE_ID_BYTES].copy_from_slice(&id.0);
    head[MESSAGE_ID_BYTES + 1..].copy_from_slice(&long_length(bytes));
    out.extend_from_slice(&head);
}

#[inline]
fn push_value(bytes: &[u8], out: &mut Vec<u8>) {
    push_length(bytes.len(), out);
    out.extend_from_slice(bytes);
}

#[inline]
fn push_length(length: usize, out: &mut Vec<u8>) {
    let length = u16::try_from(length).expect("a value fits a datagram, so its length fits 16 bits");
    out.extend_from_slice(&length.to_le_bytes());
}

/// A length field, with 65,535 for a value that takes the rest of a message. No datagram is that long.
#[inline]
fn long_length(length: usize) -> [u8; 2] {
    u16::try_from(length).unwrap_or(u16::MAX).to_le_bytes()
}

/// The value after a [`long_length`].
pub(super) fn long_value(field: &[u8]) -> Option<&[u8]> {
    let (length, rest) = field.split_first_chunk()?;
    let length = u16::from_le_bytes(*length);
    rest.get(..length.into()).map(|value| if length == u16::MAX { rest } else { value })
}

/// Decodes the raw response to `command`. Bytes after the status code are treated as padding unless the
/// command succeeded and returns data.
///
/// # Errors
/// [`ResponseError::Malformed`] when bytes are missing, or a number is not four bytes long.
#[inline]
pub fn decode_response(command: u32, datagram: &[u8]) -> Result<Response<'_>, ResponseError> {
    let (id, rest) = datagram.split_first_chunk::<MESSAGE_ID_BYTES>().ok_or(ResponseError::Malformed)?;
    let (&code, rest) = rest.split_first().ok_or(ResponseError::Malformed)?;
    let status = Status::from_code(u32::from(code), Format::Raw);
    let mut response = Response::of_status(MessageId(*id), status);
    if status != Status::Success || rest.is_empty() {
        return Ok(response);
    }
    let bytes = || {
        let (length, rest) = rest.split_first_chunk::<2>()?;
        rest.get(..usize::from(u16::from_le_bytes(*length)))
    };
    let number = || bytes().and_then(|bytes| bytes.try_into().ok()).map(i32::from_le_bytes);
    match Operation::without_key(command) {
        Some(Operation::GetPid) => response.pid = Some(number().ok_or(ResponseError::Malformed)?),
        Some(Operation::GetMembershipCount) => {
            response.membership_count = Some(number().ok_or(ResponseError::Malformed)?);
        }
        Some(Operation::Shutdown | Operation::Wipeout | Operation::IsAlive | Operation::Leave) => {}
        _ if matches!(command, item::COMMAND | super::scan::COMMAND) => {
            response.value =
                Some(Value { bytes: long_value(rest).ok_or(ResponseError::Malformed)?, version: 0 });
        }
        None if !COMMANDS_WITH_REPLY_VALUE.contains(&command) => {}
        _ => {
            let bytes = bytes().ok_or(ResponseError::Malformed)?;
            response.value = Some(Value { bytes, version: 0 });
        }
    }
    Ok(response)
}

/// Puts another id into a request that [`encode_request`] wrote.
pub(super) fn replace_id(datagram: &mut [u8], id: MessageId) {
    datagram[..MESSAGE_ID_BYTES].copy_from_slice(&id.0);
}
