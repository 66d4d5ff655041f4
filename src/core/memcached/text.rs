//! The classic text protocol. Lines that begin with a meta command go on to [`super::meta`].

use super::output::OUTPUT_BYTES_MAX;
use super::statistics::Topic;
use super::transaction::Plan;
use super::{
    Action, Options, Outcome, Parsed, READ_ONLY, State, Step, VERSION, expiry_of, flush_refusal, meta,
    server_error,
};
use crate::replica::tokens::ItemToken;
use memchr::{memchr, memchr2};
use smallvec::SmallVec;
use violet_wire::item::{CONFLICT, Command, Expiry, NAME_BYTES_MAX, Verb, number_of};
use violet_wire::{Status, Value};

/// The longest line, except for those that list keys.
pub(super) const LINE_BYTES_MAX: usize = 2_048;
pub(super) const BAD_FORMAT: &str = "CLIENT_ERROR bad command line format";
pub(super) const NOT_A_NUMBER: &str = "CLIENT_ERROR cannot increment or decrement non-numeric value";

/// The parser's state within the key list of a `get`, `gets`, `gat` or `gats`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Keys {
    with_tokens: bool,
    /// The expiry of a `gat`.
    touch: Option<Expiry>,
}

/// Which reply format a text command uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    Stored,
    Swapped,
    Deleted,
    Touched,
    Counted,
    Flushed,
    /// The `VALUE` block for one key of a retrieval command.
    Value {
        with_token: bool,
    },
    Statistics,
    Version,
    /// A fixed line of text.
    Line(&'static str),
}

/// A step that answers with a line. `ERROR` and `CLIENT_ERROR` count as invalid commands.
pub(super) fn say(line: &'static str, consumed: usize) -> Step<'static> {
    let status = if line.contains("ERROR") { Status::Malformed } else { Status::Success };
    Step::new(Action::Answer(status), super::Style::Text(Style::Line(line)), consumed)
}

pub(super) fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    line.split(|byte| *byte == b' ').filter(|word| !word.is_empty())
}

/// The fast path of the number parsers: up to nine digits and nothing else.
#[inline]
fn short_number(word: &[u8]) -> Option<u32> {
    let append = |number: u32, byte: &u8| byte.is_ascii_digit().then(|| number * 10 + u32::from(byte - b'0'));
    if matches!(word.len(), 1..=9) { word.iter().try_fold(0, append) } else { None }
}

fn unsigned(word: &[u8]) -> Option<u64> {
    short_number(word).map(u64::from).or_else(|| number_of(word))
}

pub(super) fn signed(word: &[u8]) -> Option<i64> {
    short_number(word).map(i64::from).or_else(|| std::str::from_utf8(word).ok()?.parse().ok())
}

/// Whether [`names_of_gets`] may find a name.
#[inline]
pub(super) fn may_name_keys(state: State, input: &[u8]) -> bool {
    matches!(state, State::Keys(_)) || input.starts_with(b"get ")
}

/// The names in the consecutive `get` commands at the start of the input, each with the offset of its end. It validates nothing.
pub(super) fn names_of_gets(state: State, input: &[u8]) -> impl Iterator<Item = (&[u8], usize)> {
    let (mut rest, mut is_in_get) = (input, matches!(state, State::Keys(_)));
    std::iter::from_fn(move || {
        loop {
            if !is_in_get {
                rest = rest.strip_prefix(b"get ")?;
            }
            let (start, length) = (input.len() - rest.len(), memchr2(b' ', b'\n', rest)?);
            let name = rest[..length].strip_suffix(b"\r").unwrap_or(&rest[..length]);
            (is_in_get, rest) = (rest[length] == b' ', &rest[length + 1..]);
            if !name.is_empty() {
                return Some((name, start + name.len()));
            }
        }
    })
}

/// The names in the consecutive `set` commands at the start of the input, each with the offset of its end. It validates nothing.
pub(super) fn names_of_sets(input: &[u8]) -> impl Iterator<Item = (&[u8], usize)> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let rest = input.get(start..)?.strip_prefix(b"set ")?;
        let line = &rest[..memchr(b'\n', rest)?];
        let (name, numbers) = line.split_at(memchr(b' ', line)?);
        let data_bytes = length(numbers.trim_ascii().split(|byte| *byte == b' ').nth(2)?)?;
        let end = start + b"set ".len() + name.len();
        start = end + numbers.len() + b"\n".len() + data_bytes + b"\r\n".len();
        Some((name, end))
    })
}

/// A client's flags, as the version of a value.
pub(super) fn flags(word: &[u8]) -> Option<i32> {
    Some(u32::try_from(unsigned(word)?).ok()? as i32)
}

