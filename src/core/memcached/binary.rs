//! The binary protocol. Memcached has deprecated it, but Dalli, memjs and PHP's session handler use it by default.

use super::output::OUTPUT_BYTES_MAX;
use super::statistics::Topic;
use super::text::oversized_removal;
use super::transaction::Plan;
use super::{
    Action, Options, Outcome, Parsed, READ_ONLY, State, Step, VERSION, expiry_of, flush_refusal, server_error,
};
use crate::replica::tokens::ItemToken;
use violet_wire::item::{CONFLICT, Command, NAME_BYTES_MAX, Verb, number_of};
use violet_wire::{Status, Value};

/// The first byte of a request.
pub(super) const REQUEST: u8 = 0x80;
const RESPONSE: u8 = 0x81;
pub(super) const HEADER_BYTES: usize = 24;
/// The expiry with which an increment or decrement asks not to create a missing counter.
const NO_CREATION: u32 = u32::MAX;

/// What an opcode does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Item(Verb),
    Get { with_key: bool, touches: bool },
    Quit,
    Flush,
    Nothing,
    Version,
    Statistics,
    Unknown,
}

/// The fields of a binary request that are needed to format its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Style {
    opcode: u8,
    opaque: [u8; 4],
    has_token: bool,
}

/// The kind of an opcode, and whether it is quiet.
fn kind_of(opcode: u8) -> (Kind, bool) {
    let kind = match opcode {
        0x00 | 0x09 => Kind::Get { with_key: false, touches: false },
        0x0c | 0x0d => Kind::Get { with_key: true, touches: false },
        0x1d | 0x1e => Kind::Get { with_key: false, touches: true },
        0x23 | 0x24 => Kind::Get { with_key: true, touches: true },
        0x01 | 0x11 => Kind::Item(Verb::Set),
        0x02 | 0x12 => Kind::Item(Verb::Add),
        0x03 | 0x13 => Kind::Item(Verb::Replace),
        0x04 | 0x14 => Kind::Item(Verb::Remove),
        0x05 | 0x15 => Kind::Item(Verb::Increment),
        0x06 | 0x16 => Kind::Item(Verb::Decrement),
        0x0e | 0x19 => Kind::Item(Verb::Append),
        0x0f | 0x1a => Kind::Item(Verb::Prepend),
        0x1c => Kind::Item(Verb::Touch),
        0x07 | 0x17 => Kind::Quit,
        0x08 | 0x18 => Kind::Flush,
        0x0a => Kind::Nothing,
        0x0b => Kind::Version,
        0x10 => Kind::Statistics,
        _ => Kind::Unknown,
    };
    (kind, matches!(opcode, 0x09 | 0x0d | 0x11..=0x1a | 0x1e | 0x24))
}

/// A big-endian number.
pub(super) fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

