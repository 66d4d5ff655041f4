//! The rows of `consistency=strict`: against the default mode, Redis and etcd.
//!
//! All clusters of a row run throughout and take turns. Strict mode is sampled only with complete chains, because
//! shorter ones would be faster. See "Strict mode goals" in `testclient/records/benchmark-rows.md`.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use violet_client::overview;
use violet_client::{Client, Format};
use violet_measure::bench::pipelined::{Entry, Pipelined, Protocol, Workload};
use violet_measure::bench::{EtcdLoad, Peer, Pinning, Stream};

use super::outcome::{Measured, Outcome, Summary, skip};
use super::rows::{CLIENTS, Row, Strict};
use super::runner::{Runner, SESSIONS, check_replies};
use super::sample::{self, DEFAULT_MODE, ETCD, Sample, VIOLET};
use crate::bench::subjects::{self, PORTS, REPLICAS, Running};
use crate::bench::turns::with_long_timeouts;
use crate::servers::nodes::{BUFFERED, with_default};
use crate::servers::own::Home;
use crate::servers::scratch::Scratch;
use violet_measure::load::IdKind;

pub const STRICT: &str = "consistency=strict";
/// The key count, as in `bench --cluster`. etcd takes about a second to store this many.
const KEYS: u32 = 10_000;
/// The requests in flight that are tried against etcd. Each of Violet's needs a socket, and the usual limit is 1,024.
const VIOLET_CLIENTS: [usize; 3] = [64, 256, 768];
const ETCD_CLIENTS: [usize; 4] = [64, 256, 1_024, 4_096];
/// Samples of each load that is tried.
const TRIALS: u32 = 3;
const SETTLE_TIME_MAX: Duration = Duration::from_secs(60);
const SETTLE_POLL: Duration = Duration::from_millis(100);

/// How a cluster is loaded.
#[derive(Clone, Copy, Debug)]
enum Load {
    /// Single requests with course IDs, each to a random node.
    Course { clients: usize },
    /// Batches with session IDs, each to its keys' coordinator.
    Batches { clients: usize, depth: usize },
    /// Pipelines for Redis, which wait for both replicas.
    Pipelines { clients: usize, depth: usize },
    /// gRPC calls, to the leader alone or to all members.
    Grpc { clients: usize, is_leader_only: bool },
}

struct Subject {
    series: &'static str,
    cluster: Running,
}

pub fn measure(runner: &Runner<'_>, row: Row, method: Strict) -> Outcome {
    let measured = match method {
        Strict::Default { nodes, clients, depth: 1 } => {
            against_default(runner, nodes, Load::Course { clients })
        }
        Strict::Default { nodes, clients, depth } => {
            against_default(runner, nodes, Load::Batches { clients, depth })
        }
        Strict::Redis => against_redis(runner),
        Strict::Etcd => against_etcd(runner),
    };
    Outcome::of_measured(row, measured)
}

fn against_default(runner: &Runner<'_>, nodes: usize, load: Load) -> Measured {
    let strict = Subject::violet(runner, VIOLET, 0, nodes, &[STRICT])?;
    if runner.arguments.no_baseline {
        return Ok((alternate(runner, [(strict, load)])?, "with a data directory".to_owned()));
    }
    let default = Subject::violet(runner, DEFAULT_MODE, 1, nodes, &["consistency=available"])?;
    Ok((alternate(runner, [(strict, load), (default, load)])?, "both with a data directory".to_owned()))
}

fn against_redis(runner: &Runner<'_>) -> Measured {
    if runner.peers.is_empty() {
        return Err(skip("neither redis nor valkey is installed"));
    }
    let (clients, depth) = (CLIENTS, 64);
    let mut subjects =
        vec![(Subject::violet(runner, VIOLET, 0, 3, &[STRICT])?, Load::Batches { clients, depth })];
    for (&peer, index) in runner.peers.iter().zip(1..) {
        subjects.push((Subject::peer(runner, peer, index)?, Load::Pipelines { clients, depth }));
    }
    Ok((alternate(runner, subjects)?, "only Violet has a log".to_owned()))
}