/// The length of a data block.
pub(super) fn length(word: &[u8]) -> Option<usize> {
    i32::try_from(unsigned(word)?).ok().map(|bytes| bytes as usize)
}

pub(super) fn push_number(number: u64, out: &mut Vec<u8>) {
    // Most flags are 0.
    if number == 0 {
        return out.push(b'0');
    }
    let (mut digits, mut at, mut rest) = ([0; 20], 20, number);
    while rest != 0 {
        at -= 1;
        (digits[at], rest) = (b'0' + (rest % 10) as u8, rest / 10);
    }
    out.extend_from_slice(&digits[at..]);
}

pub(super) fn parse<'a>(
    state: State,
    input: &'a [u8],
    options: &Options,
    name: &'a mut Vec<u8>,
) -> Parsed<'a> {
    match state {
        State::Keys(keys) => return next_key(keys, input, 0),
        State::SkipLine => {
            let end = input.iter().position(|byte| *byte == b'\n');
            return Ok(end.map_or(Step::skip(input.len(), state), |end| Step::skip(end + 1, State::Command)));
        }
        _ if input.starts_with(b"get ") && input.get(4).is_some_and(|byte| b' ' < *byte) => {
            return next_key(Keys { with_tokens: false, touch: None }, input, 4);
        }
        _ => {}
    }
    let start = &input[..input.len().min(LINE_BYTES_MAX)];
    let end = memchr(b'\n', start);
    if end.is_none() && start.len() < LINE_BYTES_MAX {
        return Err(input.len() + 1);
    }
    let line = &start[..end.unwrap_or(start.len())];
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let words: SmallVec<[&[u8]; 8]> = words(line).collect();
    let offset_of = |word: &[u8]| word.as_ptr().addr() - input.as_ptr().addr();
    match (&words[..], end) {
        (&[verb @ (b"get" | b"gets"), key, ..], _) => {
            next_key(Keys { with_tokens: verb == b"gets", touch: None }, input, offset_of(key))
        }
        (&[verb @ (b"gat" | b"gats"), seconds, key, ..], _) => Ok(match signed(seconds) {
            Some(seconds) => {
                let keys = Keys { with_tokens: verb == b"gats", touch: Some(expiry_of(seconds)) };
                Step::skip(offset_of(key), State::Keys(keys))
            }
            None => Step { next: State::SkipLine, ..say("CLIENT_ERROR invalid exptime argument", 0) },
        }),
        (_, None) => Ok(Step { next: State::Closed, ..say("CLIENT_ERROR line too long", input.len()) }),
        (&[verb @ [b'm', _], ..], Some(end)) => {
            meta::parse(state, (verb[1], &line[offset_of(verb) + 2..]), (input, end + 1), options, name)
        }
        (words, Some(end)) => {
            let (words, has_reply) = words
                .strip_suffix(&[&b"noreply"[..]])
                .filter(|rest| takes_noreply(rest))
                .map_or((words, true), |rest| (rest, false));
            let step = parse_command(state, words, (input, end + 1), options)?;
            Ok(if has_reply { step } else { Step { style: super::Style::NoReply, ..step } })
        }
    }
}

/// Whether a `noreply` after these words is the option, rather than a key or another argument.
fn takes_noreply(words: &[&[u8]]) -> bool {
    matches!(words, [b"flush_all" | b"verbosity"] | [_, _, ..])
}

fn next_key(keys: Keys, input: &[u8], from: usize) -> Parsed<'_> {
    let start = from + input[from..].iter().take_while(|byte| **byte == b' ').count();
    let rest = &input[start..input.len().min(start + NAME_BYTES_MAX + 2)];
    let too_long = || Ok(Step { next: State::SkipLine, ..say(BAD_FORMAT, start) });
    let Some(length) = memchr2(b' ', b'\n', rest) else {
        return match start {
            _ if NAME_BYTES_MAX + 1 < rest.len() => too_long(),
            0 => Err(input.len() + 1),
            _ => Ok(Step::skip(start, State::Keys(keys))),
        };
    };
    let name = if rest[length] == b'\n' { rest[..length].strip_suffix(b"\r") } else { None }
        .unwrap_or(&rest[..length]);
    match name.len() {
        0 => Ok(say("END", start + length + 1)),
        bytes if NAME_BYTES_MAX < bytes => too_long(),
        _ => Ok(Step {
            action: match keys.touch {
                Some(expiry) => Action::Fetch(name, Plan::touching(expiry)),
                None => Action::Item(Command { name, ..Command::default() }),
            },
            style: super::Style::Text(Style::Value { with_token: keys.with_tokens }),
            echo: name,
            consumed: start + length,
            next: State::Keys(keys),
            is_quiet_read: false,
        }),
    }
}

