//! Canary keys, which reveal that another run has wiped the servers.
//!
//! A grid wipes the servers before each cell, and many other runs wipe too. Two such runs on the same servers delete
//! each other's data, and both report lost writes. Distinct keys do not prevent this, so it can only be diagnosed.
//! Before a load, the run writes a few keys that no other run knows. If replies were wrong and *all* of these keys are
//! gone too, the cause was a wipe and not a single lost write.

use std::net::SocketAddr;

use anyhow::Result;
use violet_client::{Client, Format, Key, Operation, Status};

use violet_measure::names::{KEY_BYTES_MAX, KeyNames, Mark};

/// The number of canary keys that are written.
const MARKS: u64 = 16;

/// The canary keys that the servers have acknowledged.
#[derive(Debug)]
pub struct CanaryKeys(Vec<Key>);

impl CanaryKeys {
    /// Writes the canary keys, and remembers the acknowledged ones.
    ///
    /// # Errors
    /// No socket can be opened.
    pub fn leave(servers: &[SocketAddr], format: Format, mark: Mark, seed: u64) -> Result<Self> {
        let names = KeyNames::new(mark, seed, KEY_BYTES_MAX);
        let mut client = client(servers, format)?;
        let mut stored = |key: &Key| client.put(key.as_bytes(), b"a mark", 1).is_ok();
        Ok(Self((0..MARKS).map(|number| names.key(number)).filter(|key| stored(key)).collect()))
    }

    /// The keys.
    pub fn keys(&self) -> &[Key] {
        &self.0
    }

    /// A diagnosis if all canary keys are missing; `None` if one exists, a read fails, or none was stored.
    pub fn loss(&self, servers: &[SocketAddr], format: Format) -> Option<String> {
        let mut client = client(servers, format).ok()?;
        let is_gone = |&key: &Key| {
            client.ask_any(Operation::Get { key }).is_ok_and(|(_, reply)| reply.status == Status::NoSuchKey)
        };
        let is_lost = !self.0.is_empty() && self.0.iter().all(is_gone);
        is_lost.then(|| {
            format!(
                "the {} canary keys of this run are also missing: the servers were wiped, possibly by \
                 a concurrent run",
                self.0.len()
            )
        })
    }
}

fn client(servers: &[SocketAddr], format: Format) -> Result<Client> {
    let client = Client::new(servers.to_vec())?;
    Ok(client.with_format(format).with_policy(violet_measure::load::course_policy(format)))
}
