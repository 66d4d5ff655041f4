//! One sample: a cell, loaded for about a second, with everything that was counted meanwhile.
//!
//! The load is warmed up, measured and drained. The server's CPU time is read right at both ends of the measured time;
//! everything else is read around it, since reading takes milliseconds. A sample records whether the generator was the
//! bottleneck and whether other processes were busy. Deliberately not here: aggregating samples.

use std::io;
use std::time::Instant;

use anyhow::{Context, Result};
use serde::Serialize;
use violet_cli_support::process;
use violet_client::Format;

use super::codec::{Codec, Dialect};
use super::contents::Contents;
use super::generator::{Generator, Load, Pace};
use super::harness::{Measured, Times};
use super::load::{Mix, Stream, Tally};
use super::ping::Ping;
use super::pipelined::{self, Pipelined, Protocol, Workload};
use super::plan::{self, Cell, SOCKETS, Shape};
use super::probe::{Between, Snapshot};
use super::processors::{self, Pinning, Processors};
use super::subjects::Running;
use crate::load::IdKind;
use crate::machine;
use crate::sockets::Packing;

/// Above this CPU utilization, a closed-loop generator counts as the bottleneck, unless the server is saturated too.
const GENERATOR_SHARE_MAX: f64 = 0.95;
/// The CPU utilization from which the server counts as saturated.
const SERVER_SHARE_MIN: f64 = 0.95;
/// An open-loop generator that sends less than this fraction of the offered rate counts as the bottleneck.
const SENT_SHARE_MIN: f64 = 0.98;
/// Larger windows deepen the pipelines instead of opening more sockets. The largest window gives a depth of 64.
const PIPELINES_MAX: usize = 256;
/// A sample is marked as disturbed if other processes use more than this many cores.
pub const OTHERS_CORES_MAX: f64 = 0.25;

/// The measurements of one cell in one round.
#[derive(Clone, Debug, Serialize)]
pub struct Sample {
    /// The cell's ID.
    pub cell: String,
    /// The round, from 1.
    pub round: usize,
    /// Seconds from the start of the run.
    pub at_seconds: f64,
    /// Measured seconds.
    pub seconds: f64,
    /// Requests a second that an open load offered.
    pub offered_per_second: Option<f64>,
    /// Requests a second that were sent.
    pub sent_per_second: f64,
    /// Correct replies per second.
    pub answered_per_second: f64,
    /// Percentiles of the latency of right answers.
    pub latency_us: Latency,
    /// The generator's p99 send delay; open loops only.
    pub lateness_p99_us: Option<f64>,
    /// The server's CPU time per correct reply.
    pub server_cpu_us_per_request: f64,
    /// Cores that the server used.
    pub server_cores: f64,
    /// Share of a processor that the generator used. The time in which an open load had nothing to do does not count.
    pub generator_share: f64,
    /// Whether the generator, not the server, was the limit.
    pub is_generator_limited: bool,
    /// Requests that were never answered.
    pub lost: u64,
    /// Answers with a wrong status, length or value.
    pub wrong: u64,
    /// Answers that said "overloaded".
    pub refused: u64,
    /// Datagrams that matched no in-flight request, such as late or duplicate replies.
    pub stray: u64,
    /// Datagrams that the server's sockets dropped.
    pub server_drops: u64,
    /// Datagrams that the generator's sockets dropped.
    pub client_drops: u64,
    /// Datagrams dropped anywhere on the machine because a receive buffer was full.
    pub receive_buffer_errors: u64,
    /// Cores that all other processes used.
    pub others_cores: f64,
    /// Share of the processors' time that the hypervisor took.
    pub steal_share: f64,
    /// The one-minute load average.
    pub load_average: Option<f64>,
    /// Whether other processes used more than [`OTHERS_CORES_MAX`].
    pub is_disturbed: bool,
    /// The generator's smallest receive buffer.
    pub client_receive_buffer_bytes: Option<usize>,
}

/// Percentiles in microseconds; of an empty sample all are zero.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Latency {
    /// The median.
    pub p50: f64,
    /// The p99 latency.
    pub p99: f64,
    /// The p99.9 latency.
    pub p999: f64,
    /// The maximum latency.
    pub max: f64,
}

impl Latency {
    fn of(tally: &Tally) -> Self {
        let at = |quantile| tally.latency.value_at_quantile(quantile) as f64 / 1e3;
        Self { p50: at(0.5), p99: at(0.99), p999: at(0.999), max: tally.latency.max() as f64 / 1e3 }
    }
}

