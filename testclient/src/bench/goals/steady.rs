//! The rows in which a node's bookkeeping must keep up with saturating writes on the memcached port.
//!
//! See "Steady service" in `testclient/records/benchmark-rows.md`.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use violet_client::Client;
use violet_measure::bench::Pinning;
use violet_measure::bench::pipelined::{Pipelined, Protocol, Verb, Workload};
use violet_stats::Stats;

use super::outcome::Measured;
use super::rows::Steady;
use super::runner::Runner;
use super::sample::{self, VIOLET};
use super::strict::{STRICT, await_complete_chains};
use crate::bench::subjects::PORTS;
use crate::servers::client_loads::ClientLoad;
use crate::servers::nodes::{BUFFERED, with_default};
use crate::servers::own::{Home, OwnCluster};
use violet_measure::interrupt::Stop;

const CONNECTIONS: usize = 12;
const DEPTH: usize = 32;
const HOT_KEYS: u32 = 3_000;
const FILL_SHARE: f64 = 0.9;
const FILL_VALUE_BYTES: usize = 1_000;
/// An overestimate of the memory per fill record, so that the fill approaches [`FILL_SHARE`] from below.
const FILL_RECORD_BYTES: f64 = 1_250.0;
const FILL_ROUNDS_MAX: u64 = 30;
/// A row with a log runs until each node has fully compacted it this many times, and fails after [`SECONDS_MAX`].
const COMPACTIONS: u64 = 2;
const SECONDS_MAX: u32 = 900;

pub fn measure(runner: &Runner<'_>, method: Steady) -> Measured {
    let (nodes, pinning) = if method == Steady::Expiring { (1, Pinning::Apart) } else { (3, Pinning::Free) };
    let (is_strict, port) = (method == Steady::StrictFull, runner.arguments.port);
    let given = runner.arguments.settings.clone();
    let home = Home {
        violet: runner.violet.clone(),
        directory: runner.directory.join("violet-steady"),
        port,
        admin_port: None,
        settings: if is_strict {
            with_default(given.into_iter().chain([STRICT.into()]), BUFFERED)
        } else {
            given
        },
        has_data: is_strict,
    };
    let ports: Vec<SocketAddr> =
        (port + PORTS..).take(nodes).map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect();
    let own_setting = |node: usize| Some(format!("memcached={}", ports[node]));
    let mut cluster =
        runner.pinned(pinning, || OwnCluster::start_with(&home, nodes, &Stop::default(), own_setting))?;
    let measured = load(runner, method, &cluster, &ports);
    cluster.nodes.unexpected_exits().pop().map_or(measured, |exit| Err(anyhow!(exit)))
}

fn load(runner: &Runner<'_>, method: Steady, cluster: &OwnCluster, ports: &[SocketAddr]) -> Measured {
    let open = |verb, workload| Pipelined::new(Protocol::MemcachedCommands(verb), ports, workload, 0);
    let hot = Workload { keys: HOT_KEYS, clients: CONNECTIONS, depth: DEPTH, ..runner.workload(0) };
    let mut note = format!("{CONNECTIONS} connections at depth {DEPTH}");
    let mut load = match method {
        Steady::Increments => {
            open(Verb::SetZero, hot)?.preload()?;
            open(Verb::Increment, hot)?
        }
        Steady::Expiring => {
            open(Verb::SetForSecond, hot)?.preload()?;
            open(Verb::SetForSecond, Workload { keys: ClientLoad::EXPIRING_SETS.keys, ..hot })?
        }
        Steady::StrictFull => {
            await_complete_chains(&cluster.servers)?;
            open(Verb::Set, hot)?.preload()?;
            note += &format!("; memory {:.1} % full", 100.0 * fill(cluster.servers[0], ports, hot)?);
            await_complete_chains(&cluster.servers)?;
            open(Verb::Set, hot)?
        }
    };
    if cluster.scratch.is_none() || runner.arguments.quick || runner.arguments.sustained_seconds.is_some() {
        return Ok((runner.take_seconds(&mut load, &cluster.pids())?, note));
    }
    let mut client = Client::new(cluster.servers.clone())?.patient();
    let wanted = compactions(&mut client, &cluster.servers)? + COMPACTIONS;
    let needs_more = |seconds| {
        ensure!(seconds < SECONDS_MAX, "the logs were not compacted {COMPACTIONS} times in {SECONDS_MAX} s");
        Ok(seconds < runner.sustained_seconds || compactions(&mut client, &cluster.servers)? < wanted)
    };
    let samples = sample::take_while(
        VIOLET,
        &mut load,
        &cluster.pids(),
        (Duration::ZERO, Duration::from_secs(1)),
        needs_more,
    )?;
    note += &format!("; {} s, through {COMPACTIONS} compactions", samples.len());
    Ok((samples, note))
}

/// The fewest complete compactions of any node's log.
fn compactions(client: &mut Client, nodes: &[SocketAddr]) -> Result<u64> {
    nodes.iter().try_fold(u64::MAX, |fewest, node| {
        let count = Stats::parse(&client.stats(*node)?).and_then(|stats| Some(stats.disk?.compactions));
        Ok(fewest.min(count.context("these nodes do not count compactions; pass --sustained-seconds")?))
    })
}

/// Adds keys until records take [`FILL_SHARE`] of a node's capacity, and returns the exact share.
fn fill(node: SocketAddr, ports: &[SocketAddr], hot: Workload) -> Result<f64> {
    let mut client = Client::new(vec![node])?.patient();
    for round in 1..=FILL_ROUNDS_MAX {
        let memory = Stats::parse(&client.stats(node)?).unwrap_or_default().memory;
        let (live, capacity) =
            memory.live_bytes.zip(memory.capacity_bytes).context("the node does not report its capacity")?;
        let (live, capacity) = (live as f64, capacity as f64);
        let keys = ((FILL_SHARE * capacity - live) / FILL_RECORD_BYTES) as u32;
        if keys == 0 {
            return Ok(live / capacity);
        }
        let more = Workload {
            seed: hot.seed.wrapping_add(round),
            keys,
            value_bytes: FILL_VALUE_BYTES,
            depth: 4,
            ..hot
        };
        Pipelined::new(Protocol::MemcachedCommands(Verb::Set), ports, more, 0)?.preload()?;
    }
    bail!("memory did not fill in {FILL_ROUNDS_MAX} rounds")
}