/// Parses the words of a line that takes `consumed` bytes of the input.
fn parse_command<'a>(
    state: State,
    words: &[&'a [u8]],
    (input, consumed): (&'a [u8], usize),
    options: &Options,
) -> Parsed<'a> {
    let step = |action, style| Step::new(action, super::Style::Text(style), consumed);
    let item = |command: Command<'a>, style| match command.name.len() {
        ..=NAME_BYTES_MAX => step(Action::Item(command), style),
        _ => say(BAD_FORMAT, consumed),
    };
    Ok(match *words {
        // Extra words are ignored, as in memcached. The data block must not run as a command.
        [
            verb @ (b"set" | b"add" | b"replace" | b"append" | b"prepend" | b"cas"),
            name,
            client_flags,
            seconds,
            bytes,
            ..,
        ] => {
            let Some(bytes) = length(bytes) else { return Ok(say(BAD_FORMAT, consumed)) };
            // Memcached gives no item the token 0, which here means "any".
            let token = match verb {
                b"cas" => words
                    .get(5)
                    .and_then(|word| number_of(word))
                    .map(|it| if it == 0 { u64::MAX } else { it }),
                _ => Some(0),
            };
            let (Some(version), Some(seconds), Some(token), ..=NAME_BYTES_MAX) =
                (flags(client_flags), signed(seconds), token, name.len())
            else {
                return Ok(Step { next: State::Skip(bytes + 2), ..say(BAD_FORMAT, consumed) });
            };
            let verb = match verb {
                b"add" => Verb::Add,
                b"replace" => Verb::Replace,
                b"append" => Verb::Append,
                b"prepend" => Verb::Prepend,
                _ => Verb::Set,
            };
            let value = Value { bytes: &[], version };
            let command =
                Command { verb, name, value, expiry: expiry_of(seconds), token, ..Command::default() };
            return with_data(
                item(command, if token == 0 { Style::Stored } else { Style::Swapped }),
                state,
                (input, bytes),
                options,
            );
        }
        [b"delete", name] | [b"delete", name, b"0"] => {
            item(Command { verb: Verb::Remove, name, ..Command::default() }, Style::Deleted)
        }
        [b"delete", _, _] => {
            say("CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]", consumed)
        }
        [verb @ (b"incr" | b"decr"), name, delta] => match number_of(delta) {
            Some(delta) => {
                let verb = if verb == b"incr" { Verb::Increment } else { Verb::Decrement };
                item(Command { verb, name, delta, ..Command::default() }, Style::Counted)
            }
            None => say("CLIENT_ERROR invalid numeric delta argument", consumed),
        },
        [b"touch", name, seconds] => match signed(seconds) {
            Some(seconds) => item(
                Command { verb: Verb::Touch, name, expiry: expiry_of(seconds), ..Command::default() },
                Style::Touched,
            ),
            None => say("CLIENT_ERROR invalid exptime argument", consumed),
        },
        [b"flush_all"] => step(Action::Flush(Expiry::Never), Style::Flushed),
        [b"flush_all", seconds] => match signed(seconds) {
            Some(seconds) => step(Action::Flush(expiry_of(seconds)), Style::Flushed),
            None => say("CLIENT_ERROR invalid exptime argument", consumed),
        },
        [b"stats", b"cachedump", ..] => say("CLIENT_ERROR stats cachedump not allowed", consumed),
        [b"stats", b"detail", ..] => say("CLIENT_ERROR stats detail not allowed", consumed),
        [b"stats"] | [b"stats", _] => match Topic::parse(words.get(1).copied().unwrap_or_default()) {
            Some(topic) => step(Action::Statistics(topic), Style::Statistics),
            None => say("ERROR", consumed),
        },
        // memcached-tool reads until `END` or the end of the connection.
        [b"lru_crawler", b"metadump", ..] => {
            Step { next: State::Closed, ..say("ERROR metadump not allowed", consumed) }
        }
        [b"version", ..] => step(Action::Answer(Status::Success), Style::Version),
        [b"verbosity", level] if number_of(level).is_some() => say("OK", consumed),
        [b"quit", ..] => Step::skip(consumed, State::Closed),
        // The body of an HTTP request must not run as commands.
        [.., version] if version.starts_with(b"HTTP/") => {
            Step { action: Action::Answer(Status::Malformed), ..Step::skip(consumed, State::Closed) }
        }
        _ => say("ERROR", consumed),
    })
}

