//! Checks a [`Command`], chooses its wire command, and reads its reply. All clients do this here. No I/O.

use std::net::SocketAddr;
use std::time::Duration;

use crate::command::{Command, Counter, Entry, Output};
use crate::cookies::Keys;
use crate::exchange::is_write;
use crate::placement::stored_key;
use crate::results::{Error, Item, ItemError, ScanPage, Stored};
use crate::wire::item::{self, CONFLICT, Expiry, LARGE_VALUE_BYTES_MAX, NAME_BYTES_MAX, Verb};
use crate::wire::{self, Format, KEY_BYTES_MAX, Key, MessageId, Operation, Request, Status, Value, scan};

/// The most that a datagram adds to an item's name and value, apart from a seal: the raw header and the command's fields.
const ITEM_OVERHEAD_BYTES: usize = 51 + 39;
/// A cursor has a one-byte length.
const CURSOR_BYTES_MAX: usize = u8::MAX as usize;

/// A valid command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prepared<'a> {
    pub(crate) kind: Kind,
    /// A scan has its prefix as the name and its cursor as the value.
    pub(crate) arguments: item::Command<'a>,
}

/// The wire command, with what is needed to read its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Put,
    /// The plain GET. Like the plain REMOVE, it is sent only as a [fallback](Self::fallback).
    Get,
    Remove,
    Item {
        verb: Verb,
        has_token: bool,
        shape: Shape,
        has_fallback: bool,
    },
    Scan {
        wants_report: bool,
    },
    /// A request that the caller has built, and whose reply it reads itself. No [`Prepared`] has this kind.
    Verbatim {
        /// The command number, as far as the raw format can carry it.
        number: u8,
        is_read: bool,
        has_key: bool,
    },
}

/// Which [`Output`] a successful item command has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Value,
    Done,
    Item,
    Token,
    Number,
}

impl<'a> Prepared<'a> {
    #[inline(always)]
    pub(crate) fn new(command: Command<'a>, format: Format) -> Result<Self, Error> {
        let is_plain = |key: &[u8]| (1..=KEY_BYTES_MAX).contains(&key.len());
        let with_fallback = |verb, key, shape| Self {
            kind: Kind::Item { verb, has_token: false, shape, has_fallback: true },
            arguments: command_for(verb, key),
        };
        match command {
            Command::Get(key) if is_plain(key) => Ok(with_fallback(Verb::Get, key, Shape::Value)),
            Command::Remove(key) if is_plain(key) => Ok(with_fallback(Verb::Remove, key, Shape::Done)),
            Command::Put { key, value, version }
                if is_plain(key) && value.len() <= format.value_bytes_max() =>
            {
                Ok(Self { kind: Kind::Put, arguments: valued(Verb::Set, key, value, version) })
            }
            _ => Self::of_extension(command).map_err(ItemError::local),
        }
    }

    fn of_extension(command: Command<'a>) -> Result<Self, ItemError> {
        let (arguments, shape) = match command {
            Command::Get(key) => (command_for(Verb::Get, key), Shape::Value),
            Command::Put { key, value, version } => (valued(Verb::Set, key, value, version), Shape::Done),
            Command::Remove(key) => (command_for(Verb::Remove, key), Shape::Done),
            Command::GetItem(key) => (command_for(Verb::Get, key), Shape::Item),
            Command::Set(entry) => (store(Verb::Set, entry)?, Shape::Token),
            Command::Add(entry) => (store(Verb::Add, entry)?, Shape::Token),
            Command::Replace(entry) => (store(Verb::Replace, entry)?, Shape::Token),
            Command::Cas { entry, token } => {
                (item::Command { token: nonzero(token)?, ..store(Verb::Set, entry)? }, Shape::Token)
            }
            Command::Touch { key, ttl } => {
                (item::Command { expiry: expiry_of(ttl)?, ..command_for(Verb::Touch, key) }, Shape::Done)
            }
            Command::Increment(counter) => (count(Verb::Increment, counter)?, Shape::Number),
            Command::Decrement(counter) => (count(Verb::Decrement, counter)?, Shape::Number),
            Command::Item(command) => (command, Shape::Item),
            Command::Scan { prefix, cursor } => return Self::of_scan(prefix, cursor, false),
            Command::ScanWithReport { prefix, cursor } => return Self::of_scan(prefix, cursor, true),
        };
        if !(1..=NAME_BYTES_MAX).contains(&arguments.name.len()) {
            return Err(ItemError::KeyLength(arguments.name.len()));
        }
        if LARGE_VALUE_BYTES_MAX < arguments.value.bytes.len() {
            return Err(ItemError::ValueLength(arguments.value.bytes.len()));
        }
        Ok(Self {
            kind: Kind::Item {
                verb: arguments.verb,
                has_token: arguments.token != 0,
                shape,
                has_fallback: false,
            },
            arguments,
        })
    }

