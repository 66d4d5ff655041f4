//! The meta commands `mg`, `ms`, `md`, `ma` and `mn`.
//!
//! Flags for stale items and leases are refused, because ignoring them would change what a client's code means.

use super::text::{self, BAD_FORMAT, NOT_A_NUMBER, push_error, push_line, push_number, say, signed, words};
use super::{Action, Options, Outcome, Parsed, State, Step, expiry_of};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use violet_client::Status;
use violet_client::wire::item::{CONFLICT, Command, Expiry, NAME_BYTES_MAX, Verb, number_of};

/// The longest opaque token, with its flag.
const OPAQUE_BYTES_MAX: usize = 32;

/// The reply to a meta command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Style {
    verb: Verb,
    has_token: bool,
}

/// What the flags of a command say beside its [`Command`].
#[derive(Default)]
struct Flags {
    is_base64: bool,
    is_quiet: bool,
    /// `T`, and `N`, which lets the command create the item.
    expiry: Option<Expiry>,
    created: Option<Expiry>,
    initial: u64,
}

/// Parses the command `m` + `letter`, whose line takes `consumed` bytes of the input. `name` takes a decoded key.
pub(super) fn parse<'a>(
    state: State,
    (letter, arguments): (u8, &'a [u8]),
    (input, consumed): (&'a [u8], usize),
    options: &Options,
    name: &'a mut Vec<u8>,
) -> Parsed<'a> {
    let (verb, allowed): (_, &[u8]) = match letter {
        b'n' => return Ok(say("MN", consumed)),
        b'g' => (Verb::Get, b"bcfhklOqstTuvLP"),
        b's' => (Verb::Set, b"bcCFkMNOqTLP"),
        b'd' => (Verb::Remove, b"bCkOqLP"),
        b'a' => (Verb::Increment, b"bcCDJkMNOqtTvLP"),
        _ => return Ok(say("ERROR", consumed)),
    };
    let mut words = words(arguments);
    let (key, data_bytes) =
        (words.next(), if verb == Verb::Set { words.next().and_then(text::length) } else { Some(0) });
    let (Some(key), Some(data_bytes)) = (key, data_bytes) else { return Ok(say(BAD_FORMAT, consumed)) };
    let (mut command, mut flags) =
        (Command { verb, name: key, delta: 1, ..Command::default() }, Flags::default());
    let mut checked = words.try_for_each(|word| match allowed.contains(&word[0]) {
        true => {
            read_flag(word, &mut command, &mut flags).ok_or("CLIENT_ERROR bad token in command line format")
        }
        false => Err("CLIENT_ERROR invalid flag"),
    });
    if flags.is_base64 {
        name.clear();
        checked = checked.and(STANDARD.decode_vec(key, name).map_err(|_| "CLIENT_ERROR error decoding key"));
        command.name = name;
    }
    if checked.is_ok() && !(1..=NAME_BYTES_MAX).contains(&command.name.len()) {
        checked = Err(BAD_FORMAT);
    }
    let creates = matches!(command.verb, Verb::Append | Verb::Prepend) || command.verb.counts();
    command.initial = flags.created.filter(|_| creates).map(|_| flags.initial);
    command.expiry = flags.expiry.or(flags.created.filter(|_| creates)).unwrap_or_default();
    let style = super::Style::Meta(Style { verb: command.verb, has_token: command.token != 0 });
    let is_quiet_read = verb == Verb::Get && flags.is_quiet;
    let step = match checked {
        Ok(()) => {
            Step { echo: arguments, is_quiet_read, ..Step::new(Action::Item(command), style, consumed) }
        }
        Err(error) => say(error, consumed),
    };
    if verb == Verb::Set {
        return text::with_data(step, state, (input, data_bytes), options);
    }
    let touch = |expiry| Command {
        verb: Verb::Touch,
        name: command.name,
        token: command.token,
        expiry,
        ..Command::default()
    };
    Ok(step.after(flags.expiry.filter(|_| checked.is_ok()).map(touch), state))
}