/// What all samples of a run share.
#[derive(Clone, Debug)]
pub struct Bench {
    /// The processors of server and generator.
    pub processors: Processors,
    /// The run's seed.
    pub seed: u64,
    /// How long a sample takes.
    pub times: Times,
    /// When the run began.
    pub started: Instant,
    /// Counts the loads started, so that each has its own request IDs and random seed.
    pub loads: u32,
}

impl Bench {
    /// Puts every key into a server.
    ///
    /// # Errors
    /// If the preload fails. The message names the server.
    pub fn fill(&mut self, server: &Running, cell: &Cell) -> Result<()> {
        let contents = Contents::new(self.seed, cell.value_bytes);
        let mix = Mix::fill(plan::keys(cell.value_bytes));
        let window = plan::window(cell.value_bytes, true);
        self.loads += 1;
        let filled = match cell.target.dialect {
            Some(dialect) => {
                let codec = Codec::new(dialect, contents, self.loads);
                let pace = Pace::Closed { window };
                let load = self.load(server, pace, Packing::Segments);
                Generator::new(&codec, mix, load).context(server.subject.name())?.fill()
            }
            None => self.pipeline(server, cell).and_then(Pipelined::preload).map_err(Into::into),
        };
        filled.context(server.subject.name())
    }

    fn load(&self, server: &Running, pace: Pace, packing: Packing) -> Load {
        let window = match pace {
            Pace::Closed { window } => window,
            Pace::Open { .. } => SOCKETS,
        };
        let sockets = SOCKETS.min(window);
        Load { server: server.address, sockets, pace, packing, seed: self.draws() }
    }

    /// Takes a sample. `rate` is the server's saturation throughput, which open loops need.
    ///
    /// # Errors
    /// If pinning or a socket fails, or an open loop lacks `rate`. The message names the cell.
    pub fn sample(
        &mut self,
        server: &Running,
        cell: &Cell,
        round: usize,
        rate: Option<f64>,
    ) -> Result<Sample> {
        let id = || cell.id();
        processors::pin_process(server.pid, self.processors.of_server(cell.pinning)).with_context(id)?;
        processors::pin_this_thread(self.processors.of_client(cell.pinning)).with_context(id)?;
        self.loads += 1;
        let offered = match cell.shape {
            Shape::Open { share } => Some(
                share
                    * rate
                        .context("cannot set the offered load: the saturation rate was not measured")
                        .with_context(id)?,
            ),
            Shape::Closed { .. } | Shape::Ping => None,
        };
        let contents = Contents::new(self.seed, cell.value_bytes);
        let codec = cell.target.dialect.map(|dialect| Codec::new(dialect, contents, self.loads));
        let stream = match &codec {
            Some(codec) if cell.batch == 1 => self.datagrams(codec, server, cell, offered),
            _ => self.pipeline(server, cell).map(|load| Box::new(load) as Box<dyn Stream>),
        };
        let mut stream = stream.with_context(id)?;
        let (measured, between) = self.run(stream.as_mut(), server).with_context(id)?;
        processors::pin_this_thread(&self.processors.all).with_context(id)?;
        Ok(self.judge(cell, round, offered, &measured, &between))
    }

