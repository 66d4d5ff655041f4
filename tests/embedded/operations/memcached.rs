//! Operations in memcached's text, meta and binary protocols.

use super::entry::Dialect;
use super::operation::{Operation, Outcome, Subject, text_of};
use violet_client::Status;
use violet_client::wire::item::Verb::{self, *};
use violet_client::wire::item::{Command, Expiry};

const HEADER_BYTES: usize = 24;

/// The request; `None` if the dialect cannot express it.
pub fn encode(dialect: Dialect, operation: Operation, subject: &Subject) -> Option<Vec<u8>> {
    let command = subject.command(operation)?;
    let seconds = match command.expiry {
        Expiry::Never => 0,
        Expiry::AfterMs(ms) => (ms / 1_000) as u32,
        Expiry::AtMs(_) | Expiry::Keep => return None,
    };
    match dialect {
        Dialect::Meta if operation == Operation::GetTtl => Some(format!("mg {} t\r\n", subject.name).into()),
        _ if operation == Operation::GetTtl => None,
        Dialect::Text => encode_text(&command, seconds).map(String::into_bytes),
        Dialect::Meta => encode_meta(&command, seconds).map(String::into_bytes),
        Dialect::Binary => encode_binary(&command, seconds),
    }
}

fn encode_text(command: &Command<'_>, seconds: u32) -> Option<String> {
    let Command { verb, token, delta, .. } = *command;
    let (name, value) = (text_of(command.name), text_of(command.value.bytes));
    let arguments = format!("{name} {} {seconds} {}", command.value.version, value.len());
    Some(match verb {
        Set if token != 0 => format!("cas {arguments} {token}\r\n{value}\r\n"),
        _ if token != 0 || command.initial.is_some() => return None,
        Get => format!("gets {name}\r\n"),
        Remove => format!("delete {name}\r\n"),
        Touch => format!("touch {name} {seconds}\r\n"),
        Increment => format!("incr {name} {delta}\r\n"),
        Decrement => format!("decr {name} {delta}\r\n"),
        _ => format!("{} {arguments}\r\n{value}\r\n", format!("{verb:?}").to_lowercase()),
    })
}

fn encode_meta(command: &Command<'_>, seconds: u32) -> Option<String> {
    let (name, value) = (text_of(command.name), text_of(command.value.bytes));
    let condition = if command.token == 0 { String::new() } else { format!(" C{}", command.token) };
    let creation = if command.initial.is_some() { " N0" } else { "" };
    let store = |mode: char| {
        let flags = command.value.version;
        format!("ms {name} {} M{mode} F{flags} T{seconds}{condition}{creation}\r\n{value}\r\n", value.len())
    };
    let count = |mode: char| {
        format!("ma {name} v M{mode} D{} J{}{creation}\r\n", command.delta, command.initial.unwrap_or(0))
    };
    Some(match command.verb {
        Get => format!("mg {name} v f c\r\n"),
        Touch => format!("mg {name} T{seconds}\r\n"),
        Remove => format!("md {name}{condition}\r\n"),
        Set => store('S'),
        Add => store('E'),
        Replace => store('R'),
        Append => store('A'),
        Prepend => store('P'),
        Increment => count('I'),
        Decrement => count('D'),
        _ => return None,
    })
}

fn encode_binary(command: &Command<'_>, seconds: u32) -> Option<Vec<u8>> {
    let storage = [command.value.version.to_be_bytes(), seconds.to_be_bytes()].concat();
    let mut counter = [command.delta.to_be_bytes(), command.initial.unwrap_or(0).to_be_bytes()].concat();
    counter.extend(command.initial.map_or(u32::MAX, |_| seconds).to_be_bytes());
    let (opcode, extras) = match command.verb {
        Get => (0x00, Vec::new()),
        Set => (0x01, storage),
        Add => (0x02, storage),
        Replace => (0x03, storage),
        Remove => (0x04, Vec::new()),
        Increment => (0x05, counter),
        Decrement => (0x06, counter),
        Append if command.initial.is_none() => (0x0e, Vec::new()),
        Prepend if command.initial.is_none() => (0x0f, Vec::new()),
        Touch => (0x1c, seconds.to_be_bytes().to_vec()),
        _ => return None,
    };
    let body = [&extras, command.name, command.value.bytes].concat();
    let mut request = vec![0x80, opcode, 0, command.name.len() as u8, extras.len() as u8, 0, 0, 0];
    request.extend((body.len() as u32).to_be_bytes());
    request.extend([0; 4]);
    request.extend(command.token.to_be_bytes());
    request.extend(body);
    Some(request)
}

