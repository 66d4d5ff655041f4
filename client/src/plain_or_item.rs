//! `get`, `put` and `remove` for keys and values of any length.
//!
//! They use an item command only where a plain request cannot do the job, so the rest works on any server.

use std::time::Duration;

use super::report::Failure;
use violet_client::wire::KEY_BYTES_MAX;
use violet_client::wire::item;
use violet_client::{Client, Error, ItemError, Key, Status, Stored};

/// The key under which nodes place and trace this name.
pub fn key_of(name: &[u8]) -> Result<Key, Failure> {
    item::key_of(name).map_err(|_| Failure::of_item(name, ItemError::KeyLength(name.len())))
}

/// Whether a plain request can carry this key. An empty one is left to the item calls, whose error names the limit of
/// [`item::NAME_BYTES_MAX`].
pub fn is_plain(key: &[u8]) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len())
}

pub fn get(client: &mut Client, key: &[u8]) -> Result<Option<Stored>, Failure> {
    if !is_plain(key) {
        return get_item(client, key);
    }
    let result = client.get(key);
    complete_get(client, key, result)
}

/// Repeats a plain GET as an item command if the value was too long for it.
pub fn complete_get(
    client: &mut Client,
    key: &[u8],
    result: Result<Option<Stored>, Error>,
) -> Result<Option<Stored>, Failure> {
    match result {
        Err(Error::Refused { status: Status::InvalidValue, .. }) => get_item(client, key),
        result => Ok(result?),
    }
}

fn get_item(client: &mut Client, key: &[u8]) -> Result<Option<Stored>, Failure> {
    let item = client.get_item(key).map_err(|error| Failure::of_item(key, error))?;
    Ok(item.map(|item| Stored { bytes: item.value, version: item.flags.cast_signed() }))
}

pub fn put(
    client: &mut Client,
    key: &[u8],
    value: &[u8],
    version: i32,
    ttl: Option<Duration>,
) -> Result<(), Failure> {
    if ttl.is_none() && is_plain(key) {
        match client.put(key, value, version) {
            // Nothing was sent.
            Err(Error::ValueLength(_)) => {}
            result => return Ok(result?),
        }
    }
    client
        .set(key, value, version.cast_unsigned(), ttl)
        .map(drop)
        .map_err(|error| Failure::of_item(key, error))
}

pub fn remove(client: &mut Client, key: &[u8]) -> Result<bool, Failure> {
    if is_plain(key) {
        return Ok(client.remove(key)?);
    }
    client.remove_item(key).map_err(|error| Failure::of_item(key, error))
}