pub(super) fn parse<'a>(state: State, input: &'a [u8], options: &Options) -> Parsed<'a> {
    let header: &[u8; HEADER_BYTES] = input.first_chunk().ok_or(HEADER_BYTES)?;
    if header[0] != REQUEST {
        return Ok(Step::skip(input.len(), State::Closed));
    }
    let (key_bytes, extra_bytes, body_bytes) =
        (number(&header[2..4]) as usize, usize::from(header[4]), number(&header[8..12]) as usize);
    let ((kind, is_quiet), token) = (kind_of(header[1]), number(&header[16..]));
    let style = Style::of(header);
    let (value_at, end) = (HEADER_BYTES + extra_bytes + key_bytes, HEADER_BYTES + body_bytes);
    let step = |action| Step::new(action, super::Style::Binary(style), end);
    let refuse = |status, next| Step { consumed: HEADER_BYTES, next, ..step(Action::Answer(status)) };
    let (has_key, has_value) = ((1..=NAME_BYTES_MAX).contains(&key_bytes), value_at < end);
    let is_well_formed = match (kind, extra_bytes) {
        (Kind::Unknown, _) => return Ok(refuse(Status::UnknownCommand, State::Skip(body_bytes))),
        (Kind::Item(Verb::Set | Verb::Add | Verb::Replace), 8)
        | (Kind::Item(Verb::Append | Verb::Prepend), 0) => has_key,
        (Kind::Get { touches: false, .. } | Kind::Item(Verb::Remove), 0)
        | (Kind::Get { touches: true, .. } | Kind::Item(Verb::Touch), 4)
        | (Kind::Item(Verb::Increment | Verb::Decrement), 20) => has_key && !has_value,
        (Kind::Statistics, 0) => key_bytes <= NAME_BYTES_MAX && !has_value,
        (Kind::Quit | Kind::Nothing | Kind::Version | Kind::Flush, 0) | (Kind::Flush, 4) => {
            key_bytes == 0 && !has_value
        }
        _ => false,
    };
    if !is_well_formed || end < value_at {
        return Ok(refuse(Status::Malformed, State::Closed));
    }
    let (extras, name) = input.get(HEADER_BYTES..value_at).ok_or(value_at)?.split_at(extra_bytes);
    let seconds = extras.last_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
    let mut command = Command { name, token, expiry: expiry_of(seconds.into()), ..Command::default() };
    Ok(match kind {
        Kind::Get { with_key, touches } => {
            let action = match touches {
                true => Action::Fetch(name, Plan::touching(command.expiry)),
                false => Action::Item(Command { name, ..Command::default() }),
            };
            Step { echo: if with_key { name } else { &[] }, is_quiet_read: is_quiet, ..step(action) }
        }
        Kind::Item(verb) => {
            // With a token, memcached treats `add` as compare-and-set.
            command.verb = if verb == Verb::Add && token != 0 { Verb::Set } else { verb };
            if options.value_bytes_max < end - value_at {
                return Ok(refuse(Status::InvalidValue, State::Skip(body_bytes))
                    .after(oversized_removal(&command), state));
            }
            if options.sheds_value && input.len() < end {
                return Ok(refuse(super::BUSY, State::Skip(body_bytes)));
            }
            let version = if extra_bytes == 8 { number(&extras[..4]) as i32 } else { 0 };
            command.value = Value { bytes: input.get(value_at..end).ok_or(end)?, version };
            if verb.counts() {
                (command.delta, command.initial) =
                    (number(&extras[..8]), (seconds != NO_CREATION).then(|| number(&extras[8..16])));
            }
            let creates_despite_token = token != 0 && command.initial.is_some();
            step(if creates_despite_token { Action::Extended(command) } else { Action::Item(command) })
        }
        Kind::Flush => step(Action::Flush(command.expiry)),
        Kind::Statistics => {
            step(Topic::parse(name).map_or(Action::Answer(Status::NoSuchKey), Action::Statistics))
        }
        Kind::Quit => Step { next: State::Closed, ..step(Action::Answer(Status::Success)) },
        Kind::Nothing | Kind::Version | Kind::Unknown => step(Action::Answer(Status::Success)),
    })
}

impl Style {
    /// Reads the reply style from a request header.
    #[inline]
    pub(super) fn of(header: &[u8; HEADER_BYTES]) -> Self {
        let opaque = [header[12], header[13], header[14], header[15]];
        Self { opcode: header[1], opaque, has_token: number(&header[16..]) != 0 }
    }

    /// Whether the request is a get or a get-and-touch.
    pub(super) fn is_read(self) -> bool {
        matches!(kind_of(self.opcode).0, Kind::Get { .. })
    }

    pub(super) fn push(self, header: (u16, u64), parts @ [.., value]: [&[u8]; 3], out: &mut Vec<u8>) {
        self.push_until_value(header, parts, out);
        out.extend_from_slice(value);
    }

