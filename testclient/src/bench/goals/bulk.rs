//! The rows that time one pass over all keys: the command line's scan, a join and a restart.
//!
//! See "Bulk goals" in `testclient/records/benchmark-rows.md`.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use violet_cli_support::child;
use violet_client::{Client, Key, Operation, Reply, Status};
use violet_measure::bench::pipelined::{Pipelined, Protocol, Shape, Workload};
use violet_measure::bench::{Contents, KEY_BYTES, Peer, Pinning};
use violet_measure::interrupt::Stop;

use super::outcome::{Measured, skip};
use super::rows::Bulk;
use super::runner::{Runner, SESSIONS};
use super::sample::{Sample, VIOLET};
use crate::bench::subjects::{self, PORTS, REPLICAS, tell};
use crate::servers::health::Account;
use crate::servers::nodes::with_default;
use crate::servers::own::{Home, OwnCluster};

const SCANNED_KEYS: u32 = 200_000;
const DATA_BYTES: usize = 100_000_000;
const POLL: Duration = Duration::from_millis(5);
const PASS_MAX: Duration = Duration::from_secs(60);
/// The values are incompressible, and a replica loads them straight from its socket.
const PEER_OPTIONS: [&str; 4] = ["--rdbcompression", "no", "--repl-diskless-load", "swapdb"];

/// A series, and a function that times one pass.
type Side<'a> = (&'static str, Box<dyn FnMut() -> Result<Duration> + 'a>);

pub fn measure(runner: &Runner<'_>, method: Bulk) -> Measured {
    if runner.peers.is_empty() && !runner.arguments.no_baseline {
        return Err(skip("neither redis nor valkey is installed"));
    }
    let workload = match method {
        Bulk::Scan => Workload { keys: SCANNED_KEYS, shape: Shape::Items, ..runner.workload(0) },
        Bulk::Join(value_bytes) | Bulk::Restart(value_bytes) => {
            let keys = (DATA_BYTES / (KEY_BYTES + value_bytes)) as u32;
            Workload { keys, value_bytes, depth: 32, ..runner.workload(0) }
        }
    };
    let mut sides = runner.pinned(Pinning::Free, || {
        let peers = runner.peers.iter().zip(1..).map(|(&peer, index)| {
            peer_side(runner, peer, runner.arguments.port + index * PORTS, method, workload)
        });
        peers.chain([violet_side(runner, method, workload)]).collect::<Result<Vec<_>>>()
    })?;
    let samples = runner.interleave(&mut sides, |(series, pass), _| {
        let rate = f64::from(workload.keys) / pass().context(*series)?.as_secs_f64();
        Ok(vec![Sample { series, sent_per_second: rate, answered_per_second: rate, ..Sample::default() }])
    })?;
    Ok((samples, String::new()))
}

fn violet_side<'a>(runner: &'a Runner<'_>, method: Bulk, workload: Workload) -> Result<Side<'a>> {
    let mut home = runner.home(&runner.violet, "violet")?;
    home.settings = with_default(home.settings, "memory-mib=1024");
    let filled = move |home: &Home, nodes| -> Result<OwnCluster> {
        let cluster = OwnCluster::start(home, nodes, &Stop::default())?;
        Pipelined::new(SESSIONS, &cluster.servers, workload, 0)?.preload()?;
        Ok(cluster)
    };
    let pass: Box<dyn FnMut() -> Result<Duration>> = match method {
        Bulk::Scan => {
            let cluster = filled(&home, 1 + REPLICAS)?;
            Box::new(move || {
                // The closure must own the processes too.
                let cluster = &cluster;
                let servers = Vec::from_iter(cluster.servers.iter().map(ToString::to_string)).join(",");
                let mut command = child::command(home.violet.with_file_name("violet-client"));
                time_listing(command.args(["--servers", &servers, "scan"]), workload.keys)
            })
        }
        // A source remembers its last joiner, so each pass has a new one.
        Bulk::Join(_) => Box::new(move || {
            let mut cluster = filled(&home, 1)?;
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, home.port + 1));
            let (started, joiner) = (Instant::now(), cluster.nodes.add(address));
            cluster.nodes.start(joiner, &[0])?;
            let account = || Account::parse(&ask(address, Operation::GetStats)?.text()?);
            time_until(started, || account().is_some_and(|it| it.keys == u64::from(workload.keys)))
        }),
        Bulk::Restart(_) => {
            let mut cluster = filled(&Home { has_data: true, ..home }, 1)?;
            let key = Key::parse(&Contents::new(workload.seed, workload.value_bytes).key(0))
                .expect("32 bytes are valid");
            Box::new(move || {
                // The closure must own the data directory too.
                let cluster = &mut cluster;
                cluster.nodes.terminate(0)?;
                let (started, node) = (Instant::now(), cluster.servers[0]);
                cluster.nodes.start_again(0)?;
                time_until(started, || ask(node, Operation::Get { key }).is_some())
            })
        }
    };
    Ok((VIOLET, pass))
}

