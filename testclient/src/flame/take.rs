//! Taking a profile: a cluster, a constant load, a warm-up, samples, files.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use violet_cli_support::process;

use super::change::PAIRS_MIN;
use super::comparison::Comparison;
use super::episodes::{self, Datagrams, Episode, Side, VALUE_BYTES};
use super::record::{
    self, LoadRecord, META_FILE, MachineRecord, Meta, PairedRounds, ResultRecord, STACKS_FILE,
    SamplingRecord, ThroughputRecord,
};
use super::sampler::{self, Recording, Sampler, Symbols, Target};
use super::stacks::Stacks;
use super::{index, input, picture, throughput, warnings};
use crate::servers::own::{Home, OwnCluster};
use violet_measure::batch;
use violet_measure::interrupt::Stop;
use violet_measure::load::steady::Steady;
use violet_measure::load::{Ask, Call, IdKind, Signals};
use violet_measure::values::Random;

/// A node's admin TCP port is its UDP port plus this.
const ADMIN_PORT_OFFSET: u16 = 500;
/// The concurrent clients of the preload.
const STORING_CLIENTS: usize = 32;
/// The timeout of each attempt of a preload PUT.
const STORING_WAITS: [Duration; 10] = [Duration::from_millis(500); 10];
/// The attempts per round. A run that misses its rate or whose generator was late is repeated, because the usual cause
/// is other load on the machine.
const TRIES_MAX: usize = 2;
/// If the generator's p99 send delay exceeds this, the run's latencies are unreliable.
const LATE_MS_MAX: f64 = 5.0;

/// How profiles are taken, whatever of.
#[derive(Clone, Debug, Args)]
pub struct HowArguments {
    /// The violet binary to run.
    #[arg(long, value_name = "FILE")]
    pub violet: PathBuf,
    /// UDP port of the first node; the others use consecutive ports.
    #[arg(long, default_value_t = 26_410)]
    pub port: u16,
    /// Directory for the cluster's files.
    #[arg(long, default_value = ".violet/flame", value_name = "DIR")]
    pub dir: PathBuf,
    /// Number of rounds, each on a new cluster. An episode compares them in pairs, which takes at least 6.
    #[arg(long, default_value_t = PAIRS_MIN, value_parser = clap::value_parser!(u64).range(1..=20))]
    pub rounds: u64,
    /// Seconds of load and sampling per round.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=60))]
    pub seconds: u64,
    /// Seconds of load before sampling starts.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(0..=60))]
    pub warm_up_seconds: u64,
    /// The profiler to use.
    #[arg(long, default_value = "auto")]
    pub sampler: Sampler,
    /// Samples per second of CPU time (at most 250 with pprof).
    #[arg(long, default_value_t = 999, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub hz: u32,
    /// Requests per second. The default depends on the episode.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub rate: Option<u32>,
    /// Number of nodes. The default depends on the episode.
    #[arg(long)]
    pub nodes: Option<usize>,
    /// A setting for every node, which replaces the episode's own; see `violet serve --help`.
    #[arg(long = "set", value_name = "NAME=VALUE")]
    pub settings: Vec<String>,
}

/// Options of `take`.
#[derive(Clone, Debug, Args)]
pub struct TakeArguments {
    /// Profiles and compares both configurations of this episode, given by number or name.
    #[arg(long)]
    pub episode: Option<String>,
    /// Profiles only the configuration with this name.
    #[arg(long)]
    pub config: Option<String>,
    /// Directory name for the --config profile. Defaults to the configuration's name.
    #[arg(long)]
    pub name: Option<String>,
    /// Output directory for the profiles.
    #[arg(long, default_value = "flamegraphs", value_name = "DIR")]
    pub out: PathBuf,
    /// How.
    #[command(flatten)]
    pub how: HowArguments,
}

/// A profile, not yet written.
#[derive(Debug)]
pub struct Profile {
    /// The setup and measurements.
    pub meta: Meta,
    /// Every sample.
    pub stacks: Stacks,
}