    fn of_scan(prefix: &'a [u8], cursor: &'a [u8], wants_report: bool) -> Result<Self, ItemError> {
        if NAME_BYTES_MAX < prefix.len() {
            return Err(ItemError::PrefixLength(prefix.len()));
        }
        if CURSOR_BYTES_MAX < cursor.len() {
            return Err(ItemError::CursorLength(cursor.len()));
        }
        Ok(Self { kind: Kind::Scan { wants_report }, arguments: valued(Verb::Get, prefix, cursor, 0) })
    }

    /// The plain request with the same key, which decides the route. A scan has no key.
    #[inline(always)]
    pub(crate) fn operation(&self, format: Format) -> Operation<'a> {
        if self.kind.is_scan() {
            return Operation::Unknown(scan::COMMAND);
        }
        let key = stored_key(format, &item::key_of(self.arguments.name).expect("the name was checked"));
        match self.arguments.verb {
            Verb::Get => Operation::Get { key },
            Verb::Remove => Operation::Remove { key },
            _ => Operation::Put { key, value: self.arguments.value },
        }
    }

    /// Appends the datagram. `request` has the [`Self::operation`].
    #[inline(always)]
    pub(crate) fn encode(&self, request: &Request<'_>, out: &mut Vec<u8>) {
        match self.kind {
            Kind::Put | Kind::Get | Kind::Remove | Kind::Verbatim { .. } => {
                wire::encode_request(request, out)
            }
            Kind::Item { .. } => self.encode_item(request.format, request.id, out),
            Kind::Scan { wants_report } => {
                let query = scan::Query {
                    prefix: self.arguments.name,
                    cursor: self.arguments.value.bytes,
                    page_bytes: scan::PAGE_BYTES_MAX,
                };
                if wants_report {
                    query.encode_for_report(request.format, request.id, out);
                } else {
                    query.encode(request.format, request.id, out);
                }
            }
        }
    }

    #[inline]
    pub(crate) fn encode_item(self, format: Format, id: MessageId, out: &mut Vec<u8>) {
        self.with_item(format, |command| command.encode(format, id, out));
    }

    /// Passes the item command to `send`. In the raw format a short name is zero-padded like a plain key, because nodes
    /// do not pad names.
    #[inline]
    pub(crate) fn with_item<T>(self, format: Format, send: impl FnOnce(&item::Command<'_>) -> T) -> T {
        if format == Format::Protobuf {
            return send(&self.arguments);
        }
        let short = Key::parse(self.arguments.name).map(|key| stored_key(format, &key));
        send(&item::Command {
            name: short.as_ref().map_or(self.arguments.name, Key::as_bytes),
            ..self.arguments
        })
    }

    /// Whether this is an item command that is too large for any datagram, or for one of `datagram_bytes`.
    #[inline]
    pub(crate) fn exceeds_datagram(&self, datagram_bytes: Option<usize>, keys: &Keys) -> bool {
        let item::Command { name, value, .. } = self.arguments;
        let exceeds = |limit| {
            limit
                < keys.overhead_bytes()
                    + ITEM_OVERHEAD_BYTES
                    + name.len().max(KEY_BYTES_MAX)
                    + value.bytes.len()
        };
        self.kind.is_item() && (!self.fits_datagram() || datagram_bytes.is_some_and(exceeds))
    }

    /// Whether its verb and key are all of its arguments.
    #[inline]
    pub(crate) fn has_only_key(&self) -> bool {
        item::Command { name: &[], ..self.arguments } == command_for(self.arguments.verb, &[])
    }

    /// Whether nodes accept it as a datagram, if need be in IP fragments.
    pub(crate) fn fits_datagram(&self) -> bool {
        self.arguments.value.bytes.len() <= item::VALUE_BYTES_MAX
    }
}

impl Command<'_> {
    /// Checks the arguments, as every call does before it sends anything.
    ///
    /// # Errors
    /// An invalid length, [`ItemError::ZeroTtl`] or [`ItemError::ZeroToken`].
    pub fn check(self) -> Result<(), ItemError> {
        Prepared::of_extension(self).map(drop)
    }
}

impl Kind {
    pub(crate) fn verbatim(operation: &Operation<'_>) -> Self {
        Self::Verbatim {
            number: operation.command().try_into().unwrap_or(u8::MAX),
            is_read: !is_write(operation) && *operation != Operation::Wipeout,
            has_key: operation.key().is_some(),
        }
    }

