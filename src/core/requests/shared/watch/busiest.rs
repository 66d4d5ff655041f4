//! Counts the busiest keys and clients from samples, in bounded memory (Space-Saving; Metwally et al., 2005).

use super::to_hex;
use std::net::{IpAddr, SocketAddr};
use violet_stats::watch::{BusyClient, Collected, HotKey};
use violet_wire::Key;

/// One in this many requests is sampled.
pub(super) const SAMPLE_ONE_IN: u64 = 8;
/// Entries counted at a time. Any entry with more than `1 / ENTRIES_MAX` of the samples is among them.
const ENTRIES_MAX: usize = 256;

/// What a request counts for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample<'a> {
    pub(crate) key: &'a Key,
    /// The name of its item, or nothing.
    pub(crate) name: &'a [u8],
    pub(crate) is_write: bool,
    pub(crate) client: Option<SocketAddr>,
}

/// Read and write samples per entry. A new entry evicts the rarest and inherits its count.
#[derive(Clone, Debug)]
struct Counts<T>(Vec<(T, [u64; 2])>);

impl<T> Default for Counts<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Counts<T> {
    fn add(&mut self, is_write: bool, is_it: impl Fn(&T) -> bool, new: impl FnOnce() -> T) {
        let place = usize::from(is_write);
        if let Some((_, counts)) = self.0.iter_mut().find(|(known, _)| is_it(known)) {
            counts[place] += 1;
            return;
        }
        let mut counts = [0; 2];
        if self.0.len() == ENTRIES_MAX {
            let total = |(_, counts): &(T, [u64; 2])| counts[0] + counts[1];
            let least = (0..ENTRIES_MAX).min_by_key(|index| total(&self.0[*index])).unwrap_or(0);
            counts[place] = total(&self.0.swap_remove(least));
        }
        counts[place] += 1;
        self.0.push((new(), counts));
    }

    /// Each entry with its estimated reads and writes.
    fn estimates(&self) -> impl Iterator<Item = (&T, [u64; 2])> {
        self.0.iter().map(|(entry, counts)| (entry, counts.map(|count| count * SAMPLE_ONE_IN)))
    }
}

/// The counts of one watcher.
#[derive(Clone, Debug, Default)]
pub(super) struct Busiest {
    /// Each key with its name, if that differs.
    keys: Counts<(Key, Box<[u8]>)>,
    /// A host with many short connections stands out only here.
    hosts: Counts<IpAddr>,
    sockets: Counts<SocketAddr>,
    sampled: u64,
}

impl Busiest {
    pub(super) fn add(&mut self, Sample { key, name, is_write, client }: Sample<'_>) {
        self.sampled += 1;
        let name = if name == key.as_bytes() { &[] } else { name };
        self.keys.add(is_write, |(known, _)| known == key, || (*key, name.into()));
        if let Some(client) = client {
            self.hosts.add(is_write, |known| *known == client.ip(), || client.ip());
            self.sockets.add(is_write, |known| *known == client, || client);
        }
    }

    /// A report with only the counts.
    pub(super) fn report(&self) -> Collected {
        let hot = self.keys.estimates().map(|((key, name), [reads, writes])| HotKey {
            key: to_hex(key.as_bytes()),
            name: to_hex(name),
            reads,
            writes,
        });
        let hosts = self.hosts.estimates().map(|(host, counts)| (*host, None, counts));
        let sockets = self.sockets.estimates().map(|(it, counts)| (it.ip(), Some(it.port()), counts));
        let clients = hosts.chain(sockets).map(|(host, port, [reads, writes])| BusyClient {
            host,
            port,
            reads,
            writes,
        });
        Collected {
            clients: clients.collect(),
            hot: hot.collect(),
            requests: self.sampled * SAMPLE_ONE_IN,
            ..Collected::default()
        }
    }
}
