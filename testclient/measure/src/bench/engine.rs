//! The `generator` command: compares the full load engine with the bare generator of `bench`. Both run on one CPU,
//! against the same minimal store on another.
//!
//! Rounds are interleaved, and the ratio is taken within each. The bare generator tracks no versions, never retries,
//! and checks only that a value belongs to its key; the engine does all that a `load` does. Both keep the same number
//! of requests in flight, half of them GETs.

use anyhow::{Context, Result, anyhow, bail, ensure};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::ControlFlow;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};
use violet_cli_support::signals::uninterrupted;

use clap::Args;
use violet_cli_support::process;
use violet_client::Format;
use violet_results::statistics::Estimate;

use super::codec::{Codec, Dialect};
use super::contents::Contents as BareContents;
use super::generator::{Generator, Load, Pace};
use super::harness::{Measured, Times};
use super::load::Mix;

use super::processors::{self, Processors};
use crate::load::PhasePlan;
use crate::load::phase::run_phase_counted;
use crate::names::{KEY_BYTES_MIN, KeyNames, Mark};
use crate::sockets::Packing;
use crate::values::{Contents, Random, Sizes};
use crate::workload::{Keys, Target};

/// The engine must reach this share of the bare generator's rate.
const SHARE_MIN: f64 = 0.8;
/// The number of keys that each generator uses.
const KEYS: u32 = 100_000;
/// How long the store has to answer its first request.
const START_LIMIT: Duration = Duration::from_secs(10);

/// Options of `generator`.
#[derive(Clone, Debug, Args)]
pub struct GeneratorArguments {
    /// Samples per generator.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
    /// Sample duration in milliseconds.
    #[arg(long, default_value_t = 850, value_name = "MS", value_parser = clap::value_parser!(u64).range(50..=600_000))]
    pub sample_ms: u64,
    /// Requests in flight (logical clients of the load engine).
    #[arg(long, default_value_t = 256, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=16_384))]
    pub clients: u32,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(8..=10_000))]
    pub value_bytes: u32,
    /// Port of the store.
    #[arg(long, default_value_t = 28_430)]
    pub port: u16,
}

/// One measurement: replies per second, and the generator's CPU time per reply.
#[derive(Clone, Copy, Debug)]
struct Sample {
    per_second: f64,
    cpu_us: f64,
}

/// Compares the two generators. Returns whether the median ratio of their rates reaches the required minimum.
///
/// # Errors
/// If the store cannot be started, pinning or a socket fails, or a reply is wrong.
pub fn run(arguments: &GeneratorArguments) -> Result<bool> {
    let processors = Processors::choose(&[], &[])?;
    let server = SocketAddr::from((Ipv4Addr::LOCALHOST, arguments.port));
    let store = StoreProcess::start(arguments.port)?;
    processors::pin_process(store.child.id(), &processors.server)?;
    // The engine's thread inherits this CPU affinity.
    processors::pin_this_thread(&processors.client)?;
    let contents = BareContents::new(1, arguments.value_bytes as usize);
    let codec = Codec::new(Dialect::Raw, contents, 1);
    await_store(&codec, server)?;
    bare(arguments, &codec, Mix::fill(KEYS), server, None)?;
    let target = Target { servers: vec![server], others: Vec::new(), format: Format::Raw };
    let contents = Contents::new(2, Sizes::Fixed(arguments.value_bytes as usize));
    let names = KeyNames::new(Mark::fresh(), 2, KEY_BYTES_MIN);
    let mut keys = Keys::new(target, KEYS as usize, contents, names, 2, 1)?;
    engine(&PhasePlan::fill(arguments.clients as usize), &mut keys)?;
    let sample = Duration::from_millis(arguments.sample_ms);
    let plan = PhasePlan {
        clients: Some(arguments.clients as usize),
        seconds: sample.as_secs_f64(),
        warm_up: Times::of(sample).warm_up.as_secs_f64(),
        ..PhasePlan::default()
    };
    say(&format!(
        "store on CPUs {:?}, generators on {:?}; {} requests in flight, {} B, raw format, 50 % GET",
        processors.server, processors.client, arguments.clients, arguments.value_bytes
    ));
    say(
        "| round | bare/s | CPU us | engine/s | CPU us | ratio | of CPU |\n| ---: | ---: | ---: | ---: | ---: | ---: | ---: |",
    );
    let mut ratios = Vec::new();
    for round in 1..=arguments.rounds {
        let mix = Mix::Random { keys: KEYS, get_percent: 50 };
        let bare = bare(arguments, &codec, mix, server, Some(sample))?;
        let engine = engine(&plan, &mut keys)?;
        let (ratio, of_cpu) = (engine.per_second / bare.per_second, bare.cpu_us / engine.cpu_us);
        ratios.push(ratio);
        say(&format!(
            "| {round} | {:.0} | {:.2} | {:.0} | {:.2} | {ratio:.2} | {of_cpu:.2} |",
            bare.per_second, bare.cpu_us, engine.per_second, engine.cpu_us
        ));
    }
    let median = Estimate::of(&ratios).map_or(f64::NAN, |ratio| ratio.median);
    let is_reached = SHARE_MIN <= median;
    let verdict = if is_reached { "reached" } else { "missed" };
    say(&format!("median ratio {median:.2}, at least {SHARE_MIN}: {verdict}"));
    Ok(is_reached)
}

