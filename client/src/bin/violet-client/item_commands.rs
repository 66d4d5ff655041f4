//! `violet-client set`, `add`, `replace`, `cas`, `touch`, `incr`, `decr` and `ttl`, and the `--token` of `get` and `remove`.

use std::time::Duration;

use serde_json::json;

use super::args::{CountArguments, ItemCommand, KeyArguments, StoreArguments};
use super::report::Failure;
use super::{Session, key_bytes, value_bytes};
use violet_client::{Client, Item, ItemError};

impl Session<'_> {
    pub(super) fn item_command(&mut self, command: ItemCommand) -> Result<(), Failure> {
        match command {
            ItemCommand::Set(store) => self.store(store, Client::set),
            ItemCommand::Add(store) => self.store(store, Client::add),
            ItemCommand::Replace(store) => self.store(store, Client::replace),
            ItemCommand::Cas { store, token } => self.store(store, |client, key, value, flags, ttl| {
                client.compare_and_set(key, value, flags, ttl, token)
            }),
            ItemCommand::Touch { key, ttl, no_ttl: _ } => {
                let (key, ()) = self.ask_item(&key, |client, key| client.touch(key, ttl))?;
                self.report.done(&key)
            }
            ItemCommand::Incr(count) => self.count(&count, Client::increment),
            ItemCommand::Decr(count) => self.count(&count, Client::decrement),
            ItemCommand::Ttl { key } => {
                let (key, item) = self.read_item(&key)?;
                let ttl_ms = item.ttl.map(|ttl| ttl.as_millis() as u64);
                let text = ttl_ms.map_or_else(|| "none".into(), |ms| ms.div_ceil(1_000).to_string());
                self.report.done_with(&key, &text, json!({ "ttl_ms": ttl_ms }))
            }
        }
    }

    pub(super) fn get_token(&mut self, key: &KeyArguments) -> Result<(), Failure> {
        let (key, item) = self.read_item(key)?;
        self.report.token(&key, &item)
    }

    pub(super) fn remove_with_token(&mut self, key: &KeyArguments, token: u64) -> Result<(), Failure> {
        let (key, ()) = self.ask_item(key, |client, key| client.compare_and_remove(key, token))?;
        self.report.done(&key)
    }

    fn store(
        &mut self,
        StoreArguments { key, value, file, version, ttl }: StoreArguments,
        call: impl FnOnce(&mut Client, &[u8], &[u8], u32, Option<Duration>) -> Result<u64, ItemError>,
    ) -> Result<(), Failure> {
        let value = value_bytes(value, file)?;
        let (key, token) =
            self.ask_item(&key, |client, key| call(client, key, &value, version.cast_unsigned(), ttl))?;
        self.report.stored(&key, token)
    }

    fn count(
        &mut self,
        count: &CountArguments,
        call: impl FnOnce(&mut Client, &[u8], u64, Option<u64>, Option<Duration>) -> Result<u64, ItemError>,
    ) -> Result<(), Failure> {
        let (key, number) = self
            .ask_item(&count.key, |client, key| call(client, key, count.delta, count.initial, count.ttl))?;
        self.report.number(&key, number)
    }

    fn read_item(&mut self, key: &KeyArguments) -> Result<(Vec<u8>, Item), Failure> {
        self.ask_item(key, |client, key| client.get_item(key)?.ok_or(ItemError::NoSuchKey))
    }

    /// Runs an item call, and returns the key with its result.
    fn ask_item<T>(
        &mut self,
        key: &KeyArguments,
        call: impl FnOnce(&mut Client, &[u8]) -> Result<T, ItemError>,
    ) -> Result<(Vec<u8>, T), Failure> {
        let key = key_bytes(key)?;
        let result = self.ask(|client| call(client, &key).map_err(|error| Failure::of_item(&key, error)))?;
        Ok((key, result))
    }
}
