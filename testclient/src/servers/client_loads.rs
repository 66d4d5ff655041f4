//! The loads of applications: items, misses, unrouted clients, the memcached port and full caches.
//!
//! The benchmark's `clients` rows saturate servers with them.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use violet_client::Format;
use violet_client::members::key;
use violet_measure::bench::pipelined::{
    Change, Entry, Pipelined, Protocol, Shape, Verb, Workload, batches_items,
};

use crate::servers::own::{Home, OwnCluster};
use violet_measure::interrupt::Stop;
use violet_measure::load::IdKind;
use violet_measure::workload::KeyOrder;

/// Sockets or connections of most loads.
pub const CLIENTS: usize = 16;
/// IPv4 and UDP headers.
pub const HEADER_BYTES: u16 = 28;
/// More small items than fit in a node's default memory.
const CACHE_FILL_KEYS: u32 = 1_000_000;
const STATS_TIMEOUT: Duration = Duration::from_secs(10);

/// How clients talk to Violet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interface {
    /// Batches to the coordinator of their keys.
    Routed,
    /// Batches of any keys to random nodes.
    Unrouted,
    /// Items through the Rust client library.
    Library,
    /// Blocking calls of unsorted keys through that library, with a thread per client.
    Calls,
    /// Pipelined commands on the memcached port.
    Memcached,
    /// The same, with a TTL of one second.
    ExpiringSets,
    /// One multi-key `get` per pipeline.
    MultiGet,
}

/// A load, and the cluster that it needs.
#[derive(Clone, Copy, Debug)]
pub struct ClientLoad {
    pub nodes: usize,
    pub interface: Interface,
    /// The MTU of the network, unless it is that of loopback.
    pub mtu: Option<u16>,
    pub shape: Shape,
    pub keys: u32,
    pub order: KeyOrder,
    pub value_bytes: usize,
    pub get_percent: u32,
    /// The share of the GETs that miss.
    pub miss_percent: usize,
    pub clients: usize,
    pub depth: usize,
    /// The keys do not fit, so the server evicts.
    pub is_full_cache: bool,
    /// The clients encrypt their requests.
    pub is_encrypted: bool,
    pub change: Change,
    /// Every copy is fsynced before the reply.
    pub is_durable: bool,
}

/// Where and how a server takes a load.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub protocol: Protocol,
    pub servers: Vec<SocketAddr>,
}

impl ClientLoad {
    /// Routed batches of plain keys that all exist.
    pub const PLAIN: Self = Self {
        nodes: 3,
        interface: Interface::Routed,
        mtu: None,
        shape: Shape::Plain,
        keys: 100_000,
        order: KeyOrder::Uniform,
        value_bytes: 100,
        get_percent: 50,
        miss_percent: 0,
        clients: CLIENTS,
        depth: 64,
        is_full_cache: false,
        is_encrypted: false,
        change: Change::Set,
        is_durable: false,
    };
    pub const ITEMS: Self = Self { shape: Shape::Items, ..Self::PLAIN };
    pub const GETS: Self = Self { get_percent: 100, ..Self::PLAIN };
    pub const MEMCACHED_SETS: Self = Self { interface: Interface::Memcached, get_percent: 0, ..Self::PLAIN };
    /// Nearly every set is of a new key.
    pub const FULL_CACHE: Self =
        Self { nodes: 1, keys: 100 * CACHE_FILL_KEYS, is_full_cache: true, ..Self::MEMCACHED_SETS };
    /// Nearly every item expires before it is overwritten.
    pub const EXPIRING_SETS: Self = Self {
        nodes: 1,
        interface: Interface::ExpiringSets,
        keys: 10_000_000,
        clients: 12,
        depth: 32,
        ..Self::MEMCACHED_SETS
    };
    /// About 50 MB, which fit in a default node.
    pub const APPLICATION: Self = Self {
        mtu: Some(1_500),
        shape: Shape::MixedItems,
        keys: 40_000,
        order: KeyOrder::Zipf { theta: 0.99 },
        value_bytes: 4_096,
        get_percent: 90,
        miss_percent: 10,
        depth: 16,
        ..Self::PLAIN
    };

