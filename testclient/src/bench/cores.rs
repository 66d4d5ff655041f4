//! `bench --cores`: how one node's throughput and CPU cost scale with workers and clients on this machine.
//!
//! One node per worker count runs throughout. They are loaded in turn, in an order that rotates with the round. The
//! clients are spread over one thread per two CPUs. Each has its own socket and one request in flight, so there is one
//! flow per client. There is deliberately no verdict: when all CPUs are busy, the clients are the limit. The table's
//! `node` column, the cores that the node used, shows this.
//!
//! The listener is one thread. If it takes the fraction s of a node's CPU time, the node can use at most 1/s cores.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use serde::Serialize;
use violet_cli_support::process;
use violet_client::Format;
use violet_measure::bench::harness::{Series, Times, interleave};
use violet_measure::bench::pipelined::{Pipelined, Protocol};
use violet_measure::bench::{BenchArguments, Machine};
use violet_measure::load::IdKind;

use violet_results::table::Table;

use crate::bench::load::{FILL_CLIENTS, GET_PERCENT, KEYS, VALUE_BYTES, WARM_UP, workload};
use crate::bench::sample;
use crate::servers::own::{Home, OwnCluster};
use violet_measure::interrupt::Stop;
use violet_measure::report::{Preamble, Progress};

/// The client counts that are measured.
const CLIENTS: [usize; 4] = [1, 8, 64, 512];
/// The largest worker count that is measured.
const WORKERS_MAX: usize = 64;
/// The cap on a node's default worker count.
const DEFAULT_WORKERS_MAX: usize = 15;
/// This worker count is measured on any machine, because the listener of a smaller pool executes requests itself.
const POOL_WORKERS: usize = 4;
/// The default number of rounds and length of a sample, without and with `--quick`.
const ROUNDS: u32 = 7;
const ROUNDS_QUICK: u32 = 3;
const SAMPLE: Duration = Duration::from_millis(1_000);
const SAMPLE_QUICK: Duration = Duration::from_millis(300);

type Sample = sample::Sample<Row, Costs>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
struct Row {
    workers: usize,
    clients: usize,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Costs {
    processors_used: f64,
    /// The listener's part of the node's CPU time.
    listener_share: f64,
    /// The cores that the node would use with a saturated listener.
    cores_bound: f64,
}

impl Costs {
    /// Computes the costs from the CPU nanoseconds that the node and its listener used during `elapsed`.
    fn new(node: u64, listener: u64, elapsed: Duration) -> Self {
        let listener_share = (listener.max(1) as f64 / node.max(1) as f64).min(1.0);
        Self {
            processors_used: node as f64 / elapsed.as_nanos() as f64,
            listener_share,
            cores_bound: listener_share.recip(),
        }
    }
}

/// The CPU nanoseconds of a node and of its listener so far.
fn cpu_nanos(pid: u32) -> (u64, u64) {
    process::thread_cpu_nanos(pid).fold((0, 0), |(node, listener), (thread, nanos)| {
        let name = process::read(pid, &format!("task/{thread}/comm")).unwrap_or_default();
        (node + nanos, if name.trim_end() == "v-listener" { nanos } else { listener })
    })
}

/// The complete result, as written to JSON.
#[derive(Serialize)]
struct Record {
    preamble: Preamble,
    machine: Machine,
    workers: Vec<usize>,
    rounds: u32,
    sample_ms: u128,
    samples: Vec<Sample>,
}

/// The worker counts to measure: powers of two, and the node's default on this machine.
fn worker_counts(processors: usize) -> Vec<usize> {
    let own = processors.saturating_sub(1).clamp(1, DEFAULT_WORKERS_MAX);
    let powers = (0..)
        .map(|power| 1 << power)
        .take_while(|workers| *workers <= processors.clamp(POOL_WORKERS, WORKERS_MAX));
    powers.chain([own]).collect::<BTreeSet<usize>>().into_iter().collect()
}

/// Runs `bench --cores`. Returns whether no reply was wrong.
///
/// # Errors
/// The arguments are invalid, or a node cannot be measured.
pub fn run(arguments: &BenchArguments) -> Result<bool> {
    if let Some(setting) = arguments.settings.iter().find(|setting| setting.starts_with("workers=")) {
        bail!("--set {setting} conflicts with --cores, which varies the worker count; remove one of them");
    }
    arguments.check_outputs()?;
    let (rounds, sample) = arguments.effort((ROUNDS, SAMPLE), (ROUNDS_QUICK, SAMPLE_QUICK));
    let seed = arguments.choose_seed();
    let processors = thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let workers = worker_counts(processors);
    let threads = (processors / 2).max(1);
    let mut progress = Progress::begin();
    let mut nodes = start(arguments, &workers, &mut progress)?;
    let mut bench = Bench { seed, threads, loads: 0 };
    for node in &nodes {
        bench.fill(node.servers[0])?;
    }
    let mut groups = CLIENTS.map(|clients| {
        workers.iter().map(|&workers| Row { workers, clients }).enumerate().collect::<Vec<_>>()
    });
    let samples = interleave(rounds, &mut groups, |&mut (index, row), round| {
        progress.show(&format!("round {round}/{rounds}: {} clients, {} workers", row.clients, row.workers));
        let taken = bench.sample(&nodes[index], row, round, sample)?;
        match nodes[index].nodes.unexpected_exits().pop() {
            Some(why) => bail!("{} workers: {why}", row.workers),
            None => Ok([taken]),
        }
    })?;
    drop(nodes);
    progress.clear();
    let preamble = Preamble::new(seed, &[]);
    let machine = Machine::look();
    let record = Record { preamble, machine, workers, rounds, sample_ms: sample.as_millis(), samples };
    arguments.publish(&record.page(seed, threads, &arguments.settings_line()), &record)?;
    Ok(record.samples.iter().all(|sample| sample.wrong == 0))
}

/// A node for each number of workers.
fn start(arguments: &BenchArguments, workers: &[usize], progress: &mut Progress) -> Result<Vec<OwnCluster>> {
    let violet = arguments.program()?;
    let parent = arguments.directory()?;
    let start_one = |(index, workers): (usize, &usize)| {
        progress.show(&format!("starting a node with {workers} workers"));
        let port = arguments
            .port
            .checked_add(index as u16)
            .context("--port: too few ports above it; use a lower port")?;
        let directory = parent.join(format!("workers-{workers}"));
        let settings = arguments.settings.iter().cloned().chain([format!("workers={workers}")]).collect();
        let home =
            Home { violet: violet.clone(), directory, port, admin_port: None, settings, has_data: false };
        OwnCluster::start(&home, 1, &Stop::default())
    };
    workers.iter().enumerate().map(start_one).collect()
}

struct Bench {
    seed: u64,
    /// The number of client threads.
    threads: usize,
    /// The number of loads so far.
    loads: u32,
}

impl Bench {
    fn clients(&mut self, server: SocketAddr, count: usize) -> io::Result<Pipelined> {
        self.loads += 1;
        Pipelined::new(
            Protocol::Violet(Format::Raw, IdKind::Course),
            &[server],
            workload(self.seed, count),
            self.loads,
        )
    }