/// Runs `flame take` for an episode or a single configuration.
///
/// # Errors
/// The arguments are invalid, or a profile cannot be recorded or written.
pub fn run(arguments: &TakeArguments) -> Result<bool> {
    let config = match (&arguments.episode, &arguments.config) {
        (Some(wanted), None) => {
            if arguments.name.is_some() {
                bail!("--name works only with --config: an episode has fixed directory names");
            }
            let episode = episodes::find(wanted)?;
            Recorder::new(&arguments.how)?.take_episode(episode, &arguments.out)?;
            println!("see {}#{}", index::write(&arguments.out)?.display(), episode.name);
            return Ok(true);
        }
        (None, Some(config)) => config,
        _ => bail!("specify either --episode or --config; see 'flame list'"),
    };
    let (episode, side) = episodes::find_config(config)?;
    let name = arguments.name.as_ref().unwrap_or(config);
    if name.is_empty() || name.contains(['/', '.']) {
        bail!("--name '{name}': must be a directory name without '/' or '.'");
    }
    let mut recorder = Recorder::new(&arguments.how)?;
    let rounds =
        (0..arguments.how.rounds).map(|_| recorder.take(name, episode, side)).collect::<Result<_>>()?;
    let profile = Profile::of_rounds(rounds);
    profile.write(&arguments.out)?;
    print_result(&format!("{name}, median round"), &profile.meta);
    println!("see {}", arguments.out.join(name).join(record::FLAME_FILE).display());
    Ok(true)
}

/// Records rounds with one sampler.
pub struct Recorder<'a> {
    how: &'a HowArguments,
    sampler: Sampler,
    /// Why perf is unavailable, if the built-in profiler is a fallback.
    pub note: Option<String>,
    symbols: Symbols,
}

impl<'a> Recorder<'a> {
    /// Chooses the sampler.
    ///
    /// # Errors
    /// perf was requested and is unavailable.
    pub fn new(how: &'a HowArguments) -> Result<Self> {
        let (sampler, note) = how.sampler.settle()?;
        Ok(Self { how, sampler, note, symbols: Symbols::default() })
    }

    /// Records both sides of an episode, and prints the verdict.
    ///
    /// # Errors
    /// A profile cannot be recorded or written.
    pub fn take_episode(&mut self, episode: &Episode, out: &Path) -> Result<()> {
        println!("episode {}, {}: {}", episode.number, episode.name, episode.title);
        let names = ["before", "after"].map(|what| episodes::folder(episode, what));
        let sides = [episode.before, episode.after];
        let profiles = in_pairs(self.how.rounds, |side| self.take(&names[side], episode, sides[side]))?;
        let throughputs = self.take_throughput(&names, episode)?;
        let run = format!("{:016x}", Random::fresh_seed());
        for (rounds, throughput) in profiles.into_iter().zip(throughputs) {
            let cpu_us = rounds.iter().filter_map(|round| round.meta.result.cpu_us_per_request).collect();
            let mut profile = Profile::of_rounds(rounds);
            profile.meta.paired = Some(PairedRounds { run: run.clone(), cpu_us, throughput });
            profile.write(out)?;
        }
        let inputs = input::read_pair(&out.join(&names[0]), &out.join(&names[1]), &[])?;
        println!("\n{}", Comparison::new(&inputs)?.findings().join("\n"));
        Ok(())
    }

    fn take_throughput(
        &self,
        names: &[String; 2],
        episode: &Episode,
    ) -> Result<[Option<ThroughputRecord>; 2]> {
        let Some(load) = episode.throughput else { return Ok([None, None]) };
        let (episode, how) = (Episode { common: load.common, ..*episode }, self.how);
        let homes = [self.home(&episode, episode.before), self.home(&episode, episode.after)];
        let rates = in_pairs(how.rounds, |side| {
            let rate = throughput::measure(load, &homes[side], how.warm_up_seconds, how.seconds)?;
            println!("{}: {} on {} nodes, {rate:.0} requests/s", names[side], load.cell.name(), load.nodes);
            Ok(rate)
        })?;
        Ok([0, 1].map(|side| {
            let (settings, rates) = (homes[side].settings.clone(), rates[side].clone());
            Some(ThroughputRecord { cell: load.cell.name(), nodes: load.nodes, settings, rates })
        }))
    }

    /// Records one round in up to [`TRIES_MAX`] attempts. Returns the first undisturbed one, or else the last.
    fn take(&mut self, name: &str, episode: &Episode, side: Side) -> Result<Profile> {
        if let Some(note) = &self.note {
            println!("{name}: {note}; falling back to the built-in profiler, which shows no kernel frames");
        }
        let mut tries = 1;
        loop {
            let profile = self.try_to_take(name, episode, side)?;
            print_result(name, &profile.meta);
            let result = &profile.meta.result;
            let went_well = result.offered_was_reached && result.generator_late_p99_ms <= LATE_MS_MAX;
            if went_well || tries == TRIES_MAX {
                return Ok(profile);
            }
            tries += 1;
            println!("{name}: retrying");
        }
    }