/// Adds the data block of this length, which follows the line, to the step of a storage command.
pub(super) fn with_data<'a>(
    mut step: Step<'a>,
    state: State,
    (input, bytes): (&'a [u8], usize),
    options: &Options,
) -> Parsed<'a> {
    let (Action::Item(command) | Action::Extended(command)) = &mut step.action else {
        return Ok(Step { next: State::Skip(bytes + 2), ..step });
    };
    if options.value_bytes_max < bytes {
        let removal = oversized_removal(command);
        return Ok(Step {
            action: Action::Answer(Status::InvalidValue),
            next: State::Skip(bytes + 2),
            ..step
        }
        .after(removal, state));
    }
    let end = step.consumed + bytes + 2;
    if options.sheds_value && input.len() < end {
        return Ok(Step { action: Action::Answer(super::BUSY), next: State::Skip(bytes + 2), ..step });
    }
    let Some(data) = input.get(step.consumed..end).ok_or(end)?.strip_suffix(b"\r\n") else {
        return Ok(say("CLIENT_ERROR bad data chunk", end));
    };
    command.value.bytes = data;
    Ok(Step { consumed: end, ..step })
}

/// As in memcached, an oversized `set` deletes the old value, so that a cache does not keep serving it.
pub(super) fn oversized_removal<'a>(command: &Command<'a>) -> Option<Command<'a>> {
    (command.verb == Verb::Set && command.token == 0).then_some(Command {
        verb: Verb::Remove,
        name: command.name,
        ..Command::default()
    })
}

pub(super) fn push_line(parts: &[&[u8]], out: &mut Vec<u8>) {
    parts.iter().chain([&&b"\r\n"[..]]).for_each(|part| out.extend_from_slice(part));
}

pub(super) fn push_error(status: Status, out: &mut Vec<u8>) {
    let kind = if status == READ_ONLY { b"CLIENT_ERROR " } else { b"SERVER_ERROR " };
    push_line(&[kind, server_error(status).as_bytes()], out);
}

pub(super) fn format(
    style: Style,
    name: &[u8],
    Outcome { status, reply }: &Outcome<'_>,
    out: &mut Vec<u8>,
    push_value: impl FnOnce(&mut Vec<u8>, &[u8]),
) {
    let line = match (style, *status) {
        (Style::Value { .. }, Status::NoSuchKey) => return,
        (Style::Value { with_token }, Status::Success) => {
            out.reserve(name.len() + reply.value.bytes.len().min(OUTPUT_BYTES_MAX) + 64);
            out.extend_from_slice(b"VALUE ");
            out.extend_from_slice(name);
            let token = if with_token { ItemToken::decode(reply.token).for_text() } else { 0 };
            let numbers = [(reply.value.version as u32).into(), reply.value.bytes.len() as u64, token];
            for number in &numbers[..2 + usize::from(with_token)] {
                out.push(b' ');
                push_number(*number, out);
            }
            out.extend_from_slice(b"\r\n");
            push_value(out, reply.value.bytes);
            return out.extend_from_slice(b"\r\n");
        }
        (Style::Counted | Style::Statistics, Status::Success) => return push_line(&[reply.value.bytes], out),
        (Style::Version, _) => return push_line(&[b"VERSION ", VERSION.as_bytes()], out),
        (Style::Line(line), Status::Success | Status::Malformed) => line,
        (Style::Stored | Style::Swapped, Status::Success) => "STORED",
        (Style::Stored, Status::NoSuchKey | CONFLICT) => "NOT_STORED",
        (Style::Deleted, Status::Success) => "DELETED",
        (Style::Touched, Status::Success) => "TOUCHED",
        (Style::Flushed, Status::Success) => "OK",
        (Style::Flushed, _) if *status == flush_refusal() => "CLIENT_ERROR flush_all not allowed",
        (Style::Counted, CONFLICT) => NOT_A_NUMBER,
        (Style::Swapped, CONFLICT) => "EXISTS",
        (Style::Touched, CONFLICT) => "CLIENT_ERROR cannot touch a set of siblings",
        (_, Status::NoSuchKey) => "NOT_FOUND",
        _ => return push_error(*status, out),
    };
    push_line(&[line.as_bytes()], out);
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_names_of_sets_are_found_behind_their_data() {
        let input = b"set a 0 1 7\r\nset x 0\r\nset bc 0 0 0 noreply\r\n\r\nset d 0 0 99\r\nv";
        let names = Vec::from_iter(super::names_of_sets(input));
        assert_eq!(names, [(&b"a"[..], 5), (b"bc", 28), (b"d", 51)]);
        assert_eq!(super::names_of_sets(b"set a 0 0\r\nset b 0 0 1\r\n").count(), 0);
    }
}