    /// A load over UDP.
    fn datagrams<'a>(
        &self,
        codec: &'a Codec,
        server: &Running,
        cell: &Cell,
        offered: Option<f64>,
    ) -> io::Result<Box<dyn Stream + 'a>> {
        let mix = Mix::Random { keys: plan::keys(cell.value_bytes), get_percent: cell.get_percent };
        let pace = match cell.shape {
            Shape::Ping => return Ok(Box::new(Ping::new(codec, mix, server.address, self.draws())?)),
            Shape::Closed { window } => Pace::Closed { window },
            Shape::Open { .. } => Pace::Open { rate: offered.expect("an open shape has a rate") },
        };
        Ok(Box::new(Generator::new(codec, mix, self.load(server, pace, cell.packing))?))
    }

    /// A load of batches or TCP pipelines.
    fn pipeline(&self, server: &Running, cell: &Cell) -> io::Result<Pipelined> {
        let window = match cell.shape {
            Shape::Closed { window } => window,
            Shape::Open { .. } | Shape::Ping => 1,
        };
        let clients = match cell.batch {
            1 => SOCKETS.min(window),
            depth => window.div_ceil(depth).min(PIPELINES_MAX),
        };
        let protocol = match cell.target.dialect {
            None => Protocol::Resp(0),
            Some(Dialect::Protobuf) => Protocol::Violet(Format::Protobuf, IdKind::Session),
            Some(_) => Protocol::Violet(Format::Raw, IdKind::Session),
        };
        let workload = Workload {
            shape: pipelined::Shape::Plain,
            seed: self.seed,
            keys: plan::keys(cell.value_bytes),
            value_bytes: cell.value_bytes,
            get_percent: cell.get_percent,
            clients,
            depth: window.div_ceil(clients),
        };
        Pipelined::new(protocol, &[server.address], workload, self.loads)
    }

    /// The seed of this load's draws.
    fn draws(&self) -> u64 {
        self.seed.wrapping_add(u64::from(self.loads))
    }

    fn run(&self, stream: &mut dyn Stream, server: &Running) -> io::Result<(Measured<CpuNanos>, Between)> {
        let before = Snapshot::take();
        let measured = self.times.measure(stream, || CpuNanos {
            server: process::cpu_nanos(&[server.pid]).unwrap_or(0),
            own: process::this_thread_cpu_nanos().unwrap_or(0),
        })?;
        let between =
            before.until(&Snapshot::take(), server.pid, server.address.port(), &stream.local_ports());
        Ok((measured, between))
    }

    fn judge(
        &self,
        cell: &Cell,
        round: usize,
        offered: Option<f64>,
        measured: &Measured<CpuNanos>,
        between: &Between,
    ) -> Sample {
        let (tally, seconds) = (&measured.tally, measured.elapsed.as_secs_f64());
        let per_second = |count: u64| count as f64 / seconds;
        let server_seconds = measured.after.server.saturating_sub(measured.before.server) as f64 / 1e9;
        let others_cores = between.others_nanos as f64 / between.elapsed.as_nanos() as f64;
        let generator_share = match offered {
            // An open loop busy-waits, so only iterations with work count as utilization.
            Some(_) => 1.0 - tally.idle.as_secs_f64() / seconds,
            None => measured.after.own.saturating_sub(measured.before.own) as f64 / 1e9 / seconds,
        };
        let sent_per_second = per_second(tally.sent);
        let is_generator_limited = match offered {
            Some(rate) => sent_per_second < rate * SENT_SHARE_MIN,
            // If the server is saturated too, a busy generator is merely reacting to each reply at once.
            None => {
                let server_share =
                    server_seconds / seconds / self.processors.of_server(cell.pinning).len() as f64;
                cell.pinning == Pinning::Apart
                    && GENERATOR_SHARE_MAX < generator_share
                    && server_share < SERVER_SHARE_MIN
            }
        };
        Sample {
            cell: cell.id(),
            round,
            at_seconds: self.started.elapsed().as_secs_f64(),
            seconds,
            offered_per_second: offered,
            sent_per_second,
            answered_per_second: per_second(tally.answered),
            latency_us: Latency::of(tally),
            lateness_p99_us: offered.map(|_| tally.lateness.value_at_quantile(0.99) as f64 / 1e3),
            server_cpu_us_per_request: server_seconds * 1e6 / tally.answered.max(1) as f64,
            server_cores: server_seconds / seconds,
            generator_share,
            is_generator_limited,
            lost: tally.lost,
            wrong: tally.wrong,
            refused: tally.refused,
            stray: tally.stray,
            server_drops: between.server_drops,
            client_drops: between.client_drops,
            receive_buffer_errors: between.receive_buffer_errors,
            others_cores,
            steal_share: between.steal_share,
            load_average: machine::load_average(),
            is_disturbed: OTHERS_CORES_MAX < others_cores,
            client_receive_buffer_bytes: (tally.receive_buffer_bytes != usize::MAX)
                .then_some(tally.receive_buffer_bytes),
        }
    }
}

/// CPU time used so far.
struct CpuNanos {
    server: u64,
    own: u64,
}

#[cfg(test)]
impl Sample {
    /// An undisturbed sample with this rate, for tests of the analysis.
    pub fn example(cell: &str, round: usize, rate: f64) -> Self {
        Self {
            cell: cell.to_owned(),
            round,
            at_seconds: 0.0,
            seconds: 1.0,
            offered_per_second: None,
            sent_per_second: rate,
            answered_per_second: rate,
            latency_us: Latency { p50: 1.0, p99: 1.0, p999: 1.0, max: 1.0 },
            lateness_p99_us: None,
            server_cpu_us_per_request: 1.0,
            server_cores: 1.0,
            generator_share: 0.5,
            is_generator_limited: false,
            lost: 0,
            wrong: 0,
            refused: 0,
            stray: 0,
            server_drops: 0,
            client_drops: 0,
            receive_buffer_errors: 0,
            others_cores: 0.0,
            steal_share: 0.0,
            load_average: None,
            is_disturbed: false,
            client_receive_buffer_bytes: None,
        }
    }
}