    /// The command number.
    #[inline]
    pub(crate) fn number(self) -> u32 {
        match self {
            Self::Put => 1,
            Self::Get => 2,
            Self::Remove => 3,
            Self::Item { .. } => item::COMMAND,
            Self::Scan { .. } => scan::COMMAND,
            Self::Verbatim { number, .. } => number.into(),
        }
    }

    #[inline]
    pub(crate) fn is_read(self) -> bool {
        matches!(
            self,
            Self::Get
                | Self::Item { verb: Verb::Get, .. }
                | Self::Scan { .. }
                | Self::Verbatim { is_read: true, .. }
        )
    }

    #[inline]
    pub(crate) fn is_scan(self) -> bool {
        matches!(self, Self::Scan { .. })
    }

    #[inline]
    pub(crate) fn is_item(self) -> bool {
        matches!(self, Self::Item { .. })
    }

    #[inline]
    pub(crate) fn is_verbatim(self) -> bool {
        matches!(self, Self::Verbatim { .. })
    }

    /// Whether the course protocol has this command, or its fallback.
    pub(crate) fn suits_course_server(self) -> bool {
        matches!(self, Self::Put | Self::Get | Self::Remove | Self::Item { has_fallback: true, .. })
    }

    /// The plain command that replaces this one if the status says that the server takes no items. No other failure may
    /// lead there, because a plain command is served even where its answer can be stale.
    #[inline]
    pub(crate) fn fallback(self, status: Status) -> Option<Self> {
        match (status, self) {
            (Status::UnknownCommand, Self::Item { verb, has_fallback: true, .. }) => {
                Some(if verb == Verb::Get { Self::Get } else { Self::Remove })
            }
            _ => None,
        }
    }

    /// Whether this status says that the stored item is too long for the reply.
    #[inline]
    pub(crate) fn is_outgrown(self, status: Status) -> bool {
        status == Status::InvalidValue && matches!(self, Self::Item { verb: Verb::Get, .. })
    }

    /// Reads the reply in a datagram.
    #[inline(always)]
    pub(crate) fn output(
        self,
        server: SocketAddr,
        status: Status,
        value: Value<'_>,
    ) -> Result<Output, Error> {
        let found =
            |value: Value<'_>| Output::Value(Stored { bytes: value.bytes.to_vec(), version: value.version });
        match (self, status) {
            // This is the hot path of reads.
            (Self::Item { shape: Shape::Value, .. }, Status::Success) => {
                match item::Reply::decode(value.bytes) {
                    Some(reply) => Ok(found(reply.value)),
                    None => Err(Error::Incomplete(server)),
                }
            }
            (Self::Get, Status::Success) => Ok(found(value)),
            (Self::Put | Self::Remove, Status::Success) => Ok(Output::Done),
            (Self::Get | Self::Remove, Status::NoSuchKey) => Ok(Output::NoSuchKey),
            (Self::Get | Self::Put | Self::Remove | Self::Verbatim { .. }, _) => {
                Err(Error::Refused { server, status })
            }
            (Self::Item { .. }, _) => self.item_output(server, status, item::Reply::decode(value.bytes)),
            (Self::Scan { .. }, _) => {
                scan_output(server, status, value.bytes).map_err(|error| error.at(server))
            }
        }
    }

    /// Reads the reply to an item command.
    pub(crate) fn item_output(
        self,
        server: SocketAddr,
        status: Status,
        reply: Option<item::Reply<'_>>,
    ) -> Result<Output, Error> {
        let Self::Item { verb, has_token, shape, .. } = self else { unreachable!("it is an item command") };
        let result = match (status, verb) {
            (Status::Success, _) => shape.output(server, verb, reply),
            (Status::NoSuchKey, _) => Ok(Output::NoSuchKey),
            (Status::UnknownCommand, _) => Err(ItemError::Unsupported(server)),
            (Status::InvalidValue, Verb::Get) => Err(ItemError::TooLarge),
            (CONFLICT, Verb::Add) => Ok(Output::Exists),
            (CONFLICT, _) if has_token => Ok(Output::Changed),
            (CONFLICT, _) if verb.counts() => Err(ItemError::NotANumber),
            (CONFLICT, Verb::Append | Verb::Prepend) => Err(ItemError::TooLong),
            (CONFLICT, _) => Err(ItemError::HasSiblings),
            _ => Err(Error::Refused { server, status }.into()),
        };
        result.map_err(|error| error.at(server))
    }
}

