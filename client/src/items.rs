//! Item calls of the blocking [`Client`]: long keys, expiry, conditional writes and counters.
//!
//! They share their keys with [`Client::put`] and [`Client::get`]. Routing,
//! failover and access control are those of other calls, but a request keeps its ID after an overload reply, so that a counter
//! never steps twice. A TTL is rounded up to whole milliseconds, and `None` means that the item does not expire.
//!
//! ```no_run
//! # use std::time::Duration;
//! # let mut client = violet_client::Client::new(vec!["127.0.0.1:4410".parse()?])?;
//! let token = client.add(b"session:7", b"alice", 0, Some(Duration::from_secs(30)))?;
//! let visits = client.increment(b"visits", 1, Some(1), None)?;
//! client.compare_and_remove(b"session:7", token)?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::time::Duration;

use crate::blocking::Client;
use crate::command::{Command, Counter, Entry};
use crate::prepared::{command_for, nonzero};
pub use crate::results::{Cas, Item, ItemError};
use crate::wire::item::{self, Verb};

impl Client {
    /// Returns the item, or `None` if the key does not exist. A value stored by [`Self::put`] has a token too.
    ///
    /// # Errors
    /// [`ItemError::TooLarge`] if the value needs a stream and none can be opened.
    pub fn get_item(&mut self, key: &[u8]) -> Result<Option<Item>, ItemError> {
        Ok(self.execute(Command::GetItem(key))?.into_item())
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
        self.execute(Command::Set(Entry { key, value, flags, ttl }))?.into_token()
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
        self.execute(Command::Add(Entry { key, value, flags, ttl }))?.into_token()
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
        self.execute(Command::Replace(Entry { key, value, flags, ttl }))?.into_token()
    }

    /// Stores a value if the item still has this token.
    ///
    /// # Errors
    /// The [`ItemError`]s that all calls share.
    pub fn cas(
        &mut self,
        key: &[u8],
        value: &[u8],
        flags: u32,
        ttl: Option<Duration>,
        token: u64,
    ) -> Result<Cas, ItemError> {
        self.execute(Command::Cas { entry: Entry { key, value, flags, ttl }, token })?.into_cas()
    }

    /// Like [`Self::cas`], but returns the new token if the value was stored.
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
        self.execute(Command::Cas { entry: Entry { key, value, flags, ttl }, token })?.into_token()
    }

    /// Like [`Self::remove`], but always sends an item command.
    ///
    /// # Errors
    /// The [`ItemError`]s that all calls share.
    pub fn remove_item(&mut self, key: &[u8]) -> Result<bool, ItemError> {
        match self.item_command(command_for(Verb::Remove, key)) {
            Err(ItemError::NoSuchKey) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Removes the item if it still has this token.
    ///
    /// # Errors
    /// [`ItemError::Changed`] or [`ItemError::NoSuchKey`] otherwise.
    pub fn compare_and_remove(&mut self, key: &[u8], token: u64) -> Result<(), ItemError> {
        self.item_command(item::Command { token: nonzero(token)?, ..command_for(Verb::Remove, key) })
            .map(drop)
    }

    /// Replaces the item's TTL, and keeps its value and token.
    ///
    /// # Errors
    /// [`ItemError::NoSuchKey`] if there is no item.
    pub fn touch(&mut self, key: &[u8], ttl: Option<Duration>) -> Result<(), ItemError> {
        self.execute(Command::Touch { key, ttl })?.applied().map(drop)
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
        self.execute(Command::Increment(Counter { key, delta, initial, ttl }))?.into_number()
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
        self.execute(Command::Decrement(Counter { key, delta, initial, ttl }))?.into_number()
    }

    /// Runs any item command, such as an append or one with an absolute expiry. The result has a value only for `Get` and
    /// counters, and is empty for `Remove` and `Touch`.
    ///
    /// # Errors
    /// Any [`ItemError`].
    pub fn item_command(&mut self, command: item::Command<'_>) -> Result<Item, ItemError> {
        Ok(self.execute(Command::Item(command))?.applied()?.into_item().unwrap_or_default())
    }
}
