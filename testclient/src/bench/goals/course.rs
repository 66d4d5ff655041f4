//! The rows on the course's network. See "The course's network" in `testclient/records/benchmark-rows.md`.
//!
//! Each node has a namespace in the link emulator, whose router counts every packet. The load is an R cell of the graders' grid.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use violet_cli_support::process;
use violet_client::{Format, RetryPolicy};
use violet_measure::bench::Pinning;
use violet_measure::grid::{CellResult, GridPlan, run_cell};
use violet_measure::names::{KEY_BYTES_MAX, KeyNames, Mark};
use violet_measure::tally::Kind;
use violet_measure::values::Sizes;
use violet_results::cell::{Asked, Cell};
use violet_world::packet::node_address;
use violet_world::{Links, Place, Session, Wishes, needs_root, resources};

use super::outcome::{Measured, Summary, series, skip};
use super::rows::{Course, Loss};
use super::runner::Runner;
use super::sample::{OTHER, Sample, VIOLET};
use crate::servers::own::OwnCluster;

const NODES: u32 = 20;
const VALUE_BYTES: usize = 500;
/// Nodes use no witnesses for about this long after a membership change.
const SETTLE: Duration = Duration::from_secs(20);
/// The warm-up and the measurement each last this many samples of the other rows, because a retry takes 400 ms.
const SAMPLES_PER_WINDOW: u32 = 5;

pub fn measure(runner: &Runner<'_>, course: Course) -> Measured {
    needs_root().map_err(skip)?;
    let mut is_limited = false;
    let samples = runner.alternate_builds(|series, violet| {
        // The thread that opens a network cannot leave it.
        let sample_in_network = || {
            let network = runner.pinned(Pinning::Free, || open_network(runner.seed, course.loss))?;
            let sample = sample_new_cluster(runner, &network, (series, violet), course)?;
            is_limited |= network.close().1?.emulator_limited;
            Ok(vec![sample])
        };
        thread::scope(|scope| scope.spawn(sample_in_network).join())
            .map_err(|_| anyhow!("the load panicked"))?
    })?;
    let packets = |name| {
        let each = Summary::of(series(&samples, name).filter_map(|sample| sample.packets_per_request))?;
        Some(format!("{name}: {:.2} packets per request", each.median))
    };
    let notes = [
        packets(VIOLET),
        packets(OTHER),
        is_limited.then(|| "the emulator added delay of its own".to_owned()),
    ];
    Ok((samples, Vec::from_iter(notes.into_iter().flatten()).join("; ")))
}

/// Creates the emulated course network, and moves this thread into the client's namespace.
fn open_network(seed: u64, loss: Loss) -> Result<Session> {
    resources::keep_private().context("cannot set up a mount namespace")?;
    let wishes = Wishes { nodes: Some(NODES), sites: Vec::new(), seed: Some(seed) };
    let place = Place::new(&Path::new(resources::COPIES).join("bench"), None, None)?;
    let network = Session::open(place, Links::from_preset("course", &wishes)?)?;
    network.change(match loss {
        Loss::Nowhere => "set * * loss=0%",
        Loss::BetweenMembers => "set * c1 loss=0%",
        // The preset drops no requests.
        Loss::Everywhere => "set * * loss=2.5%",
    })?;
    Ok(network)
}

fn sample_new_cluster(
    runner: &Runner<'_>,
    network: &Session,
    (series, violet): (&'static str, &Path),
    course: Course,
) -> Result<Sample> {
    let home = runner.home(violet, "violet-course")?;
    let place = |node| ((node_address(node), home.port).into(), network.namespaces()[node].path());
    let mut cluster = OwnCluster::start_in_namespaces(&home, (0..network.nodes()).map(place).collect())?;
    cluster.await_settled()?;
    thread::sleep(SETTLE);
    let sample = take(runner, network, &cluster, course).map(|sample| Sample { series, ..sample });
    cluster.nodes.unexpected_exits().pop().map_or(sample, |exit| Err(anyhow!(exit)))
}

/// Warms up and measures.
fn take(runner: &Runner<'_>, network: &Session, cluster: &OwnCluster, course: Course) -> Result<Sample> {
    let window = SAMPLES_PER_WINDOW * runner.sample;
    let load = || run_load(runner.seed, &cluster.servers, course.clients, window);
    let read = || -> Result<(u64, u64)> {
        let packets = network.router().remote().report()?["packets"].as_u64();
        packets.zip(process::cpu_nanos(&cluster.pids())).context("cannot count packets and CPU time")
    };
    load()?;
    let (packets_before, nanos_before) = read()?;
    let mut tally = load()?.ran.tally;
    let (packets, nanos) = read()?;
    let (counts, goodput) = (tally.counts(), tally.goodput());
    let puts = &tally.of(Kind::Put).counts;
    let retries_percent = 100.0 * puts.datagrams.saturating_sub(puts.sent) as f64 / puts.sent as f64;
    let each = |total: u64| Some(total as f64 / counts.good as f64);
    Ok(Sample {
        sent_per_second: counts.datagrams as f64 / window.as_secs_f64(),
        answered_per_second: goodput,
        refused: counts.refused,
        lost: counts.timed_out,
        server_cpu_us_per_request: each(nanos.saturating_sub(nanos_before) / 1_000),
        packets_per_request: each(packets - packets_before),
        quantity: course.quantity().map(|_| retries_percent),
        ..Sample::default()
    })
}

fn run_load(seed: u64, servers: &[SocketAddr], clients: usize, window: Duration) -> Result<CellResult> {
    let plan = GridPlan {
        servers: servers.to_vec(),
        format: Format::Protobuf,
        waits: RetryPolicy::course_2021().waits,
        window,
        sizes: Sizes::Fixed(VALUE_BYTES),
        threads: 1,
        names: KeyNames::new(Mark::fresh(), seed, KEY_BYTES_MAX),
        same_key: false,
        removes_keys: false,
        seed,
    };
    let result = run_cell(&plan, Cell { asked: Asked::Random, clients }, &mut |_| ControlFlow::Continue(()))?;
    let faults = result.faults();
    ensure!(faults.is_empty(), "{}", faults.join("; "));
    Ok(result)
}