    /// How the nodes of one side start, without admin ports.
    fn home(&self, episode: &Episode, side: Side) -> Home {
        let how = self.how;
        Home {
            violet: how.violet.clone(),
            directory: how.dir.clone(),
            port: how.port,
            admin_port: None,
            settings: episode.settings(side, &how.settings),
            has_data: false,
        }
    }

    /// Records one round in a single attempt, even if the offered rate is not reached.
    ///
    /// # Errors
    /// The cluster, the load or the sampler fails.
    pub fn try_to_take(&mut self, name: &str, episode: &Episode, side: Side) -> Result<Profile> {
        let Self { how, sampler, .. } = *self;
        let machine = MachineRecord::here();
        let load = load(episode, how);
        let admin_port = how
            .port
            .checked_add(ADMIN_PORT_OFFSET)
            .context("--port: too few ports above it; use a lower port")?;
        let home = Home { admin_port: Some(admin_port), ..self.home(episode, side) };
        let binary = &home.violet;
        let admins: Vec<SocketAddr> =
            (admin_port..).take(load.nodes).map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect();
        let target = Target {
            pids: &[],
            admins: &admins,
            binary,
            directory: &how.dir,
            seconds: how.seconds,
            hz: how.hz,
        };
        let (result, recording) = measure(&load, episode.load, episode.ids(side), &home, sampler, &target)?;
        let stacks = recording.stacks(&target, &mut self.symbols)?;
        let meta = Meta {
            name: name.to_owned(),
            config: Some(side.config.to_owned()),
            commit: record::commit(binary),
            settings: home.settings,
            result,
            load,
            sampling: SamplingRecord::new(sampler.name(), self.note.clone(), how.hz, &stacks),
            machine,
            paired: None,
        };
        Ok(Profile { meta, stacks })
    }
}

/// Runs sides 0 and 1 in turn, and returns the rounds of each. The order alternates, so that drift favours neither.
fn in_pairs<T>(pairs: u64, mut round: impl FnMut(usize) -> Result<T>) -> Result<[Vec<T>; 2]> {
    let (mut rounds, mut order) = ([Vec::new(), Vec::new()], [0, 1]);
    for _ in 0..pairs {
        for side in order {
            rounds[side].push(round(side)?);
        }
        order.reverse();
    }
    Ok(rounds)
}

fn load(episode: &Episode, how: &HowArguments) -> LoadRecord {
    let (nodes, rate_offered) = (how.nodes.unwrap_or(episode.nodes), how.rate.unwrap_or(episode.rate));
    let HowArguments { warm_up_seconds, seconds, .. } = *how;
    let Datagrams { entry, sockets, traffic } = episode.load;
    LoadRecord {
        nodes,
        entry: entry.name().into(),
        rate_offered,
        sockets,
        batch: Some(traffic.batch).filter(|&batch| 1 < batch),
        keys: traffic.keys,
        value_bytes: VALUE_BYTES,
        gets_percent: traffic.gets_percent,
        warm_up_seconds,
        seconds,
        rounds: 1,
    }
}

/// Puts every key once, so that every GET finds one.
pub fn store_keys(servers: &[SocketAddr], keys: usize, format: violet_client::Format) -> Result<()> {
    let mut number = 0;
    let mut failed = 0;
    let next = |value: &mut Vec<u8>| {
        let key = (number < keys).then(|| Steady::key(number))?;
        number += 1;
        value.resize(VALUE_BYTES, b'v');
        Some((Call { server: number % servers.len(), ask: Ask::Put { key, version: 0 } }, ()))
    };
    let on_end = |(), end: violet_measure::load::End<'_>| {
        failed += usize::from(end.status() != Some(violet_client::Status::Success));
    };
    batch::run(servers, format, &STORING_WAITS, STORING_CLIENTS, next, on_end)?;
    if failed == 0 { Ok(()) } else { Err(anyhow!("cannot preload {failed} of {keys} keys")) }
}

