//! Parses the meta commands `mg`, `ms`, `md`, `ma` and `mn`, and formats their replies.
//!
//! As in memcached, a command ignores the flags that only other commands use.

use super::text::{self, BAD_FORMAT, NOT_A_NUMBER, push_error, push_line, push_number, say, signed, words};
use super::transaction::Plan;
use super::{Action, Options, Outcome, Parsed, State, Step, expiry_of};
use crate::replica::tokens::{ID_MAX, ItemToken};
use crate::requests::op::Extension;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use violet_wire::item::{CONFLICT, Command, Expiry, NAME_BYTES_MAX, Reply, Verb, number_of};
use violet_wire::{Status, Value};

/// The nodes' estimates of the time differ slightly, which must not round a fresh TTL up by a second.
const TTL_SLACK_MS: u64 = 50;

/// The longest opaque token, with its flag.
const OPAQUE_BYTES_MAX: usize = 32;

/// What is needed to format the reply to a meta command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Style {
    pub(super) verb: Verb,
    has_token: bool,
    /// Whether the command is a read that may win the lease of a stale item.
    pub(super) may_win: bool,
    /// The read has won the item's lease.
    pub(super) has_won: bool,
}

/// The parsed flags of a meta command that its [`Command`] has no field for.
#[derive(Default)]
struct Flags {
    is_base64: bool,
    is_quiet: bool,
    invalidates: bool,
    clears: bool,
    wants_size: bool,
    token: Option<u64>,
    /// `N`, which lets the command create the item. In the plan, a later `T` overrides it.
    created: Option<Expiry>,
    initial: u64,
    plan: Plan,
}

/// Parses the command `m` + `letter`, whose line takes `consumed` bytes of the input. `name` takes a decoded key.
pub(super) fn parse<'a>(
    state: State,
    (letter, arguments): (u8, &'a [u8]),
    (input, consumed): (&'a [u8], usize),
    options: &Options,
    name: &'a mut Vec<u8>,
) -> Parsed<'a> {
    let verb = match letter {
        b'n' => return Ok(say("MN", consumed)),
        b'g' => Verb::Get,
        b's' => Verb::Set,
        b'd' => Verb::Remove,
        b'a' => Verb::Increment,
        _ => return Ok(say("ERROR", consumed)),
    };
    let mut words = words(arguments);
    let (key, data_bytes) =
        (words.next(), if verb == Verb::Set { words.next().and_then(text::length) } else { Some(0) });
    let (Some(key), Some(data_bytes)) = (key, data_bytes) else { return Ok(say(BAD_FORMAT, consumed)) };
    let (mut command, mut flags) =
        (Command { verb, name: key, delta: 1, ..Command::default() }, Flags::default());
    let mut checked = words.try_for_each(|word| flags.read(word, &mut command));
    if flags.is_base64 {
        name.clear();
        checked = checked.and(STANDARD.decode_vec(key, name).map_err(|_| "CLIENT_ERROR error decoding key"));
        command.name = name;
    }
    if checked.is_ok() && !(1..=NAME_BYTES_MAX).contains(&command.name.len()) {
        checked = Err(BAD_FORMAT);
    }
    let step = match checked {
        Ok(()) => {
            let action = flags.action(&mut command);
            let style = super::Style::Meta(Style {
                verb: command.verb,
                has_token: command.token != 0,
                may_win: command.verb == Verb::Get,
                has_won: false,
            });
            Step {
                echo: arguments,
                is_quiet_read: verb == Verb::Get && flags.is_quiet,
                ..Step::new(action, style, consumed)
            }
        }
        Err(error) => say(error, consumed),
    };
    if verb == Verb::Set { text::with_data(step, state, (input, data_bytes), options) } else { Ok(step) }
}

/// The extension in the arguments of a command that has been parsed. Few commands have one, so steps do not carry it.
pub(super) fn extension_of(command: &Command<'_>, arguments: &[u8]) -> Extension {
    let (mut flags, mut copy) = (Flags::default(), *command);
    for word in words(arguments).skip(1 + usize::from(stores(command.verb))) {
        flags.read(word, &mut copy).expect("the parser has checked the flags");
    }
    flags.extension(command)
}

