//! Numbered keys that an agent stores in bulk, with values that follow from their keys.

use std::net::SocketAddr;
use std::thread;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use violet_client::Client;

/// Keys to store, and how.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Dataset {
    /// What the keys begin with.
    pub prefix: String,
    /// The number of keys.
    pub keys: usize,
    /// The size of each value.
    pub value_bytes: usize,
    /// Concurrent writes.
    pub at_once: usize,
    /// Whether to send single course-protocol PUTs to the host's own node, instead of using the library's `set_many`.
    pub is_course: bool,
}

impl Dataset {
    /// All its keys.
    pub fn keys(&self) -> Vec<Vec<u8>> {
        (0..self.keys).map(|number| key(&self.prefix, number)).collect()
    }

    /// Writes every key once, and returns the errors of those that failed.
    pub fn store(&self, library: &mut Client, local: SocketAddr) -> Result<Vec<String>> {
        let keys = self.keys();
        let entries = entries(&keys, self.value_bytes);
        let errors: Result<Vec<_>> = if self.is_course {
            thread::scope(|scope| {
                let shares = entries.chunks(self.keys.div_ceil(self.at_once));
                let writers: Vec<_> =
                    shares.map(|share| scope.spawn(move || put_each(local, share))).collect();
                writers.into_iter().map(|writer| writer.join().expect("a writer does not panic")).collect()
            })
        } else {
            entries.chunks(self.at_once).map(|batch| set_many(library, batch)).collect()
        };
        Ok(errors?.concat())
    }
}

/// The key with this number.
pub fn key(prefix: &str, number: usize) -> Vec<u8> {
    format!("{prefix}{number}").into_bytes()
}

/// Pairs each key with its incompressible value.
pub fn entries(keys: &[Vec<u8>], value_bytes: usize) -> Vec<(&[u8], Vec<u8>)> {
    let value = |key: &[u8]| {
        let mut value = vec![0; value_bytes];
        blake3::Hasher::new().update(key).finalize_xof().fill(&mut value);
        value
    };
    keys.iter().map(|key| (key.as_slice(), value(key))).collect()
}

/// Stores items in one call, and returns the errors of those that failed.
pub fn set_many(library: &mut Client, entries: &[(&[u8], Vec<u8>)]) -> Result<Vec<String>> {
    let entries: Vec<_> = entries.iter().map(|(key, value)| (*key, value.as_slice())).collect();
    Ok(errors(library.set_many(&entries, None)?))
}

fn put_each(server: SocketAddr, entries: &[(&[u8], Vec<u8>)]) -> Result<Vec<String>> {
    let mut client = Client::new(vec![server])?;
    Ok(errors(entries.iter().map(|(key, value)| client.put(key, value, 0))))
}

/// Removes those of the keys that exist, and returns the errors.
pub fn remove(library: &mut Client, keys: &[Vec<u8>]) -> Vec<String> {
    errors(library.remove_many(&keys.iter().map(Vec::as_slice).collect::<Vec<_>>()))
}

/// Fails if any write did.
pub fn ensure_none(errors: &[String]) -> Result<()> {
    ensure!(errors.is_empty(), "{} of the writes failed: {}", errors.len(), errors[0]);
    Ok(())
}

fn errors<T>(results: impl IntoIterator<Item = Result<T, impl ToString>>) -> Vec<String> {
    results.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect()
}