fn say(text: &str) {
    // The reader may have closed the pipe, as `head` does.
    let _ = writeln!(io::stdout(), "{text}");
}

/// Measures the bare generator for `duration`. With `None`, only preloads its keys and returns zeros.
fn bare(
    arguments: &GeneratorArguments,
    codec: &Codec,
    mix: Mix,
    server: SocketAddr,
    duration: Option<Duration>,
) -> Result<Sample> {
    let load = Load {
        server,
        sockets: 4,
        pace: Pace::Closed { window: arguments.clients as usize },
        packing: Packing::Segments,
        seed: 1,
    };
    let failed = "the bare generator failed";
    let mut generator = Generator::new(codec, mix, load).context(failed)?;
    let Some(duration) = duration else {
        generator.fill()?;
        return Ok(Sample { per_second: 0.0, cpu_us: 0.0 });
    };
    let cpu_nanos = || process::this_thread_cpu_nanos().unwrap_or(0);
    let Measured { tally, elapsed, before, after } =
        Times::of(duration).measure(&mut generator, cpu_nanos).context(failed)?;
    ensure!(tally.wrong == 0, "the bare generator received {} wrong replies", tally.wrong);
    let answered = tally.answered.max(1) as f64;
    Ok(Sample {
        per_second: answered / elapsed.as_secs_f64(),
        cpu_us: (after - before) as f64 / 1e3 / answered,
    })
}

/// Measures the load engine for one phase.
fn engine(plan: &PhasePlan, keys: &mut Keys) -> Result<Sample> {
    let (phase, tally) = run_phase_counted(plan, keys, &mut |_| ControlFlow::Continue(()))?;
    if 0 < phase.counts.wrong {
        bail!("the load engine received wrong replies: {}", keys.take_faults().sentences().join("; "));
    }
    let answers = tally.answers_in_window.max(1) as f64;
    let seconds = phase.window_seconds.max(f64::MIN_POSITIVE);
    Ok(Sample { per_second: answers / seconds, cpu_us: tally.busy.as_secs_f64() * 1e6 / answers })
}

/// The store's process; it ends with this one, or when it is dropped.
struct StoreProcess {
    child: Child,
}

impl StoreProcess {
    fn start(port: u16) -> Result<Self> {
        let own = std::env::current_exe().context("cannot locate this executable")?;
        let mut command = Command::new(own);
        command.args(["bench-store", &port.to_string()]).stdin(Stdio::null());
        command.spawn().map(|child| Self { child }).context("cannot start the store")
    }
}

impl Drop for StoreProcess {
    fn drop(&mut self) {
        // Killing fails harmlessly if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Polls the store until it replies, for at most [`START_LIMIT`].
fn await_store(codec: &Codec, server: SocketAddr) -> Result<()> {
    let mut random = Random::new(1);
    let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_read_timeout(Some(Duration::from_millis(50)))?;
    let limit = Instant::now() + START_LIMIT;
    while Instant::now() < limit {
        let mut datagram = Vec::new();
        codec.write(super::codec::Kind::Get, 0, random.next(), 0, &mut datagram);
        let asked = socket.send_to(&datagram, server);
        if asked.is_ok() && uninterrupted(|| socket.recv(&mut [0; 2_048])).is_ok() {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(10));
    }
    Err(anyhow!("the store on port {} does not answer", server.port()))
}