/// The outcome in a reply; `None` if that is invalid.
pub fn decode(
    dialect: Dialect,
    operation: Operation,
    reply: &[u8],
    subject: &mut Subject,
) -> Option<Outcome> {
    let verb = subject.command(operation)?.verb;
    let text = text_of(reply);
    let words: Vec<&str> = text.lines().next()?.split(' ').collect();
    let data: Vec<&str> = text.lines().skip(1).collect();
    match dialect {
        Dialect::Binary => decode_binary(verb, reply, subject),
        _ if text == "SERVER_ERROR object too large for cache\r\n" => {
            Some(Outcome::Refused(Status::InvalidValue))
        }
        _ if text == "CLIENT_ERROR cannot increment or decrement non-numeric value\r\n" => {
            Some(Outcome::Conflict)
        }
        Dialect::Text => decode_text(verb, &words, &data, subject),
        Dialect::Meta => decode_meta(verb, &words, &data, subject),
    }
}

fn decode_text(verb: Verb, words: &[&str], data: &[&str], subject: &mut Subject) -> Option<Outcome> {
    Some(match (verb, words, data) {
        (Get, ["VALUE", name, flags, _, token], [value, "END"]) if *name == subject.name => {
            subject.token = token.parse().ok()?;
            Outcome::FoundItem { value: value.to_string(), flags: flags.parse().ok()? }
        }
        (Set | Add | Replace | Append | Prepend, ["STORED"], [])
        | (Remove, ["DELETED"], [])
        | (Touch, ["TOUCHED"], []) => Outcome::Done,
        (Get, ["END"], [])
        | (Replace | Append | Prepend, ["NOT_STORED"], [])
        | (Set | Remove | Touch | Increment | Decrement, ["NOT_FOUND"], []) => Outcome::Missing,
        (Add, ["NOT_STORED"], []) | (Set, ["EXISTS"], []) => Outcome::Conflict,
        (Increment | Decrement, [number], []) => Outcome::Number(number.parse().ok()?),
        _ => return None,
    })
}

fn decode_meta(verb: Verb, words: &[&str], data: &[&str], subject: &mut Subject) -> Option<Outcome> {
    let flag = |word: &str, letter: char| word.strip_prefix(letter)?.parse::<u64>().ok();
    Some(match (verb, words, data) {
        (Get, ["VA", _, flags, token], [value]) => {
            subject.token = flag(token, 'c')?;
            Outcome::FoundItem { value: value.to_string(), flags: flag(flags, 'f')? as i32 }
        }
        (Get, ["HD", "t-1"], []) => Outcome::TtlMinutes(None),
        (Get, ["HD", ttl], []) => Outcome::TtlMinutes(Some(flag(ttl, 't')?.div_ceil(60))),
        (_, ["HD"], []) => Outcome::Done,
        (Get | Touch, ["EN"], [])
        | (Replace | Append | Prepend, ["NS"], [])
        | (Set | Remove | Increment | Decrement, ["NF"], []) => Outcome::Missing,
        (Add, ["NS"], []) | (Set | Remove, ["EX"], []) => Outcome::Conflict,
        (Increment | Decrement, ["VA", _], [number]) => Outcome::Number(number.parse().ok()?),
        _ => return None,
    })
}

fn decode_binary(verb: Verb, reply: &[u8], subject: &mut Subject) -> Option<Outcome> {
    let (header, body) = reply.split_first_chunk::<HEADER_BYTES>()?;
    let status = u16::from_be_bytes([header[6], header[7]]);
    Some(match (verb, status) {
        (Get, 0) => {
            let (flags, value) = body.split_first_chunk()?;
            subject.token = u64::from_be_bytes(*header.last_chunk()?);
            Outcome::FoundItem { value: text_of(value), flags: i32::from_be_bytes(*flags) }
        }
        (Increment | Decrement, 0) => Outcome::Number(u64::from_be_bytes(body.try_into().ok()?)),
        (_, 0) => Outcome::Done,
        (Append | Prepend, 5) | (_, 1) => Outcome::Missing,
        (Increment | Decrement, 6) | (_, 2) => Outcome::Conflict,
        (_, 3) => Outcome::Refused(Status::InvalidValue),
        _ => return None,
    })
}