fn peer_side<'a>(
    runner: &'a Runner<'_>,
    peer: Peer,
    port: u16,
    method: Bulk,
    workload: Workload,
) -> Result<Side<'a>> {
    let nodes = if matches!(method, Bulk::Scan) { 1 + REPLICAS } else { 1 };
    let cluster = subjects::peer(peer, &runner.directory, port, nodes, &PEER_OPTIONS)?;
    let master = cluster.servers[0];
    Pipelined::new(Protocol::Resp(nodes - 1), &[master], workload, 0)?.preload()?;
    if matches!(method, Bulk::Restart(_)) {
        tell(master, "SAVE")?;
    }
    let pass = move || {
        let (_keep_running, other) = (&cluster, SocketAddr::from((Ipv4Addr::LOCALHOST, port + 1)));
        let home = runner.directory.join(format!("{}-{port}", peer.name()));
        let mut command = peer.command(other.port(), &home)?;
        match method {
            Bulk::Scan => {
                let mut command =
                    child::command(peer.find()?.0.with_file_name(format!("{}-cli", peer.name())));
                return time_listing(
                    command.args(["-p", &port.to_string(), "--scan", "--count", "1000"]),
                    workload.keys,
                );
            }
            Bulk::Join(_) => command.args(PEER_OPTIONS).args(["--replicaof", "127.0.0.1", &port.to_string()]),
            Bulk::Restart(_) => command.args(PEER_OPTIONS),
        };
        let started = Instant::now();
        let _server = subjects::start(vec![command], &runner.directory, "second")?;
        time_until(started, || {
            tell(other, "DBSIZE").is_ok_and(|it| it.trim() == format!(":{}", workload.keys))
        })
    };
    Ok((peer.name(), Box::new(pass)))
}

/// The reply to a request that succeeds within [`POLL`].
fn ask(node: SocketAddr, operation: Operation<'_>) -> Option<Reply> {
    let mut client = Client::new(vec![node]).ok()?.with_deadline(POLL);
    Some(client.poll(&[node], operation).pop()?.ok()?.reply).filter(|reply| reply.status == Status::Success)
}

/// Runs a command that must print a line for each key.
fn time_listing(command: &mut Command, keys: u32) -> Result<Duration> {
    let started = Instant::now();
    let output =
        command.output().with_context(|| format!("cannot run {}", command.get_program().display()))?;
    let (took, lines) = (started.elapsed(), output.stdout.iter().filter(|byte| **byte == b'\n').count());
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success() && keys as usize <= lines,
        "it listed {lines} of {keys} keys. {}",
        error.trim()
    );
    Ok(took)
}

fn time_until(started: Instant, mut is_done: impl FnMut() -> bool) -> Result<Duration> {
    while !is_done() {
        ensure!(started.elapsed() < PASS_MAX, "it lacks keys after {} s", PASS_MAX.as_secs());
        std::thread::sleep(POLL);
    }
    Ok(started.elapsed())
}