fn read_flag(word: &[u8], command: &mut Command<'_>, flags: &mut Flags) -> Option<()> {
    let argument = &word[1..];
    match word[0] {
        b'b' => flags.is_base64 = true,
        b'q' => flags.is_quiet = true,
        b'C' => command.token = number_of(argument).map(|token| if token == 0 { u64::MAX } else { token })?,
        b'D' => command.delta = number_of(argument)?,
        b'F' => command.value.version = text::flags(argument)?,
        b'J' => flags.initial = number_of(argument)?,
        b'N' => flags.created = Some(expiry_of(signed(argument)?)),
        b'T' => flags.expiry = Some(expiry_of(signed(argument)?)),
        b'O' if OPAQUE_BYTES_MAX < word.len() => return None,
        b'M' => {
            command.verb = match (command.verb.counts(), &argument.to_ascii_uppercase()[..]) {
                (true, b"I" | b"+") => Verb::Increment,
                (true, b"D" | b"-") => Verb::Decrement,
                (false, b"S") => Verb::Set,
                (false, b"E") => Verb::Add,
                (false, b"R") => Verb::Replace,
                (false, b"A") => Verb::Append,
                (false, b"P") => Verb::Prepend,
                _ => return None,
            };
        }
        _ => {}
    }
    Some(())
}

/// `arguments` are those of the request: the key, for `ms` a length, and the flags.
pub(super) fn format(
    Style { verb, has_token }: Style,
    arguments: &[u8],
    Outcome { status, reply }: &Outcome<'_>,
    out: &mut Vec<u8>,
    push_value: impl FnOnce(&mut Vec<u8>, &[u8]),
) {
    let mut flags = words(arguments);
    let key = flags.next().unwrap_or_default();
    let has = |flag: u8| flags.clone().any(|word| word[0] == flag);
    let (is_success, is_storage) =
        (*status == Status::Success, !matches!(verb, Verb::Get | Verb::Remove) && !verb.counts());
    let code = match *status {
        Status::Success if has(b'v') => "VA ",
        Status::Success if verb != Verb::Get && has(b'q') => return,
        Status::Success => "HD",
        Status::NoSuchKey if verb == Verb::Get && has(b'q') => return,
        Status::NoSuchKey if verb == Verb::Get => "EN",
        Status::NoSuchKey | CONFLICT if is_storage && !has_token => "NS",
        Status::NoSuchKey => "NF",
        CONFLICT if has_token => "EX",
        CONFLICT if verb.counts() => return push_line(&[NOT_A_NUMBER.as_bytes()], out),
        _ => return push_error(*status, out),
    };
    out.extend_from_slice(code.as_bytes());
    if code == "VA " {
        push_number(reply.value.bytes.len() as u64, out);
    }
    for word in flags.clone() {
        let number = match word[0] {
            b'O' => Err([word, b"", b""]),
            b'k' => Err([&b"k"[..], key, if has(b'b') { &b" b"[..] } else { &[] }]),
            b'c' if is_success || is_storage => Ok(crate::replica::numbers::short_token(reply.token)),
            _ if !is_success => continue,
            b'f' => Ok((reply.value.version as u32).into()),
            b's' => Ok(reply.value.bytes.len() as u64),
            b't' if reply.ttl_ms == 0 => Err([&b"t-1"[..], b"", b""]),
            b't' => Ok(reply.ttl_ms.div_ceil(1_000)),
            // Accesses are not recorded.
            b'h' | b'l' => Ok(0),
            _ => continue,
        };
        out.push(b' ');
        match number {
            Ok(number) => {
                out.push(word[0]);
                push_number(number, out);
            }
            Err(parts) => parts.iter().for_each(|part| out.extend_from_slice(part)),
        }
    }
    push_line(&[], out);
    if code == "VA " {
        push_value(out, reply.value.bytes);
        push_line(&[], out);
    }
}