    fn fill(&mut self, server: SocketAddr) -> Result<()> {
        let filled = self.clients(server, FILL_CLIENTS).and_then(Pipelined::preload);
        filled.with_context(|| format!("clients of {server}"))
    }

    fn sample(&mut self, node: &OwnCluster, row: Row, round: u32, sample: Duration) -> Result<Sample> {
        let (server, pids, clients) = (node.servers[0], node.pids(), row.clients);
        let cannot = || format!("clients of {server}");
        let threads = self.threads.min(clients);
        let shares = (0..threads).map(|thread| clients / threads + usize::from(thread < clients % threads));
        let shares: io::Result<Vec<_>> = shares.map(|share| self.clients(server, share)).collect();
        let times = Times { warm_up: WARM_UP, measured: sample };
        let run = |mut clients: Pipelined| Ok(times.measure(&mut clients, || ())?.tally);
        let shares = shares.with_context(cannot)?;
        let (tallies, costs) = thread::scope(|scope| {
            let started: Vec<_> =
                shares.into_iter().map(|clients| scope.spawn(move || run(clients))).collect();
            // Count the node's CPU time only during the clients' measurement window.
            let used = || pids.first().copied().map(cpu_nanos).unwrap_or_default();
            thread::sleep(WARM_UP);
            let (begun, before) = (Instant::now(), used());
            thread::sleep(sample);
            let (node, listener) = used();
            let costs =
                Costs::new(node.saturating_sub(before.0), listener.saturating_sub(before.1), begun.elapsed());
            let tallies =
                started.into_iter().map(|thread| thread.join().expect("its panics end this program"));
            (tallies.collect::<io::Result<Vec<_>>>(), costs)
        });
        let mut tallies = tallies.with_context(cannot)?;
        let mut sum = tallies.pop().expect("there is at least one thread");
        for tally in tallies {
            sum.latency.add(tally.latency)?;
            sum.answered += tally.answered;
            sum.lost += tally.lost;
            sum.wrong += tally.wrong;
            sum.refused += tally.refused;
        }
        let cpu_us = costs.processors_used * sample.as_secs_f64() * 1e6;
        Ok(Sample::new(row, round, &sum, sample, cpu_us, costs))
    }
}

impl Record {
    fn page(&self, seed: u64, threads: usize, settings: &str) -> String {
        let machine = &self.machine;
        let plural = if threads == 1 { "" } else { "s" };
        format!(
            "# One node by workers and clients\n\n- {machine}\n\
             - {KEYS} keys, {VALUE_BYTES} B, {GET_PERCENT} % GET, raw format; \
             clients on {threads} thread{plural}\n- seed {seed}; {} rounds of {} ms \
             samples\n{settings}\n{}\n\n\
             `node` is the cores that the node used, and `listener %` the listener's share of them. At that share, \
             the node can use `bound` cores.\n",
            self.rounds,
            self.sample_ms,
            self.table().text()
        )
    }

    fn table(&self) -> Table {
        let mut table = sample::table(&["clients", "workers"], &["node", "listener %", "bound"], 0);
        for clients in CLIENTS {
            for &workers in &self.workers {
                let series = Series::of(&self.samples, |sample| sample.key == Row { workers, clients });
                let used = series.median(|sample| sample.costs.processors_used, 2);
                let share = series.median(|sample| 100.0 * sample.costs.listener_share, 0);
                let bound = series.median(|sample| sample.costs.cores_bound, 1);
                table.row(sample::row(
                    &series,
                    &[clients.to_string(), workers.to_string()],
                    &[used, share, bound],
                ));
            }
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn powers_of_two_and_what_a_node_takes_by_itself_are_tried() {
        assert_eq!(worker_counts(1), [1, 2, 4]);
        assert_eq!(worker_counts(8), [1, 2, 4, 7, 8]);
        assert_eq!(worker_counts(200), [1, 2, 4, 8, 15, 16, 32, 64]);
    }

    #[test]
    fn the_bound_is_the_inverse_of_the_listeners_share() {
        let costs = Costs::new(2_000, 500, Duration::from_micros(1));
        assert_eq!([costs.processors_used, costs.listener_share, costs.cores_bound], [2.0, 0.25, 4.0]);
    }
}
