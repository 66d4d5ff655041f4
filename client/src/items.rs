//! Item calls of the blocking [`Client`]: long keys, expiry, conditional writes and counters.
//!
//! They need record format 2 (`violet-client activate`), and share their keys with [`Client::put`] and [`Client::get`]. Routing,
//! failover and access control are those of other calls, but a request keeps its ID after an overload reply, so that a counter
//! never steps twice. A TTL is rounded up to whole milliseconds, and `None` means that the item does not expire.
//!
//! ```no_run
//! # use std::time::Duration;
//! # let mut client = violet_client::Client::new(vec!["127.0.0.1:4410".parse()?])?;
//! let token = client.add(b"lock", b"worker 7", 0, Some(Duration::from_secs(30)))?;
//! let visits = client.increment(b"visits", 1, Some(1), None)?;
//! client.compare_and_remove(b"lock", token)?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::net::SocketAddr;
use std::time::Duration;

use crate::blocking::{Client, Error, Query};
use crate::placement::stored_key;
pub use crate::results::ItemError;
use crate::wire::item::{self, Command, Expiry, Reply, VALUE_BYTES_MAX, Verb};
use crate::wire::{KEY_BYTES_MAX, Operation, Status, Value};

/// A value with its metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Item {
    /// The bytes.
    pub value: Vec<u8>,
    /// Application-defined: memcached's flags, and the same 32 bits as the `version` of [`Client::put`].
    pub flags: u32,
    /// Changes with every new value; see [`Client::compare_and_set`].
    pub token: u64,
    /// The time until it expires, if it does.
    pub ttl: Option<Duration>,
}