    fn push_until_value(
        self,
        (status, token): (u16, u64),
        [extras, key, value]: [&[u8]; 3],
        out: &mut Vec<u8>,
    ) {
        let body_bytes = extras.len() + key.len() + value.len();
        out.reserve(HEADER_BYTES + body_bytes.min(OUTPUT_BYTES_MAX));
        out.extend([RESPONSE, self.opcode, 0, key.len() as u8, extras.len() as u8, 0]);
        let fields = [
            &status.to_be_bytes()[..],
            &(body_bytes as u32).to_be_bytes(),
            &self.opaque,
            &token.to_be_bytes(),
        ];
        fields.into_iter().chain([extras, key]).for_each(|field| out.extend_from_slice(field));
    }
}

/// Appends the binary reply for an outcome. `key` is empty unless the reply repeats it.
pub(super) fn format(
    style: Style,
    key: &[u8],
    Outcome { status, reply }: &Outcome<'_>,
    out: &mut Vec<u8>,
    push_value: impl FnOnce(&mut Vec<u8>, &[u8]),
) {
    let ((kind, is_quiet), flags) = (kind_of(style.opcode), reply.value.version.to_be_bytes());
    let token = ItemToken::decode(reply.token).for_text();
    let mut succeed = |parts: [&[u8]; 3]| style.push((0, token), parts, out);
    let (code, message) = match (kind, *status) {
        (Kind::Get { .. }, Status::Success) => {
            style.push_until_value((0, token), [&flags, key, reply.value.bytes], out);
            return push_value(out, reply.value.bytes);
        }
        (Kind::Get { .. }, Status::NoSuchKey) | (_, Status::Success) if is_quiet => return,
        (Kind::Get { with_key: true, .. }, Status::NoSuchKey) => {
            return style.push((1, 0), [&[], key, &[]], out);
        }
        (Kind::Item(Verb::Increment | Verb::Decrement), Status::Success) => {
            return succeed([&[], &[], &number_of(reply.value.bytes).unwrap_or(0).to_be_bytes()]);
        }
        (Kind::Item(Verb::Touch), Status::Success) => return succeed([&flags, &[], &[]]),
        (Kind::Version, Status::Success) => return succeed([&[], &[], VERSION.as_bytes()]),
        (Kind::Statistics, Status::Success) => {
            // The last of the text lines, `END` or `RESET`, gives the empty packet that ends the list.
            for mut words in reply
                .value
                .bytes
                .split(|byte| *byte == b'\n')
                .map(|line| super::text::words(line.trim_ascii()).skip(1))
            {
                succeed([&[], words.next().unwrap_or_default(), words.next().unwrap_or_default()]);
            }
            return;
        }
        (_, Status::Success) => return succeed([&[]; 3]),
        (Kind::Item(Verb::Append | Verb::Prepend), Status::NoSuchKey | CONFLICT)
            if !style.has_token || *status != CONFLICT =>
        {
            (5, "Not stored.")
        }
        (Kind::Item(Verb::Increment | Verb::Decrement), CONFLICT) if !style.has_token => {
            (6, "Non-numeric server-side value for incr or decr")
        }
        (_, Status::NoSuchKey) => (1, "Not found"),
        (_, CONFLICT) => (2, "Data exists for key."),
        (_, Status::InvalidValue) => (3, "Too large."),
        (_, Status::Malformed) => (4, "Invalid arguments"),
        (_, Status::UnknownCommand) => (0x81, "Unknown command"),
        (_, Status::OutOfSpace) => (0x82, "Out of memory"),
        (_, super::BUSY | super::NO_QUORUM | super::ITEM_ABSENT) => (0x85, server_error(*status)),
        (_, READ_ONLY) => (0x20, server_error(READ_ONLY)),
        _ if *status == flush_refusal() => (0x20, "flush_all not allowed"),
        _ => (0x84, server_error(*status)),
    };
    style.push((code, 0), [&[], &[], message.as_bytes()], out);
}
