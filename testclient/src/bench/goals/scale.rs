//! The rows of course clients on large clusters. See "Large clusters" in `testclient/records/benchmark-rows.md`.
//!
//! Even an idle cluster of this size disturbs another one, so two builds take turns, each on a new cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use violet_cli_support::aslr::SharedAddresses;
use violet_cli_support::child;
use violet_client::Format;
use violet_measure::bench::pipelined::{self, Pipelined, Protocol};
use violet_measure::bench::{Peer, Pinning, is_installed};

use super::outcome::{Measured, Summary, skip};
use super::rows::{Scale, Scheduling};
use super::runner::{LONG_ROUNDS_MAX, Runner};
use super::sample::{self, DEFAULT_SETTINGS, PEAK, PROXIED, Sample, VIOLET};
use crate::bench::counters::Counters;
use crate::bench::load::{FILL_CLIENTS, GET_PERCENT, KEYS, VALUE_BYTES, workload};
use crate::bench::subjects::{self, PORTS, Running, Sharding};
use crate::flame::take::store_keys;
use crate::servers::own::OwnCluster;
use violet_measure::interrupt::Stop;
use violet_measure::load::steady::{Entry, Steady};
use violet_measure::load::{IdKind, Signals};

const COURSE: Protocol = Protocol::Violet(Format::Raw, IdKind::Course);
const SECOND: Duration = Duration::from_secs(1);
/// The first timeout of the 2016 graders.
pub const TIMELY: Duration = Duration::from_millis(600);
/// The measurement window: one period of the members' anti-entropy comparisons.
const PERIOD: Duration = Duration::from_secs(10);
/// The offered writes per second during a fault. A second with fewer than [`SERVED_MIN`] replies is degraded.
const WRITE_RATE: u32 = 200;
const SERVED_MIN: u64 = 160;
const FAULT_SECONDS: u32 = 30;
/// The offered load of an overload, as a multiple of the closed-loop peak.
pub const OVERLOAD: f64 = 4.0;
/// What `make run DESIGN=2015` sets.
const DESIGN_2015: [&str; 3] = ["inline-batch=0", "workers=4", "fan-out=all"];

pub fn measure(runner: &Runner<'_>, nodes: usize, method: Scale) -> Measured {
    let own = |work: &dyn Fn(&mut OwnCluster) -> Result<Vec<Sample>>| {
        // The generator of an overload needs a core of its own.
        let pinning =
            if matches!(method, Scale::Overload | Scale::Goodput) { Pinning::Apart } else { Pinning::Free };
        with_cluster(runner, &runner.violet, (nodes, pinning), work)
    };
    let (started, one) = (Instant::now(), |quantity| vec![Sample::of_quantity(VIOLET, quantity)]);
    let samples = match method {
        Scale::Overload => own(&|cluster| overload(runner, cluster)),
        Scale::Goodput => own(&|cluster| super::flood::measure(runner, cluster)),
        Scale::Crash(victims) => own(&|cluster| {
            cluster.nodes.kill(&Vec::from_iter(0..victims));
            degraded_seconds(&cluster.servers[victims..]).map(one)
        }),
        Scale::Pause => own(&|cluster| {
            let all = cluster.nodes.running();
            cluster.nodes.stop(&all)?;
            sleep(SECOND);
            cluster.nodes.resume(&all)?;
            degraded_seconds(&cluster.servers).map(one)
        }),
        Scale::Start => own(&|_| Ok(one(started.elapsed().as_secs_f64()))),
        Scale::Datagrams => own(&|cluster| {
            let samples = closed_loop(runner, VIOLET, cluster, 64, PERIOD)?;
            Ok(samples.into_iter().map(|it| Sample { quantity: it.packets_per_request, ..it }).collect())
        }),
        Scale::Steadiness => own(&|cluster| {
            runner.take_seconds(&mut course_load(runner, &cluster.servers, 1_024)?, &cluster.pids())
        }),
        Scale::Redis(scheduling) => against_redis(runner, nodes, scheduling, Sharding::Cluster),
        Scale::ProxiedRedis => against_redis(runner, nodes, Scheduling::Default, Sharding::Proxy),
        Scale::Design2015 => both_designs(runner, nodes),
        Scale::Rate => {
            each_build(runner, nodes, &|series, cluster| closed_loop(runner, series, cluster, 64, PERIOD))
        }
        Scale::IdleCpu | Scale::IdleBytes => each_build(runner, nodes, &|series, cluster| {
            let read = || match method {
                Scale::IdleCpu => Ok(Counters::look(&cluster.pids()).processor_nanos / 1_000),
                _ => loopback_bytes(),
            };
            sleep(PERIOD);
            let before = read()?;
            sleep(PERIOD);
            Ok(vec![Sample::of_quantity(
                series,
                (read()? - before) as f64 / PERIOD.as_secs_f64() / nodes as f64,
            )])
        }),
    };
    let note = if method == Scale::ProxiedRedis { "twemproxy cannot pass WAIT on" } else { "" };
    Ok((samples?, note.to_owned()))
}