/// Strips the value from the reply to an extended write, and stores its length in the field for the client's flags. The
/// length is all that `ms` reports.
pub(super) fn without_value(reply: &Reply<'_>) -> Reply<'static> {
    Reply {
        token: reply.token,
        ttl_ms: reply.ttl_ms,
        value: Value { bytes: &[], version: reply.value.bytes.len() as i32 },
    }
}

fn stores(verb: Verb) -> bool {
    !matches!(verb, Verb::Get | Verb::Remove) && !verb.counts()
}

fn appends(verb: Verb) -> bool {
    matches!(verb, Verb::Append | Verb::Prepend)
}

impl Flags {
    #[inline]
    fn read(&mut self, word: &[u8], command: &mut Command<'_>) -> Result<(), &'static str> {
        const BAD_TOKEN: &str = "CLIENT_ERROR bad token in command line format";
        let (argument, plan) = (&word[1..], &mut self.plan);
        let number = || number_of(argument).ok_or(BAD_TOKEN);
        let expiry = || signed(argument).map(expiry_of).ok_or(BAD_TOKEN);
        match word[0] {
            b'b' => self.is_base64 = true,
            b'q' => self.is_quiet = true,
            b's' => self.wants_size = true,
            b't' => {
                (plan.reports_touch, plan.reports_creation) =
                    (plan.touch.is_some(), plan.touch.or(plan.creation).is_some())
            }
            b'x' => self.clears = true,
            b'C' => self.token = Some(number()?),
            b'D' => command.delta = number()?,
            b'E' if ID_MAX < number()? => return Err("CLIENT_ERROR a CAS token has at most 53 bits"),
            b'E' => plan.new_token = Some(number()?),
            b'F' => command.value.version = text::flags(argument).ok_or(BAD_TOKEN)?,
            b'I' => self.invalidates = true,
            b'J' => self.initial = number()?,
            b'M' => command.verb = verb_of_mode(command.verb, argument).ok_or(BAD_TOKEN)?,
            b'N' => {
                self.created = Some(expiry()?);
                plan.creation = self.created;
            }
            b'R' => (plan.recache, plan.recaches_after_touch) = (Some(expiry()?), plan.touch.is_some()),
            b'T' => {
                plan.touch = Some(expiry()?);
                plan.creation = plan.creation.and(plan.touch);
            }
            b'O' if OPAQUE_BYTES_MAX < word.len() => return Err(BAD_TOKEN),
            b'c' | b'f' | b'h' | b'k' | b'l' | b'u' | b'v' | b'L' | b'O' | b'P' => {}
            _ => return Err("CLIENT_ERROR invalid flag"),
        }
        Ok(())
    }

    /// Completes the command, and selects how it runs.
    #[inline]
    fn action<'a>(&self, command: &mut Command<'a>) -> Action<'a> {
        let (verb, plan) = (command.verb, &self.plan);
        if verb == Verb::Get {
            return match plan.touch.is_some() || plan.asks_for_lease() {
                true => Action::Fetch(command.name, Plan { may_win: true, ..*plan }),
                false => Action::Item(*command),
            };
        }
        let may_create = appends(verb) || verb.counts();
        command.initial = self.created.filter(|_| may_create).map(|_| self.initial);
        command.token = match self.token {
            // Memcached gives no item the token 0, which here means "any".
            Some(0) if !may_create && verb != Verb::Add => u64::MAX,
            Some(token) if verb != Verb::Add => token,
            Some(_) | None => 0,
        };
        command.expiry = match verb {
            Verb::Append | Verb::Prepend => self.created.unwrap_or_default(),
            Verb::Increment | Verb::Decrement => plan.creation.unwrap_or_default(),
            Verb::Remove if self.invalidates && !self.clears => plan.touch.unwrap_or(Expiry::Keep),
            _ => plan.touch.unwrap_or_default(),
        };
        if verb.counts() {
            command.value.version = 0;
        }
        let creates_despite_token = command.token != 0 && command.initial.is_some();
        match creates_despite_token || self.extension(command) != Extension::default() {
            true => Action::Extended(*command),
            false => Action::Item(*command),
        }
    }

    #[inline]
    fn extension(&self, &Command { verb, token, .. }: &Command<'_>) -> Extension {
        let (removes, swaps) =
            (verb == Verb::Remove, matches!(verb, Verb::Set | Verb::Replace) && token != 0);
        Extension {
            new_token: self.plan.new_token.filter(|_| !removes || self.invalidates || self.clears),
            renewal: self.plan.touch.filter(|_| verb.counts()),
            invalidates: self.invalidates && (removes || swaps),
            clears: self.clears && removes,
            leases: false,
            returns_value: self.wants_size && appends(verb),
        }
    }
}