fn against_etcd(runner: &Runner<'_>) -> Measured {
    if !violet_measure::bench::is_installed(ETCD) {
        return Err(skip("etcd is not installed"));
    }
    let scratch = Scratch::create(&runner.directory)?;
    let mut etcd = Subject::etcd(runner, &scratch)?;
    let version = etcd.run(|it| metric(it.cluster.servers[0], "etcd_server_version{server_version=\""))?;
    let version = version.split('"').next().unwrap_or_default();
    let grpc = |clients| [true, false].map(|is_leader_only| Load::Grpc { clients, is_leader_only });
    let etcd_load = etcd.best(runner, ETCD_CLIENTS.map(grpc).as_flattened())?;
    let mut violet = Subject::violet(runner, VIOLET, 0, 3, &[STRICT, "durability=sync"])?;
    let violet_load = violet.best(runner, &VIOLET_CLIENTS.map(|clients| Load::Course { clients }))?;
    let note = format!("violet: {violet_load}; etcd {version}: {etcd_load}");
    Ok((alternate(runner, [(violet, violet_load), (etcd, etcd_load)])?, note))
}

fn alternate(runner: &Runner<'_>, mut subjects: impl AsMut<[(Subject, Load)]>) -> Result<Vec<Sample>> {
    runner.interleave(subjects.as_mut(), |(subject, load), round| subject.sample(runner, *load, round))
}

fn workload(runner: &Runner<'_>, clients: usize, depth: usize) -> Workload {
    Workload { keys: KEYS, clients, depth, ..runner.workload(50) }
}

impl Subject {
    /// Starts and preloads a cluster. Clusters that run at the same time need different values of `index`.
    fn violet(
        runner: &Runner<'_>,
        series: &'static str,
        index: u16,
        nodes: usize,
        settings: &[&str],
    ) -> Result<Self> {
        let own = settings.iter().map(ToString::to_string);
        let home = Home {
            violet: runner.violet.clone(),
            directory: runner.directory.join(format!("violet-modes-{index}")),
            port: runner.arguments.port + index * PORTS,
            admin_port: None,
            settings: with_default(
                with_long_timeouts(&runner.arguments.settings, nodes).into_iter().chain(own),
                BUFFERED,
            ),
            has_data: true,
        };
        let mut subject =
            Self { series, cluster: runner.pinned(Pinning::Free, || subjects::violet_at(&home, nodes))? };
        subject.run(|subject| {
            subject.await_complete_chains()?;
            Ok(Pipelined::new(SESSIONS, &subject.cluster.servers, workload(runner, 16, 16), 0)?.preload()?)
        })?;
        Ok(subject)
    }

    /// Starts and preloads a master with two replicas.
    fn peer(runner: &Runner<'_>, peer: Peer, index: u16) -> Result<Self> {
        let start = || subjects::peer(peer, &runner.directory, runner.arguments.port + index * PORTS, 3, &[]);
        let mut subject = Self { series: peer.name(), cluster: runner.pinned(Pinning::Free, start)? };
        subject.run(|subject| {
            Ok(Pipelined::new(
                Protocol::Resp(REPLICAS),
                &subject.cluster.servers,
                workload(runner, 16, 16),
                0,
            )?
            .preload()?)
        })?;
        Ok(subject)
    }

    fn etcd(runner: &Runner<'_>, scratch: &Scratch) -> Result<Self> {
        let start = || subjects::etcd(&scratch.join(""), &runner.directory, runner.arguments.port + PORTS);
        let mut subject = Self { series: ETCD, cluster: runner.pinned(Pinning::Free, start)? };
        subject.run(|subject| Ok(EtcdLoad::preload(&subject.cluster.servers, workload(runner, 256, 1))?))?;
        Ok(subject)
    }

    /// The load with the highest median rate. These samples are not reported, because a maximum is biased.
    fn best(&mut self, runner: &Runner<'_>, loads: &[Load]) -> Result<Load> {
        let mut rates = vec![Vec::new(); loads.len()];
        for trial in 0..TRIALS.min(runner.rounds) {
            for (load, rates) in loads.iter().zip(&mut rates) {
                let samples = self.sample(runner, *load, trial)?;
                rates.push(samples[0].answered_per_second);
                check_replies(&samples)?;
            }
        }
        let medians = rates.into_iter().map(|rates| Summary::of(rates).map_or(0.0, |rate| rate.median));
        let tried = loads
            .iter()
            .zip(medians)
            .inspect(|(load, rate)| eprintln!("{}: {load}: {rate:.0}/s", self.series));
        Ok(*tried.max_by(|a, b| a.1.total_cmp(&b.1)).expect("the callers list several loads").0)
    }

