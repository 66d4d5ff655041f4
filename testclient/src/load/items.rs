//! The options with which `load` sends items, natively or to memcached ports.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, value_parser};
use violet_measure::load::answers_memcached;
use violet_measure::workload::{Items, Route};

/// Memcached reads a longer TTL as a Unix time.
const TTL_SECONDS_MAX: u64 = 30 * 86_400;

/// Whether and how the load sends items.
#[derive(Clone, Debug, Args)]
pub struct ItemArguments {
    /// Sends items, as the client libraries do: names of 40 to 60 bytes, with a TTL (Violet only).
    #[arg(long, group = "item-protocol", conflicts_with = "key_bytes")]
    pub items: bool,
    /// Sends such items in memcached's text protocol. --servers then lists memcached ports, of Violet or any other server.
    #[arg(long, group = "item-protocol", conflicts_with_all = ["key_bytes", "format", "batch", "ids", "failover"])]
    pub memcached: bool,
    /// The TTL of every item. A miss is right from 2 s before its end.
    #[arg(long, value_name = "SECONDS", default_value_t = 3_600, requires = "item-protocol", value_parser = value_parser!(u64).range(1..=TTL_SECONDS_MAX))]
    ttl: u64,
    /// Accepts any miss, for servers that evict.
    #[arg(long, requires = "item-protocol")]
    cache: bool,
    /// Connections of each thread to each memcached port. Requests are pipelined only while all are busy.
    #[arg(long, value_name = "COUNT", default_value_t = 16, conflicts_with = "items", requires = "item-protocol", value_parser = value_parser!(u16).range(1..=1_024))]
    connections: u16,
}

impl ItemArguments {
    /// `None` for the course's keys.
    pub(super) fn items(&self, route: Route) -> Result<Option<Items>> {
        ensure!(
            !self.memcached || route != Route::ZeroHop,
            "memcached clients cannot route; leave out --route zero-hop"
        );
        let memcached_connections = self.memcached.then_some(self.connections.into());
        Ok(self.protocol().map(|_| Items {
            ttl: Duration::from_secs(self.ttl),
            is_cache: self.cache,
            memcached_connections,
        }))
    }

    pub(super) fn protocol(&self) -> Option<&'static str> {
        self.memcached.then_some("memcached").or(self.items.then_some("items"))
    }

    /// What the result records.
    pub(super) fn settings(&self) -> Vec<(String, String)> {
        let Some(protocol) = self.protocol() else { return Vec::new() };
        let all = [
            ("protocol", protocol.to_owned()),
            ("ttl", self.ttl.to_string()),
            ("cache", self.cache.to_string()),
        ];
        let connections = self.memcached.then(|| ("connections", self.connections.to_string()));
        all.into_iter().chain(connections).map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

/// Which memcached ports answer, and a sentence about the others. It fails if none does.
pub(super) fn living(servers: &[SocketAddr]) -> Result<(Vec<bool>, Option<String>)> {
    let failures = Vec::from_iter(
        servers.iter().map(|it| answers_memcached(*it).err().map(|why| format!("{it}: {why}"))),
    );
    let alive = Vec::from_iter(failures.iter().map(Option::is_none));
    let text = Vec::from_iter(failures.into_iter().flatten()).join("; ");
    ensure!(
        alive.contains(&true),
        "{text}. With --memcached, --servers lists the addresses of the setting 'memcached'"
    );
    Ok((alive, Some(text).filter(|text| !text.is_empty())))
}
