//! The rows that compare a [`ClientLoad`] with Redis, with memcached or with Violet's best case.
//!
//! Each side has servers of its own, which run throughout and take turns.
//! See "Client goals" in `testclient/records/benchmark-rows.md`.

use std::time::Duration;

use anyhow::{Context, Result};
use violet_measure::bench::pipelined::{Calls, Change, Protocol, ThroughLibrary};
use violet_measure::bench::{Peer, Pinning, is_installed, with_loopback_mtu};

use super::outcome::{Measured, skip};
use super::rows::Baseline;
use super::runner::Runner;
use super::sample::{self, BEST_CASE, MEMCACHED, PROXIED, VIOLET};
use crate::bench::subjects::{self, FSYNC_ALWAYS, PORTS, REPLICAS, Running, Sharding};
use crate::bench::turns::with_long_timeouts;
use crate::servers::client_loads::{ClientLoad, Endpoint, Interface, memcached_stat};
use crate::servers::own::Home;

/// After this long, items with a TTL of one second expire as fast as they are written.
const EXPIRY_WARM_UP: Duration = Duration::from_secs(2);

struct Side {
    series: &'static str,
    load: ClientLoad,
    endpoint: Endpoint,
    cluster: Running,
    note: Option<String>,
}

pub fn measure(runner: &Runner<'_>, load: ClientLoad, baseline: Baseline) -> Measured {
    let compare = || compare(runner, load, baseline);
    match load.mtu {
        Some(mtu) => with_loopback_mtu(mtu, compare).map_err(|reason| skip(format!("{reason:#}")))?,
        None => compare(),
    }
}

fn compare(runner: &Runner<'_>, load: ClientLoad, baseline: Baseline) -> Measured {
    let pinning = if load.nodes == 1 { Pinning::Apart } else { Pinning::Free };
    let mut sides = runner.pinned(pinning, || start(runner, load, baseline))?;
    for side in &mut sides {
        side.run(|side| side.load.preload(&side.endpoint, runner.seed))?;
    }
    let samples = runner.interleave(&mut sides, |side, round| {
        side.run(|side| {
            // A condition usually fails on a recent record, such as a lock.
            if side.load.change == Change::FailedAdd {
                side.load.preload(&side.endpoint, runner.seed)?;
            }
            let Side { series, load, endpoint, cluster, .. } = side;
            let open = || load.open(endpoint, runner.seed, round);
            match load.interface {
                Interface::Calls => {
                    let workload = load.workload(runner.seed);
                    let calls = &mut Calls::new(endpoint.protocol, &endpoint.servers, workload, round)?;
                    runner.take_round(series, calls, cluster)
                }
                Interface::Library if *series == VIOLET => {
                    runner.take_round(series, &mut ThroughLibrary::new(open()?, &endpoint.servers)?, cluster)
                }
                Interface::ExpiringSets => {
                    sample::take(series, &mut open()?, &cluster.pids, EXPIRY_WARM_UP, runner.sample, 1)
                }
                _ => runner.take_round(series, &mut open()?, cluster),
            }
        })
    })?;
    let mut notes: Vec<_> = sides.into_iter().filter_map(|side| side.note).collect();
    if matches!(baseline, Baseline::Redis) && wants_proxy(load) && subjects::twemproxy().is_none() {
        notes.push("twemproxy (nutcracker) is not installed".to_owned());
    }
    Ok((samples, notes.join("; ")))
}

/// Whether the load's clients cannot route, which makes Redis behind a proxy the fair peer.
fn wants_proxy(load: ClientLoad) -> bool {
    1 < load.nodes && load.memcached_protocol().is_some()
}