/// Starts the nodes of `target`, loads them, warms up and samples.
fn measure(
    load: &LoadRecord,
    Datagrams { entry, traffic, .. }: Datagrams,
    ids: IdKind,
    home: &Home,
    sampler: Sampler,
    target: &Target<'_>,
) -> Result<(ResultRecord, Recording)> {
    let cluster = OwnCluster::start(home, load.nodes, &Stop::default())?;
    cluster.await_settled()?;
    store_keys(&cluster.servers, traffic.keys, traffic.format)?;
    let target = &Target { pids: &cluster.pids(), ..*target };
    let (warm_up, window) = (Duration::from_secs(load.warm_up_seconds), Duration::from_secs(load.seconds));
    let steady = Steady {
        servers: cluster.servers.clone(),
        entry,
        batch: traffic.batch,
        format: traffic.format,
        ids,
        rate: load.rate_offered,
        sockets: load.sockets,
        keys: load.keys,
        value_bytes: load.value_bytes,
        gets_percent: load.gets_percent,
        timeout: Duration::from_secs(1),
        warm_up,
        window,
    };
    let (signals, answers) = (Signals::default(), AtomicU64::new(0));
    let state = || (process::cpu_nanos(target.pids), answers.load(Ordering::Relaxed));
    thread::scope(|scope| {
        let loading = scope.spawn(|| steady.run(&signals, &answers));
        thread::sleep(warm_up);
        let (cpu_before, answers_before) = state();
        let recording = sampler::record(sampler, target);
        let (cpu_after, answers_after) = state();
        if recording.is_err() {
            signals.stop.store(true, Ordering::Relaxed);
        }
        let tally = loading.join().expect("the generator does not panic");
        let tally = tally.context("cannot generate load")?;
        let answers = answers_after - answers_before;
        let nanos = cpu_before.zip(cpu_after).map(|(before, after)| after.saturating_sub(before));
        let cpu_us_per_request =
            nanos.filter(|_| 0 < answers).map(|nanos| nanos as f64 / 1_000.0 / answers as f64);
        let result = ResultRecord::new(&tally, load.rate_offered, load.seconds, cpu_us_per_request);
        Ok((result, recording?))
    })
}

fn print_result(name: &str, meta: &Meta) {
    let Meta { load, result, sampling, .. } = meta;
    let cpu = result.cpu_us_per_request.map_or("?".into(), |us| format!("{us:.1}"));
    println!(
        "{name}: {} of {} requests/s, {cpu} us CPU each, p50 {} ms, p99 {} ms; {} by {}, {:.1} % with unknown frames",
        result.rate_reached.round(),
        load.rate_offered,
        violet_results::words::milliseconds(result.p50_ms),
        violet_results::words::milliseconds(result.p99_ms),
        violet_results::words::several(sampling.samples, "sample", "samples"),
        sampling.sampler,
        sampling.unknown_share * 100.0,
    );
    if !result.offered_was_reached {
        println!(
            "{name}: THE OFFERED RATE WAS NOT REACHED ({} lost, {} refused): this graph is not \
             comparable; lower --rate",
            result.lost, result.refused
        );
    }
    if LATE_MS_MAX < result.generator_late_p99_ms {
        let late = violet_results::words::milliseconds(result.generator_late_p99_ms);
        println!(
            "{name}: the generator ran {late} ms late (p99): the machine is busy, so latencies are unreliable"
        );
    }
}

impl Profile {
    /// Merges the profiles of one or more rounds.
    fn of_rounds(rounds: Vec<Self>) -> Self {
        let mut stacks = Stacks::default();
        let metas = rounds.into_iter().map(|round| {
            stacks.add_all(round.stacks);
            round.meta
        });
        let metas = metas.collect();
        Self { meta: Meta::of_rounds(metas, &stacks), stacks }
    }

    /// Writes the folder.
    ///
    /// # Errors
    /// A file cannot be rendered or written.
    pub fn write(&self, out: &Path) -> Result<()> {
        let folder = out.join(&self.meta.name);
        let cannot = || format!("cannot write {}", folder.display());
        fs::create_dir_all(&folder).with_context(cannot)?;
        fs::write(folder.join(STACKS_FILE), self.stacks.pruned().text()).with_context(cannot)?;
        violet_results::result_file::write_json(&folder.join(META_FILE), &self.meta)?;
        warnings::print(&self.meta.name, &warnings::of(&self.stacks, self.stacks.samples()));
        picture::draw_recording(&folder)
    }
}