fn verb_of_mode(verb: Verb, mode: &[u8]) -> Option<Verb> {
    Some(match (verb.counts(), &mode.to_ascii_uppercase()[..]) {
        _ if matches!(verb, Verb::Get | Verb::Remove) => verb,
        (true, b"I" | b"+") => Verb::Increment,
        (true, b"D" | b"-") => Verb::Decrement,
        (false, b"S") => Verb::Set,
        (false, b"E") => Verb::Add,
        (false, b"R") => Verb::Replace,
        (false, b"A") => Verb::Append,
        (false, b"P") => Verb::Prepend,
        _ => return None,
    })
}

/// Appends the reply to a meta command. `arguments` are those of the request: the key, for `ms` a length, and the flags.
pub(super) fn format(
    Style { verb, has_token, has_won, .. }: Style,
    arguments: &[u8],
    outcome @ Outcome { status, reply }: &Outcome<'_>,
    out: &mut Vec<u8>,
    push_value: impl FnOnce(&mut Vec<u8>, &[u8]),
) {
    let (token, is_read) = (ItemToken::decode(reply.token), verb == Verb::Get);
    let (mut is_quiet, mut wants_value, mut is_unchanged) = (false, false, false);
    for word in words(arguments).skip(1) {
        match word[0] {
            b'q' => is_quiet = true,
            b'v' => wants_value = is_read || verb.counts(),
            b'C' => is_unchanged = is_read && number_of(&word[1..]).is_some_and(|given| token.matches(given)),
            _ => {}
        }
    }
    let code = match *status {
        Status::Success if !is_read && is_quiet => return,
        Status::Success if wants_value && !is_unchanged => "VA ",
        Status::Success => "HD",
        Status::NoSuchKey if is_read && is_quiet => return,
        Status::NoSuchKey if is_read => "EN",
        Status::NoSuchKey if appends(verb) => "NS",
        Status::NoSuchKey | CONFLICT if stores(verb) && !has_token => "NS",
        Status::NoSuchKey => "NF",
        CONFLICT if verb.counts() && !has_token => return push_line(&[NOT_A_NUMBER.as_bytes()], out),
        CONFLICT => "EX",
        _ => return push_error(*status, out),
    };
    out.extend_from_slice(code.as_bytes());
    if code == "VA " {
        push_number(reply.value.bytes.len() as u64, out);
    }
    push_flags(verb, arguments, outcome, out);
    for (is_set, flag) in [(token.is_leased && !has_won, b" Z"), (token.is_stale, b" X"), (has_won, b" W")] {
        if is_set && is_read {
            out.extend_from_slice(flag);
        }
    }
    push_line(&[], out);
    if code == "VA " {
        push_value(out, reply.value.bytes);
        push_line(&[], out);
    }
}

/// Appends the flags that the request asks for.
#[inline]
fn push_flags(verb: Verb, arguments: &[u8], Outcome { status, reply }: &Outcome<'_>, out: &mut Vec<u8>) {
    let mut flags = words(arguments);
    let (key, is_success) = (flags.next().unwrap_or_default(), *status == Status::Success);
    let find = |flag: u8| flags.clone().find(|word| word[0] == flag).map(|word| &word[1..]);
    for word in flags.clone() {
        let number = match word[0] {
            b'O' => Err([word, b"", b""]),
            b'k' => Err([&b"k"[..], key, if find(b'b').is_some() { &b" b"[..] } else { &[] }]),
            b'c' if stores(verb) && !is_success => Ok(0),
            b's' if stores(verb) => {
                let sent = flags.clone().next().and_then(number_of).unwrap_or(0);
                match reply.value.version as u64 {
                    _ if !(is_success && appends(verb)) => Ok(sent),
                    // The reply to a retry may lack the length.
                    total if total < sent => continue,
                    total => Ok(total),
                }
            }
            _ if !is_success || verb == Verb::Remove => continue,
            b'c' => {
                // The reply to a retry lacks a chosen token.
                let chosen = if verb == Verb::Get { None } else { find(b'E').and_then(number_of) };
                Ok(chosen.unwrap_or(ItemToken::decode(reply.token).for_meta()))
            }
            _ if stores(verb) => continue,
            b't' if reply.ttl_ms == 0 => Err([&b"t-1"[..], b"", b""]),
            b't' => Ok(reply.ttl_ms.saturating_sub(TTL_SLACK_MS).div_ceil(1_000).max(1)),
            _ if verb.counts() => continue,
            b'f' => Ok((reply.value.version as u32).into()),
            b's' => Ok(reply.value.bytes.len() as u64),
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
}