    /// Starts nodes with the settings that the load needs, unless `home` has its own. Their memcached ports follow
    /// their UDP ports.
    pub fn start_violet(&self, mut home: Home) -> Result<(OwnCluster, Endpoint)> {
        for (is_needed, name, value) in [
            (self.is_full_cache, "when-full=", "evict"),
            // The default does the same for every address except loopback.
            (self.mtu.is_some(), "cut-frames=", "always"),
        ] {
            if is_needed && !home.settings.iter().any(|setting| setting.starts_with(name)) {
                home.settings.push(format!("{name}{value}"));
            }
        }
        home.has_data |= self.is_durable;
        let Some(protocol) = self.memcached_protocol() else {
            let cluster = OwnCluster::start(&home, self.nodes, &Stop::default())?;
            let (protocol, servers) = (self.native_protocol(&cluster)?, cluster.servers.clone());
            return Ok((cluster, Endpoint { protocol, servers }));
        };
        let ports = (home.port..=u16::MAX).skip(self.nodes).take(self.nodes);
        let servers: Vec<SocketAddr> = ports.map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect();
        ensure!(servers.len() == self.nodes, "--port: too few ports above it; use a lower port");
        let own_setting = |node: usize| Some(format!("memcached={}", servers[node]));
        let cluster = OwnCluster::start_with(&home, self.nodes, &Stop::default(), own_setting)?;
        Ok((cluster, Endpoint { protocol, servers }))
    }

    /// `None` for a load in Violet's own protocol.
    pub fn memcached_protocol(&self) -> Option<Protocol> {
        match self.interface {
            Interface::Routed | Interface::Unrouted | Interface::Library | Interface::Calls => None,
            Interface::ExpiringSets => Some(Protocol::MemcachedCommands(Verb::SetForSecond)),
            Interface::Memcached => Some(Protocol::MemcachedCommands(Verb::Set)),
            Interface::MultiGet => Some(Protocol::Memcached),
        }
    }

    fn native_protocol(&self, cluster: &OwnCluster) -> Result<Protocol> {
        if self.shape != Shape::Plain && !batches_items(cluster.servers[0]).context("no reply to a batch")? {
            return Ok(Protocol::VioletUnbatched);
        }
        Ok(match self.mtu {
            Some(mtu) => Protocol::VioletSplit(mtu - HEADER_BYTES),
            None if self.is_encrypted => {
                Protocol::VioletEncrypted(key::read(cluster.nodes.key_file()).map_err(anyhow::Error::msg)?)
            }
            None => Protocol::Violet(Format::Raw, IdKind::Session),
        })
    }

    /// Stores every key that the load expects, or fills a cache until it evicts.
    pub fn preload(&self, Endpoint { protocol, servers }: &Endpoint, seed: u64) -> Result<()> {
        if matches!(self.change, Change::Increment | Change::Lock)
            || self.interface == Interface::ExpiringSets
        {
            return Ok(());
        }
        let keys = if self.is_full_cache { CACHE_FILL_KEYS } else { self.keys };
        let clients = self.clients.max(CLIENTS);
        Pipelined::new(*protocol, servers, Workload { keys, clients, ..self.workload(seed) }, 0)?
            .preload()?;
        if self.is_full_cache {
            ensure!(memcached_stat(servers[0], "evictions")? != "0", "{keys} items did not fill the cache");
        }
        Ok(())
    }

    /// Connects the clients. `run` varies the random draws.
    pub fn open(&self, endpoint: &Endpoint, seed: u64, run: u32) -> Result<Pipelined> {
        let entry = if self.interface == Interface::Unrouted { Entry::Random } else { Entry::Owner };
        let load = Pipelined::new(endpoint.protocol, &endpoint.servers, self.workload(seed), run)?;
        Ok(load
            .with_entry(entry)
            .with_order(self.order)
            .with_misses(self.miss_percent)
            .with_change(self.change))
    }

    pub fn workload(&self, seed: u64) -> Workload {
        let Self { shape, keys, value_bytes, get_percent, clients, depth, .. } = *self;
        Workload { seed, shape, keys, value_bytes, get_percent, clients, depth }
    }
}

/// One value of the `stats` command.
pub fn memcached_stat(server: SocketAddr, name: &str) -> Result<String> {
    let (mut stream, mut stats) = (TcpStream::connect(server)?, String::new());
    stream.set_read_timeout(Some(STATS_TIMEOUT))?;
    stream.write_all(b"stats\r\nquit\r\n")?;
    stream.read_to_string(&mut stats)?;
    let prefix = format!("STAT {name} ");
    let value = stats.lines().find_map(|line| line.strip_prefix(&prefix));
    value.map(str::to_owned).with_context(|| format!("the stats of {server} lack {name}"))
}