impl Shape {
    fn output(
        self,
        server: SocketAddr,
        verb: Verb,
        reply: Option<item::Reply<'_>>,
    ) -> Result<Output, ItemError> {
        if verb.counts() && reply.is_none_or(|reply| reply.value.bytes.is_empty()) {
            return Err(ItemError::NumberLost);
        }
        let item::Reply { token, ttl_ms, value } = match verb {
            Verb::Remove | Verb::Touch => item::Reply::default(),
            _ => reply.ok_or(Error::Incomplete(server))?,
        };
        Ok(match self {
            Self::Value => Output::Value(Stored { bytes: value.bytes.to_vec(), version: value.version }),
            Self::Done => Output::Done,
            Self::Token => Output::Stored(token),
            Self::Number => Output::Number(item::number_of(value.bytes).ok_or(ItemError::NumberLost)?),
            Self::Item => {
                let ttl = (ttl_ms != 0).then(|| Duration::from_millis(ttl_ms));
                Output::Item(Item {
                    value: value.bytes.to_vec(),
                    flags: value.version.cast_unsigned(),
                    token,
                    ttl,
                })
            }
        })
    }
}

/// A [`Prepared`] that owns its bytes.
#[derive(Debug)]
pub(crate) struct Owned {
    /// Everything but the bytes.
    rest: Prepared<'static>,
    /// The name, and then the value.
    bytes: Vec<u8>,
    name_bytes: usize,
}

impl Owned {
    pub(crate) fn new(prepared: Prepared<'_>) -> Self {
        let mut arguments = command_for(prepared.arguments.verb, &[]);
        let item::Command { name, value, expiry, token, delta, initial, .. } = prepared.arguments;
        arguments.value.version = value.version;
        let arguments = item::Command { expiry, token, delta, initial, ..arguments };
        Self {
            rest: Prepared { kind: prepared.kind, arguments },
            bytes: [name, value.bytes].concat(),
            name_bytes: name.len(),
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        self.rest.kind
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.bytes.len() - self.name_bytes
    }

    #[inline]
    pub(crate) fn prepared(&self) -> Prepared<'_> {
        let mut prepared: Prepared<'_> = self.rest;
        (prepared.arguments.name, prepared.arguments.value.bytes) = self.bytes.split_at(self.name_bytes);
        prepared
    }
}

fn scan_output(server: SocketAddr, status: Status, payload: &[u8]) -> Result<Output, ItemError> {
    match status {
        Status::Success => {
            let (page, report) = scan::Page::decode_with_report(payload).ok_or(Error::Incomplete(server))?;
            let keys = page.names.into_iter().map(Vec::from).collect();
            Ok(Output::Page(ScanPage { keys, cursor: page.cursor.into(), report }))
        }
        Status::UnknownCommand => Err(ItemError::ScanUnsupported(server)),
        scan::DISABLED => Err(ItemError::ScanDisabled),
        scan::INCOMPLETE => Err(ItemError::ScanIncomplete),
        _ => Err(Error::Refused { server, status }.into()),
    }
}

#[inline]
pub(crate) fn command_for(verb: Verb, name: &[u8]) -> item::Command<'_> {
    item::Command { verb, name, ..item::Command::default() }
}

#[inline]
fn valued<'a>(verb: Verb, name: &'a [u8], bytes: &'a [u8], version: i32) -> item::Command<'a> {
    item::Command { value: Value { bytes, version }, ..command_for(verb, name) }
}

fn store(verb: Verb, entry: Entry<'_>) -> Result<item::Command<'_>, ItemError> {
    let Entry { key, value, flags, ttl } = entry;
    Ok(item::Command { expiry: expiry_of(ttl)?, ..valued(verb, key, value, flags.cast_signed()) })
}

fn count(verb: Verb, counter: Counter<'_>) -> Result<item::Command<'_>, ItemError> {
    let Counter { key, delta, initial, ttl } = counter;
    Ok(item::Command { delta, initial, expiry: expiry_of(ttl)?, ..command_for(verb, key) })
}

fn expiry_of(ttl: Option<Duration>) -> Result<Expiry, ItemError> {
    match ttl.map(|ttl| ttl.as_nanos().div_ceil(1_000_000)) {
        None => Ok(Expiry::Never),
        Some(0) => Err(ItemError::ZeroTtl),
        Some(ms) => Ok(Expiry::AfterMs(u64::try_from(ms).unwrap_or(u64::MAX))),
    }
}

/// On the wire, token 0 would make the command unconditional.
pub(crate) fn nonzero(token: u64) -> Result<u64, ItemError> {
    if token == 0 { Err(ItemError::ZeroToken) } else { Ok(token) }
}
