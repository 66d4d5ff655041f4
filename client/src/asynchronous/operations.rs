//! The operations of [`AsyncClient`]. Each has the results and errors of its namesake in [`crate::Client`].

use std::net::SocketAddr;
use std::time::Duration;

use super::{AsyncClient, Call};
use crate::command::scan_progress::Progress;
use crate::command::{Command, Counter, Entry, Output};
use crate::results::{Cas, Error, Item, ItemError, Stored};

/// A result per command, unless an argument is invalid and nothing was sent.
type Checked<T> = Result<Vec<Result<T, ItemError>>, ItemError>;

impl AsyncClient {
    /// Runs any command. An unmet condition is an [`Output`].
    pub fn execute(&self, command: Command<'_>) -> Call<Output, ItemError> {
        self.call(command, Ok)
    }

    /// Returns the value of a key, or `None` if the key does not exist.
    pub fn get(&self, key: &[u8]) -> Call<Option<Stored>> {
        self.call(Command::Get(key), |output| Ok(output.into_value()))
    }

    /// Stores a value and its version under a key.
    pub fn put(&self, key: &[u8], value: &[u8], version: i32) -> Call<()> {
        self.call(Command::Put { key, value, version }, |_| Ok(()))
    }

    /// Removes a key and returns whether it existed.
    pub fn remove(&self, key: &[u8]) -> Call<bool> {
        self.call(Command::Remove(key), |output| Ok(output == Output::Done))
    }

    /// Returns the value with its token and TTL, or `None` if the key does not exist.
    pub fn get_item(&self, key: &[u8]) -> Call<Option<Item>, ItemError> {
        self.call(Command::GetItem(key), |output| Ok(output.into_item()))
    }

    /// Stores a value and returns its token.
    pub fn set(&self, key: &[u8], value: &[u8], flags: u32, ttl: Option<Duration>) -> Call<u64, ItemError> {
        self.call(Command::Set(Entry { key, value, flags, ttl }), Output::into_token)
    }

    /// Stores a value if the key does not exist, and returns its token.
    pub fn add(&self, key: &[u8], value: &[u8], flags: u32, ttl: Option<Duration>) -> Call<u64, ItemError> {
        self.call(Command::Add(Entry { key, value, flags, ttl }), Output::into_token)
    }

    /// Stores a value if the key exists, and returns its token.
    pub fn replace(
        &self,
        key: &[u8],
        value: &[u8],
        flags: u32,
        ttl: Option<Duration>,
    ) -> Call<u64, ItemError> {
        self.call(Command::Replace(Entry { key, value, flags, ttl }), Output::into_token)
    }

    /// Stores a value if the item still has this token.
    pub fn cas(
        &self,
        key: &[u8],
        value: &[u8],
        flags: u32,
        ttl: Option<Duration>,
        token: u64,
    ) -> Call<Cas, ItemError> {
        self.call(Command::Cas { entry: Entry { key, value, flags, ttl }, token }, Output::into_cas)
    }

    /// Replaces the item's TTL, and keeps its value and token.
    pub fn touch(&self, key: &[u8], ttl: Option<Duration>) -> Call<(), ItemError> {
        self.call(Command::Touch { key, ttl }, |output| output.applied().map(drop))
    }

    /// Adds to a decimal number, modulo 2^64, and returns the result. See [`Counter`].
    pub fn increment(
        &self,
        key: &[u8],
        delta: u64,
        initial: Option<u64>,
        ttl: Option<Duration>,
    ) -> Call<u64, ItemError> {
        self.call(Command::Increment(Counter { key, delta, initial, ttl }), Output::into_number)
    }

    /// Subtracts from a decimal number, down to 0, and returns the result. See [`Counter`].
    pub fn decrement(
        &self,
        key: &[u8],
        delta: u64,
        initial: Option<u64>,
        ttl: Option<Duration>,
    ) -> Call<u64, ItemError> {
        self.call(Command::Decrement(Counter { key, delta, initial, ttl }), Output::into_number)
    }

    /// Reads many keys. Results are in the order of `keys`.
    pub fn get_many(
        &self,
        keys: &[&[u8]],
    ) -> impl Future<Output = Vec<Result<Option<Stored>, Error>>> + use<> {
        join(keys.iter().map(|key| self.get(key)).collect())
    }

    /// Removes many keys, not atomically, and returns whether each existed.
    pub fn remove_many(&self, keys: &[&[u8]]) -> impl Future<Output = Vec<Result<bool, Error>>> + use<> {
        join(keys.iter().map(|key| self.remove(key)).collect())
    }

    /// Stores `(key, value)` entries with one TTL, like [`Self::batch`], and returns their tokens.
    pub fn set_many(
        &self,
        entries: &[(&[u8], &[u8])],
        ttl: Option<Duration>,
    ) -> impl Future<Output = Checked<u64>> + use<> {
        let commands = entries.iter().map(|&(key, value)| Command::Set(Entry { key, value, flags: 0, ttl }));
        self.call_checked(&Vec::from_iter(commands), Output::into_token)
    }

    /// Runs any commands, not atomically. If any argument is invalid, the call fails and sends nothing.
    pub fn batch(&self, commands: &[Command<'_>]) -> impl Future<Output = Checked<Output>> + use<> {
        self.call_checked(commands, Ok)
    }

    /// Lists the keys with a prefix, like [`crate::Client::scan`], a page at a time.
    pub fn scan(&self, prefix: &[u8]) -> Pages {
        Pages { client: self.clone(), progress: Progress::new(prefix) }
    }

    fn call_checked<T>(
        &self,
        commands: &[Command<'_>],
        convert: fn(Output) -> Result<T, ItemError>,
    ) -> impl Future<Output = Checked<T>> + use<T> {
        let checked = commands.iter().try_for_each(|command| command.check());
        let calls = checked.map(|()| commands.iter().map(|&command| self.call(command, convert)).collect());
        async { Ok(join(calls?).await) }
    }
}

/// The pages of [`AsyncClient::scan`].
#[derive(Debug)]
#[must_use = "a scan sends nothing until a page is awaited"]
pub struct Pages {
    client: AsyncClient,
    progress: Progress,
}

impl Pages {
    /// Returns one or more keys, or `None` at the end. After an error or a dropped future, the next call asks for the same page.
    ///
    /// # Errors
    /// [`ItemError::ScanDisabled`], [`ItemError::ScanIncomplete`], and those that all calls share.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Vec<u8>>>, ItemError> {
        while let Some(command) = self.progress.next_command() {
            let output = self.client.execute(command).await?;
            let keys = self.progress.advance(output)?;
            if !keys.is_empty() {
                return Ok(Some(keys));
            }
        }
        Ok(None)
    }

    /// As [`crate::Scan::unreachable`].
    #[must_use]
    pub fn unreachable(&self) -> Option<&[SocketAddr]> {
        self.progress.unreachable()
    }
}

/// The calls are already running, so awaiting them in turn costs no time.
async fn join<T, E: From<Error>>(calls: Vec<Call<T, E>>) -> Vec<Result<T, E>> {
    let mut results = Vec::with_capacity(calls.len());
    for call in calls {
        results.push(call.await);
    }
    results
}
