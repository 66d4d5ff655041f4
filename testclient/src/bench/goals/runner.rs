//! Starts the servers of a row, loads them and collects the samples.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, bail, ensure};
use violet_cli_support::child;
use violet_cli_support::process;
use violet_client::Format;
use violet_measure::bench::harness::{Times, interleave};
use violet_measure::bench::pipelined::{Pipelined, Protocol, Shape, Workload};
use violet_measure::bench::{
    BenchArguments, OVERLOAD_FACTOR, Pace, Peer, Pinning, Processors, Stream, pin_this_thread, window,
    with_bursts, with_loopback_mtu,
};
use violet_results::result_file;

use super::outcome::{Outcome, Summary, Verdict};
use super::rows::{CLIENTS, Comparison, Method, Row};
use super::sample::{self, ECHO, OTHER, PEAK, Sample, VIOLET, rss_bytes};
use super::{bulk, clients, course, one_node, steady, storage, strict};
use crate::bench::subjects::{self, FSYNC_ALWAYS, PORTS, REPLICAS, Running};
use crate::servers::client_loads::HEADER_BYTES;
use crate::servers::own::Home;
use violet_measure::load::IdKind;

const SECOND: Duration = Duration::from_secs(1);
const MEMORY_KEYS: u32 = 500_000;
/// The round limit of the memory row: RSS hardly varies, and each round needs new servers.
const MEMORY_ROUNDS_MAX: u32 = 3;
/// The round limit of rows that start or overload a cluster in each round, which takes long.
pub const LONG_ROUNDS_MAX: u32 = 3;
pub const SESSIONS: Protocol = Protocol::Violet(Format::Raw, IdKind::Session);

/// What all rows share.
pub struct Runner<'a> {
    pub arguments: &'a BenchArguments,
    pub violet: PathBuf,
    pub directory: PathBuf,
    processors: Processors,
    pub peers: Vec<Peer>,
    pub sustained_seconds: u32,
    pub seed: u64,
    pub rounds: u32,
    pub sample: Duration,
}

/// A running server, and how it takes a load.
pub struct Subject {
    pub name: &'static str,
    pub protocol: Protocol,
    pub cluster: Running,
}

impl<'a> Runner<'a> {
    pub fn new(arguments: &'a BenchArguments) -> Result<Self> {
        arguments.check_ports(300)?;
        let (rounds, sample) = arguments.effort((7, SECOND), (3, Duration::from_millis(400)));
        Ok(Self {
            arguments,
            violet: arguments.program()?,
            directory: arguments.directory()?,
            processors: Processors::choose(&arguments.server_cpus, &arguments.client_cpus)?,
            peers: Peer::ALL
                .into_iter()
                .filter(|peer| !arguments.no_baseline && peer.find().is_ok())
                .collect(),
            sustained_seconds: arguments.sustained_seconds.unwrap_or(if arguments.quick { 3 } else { 30 }),
            seed: arguments.choose_seed(),
            rounds,
            sample,
        })
    }

    /// Measures one row. An error fails only this row.
    pub fn measure(&self, row: Row) -> Outcome {
        let samples = match row.method {
            Method::LoadCommand => self.load_command(),
            Method::SustainedOpen(rate) => self.sustained_open(rate),
            Method::SustainedBatches(ids) => self.sustained_batches(ids),
            Method::Compare(comparison @ Comparison { mtu: Some(mtu), .. }) => {
                match with_loopback_mtu(mtu, || self.compare(comparison)) {
                    Ok(samples) => samples,
                    Err(reason) => return Outcome::unmeasured(row, Verdict::Skipped, &reason),
                }
            }
            Method::Compare(comparison) => self.compare(comparison),
            Method::Overload(format) => self.overload(format),
            Method::Memory => self.memory(),
            Method::Bursts(bursts) => one_node::bursts(self, bursts),
            Method::Unloaded => one_node::unloaded(self),
            Method::Storage(method) => return storage::measure(self, row, method),
            Method::Bulk(method) => return Outcome::of_measured(row, bulk::measure(self, method)),
            Method::Steady(method) => return Outcome::of_measured(row, steady::measure(self, method)),
            Method::Clients(load, baseline) => {
                return Outcome::of_measured(row, clients::measure(self, load, baseline));
            }
            Method::Scale(nodes, method) => {
                return Outcome::of_measured(row, super::scale::measure(self, nodes, method));
            }
            Method::Course(method) => return Outcome::of_measured(row, course::measure(self, method)),
            Method::Strict(method) => return strict::measure(self, row, method),
        };
        match samples {
            Ok(samples) => Outcome::of(row, samples),
            Err(error) => Outcome::unmeasured(row, Verdict::Failed, &error),
        }
    }