    fn sample(&mut self, runner: &Runner<'_>, load: Load, round: u32) -> Result<Vec<Sample>> {
        self.run(|subject| {
            subject.await_complete_chains()?;
            let mut stream = load.open(runner, &subject.cluster.servers, round)?;
            // Longer than in other rows, because thousands of calls take a while to reach a steady state.
            let warm_up = runner.sample / 2;
            sample::take(subject.series, stream.as_mut(), &subject.cluster.pids, warm_up, runner.sample, 1)
        })
    }

    /// Returns at once for the baselines, which have no chains.
    fn await_complete_chains(&self) -> Result<()> {
        if self.series == VIOLET { await_complete_chains(&self.cluster.servers) } else { Ok(()) }
    }

    /// Runs `work`, checks that no process exited meanwhile, and names the series in errors.
    fn run<T>(&mut self, work: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let result = self.cluster.take_turn(|| work(self));
        self.cluster.check().and(result).context(self.series)
    }
}

impl Load {
    fn open(self, runner: &Runner<'_>, servers: &[SocketAddr], round: u32) -> Result<Box<dyn Stream>> {
        Ok(match self {
            Self::Course { clients } => {
                let protocol = Protocol::Violet(Format::Raw, IdKind::Course);
                Box::new(
                    Pipelined::new(protocol, servers, workload(runner, clients, 1), round)?
                        .with_entry(Entry::Random),
                )
            }
            Self::Batches { clients, depth } => {
                Box::new(Pipelined::new(SESSIONS, servers, workload(runner, clients, depth), round)?)
            }
            Self::Pipelines { clients, depth } => Box::new(Pipelined::new(
                Protocol::Resp(REPLICAS),
                servers,
                workload(runner, clients, depth),
                round,
            )?),
            Self::Grpc { clients, is_leader_only } => {
                let members = if is_leader_only { &[leader(servers)?] } else { servers };
                Box::new(EtcdLoad::new(members, workload(runner, clients, 1), round)?)
            }
        })
    }
}

impl std::fmt::Display for Load {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Course { clients } => write!(f, "{clients} in flight to random nodes"),
            Self::Batches { clients, depth } | Self::Pipelines { clients, depth } => {
                write!(f, "{clients} clients at depth {depth}")
            }
            Self::Grpc { clients, is_leader_only: true } => write!(f, "{clients} in flight to the leader"),
            Self::Grpc { clients, is_leader_only: false } => write!(f, "{clients} in flight to all members"),
        }
    }
}

pub fn await_complete_chains(servers: &[SocketAddr]) -> Result<()> {
    let (mut client, since) = (Client::new(servers.to_vec())?, Instant::now());
    let is_complete = |answer: Option<overview::Answer>| {
        answer.and_then(|answer| answer.parse()?.strict).is_some_and(|strict| strict.is_fully_replicated())
    };
    while !overview::ask(&mut client, servers).into_iter().all(is_complete) {
        if SETTLE_TIME_MAX < since.elapsed() {
            bail!("chains are incomplete after {} s", SETTLE_TIME_MAX.as_secs());
        }
        std::thread::sleep(SETTLE_POLL);
    }
    Ok(())
}

fn leader(members: &[SocketAddr]) -> Result<SocketAddr> {
    let is_leader =
        |member: &SocketAddr| metric(*member, "etcd_server_is_leader ").is_ok_and(|value| value == "1");
    members.iter().copied().find(is_leader).context("there is no leader")
}

/// The rest of the line of an etcd member's `/metrics` that starts with `prefix`.
fn metric(member: SocketAddr, prefix: &str) -> Result<String> {
    let page = subjects::http_get(member, "/metrics")?;
    Ok(page.lines().find_map(|line| line.strip_prefix(prefix)).unwrap_or("unknown").to_owned())
}