fn start(runner: &Runner<'_>, load: ClientLoad, baseline: Baseline) -> Result<Vec<Side>> {
    let port = |index: u16| runner.arguments.port + index * PORTS;
    let mut sides = match baseline {
        _ if runner.arguments.no_baseline => Vec::new(),
        Baseline::Redis | Baseline::RedisMultiGet if runner.peers.is_empty() => {
            return Err(skip("neither redis nor valkey is installed"));
        }
        Baseline::Redis | Baseline::RedisMultiGet => {
            let load = match baseline {
                Baseline::RedisMultiGet => ClientLoad { interface: Interface::MultiGet, ..load },
                _ => load,
            };
            let sharding =
                if load.interface == Interface::MultiGet { Sharding::Client } else { Sharding::Cluster };
            let mut peers: Vec<_> = runner.peers.iter().map(|&peer| (peer, sharding)).collect();
            if matches!(baseline, Baseline::Redis)
                && wants_proxy(load)
                && runner.peers.contains(&Peer::Redis)
                && subjects::twemproxy().is_some()
            {
                peers.push((Peer::Redis, Sharding::Proxy));
            }
            let start = |((peer, sharding), index)| Side::peer(runner, peer, sharding, load, port(index));
            peers.into_iter().zip(1..).map(start).collect::<Result<_>>()?
        }
        Baseline::Memcached => vec![Side::memcached(runner, load, port(1))?],
        Baseline::Violet(best) => vec![Side::violet(runner, BEST_CASE, *best, port(1))?],
    };
    sides.push(Side::violet(runner, VIOLET, load, port(0))?);
    Ok(sides)
}

impl Side {
    fn violet(runner: &Runner<'_>, series: &'static str, load: ClientLoad, port: u16) -> Result<Self> {
        let (cluster, endpoint) = load.start_violet(Home {
            violet: runner.violet.clone(),
            directory: runner.directory.join(format!("violet-{port}")),
            port,
            admin_port: None,
            settings: with_long_timeouts(&runner.arguments.settings, load.nodes),
            has_data: false,
        })?;
        let note = matches!(endpoint.protocol, Protocol::VioletUnbatched)
            .then(|| "single datagrams: these nodes do not batch items".to_owned());
        Ok(Self { series, load, endpoint, cluster: cluster.into(), note })
    }

    fn peer(
        runner: &Runner<'_>,
        peer: Peer,
        sharding: Sharding,
        load: ClientLoad,
        port: u16,
    ) -> Result<Self> {
        let options = if load.is_durable { FSYNC_ALWAYS.as_slice() } else { &[] };
        let cluster = subjects::sharded_peer(peer, sharding, &runner.directory, port, load.nodes, options)?;
        let (series, awaited, note) = match sharding {
            Sharding::Proxy => (PROXIED, 0, "twemproxy cannot pass WAIT on".to_owned()),
            Sharding::Cluster | Sharding::Client => {
                (peer.name(), REPLICAS.min(load.nodes - 1), peer.describe())
            }
        };
        let protocol = match load.interface {
            Interface::MultiGet => Protocol::RespMultiGet(awaited),
            _ if load.is_durable => Protocol::RespDurable(awaited),
            _ => Protocol::Resp(awaited),
        };
        let endpoint = Endpoint { protocol, servers: cluster.servers.clone() };
        Ok(Self { series, load, endpoint, cluster, note: Some(note) })
    }

    fn memcached(runner: &Runner<'_>, load: ClientLoad, port: u16) -> Result<Self> {
        if !is_installed(MEMCACHED) {
            return Err(skip("memcached is not installed"));
        }
        let cluster = subjects::memcached(&runner.directory, port)?;
        let note = format!("memcached {}", memcached_stat(cluster.servers[0], "version")?);
        let protocol = load.memcached_protocol().context("memcached cannot take a native load")?;
        let endpoint = Endpoint { protocol, servers: cluster.servers.clone() };
        Ok(Self { series: MEMCACHED, load, endpoint, cluster, note: Some(note) })
    }

    /// Runs `work`, checks that no process exited meanwhile, and names the series in errors.
    fn run<T>(&mut self, work: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let result = self.cluster.take_turn(|| work(self));
        self.cluster.check().and(result).context(self.series)
    }
}