/// Runs `work` on a settled cluster that has all keys.
fn with_cluster(
    runner: &Runner<'_>,
    violet: &Path,
    (nodes, pinning): (usize, Pinning),
    work: &dyn Fn(&mut OwnCluster) -> Result<Vec<Sample>>,
) -> Result<Vec<Sample>> {
    let home = runner.home(violet, "violet-scale")?;
    let mut cluster = runner.pinned(pinning, || OwnCluster::start(&home, nodes, &Stop::default()))?;
    cluster.await_settled()?;
    Pipelined::new(COURSE, &cluster.servers, workload(runner.seed, FILL_CLIENTS), 0)?.preload()?;
    let samples = work(&mut cluster);
    cluster.nodes.unexpected_exits().pop().map_or(samples, |exit| Err(anyhow!(exit)))
}

type Sampler<'a> = &'a dyn Fn(&'static str, &OwnCluster) -> Result<Vec<Sample>>;

fn each_build(runner: &Runner<'_>, nodes: usize, take: Sampler<'_>) -> Result<Vec<Sample>> {
    runner.alternate_builds(|series, violet| {
        with_cluster(runner, violet, (nodes, Pinning::Free), &|it| take(series, it))
    })
}

/// Starts a cluster that takes turns with another, and stores all keys.
fn start_filled(runner: &Runner<'_>, settings: &[String], port: u16, nodes: usize) -> Result<Running> {
    let directory = runner.directory.join(format!("violet-{port}"));
    let violet = runner
        .pinned(Pinning::Free, || subjects::violet(&runner.violet, settings, &directory, port, nodes))?;
    violet.take_turn(|| {
        Ok(Pipelined::new(COURSE, &violet.servers, workload(runner.seed, FILL_CLIENTS), 0)?.preload()?)
    })?;
    Ok(violet)
}

fn both_designs(runner: &Runner<'_>, nodes: usize) -> Result<Vec<Sample>> {
    let (defaults, port) = (&runner.arguments.settings, runner.arguments.port);
    let of_2015 = [defaults.as_slice(), &DESIGN_2015.map(String::from)].concat();
    let mut sides = [
        (VIOLET, start_filled(runner, &of_2015, port, nodes)?),
        (DEFAULT_SETTINGS, start_filled(runner, defaults, port + PORTS, nodes)?),
    ];
    runner.interleave(&mut sides, |(series, cluster), _| {
        let samples = cluster.take_turn(|| {
            runner.take_round(series, &mut course_load(runner, &cluster.servers, 64)?, cluster)
        });
        cluster.check().and(samples)
    })
}

fn against_redis(
    runner: &Runner<'_>,
    nodes: usize,
    scheduling: Scheduling,
    sharding: Sharding,
) -> Result<Vec<Sample>> {
    let peer = *runner.peers.first().ok_or_else(|| skip("Redis is not installed"))?;
    let (directory, port) = (&runner.directory, runner.arguments.port);
    let (series, awaited) = match sharding {
        Sharding::Proxy if peer != Peer::Redis || subjects::twemproxy().is_none() => {
            return Err(skip("it needs Redis and twemproxy (nutcracker)"));
        }
        Sharding::Proxy => (PROXIED, 0),
        Sharding::Cluster | Sharding::Client => (peer.name(), subjects::REPLICAS),
    };
    let (mut settings, mut shared_addresses) = (runner.arguments.settings.clone(), None);
    if scheduling == Scheduling::Tuned {
        shared_addresses = Some(
            SharedAddresses::begin().ok_or_else(|| skip("this system does not let ASLR be turned off"))?,
        );
        if !is_installed("chrt") {
            return Err(skip("chrt is not installed"));
        }
        if !settings.iter().any(|setting| setting.starts_with("yield-before-sleep=")) {
            settings.push("yield-before-sleep=on".to_owned());
        }
    }
    let mut violet = start_filled(runner, &settings, port, nodes)?;
    let redis =
        subjects::sharded_peer(peer, sharding, directory, port + PORTS.max(nodes as u16), nodes, &[])?;
    drop(shared_addresses);
    if scheduling == Scheduling::Tuned {
        redis.pids.iter().copied().try_for_each(schedule_as_batch)?;
    }
    let open =
        |round| Pipelined::new(Protocol::Resp(awaited), &redis.servers, workload(runner.seed, 64), round);
    open(0)?.preload()?;
    let samples = runner.interleave(&mut [VIOLET, series], |series, round| match *series {
        VIOLET => violet
            .take_turn(|| runner.take_round(series, &mut course_load(runner, &violet.servers, 64)?, &violet)),
        _ => redis.take_turn(|| runner.take_round(series, &mut open(round)?, &redis)),
    });
    violet.check().and(samples)
}

/// Puts all threads of a process under `SCHED_BATCH`.
fn schedule_as_batch(pid: u32) -> Result<()> {
    let arguments = ["--all-tasks", "--batch", "--pid", "0", &pid.to_string()];
    let output = child::command("chrt").args(arguments).output().context("chrt")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

fn course_load(runner: &Runner<'_>, servers: &[SocketAddr], clients: usize) -> Result<Pipelined> {
    let load = Pipelined::new(COURSE, servers, workload(runner.seed, clients), 0);
    Ok(load
        .with_context(|| format!("{clients} clients, which need a socket each (ulimit -n)"))?
        .with_entry(pipelined::Entry::Random))
}

fn closed_loop(
    runner: &Runner<'_>,
    series: &'static str,
    cluster: &OwnCluster,
    clients: usize,
    time: Duration,
) -> Result<Vec<Sample>> {
    sample::take(
        series,
        &mut course_load(runner, &cluster.servers, clients)?,
        &cluster.pids(),
        time / 5,
        time,
        1,
    )
}

fn open_loop(servers: &[SocketAddr], rate: u32, window: Duration) -> Steady {
    Steady {
        servers: servers.to_vec(),
        entry: Entry::Random,
        rate,
        batch: 1,
        format: Format::Raw,
        ids: IdKind::Course,
        sockets: 16,
        keys: KEYS as usize,
        value_bytes: VALUE_BYTES,
        gets_percent: GET_PERCENT as usize,
        timeout: TIMELY,
        warm_up: Duration::ZERO,
        window,
    }
}

/// The baseline of a round is its closed-loop peak.
fn overload(runner: &Runner<'_>, cluster: &OwnCluster) -> Result<Vec<Sample>> {
    store_keys(&cluster.servers, KEYS as usize, Format::Raw)?;
    let (mut samples, mut peaks, window) = (Vec::new(), Vec::new(), 3 * SECOND);
    let offer = |rate: f64| -> Result<Sample> {
        let load = Steady { warm_up: window, ..open_loop(&cluster.servers, rate as u32, window) };
        let tally = load.run(&Signals::default(), &AtomicU64::new(0))?;
        cluster.await_settled()?;
        let sent_per_second = tally.counts().sent as f64 / window.as_secs_f64();
        Ok(Sample {
            series: VIOLET,
            sent_per_second,
            answered_per_second: tally.goodput(),
            ..Sample::default()
        })
    };
    for _ in 0..runner.rounds.min(LONG_ROUNDS_MAX) {
        let baselines = closed_loop(runner, PEAK, cluster, 256, window)?;
        peaks.extend(baselines.iter().map(|it| it.answered_per_second));
        let peak = Summary::of(peaks.iter().copied()).map_or(1.0, |peak| peak.median.max(1.0));
        samples.extend(baselines);
        samples.push(offer(OVERLOAD * peak)?);
    }
    Ok(samples)
}

fn degraded_seconds(servers: &[SocketAddr]) -> Result<f64> {
    let load = Steady { gets_percent: 0, ..open_loop(servers, WRITE_RATE, FAULT_SECONDS * SECOND) };
    let (signals, answers, started) = (Signals::default(), AtomicU64::new(0), Instant::now());
    scope(|scope| {
        let loading = scope.spawn(|| load.run(&signals, &answers));
        let is_degraded = |second: &u32| {
            sleep((*second * SECOND).saturating_sub(started.elapsed()));
            answers.swap(0, Ordering::Relaxed) < SERVED_MIN
        };
        let degraded = (1..=FAULT_SECONDS).filter(is_degraded).count();
        let refused = loading.join().map_err(|_| anyhow!("the load panicked"))??.counts().refused;
        ensure!(refused == 0, "{refused} writes were refused");
        Ok(degraded as f64)
    })
}

fn loopback_bytes() -> Result<u64> {
    let table = std::fs::read_to_string("/proc/thread-self/net/dev")?;
    let received =
        table.lines().find_map(|line| line.trim_start().strip_prefix("lo:")?.split_whitespace().next());
    Ok(received.context("there is no loopback interface")?.parse()?)
}

#[cfg(test)]
mod tests {
    use super::DESIGN_2015;

    #[test]
    fn the_row_of_the_2015_design_has_the_settings_of_the_makefile() {
        let line = format!("\nDESIGN_2015 = --set {}\n", DESIGN_2015.join(" --set "));
        assert!(include_str!("../../../../Makefile").contains(&line));
    }
}