impl Client {
    /// Returns the item, or `None` if the key does not exist. A value stored by [`Self::put`] has a token too.
    ///
    /// # Errors
    /// [`ItemError::TooLarge`] for a value that only the memcached port can return.
    pub fn get_item(&mut self, key: &[u8]) -> Result<Option<Item>, ItemError> {
        match self.item_command(Command { name: key, ..Command::default() }) {
            Err(ItemError::NoSuchKey) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Stores a value and returns its token.
    ///
    /// # Errors
    /// The [`ItemError`]s that all calls share.
    pub fn set(
        &mut self,
        key: &[u8],
        value: &[u8],
        flags: u32,
        ttl: Option<Duration>,
    ) -> Result<u64, ItemError> {
        Ok(self.item_command(store(Verb::Set, key, value, flags, ttl)?)?.token)
    }

    /// Stores a value if the key does not exist, and returns its token.
    ///
    /// # Errors
    /// [`ItemError::Exists`] if it does.
    pub fn add(
        &mut self,
        key: &[u8],
        value: &[u8],
        flags: u32,
        ttl: Option<Duration>,
    ) -> Result<u64, ItemError> {
        Ok(self.item_command(store(Verb::Add, key, value, flags, ttl)?)?.token)
    }

    /// Stores a value if the key exists, and returns its token.
    ///
    /// # Errors
    /// [`ItemError::NoSuchKey`] if it does not.
    pub fn replace(
        &mut self,
        key: &[u8],
        value: &[u8],
        flags: u32,
        ttl: Option<Duration>,
    ) -> Result<u64, ItemError> {
        Ok(self.item_command(store(Verb::Replace, key, value, flags, ttl)?)?.token)
    }

    /// Stores a value if the item still has this token, and returns the new token.
    ///
    /// # Errors
    /// [`ItemError::Changed`] or [`ItemError::NoSuchKey`] otherwise.
    pub fn compare_and_set(
        &mut self,
        key: &[u8],
        value: &[u8],
        flags: u32,
        ttl: Option<Duration>,
        token: u64,
    ) -> Result<u64, ItemError> {
        let command = Command { token: nonzero(token)?, ..store(Verb::Set, key, value, flags, ttl)? };
        Ok(self.item_command(command)?.token)
    }

    /// Like [`Self::remove`], for keys of any length.
    ///
    /// # Errors
    /// The [`ItemError`]s that all calls share.
    pub fn remove_item(&mut self, key: &[u8]) -> Result<bool, ItemError> {
        match self.item_command(Command { verb: Verb::Remove, name: key, ..Command::default() }) {
            Err(ItemError::NoSuchKey) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Removes the item if it still has this token.
    ///
    /// # Errors
    /// [`ItemError::Changed`] or [`ItemError::NoSuchKey`] otherwise.
    pub fn compare_and_remove(&mut self, key: &[u8], token: u64) -> Result<(), ItemError> {
        let command = Command { verb: Verb::Remove, name: key, token: nonzero(token)?, ..Command::default() };
        self.item_command(command).map(drop)
    }

    /// Replaces the item's TTL, and keeps its value and token.
    ///
    /// # Errors
    /// [`ItemError::NoSuchKey`] if there is no item.
    pub fn touch(&mut self, key: &[u8], ttl: Option<Duration>) -> Result<(), ItemError> {
        let command = Command { verb: Verb::Touch, name: key, expiry: expiry_of(ttl)?, ..Command::default() };
        self.item_command(command).map(drop)
    }

    /// Adds to a decimal number, modulo 2^64, and returns the result. A missing key is created with `initial`, without adding
    /// `delta`, and with `ttl`. An existing item keeps its TTL.
    ///
    /// # Errors
    /// [`ItemError::NoSuchKey`] without `initial`, [`ItemError::NotANumber`], and [`ItemError::NumberLost`].
    pub fn increment(
        &mut self,
        key: &[u8],
        delta: u64,
        initial: Option<u64>,
        ttl: Option<Duration>,
    ) -> Result<u64, ItemError> {
        self.count(Command {
            verb: Verb::Increment,
            name: key,
            delta,
            initial,
            expiry: expiry_of(ttl)?,
            ..Command::default()
        })
    }

    /// Like [`Self::increment`], but subtracts, and stops at 0.
    ///
    /// # Errors
    /// As for [`Self::increment`].
    pub fn decrement(
        &mut self,
        key: &[u8],
        delta: u64,
        initial: Option<u64>,
        ttl: Option<Duration>,
    ) -> Result<u64, ItemError> {
        self.count(Command {
            verb: Verb::Decrement,
            name: key,
            delta,
            initial,
            expiry: expiry_of(ttl)?,
            ..Command::default()
        })
    }

    fn count(&mut self, command: Command<'_>) -> Result<u64, ItemError> {
        item::number_of(&self.item_command(command)?.value).ok_or(ItemError::NumberLost)
    }

    /// Runs any item command, such as an append or one with an absolute expiry. The result has a value only for `Get` and
    /// counters, and is empty for `Remove` and `Touch`.
    ///
    /// # Errors
    /// Any [`ItemError`].
    pub fn item_command(&mut self, command: Command<'_>) -> Result<Item, ItemError> {
        let key = item::key_of(command.name).map_err(|_| ItemError::KeyLength(command.name.len()))?;
        if VALUE_BYTES_MAX < command.value.bytes.len() {
            return Err(ItemError::ValueLength(command.value.bytes.len()));
        }
        // Nodes do not pad a name, so this client does where its plain requests would be padded.
        let key = stored_key(self.options.format, &key);
        let name = if command.name.len() <= KEY_BYTES_MAX { key.as_bytes() } else { command.name };
        let operation = match command.verb {
            Verb::Get => Operation::Get { key },
            _ => Operation::Put { key, value: command.value },
        };
        let (server, reply) = self.route(Query { operation, item: Some(Command { name, ..command }) })?;
        match reply.status {
            Status::Success => item_of(server, command.verb, &reply.value.unwrap_or_default()),
            status => Err(ItemError::of_status(server, &command, status)),
        }
    }
}

fn store<'a>(
    verb: Verb,
    name: &'a [u8],
    bytes: &'a [u8],
    flags: u32,
    ttl: Option<Duration>,
) -> Result<Command<'a>, ItemError> {
    let value = Value { bytes, version: flags.cast_signed() };
    Ok(Command { verb, name, value, expiry: expiry_of(ttl)?, ..Command::default() })
}

fn expiry_of(ttl: Option<Duration>) -> Result<Expiry, ItemError> {
    match ttl.map(|ttl| ttl.as_nanos().div_ceil(1_000_000)) {
        None => Ok(Expiry::Never),
        Some(0) => Err(ItemError::ZeroTtl),
        Some(ms) => Ok(Expiry::AfterMs(u64::try_from(ms).unwrap_or(u64::MAX))),
    }
}

/// On the wire, token 0 would make the command unconditional.
fn nonzero(token: u64) -> Result<u64, ItemError> {
    if token == 0 { Err(ItemError::ZeroToken) } else { Ok(token) }
}

/// Decodes the value of a successful reply.
fn item_of(server: SocketAddr, verb: Verb, payload: &[u8]) -> Result<Item, ItemError> {
    if matches!(verb, Verb::Remove | Verb::Touch) {
        return Ok(Item::default());
    }
    let reply = Reply::decode(payload);
    if verb.counts() && reply.is_none_or(|reply| reply.value.bytes.is_empty()) {
        return Err(ItemError::NumberLost);
    }
    let Reply { token, ttl_ms, value } = reply.ok_or(Error::Incomplete(server))?;
    let ttl = (ttl_ms != 0).then(|| Duration::from_millis(ttl_ms));
    Ok(Item { value: value.bytes.to_vec(), flags: value.version.cast_unsigned(), token, ttl })
}