    pub fn workload(&self, get_percent: u32) -> Workload {
        Workload {
            seed: self.seed,
            shape: Shape::Plain,
            keys: 100_000,
            value_bytes: 100,
            get_percent,
            clients: CLIENTS,
            depth: 64,
        }
    }

    /// The requests in flight in a closed loop of GSO bursts.
    pub fn window(&self, workload: Workload) -> usize {
        self.arguments.window.map_or(window(workload.value_bytes), |count| count as usize)
    }

    /// Runs interleaved rounds. Wrong replies in the warm-up round are an error, because its samples are discarded.
    pub fn interleave<T>(
        &self,
        subjects: &mut [T],
        mut take: impl FnMut(&mut T, u32) -> Result<Vec<Sample>>,
    ) -> Result<Vec<Sample>> {
        interleave(self.rounds, &mut [subjects], |subject, round| {
            let samples = take(subject, round)?;
            if round == 0 {
                check_replies(&samples)?;
            }
            Ok(samples)
        })
    }

    /// Samples this build and that of `--other`, if any, in turns. `take` gets the series and the binary.
    pub fn alternate_builds(
        &self,
        mut take: impl FnMut(&'static str, &Path) -> Result<Vec<Sample>>,
    ) -> Result<Vec<Sample>> {
        let (mut sides, mut samples) = (vec![(VIOLET, &self.violet)], Vec::new());
        if let Some(other) = &self.arguments.other {
            ensure!(other.is_file(), "--other: {} not found", other.display());
            sides.push((OTHER, other));
        }
        for _ in 0..self.rounds.min(LONG_ROUNDS_MAX) {
            for &(series, violet) in &sides {
                samples.extend(take(series, violet).context(series)?);
            }
            sides.reverse();
        }
        Ok(samples)
    }

    /// How to start memory-only nodes of this binary, with their logs in a subdirectory.
    pub fn home(&self, violet: &Path, subdirectory: &str) -> Result<Home> {
        Ok(Home {
            violet: std::path::absolute(violet)?,
            directory: self.directory.join(subdirectory),
            port: self.arguments.port,
            admin_port: None,
            settings: self.arguments.settings.clone(),
            has_data: false,
        })
    }

    /// Starts servers, which inherit this thread's affinity, then moves this thread to the generator's CPUs.
    pub fn pinned<T>(&self, pinning: Pinning, start: impl FnOnce() -> Result<T>) -> Result<T> {
        let cluster = pin_this_thread(self.processors.of_server(pinning)).and_then(|()| start());
        pin_this_thread(self.processors.of_client(pinning)).and(cluster)
    }

    fn start_violet(
        &self,
        nodes: usize,
        protocol: Protocol,
        pinning: Pinning,
        extra: &[String],
    ) -> Result<Subject> {
        let mut settings = [&self.arguments.settings, extra].concat();
        let is_set = settings.iter().any(|setting| setting.starts_with("cut-frames="));
        if matches!(protocol, Protocol::VioletSplit(_)) && !is_set {
            // The default does the same for every address except loopback.
            settings.push("cut-frames=always".to_owned());
        }
        let start = || subjects::violet(&self.violet, &settings, &self.directory, self.arguments.port, nodes);
        Ok(Subject { name: VIOLET, protocol, cluster: self.pinned(pinning, start)? })
    }

    fn start_all(&self, nodes: usize, protocol: Protocol, is_sync: bool) -> Result<Vec<Subject>> {
        let pinning = if nodes == 1 { Pinning::Apart } else { Pinning::Free };
        let (mut settings, mut options) = (Vec::new(), [].as_slice());
        if is_sync {
            let data = self.directory.join("violet-data");
            // An earlier run may have left one.
            let _ = std::fs::remove_dir_all(&data);
            settings = vec![format!("data={}", data.display()), "durability=sync".to_owned()];
            options = &FSYNC_ALWAYS;
        }
        let mut all = vec![self.start_violet(nodes, protocol, pinning, &settings)?];
        for (&peer, index) in self.peers.iter().zip(1..) {
            let port = self.arguments.port + index * PORTS;
            let cluster =
                self.pinned(pinning, || subjects::peer(peer, &self.directory, port, nodes, options))?;
            all.push(Subject {
                name: peer.name(),
                protocol: Protocol::Resp(REPLICAS.min(nodes - 1)),
                cluster,
            });
        }
        Ok(all)
    }

    fn preloaded_node(&self) -> Result<Subject> {
        let mut node = self.start_violet(1, SESSIONS, Pinning::Apart, &[])?;
        node.preload(self.workload(0))?;
        Ok(node)
    }

    pub fn take_round(
        &self,
        series: &'static str,
        load: &mut dyn Stream,
        cluster: &Running,
    ) -> Result<Vec<Sample>> {
        sample::take(series, load, &cluster.pids, Times::of(self.sample).warm_up, self.sample, 1)
    }

    pub fn take_seconds(&self, load: &mut dyn Stream, pids: &[u32]) -> Result<Vec<Sample>> {
        sample::take(VIOLET, load, pids, Duration::ZERO, SECOND, self.sustained_seconds)
    }

    fn compare(
        &self,
        Comparison { nodes, clients, depth, mtu, is_sync, has_echo }: Comparison,
    ) -> Result<Vec<Sample>> {
        let mut all = self.start_all(
            nodes,
            mtu.map_or(SESSIONS, |mtu| Protocol::VioletSplit(mtu - HEADER_BYTES)),
            is_sync,
        )?;
        all.iter_mut().try_for_each(|subject| subject.preload(self.workload(0)))?;
        if depth == 1 {
            all[0].protocol = Protocol::Violet(Format::Raw, IdKind::Course);
        }
        if has_echo {
            let port = self.arguments.port + all.len() as u16 * PORTS;
            let cluster = self.pinned(Pinning::Apart, || subjects::echo(&self.directory, port))?;
            all.push(Subject { name: ECHO, protocol: Protocol::Echo, cluster });
        }
        let workload = Workload { clients, depth, ..self.workload(if is_sync { 0 } else { 50 }) };
        self.interleave(&mut all, |subject, round| {
            let Subject { name, protocol, .. } = *subject;
            subject.run(|cluster| {
                let mut load = Pipelined::new(protocol, &cluster.servers, workload, round)?;
                self.take_round(name, &mut load, cluster)
            })
        })
    }

    fn sustained_open(&self, rate: f64) -> Result<Vec<Sample>> {
        self.preloaded_node()?.run(|node| {
            let pace = Pace::Open { rate };
            with_bursts(node.servers[0], Format::Raw, self.workload(0), pace, 0, |load| {
                self.take_seconds(load, &node.pids)
            })
        })
    }

    fn sustained_batches(&self, ids: IdKind) -> Result<Vec<Sample>> {
        self.preloaded_node()?.run(|node| {
            let protocol = Protocol::Violet(Format::Raw, ids);
            self.take_seconds(&mut Pipelined::new(protocol, &node.servers, self.workload(0), 0)?, &node.pids)
        })
    }

    /// Alternates a saturating closed loop with an open loop at a multiple of its median rate so far.
    fn overload(&self, format: Format) -> Result<Vec<Sample>> {
        self.preloaded_node()?.run(|node| {
            let workload = self.workload(50);
            let take = |series, pace, run| {
                with_bursts(node.servers[0], format, workload, pace, run, |load| {
                    self.take_round(series, load, node)
                })
            };
            let mut peaks = Vec::new();
            self.interleave(&mut [()], |(), round| {
                let mut taken = take(PEAK, Pace::Closed { window: self.window(workload) }, 2 * round)?;
                peaks.push(taken[0].answered_per_second);
                let rate =
                    OVERLOAD_FACTOR * Summary::of(peaks.iter().copied()).map_or(0.0, |peak| peak.median);
                taken.extend(take(VIOLET, Pace::Open { rate }, 2 * round + 1)?);
                Ok(taken)
            })
        })
    }

    fn memory(&self) -> Result<Vec<Sample>> {
        let mut samples = Vec::new();
        for _ in 0..self.rounds.min(MEMORY_ROUNDS_MAX) {
            for mut subject in self.start_all(1, SESSIONS, false)? {
                let empty = rss_bytes(subject.cluster.pids[0])?;
                subject.preload(Workload { keys: MEMORY_KEYS, ..self.workload(0) })?;
                // Redis finishes rehashing and frees client buffers in the background.
                std::thread::sleep(self.sample);
                let full = rss_bytes(subject.cluster.pids[0])?;
                samples.push(Sample {
                    series: subject.name,
                    rss_bytes_per_key: Some(full / f64::from(MEMORY_KEYS)),
                    rss_growth_bytes_per_key: Some((full - empty) / f64::from(MEMORY_KEYS)),
                    ..Sample::default()
                });
            }
        }
        Ok(samples)
    }

    /// Runs `load` as a user would, without pinning. CPU use is averaged over the whole command.
    fn load_command(&self) -> Result<Vec<Sample>> {
        self.start_violet(1, SESSIONS, Pinning::Free, &[])?.run(|node| {
            let (path, seconds) = (self.directory.join("load.json"), self.sustained_seconds);
            let mut command = child::command(std::env::current_exe()?);
            command.args("load --clients 64 --mix put:100 --keys 10000 --value-bytes 100".split(' '));
            command.args(["--seconds", &seconds.to_string(), "--servers", &node.servers[0].to_string()]);
            // Ctrl-C must reach it.
            command.process_group(rustix::process::getpgrp().as_raw_nonzero().get());
            let cpu_nanos = || process::cpu_nanos(&node.pids).unwrap_or(0) as f64;
            let (started, nanos_before) = (Instant::now(), cpu_nanos());
            let output = command.arg("--json").arg(&path).output()?;
            let server_cores = (cpu_nanos() - nanos_before) / started.elapsed().as_nanos() as f64;
            if !output.status.success() {
                let log = self.directory.join("load.log");
                std::fs::write(&log, [output.stdout, output.stderr].concat())?;
                bail!("load failed; see {}", log.display());
            }
            let result = result_file::read(&path).map_err(Error::msg)?;
            let phase = result.phases.last().context("load recorded no phase")?;
            let cpu_us = |cores: f64| cores * 1e6 * phase.window_seconds / phase.counts.good as f64;
            let empty = Sample {
                series: VIOLET,
                server_cpu_us_per_request: Some(cpu_us(server_cores)),
                generator_cpu_us_per_request: phase.generator.processor_share.map(cpu_us),
                ..Sample::default()
            };
            let mut samples = vec![empty; seconds as usize];
            for second in &phase.seconds {
                // Requests that end after the last second count toward it.
                let sample = &mut samples[(second.at as usize).min(seconds as usize - 1)];
                sample.sent_per_second += second.offered as f64;
                sample.answered_per_second += second.good as f64;
                sample.refused += second.answered - second.good;
                sample.lost += second.timed_out;
            }
            Ok(samples)
        })
    }
}

impl Subject {
    /// Runs `work`, checks that no process exited meanwhile, and names the subject in errors.
    pub fn run<T>(&mut self, work: impl FnOnce(&Running) -> Result<T>) -> Result<T> {
        let result = self.cluster.take_turn(|| work(&self.cluster));
        self.cluster.check().and(result).context(self.name)
    }

    pub fn preload(&mut self, workload: Workload) -> Result<()> {
        let protocol = self.protocol;
        self.run(|cluster| Ok(Pipelined::new(protocol, &cluster.servers, workload, 0)?.preload()?))
    }
}

/// Fails if samples that will be discarded have wrong replies.
pub fn check_replies(samples: &[Sample]) -> Result<()> {
    for Sample { series, wrong, .. } in samples {
        ensure!(*wrong == 0, "{series}: {wrong} wrong replies");
    }
    Ok(())
}
