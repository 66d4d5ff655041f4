//! `bench --cluster`: fifteen nodes of Violet beside a bare relay with the same datagrams, Redis, Valkey and etcd.
//!
//! All clusters exist throughout and are measured in turn, in an order that rotates with the round, by the same clients
//! with the same keys, values and mix ([`load`]). Ratios are taken within a round. Besides the rate, the report gives
//! each request's packets, system calls, context switches and CPU time over all of a cluster's processes. That CPU time
//! is what matters when each node has its own machine. See `bench` for one node, and `endure` for faults.

mod ratios;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::Serialize;
use violet_client::Format;
use violet_measure::bench::harness::{Measured, Series, Times, interleave};
use violet_measure::bench::pipelined::{Entry, Pipelined, Protocol};
use violet_measure::bench::{BenchArguments, Machine, Peer};
use violet_measure::load::IdKind;

use violet_results::table::Table;

use self::ratios::CellRun;
use super::counters::{self, Counters};
use super::load::{self, FILL_CLIENTS, GET_PERCENT, KEYS, VALUE_BYTES, WARM_UP};
use super::sample;
use super::subjects::{self, NODES, PORTS, REPLICAS, Running};
use crate::bench::noise::{Noise, quietest};
use violet_measure::machine::Ticks;
use violet_measure::report::{Preamble, Progress};

/// The default number of rounds and length of a sample, without and with `--quick`.
const ROUNDS: u32 = 9;
const ROUNDS_QUICK: u32 = 3;
const SAMPLE: Duration = Duration::from_millis(1_000);
const SAMPLE_QUICK: Duration = Duration::from_millis(400);

/// A cluster together with the protocol and routing of its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Subject {
    Violet,
    VioletRouted,
    VioletProtobuf,
    Relay,
    RedisWait,
    Redis,
    ValkeyWait,
    Valkey,
    Etcd,
}

impl Subject {
    const ALL: [Self; 9] = [
        Self::Violet,
        Self::VioletRouted,
        Self::VioletProtobuf,
        Self::Relay,
        Self::RedisWait,
        Self::Redis,
        Self::ValkeyWait,
        Self::Valkey,
        Self::Etcd,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Violet => "violet raw",
            Self::VioletRouted => "violet raw, routed",
            Self::VioletProtobuf => "violet protobuf",
            Self::Relay => "bare relay",
            Self::RedisWait => "redis cluster, WAIT 2",
            Self::Redis => "redis cluster",
            Self::ValkeyWait => "valkey cluster, WAIT 2",
            Self::Valkey => "valkey cluster",
            Self::Etcd => "etcd",
        }
    }

    /// Whether clients may ask any node.
    fn has_equal_nodes(self) -> bool {
        matches!(self, Self::Violet | Self::VioletProtobuf | Self::Relay)
    }
}

/// How many clients there are, and whom they ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
struct Cell {
    name: &'static str,
    clients: usize,
    /// Whether all requests go to the first node. Such a cell runs only where any node accepts any key.
    asks_first: bool,
}

const CELLS: [Cell; 3] = [
    Cell { name: "S16", clients: 16, asks_first: true },
    Cell { name: "R16", clients: 16, asks_first: false },
    Cell { name: "R64", clients: 64, asks_first: false },
];

impl Cell {
    fn subjects(self) -> Vec<Subject> {
        Subject::ALL.into_iter().filter(|subject| !self.asks_first || subject.has_equal_nodes()).collect()
    }
}

type Sample = sample::Sample<Row, Costs>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
struct Row {
    subject: Subject,
    cell: &'static str,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Costs {
    packets_per_request: f64,
    switches_per_request: f64,
}

/// System calls per request, counted in a separate run because counting slows the servers.
#[derive(Clone, Copy, Debug, Serialize)]
struct Calls {
    #[serde(flatten)]
    row: Row,
    system_calls_per_request: f64,
}

/// The running clusters. `None` means that the program is not installed.
struct Clusters {
    violet: Running,
    relay: Running,
    redis: Option<Running>,
    valkey: Option<Running>,
    etcd: Option<Running>,
}

impl Clusters {
    fn start(arguments: &BenchArguments, progress: &mut Progress) -> Result<Self> {
        let violet = arguments.program()?;
        let directory = &arguments.directory()?;
        let mut port = arguments.port;
        let mut next = |name: &str| {
            progress.show(&format!("starting {name}"));
            let own = port;
            port = port.checked_add(PORTS).context("--port: too few ports above it; use a lower port")?;
            anyhow::Ok(own)
        };
        let peer = |peer: Peer, port| {
            peer.find().ok().map(|_| subjects::peer(peer, directory, port, NODES, &[])).transpose()
        };
        let clusters = Self {
            violet: subjects::violet(&violet, &arguments.settings, directory, next("violet")?, NODES)?,
            relay: subjects::relay(directory, next("the relay")?)?,
            redis: peer(Peer::Redis, next("redis")?)?,
            etcd: subjects::etcd(directory, next("etcd")?)?,
            valkey: peer(Peer::Valkey, next("valkey")?)?,
        };
        progress.clear();
        for (program, cluster) in
            [("redis-server", &clusters.redis), ("valkey-server", &clusters.valkey), ("etcd", &clusters.etcd)]
        {
            if cluster.is_none() {
                eprintln!("violet-testclient: {program} is not installed: its rows are skipped");
            }
        }
        Ok(clusters)
    }

    /// Fails if any server process has exited, which would invalidate its cluster's figures.
    fn check(&mut self) -> Result<()> {
        let all = [
            Some(&mut self.violet),
            Some(&mut self.relay),
            self.redis.as_mut(),
            self.valkey.as_mut(),
            self.etcd.as_mut(),
        ];
        all.into_iter().flatten().try_for_each(Running::check)
    }

    fn of(&self, subject: Subject) -> Option<&Running> {
        match subject {
            Subject::Violet | Subject::VioletRouted | Subject::VioletProtobuf => Some(&self.violet),
            Subject::Relay => Some(&self.relay),
            Subject::RedisWait | Subject::Redis => self.redis.as_ref(),
            Subject::ValkeyWait | Subject::Valkey => self.valkey.as_ref(),
            Subject::Etcd => self.etcd.as_ref(),
        }
    }
}

/// The clients of a subject. `run` varies their random draws.
fn clients(subject: Subject, cluster: &Running, cell: Cell, seed: u64, run: u32) -> Result<Pipelined> {
    let any = if cell.asks_first { Entry::First } else { Entry::Random };
    let (protocol, entry) = match subject {
        Subject::Violet => (Protocol::Violet(Format::Raw, IdKind::Course), any),
        Subject::VioletRouted => (Protocol::Violet(Format::Raw, IdKind::Course), Entry::Replica),
        Subject::VioletProtobuf => (Protocol::Violet(Format::Protobuf, IdKind::Course), any),
        Subject::Relay => (Protocol::Relay, any),
        Subject::RedisWait | Subject::ValkeyWait => (Protocol::Resp(REPLICAS), Entry::Owner),
        Subject::Redis | Subject::Valkey => (Protocol::Resp(0), Entry::Owner),
        Subject::Etcd => (Protocol::EtcdJson, Entry::Owner),
    };
    Ok(Pipelined::new(protocol, &cluster.servers, load::workload(seed, cell.clients), run)?.with_entry(entry))
}

struct Bench {
    clusters: Clusters,
    seed: u64,
    sample: Duration,
    /// The number of loads so far.
    loads: u32,
}

impl Bench {
    fn fill(&mut self, subject: Subject) -> Result<()> {
        let Some(cluster) = self.clusters.of(subject) else { return Ok(()) };
        let cell = Cell { name: "fill", clients: FILL_CLIENTS, asks_first: false };
        let filled = cluster.take_turn(|| Ok(clients(subject, cluster, cell, self.seed, 0)?.preload()?));
        filled.context(subject.name())
    }

    /// Warms up and measures one sample. `look` reads the cost counters before and after it.
    fn load<T>(
        &self,
        subject: Subject,
        cluster: &Running,
        cell: Cell,
        look: impl Fn(&Running) -> T,
    ) -> Result<Measured<T>> {
        let mut clients = clients(subject, cluster, cell, self.seed, self.loads).context(subject.name())?;
        Times { warm_up: WARM_UP, measured: self.sample }
            .measure(&mut clients, || look(cluster))
            .context(subject.name())
    }

    fn sample(&mut self, subject: Subject, cell: Cell, round: u32) -> Result<Option<Sample>> {
        self.loads += 1;
        let measure = |cluster: &Running| {
            cluster.take_turn(|| self.load(subject, cluster, cell, |it| Counters::look(&it.pids)))
        };
        let found = self.clusters.of(subject).map(measure).transpose()?;
        self.clusters.check()?;
        Ok(found.map(|Measured { tally, before, after, .. }| {
            let (used, each) = (after.since(&before), |count| count as f64 / tally.answered.max(1) as f64);
            let costs =
                Costs { packets_per_request: each(used.packets), switches_per_request: each(used.switches) };
            let row = Row { subject, cell: cell.name };
            Sample::new(row, round, &tally, self.sample, used.processor_nanos as f64 / 1e3, costs)
        }))
    }

    /// One run of a cell, in which its subjects take turns.
    fn measure(
        &mut self,
        cell: Cell,
        rounds: u32,
        progress: &mut Progress,
    ) -> Result<(CellRun, Vec<Sample>)> {
        let before = Ticks::now();
        let samples = interleave(rounds, &mut [cell.subjects()], |&mut subject, round| {
            progress.show(&format!("round {round}/{rounds}, {}: {}", cell.name, subject.name()));
            self.sample(subject, cell, round)
        })?;
        let steal_share = Ticks::steal_share(before, Ticks::now());
        Ok((CellRun { cell: cell.name, steal_share, runs: 1 }, samples))
    }

    fn calls(&mut self, subject: Subject, cell: Cell) -> Result<Option<Calls>> {
        self.loads += 1;
        let Some(cluster) = self.clusters.of(subject) else { return Ok(None) };
        // perf also counts during the warm-up, which has the same load, so the request count is scaled up below.
        let time = WARM_UP + self.sample;
        let counted = cluster.take_turn(|| {
            let Some(counting) = counters::count_calls(&cluster.pids, time) else { return Ok(None) };
            let found = self.load(subject, cluster, cell, |_| ())?;
            Ok(counting.finish().map(|calls| (found, calls)))
        })?;
        Ok(counted.map(|(Measured { tally, .. }, calls)| {
            let requests = tally.answered as f64 * time.as_secs_f64() / self.sample.as_secs_f64();
            Calls {
                row: Row { subject, cell: cell.name },
                system_calls_per_request: calls as f64 / requests.max(1.0),
            }
        }))
    }
}

/// The complete result, as written to JSON.
#[derive(Serialize)]
struct Record {
    preamble: Preamble,
    #[serde(skip)]
    seed: u64,
    machine: Machine,
    peers: [String; 2],
    nodes: usize,
    rounds: u32,
    sample_ms: u128,
    keys: u32,
    value_bytes: usize,
    get_percent: u32,
    took_seconds: f64,
    samples: Vec<Sample>,
    calls: Vec<Calls>,
    cells: Vec<CellRun>,
}

/// Runs `bench --cluster`. Returns whether no reply was wrong.
///
/// # Errors
/// The arguments are invalid, or a cluster cannot be measured.
pub fn run(arguments: &BenchArguments) -> Result<bool> {
    arguments.check_outputs()?;
    let begun = Instant::now();
    let (rounds, sample) = arguments.effort((ROUNDS, SAMPLE), (ROUNDS_QUICK, SAMPLE_QUICK));

    let seed = arguments.choose_seed();
    let mut progress = Progress::begin();
    let clusters = Clusters::start(arguments, &mut progress)?;
    let mut bench = Bench { clusters, seed, sample, loads: 0 };
    for subject in [Subject::Violet, Subject::Redis, Subject::Valkey, Subject::Etcd] {
        progress.show(&format!("filling {}", subject.name()));
        bench.fill(subject)?;
    }
    let (mut samples, mut calls, mut cells) = (Vec::new(), Vec::new(), Vec::new());
    for cell in CELLS {
        let (measured, runs) = quietest(
            || bench.measure(cell, rounds, &mut progress),
            |it| it.as_ref().map_or(Noise::default(), |(run, samples)| run.noise(samples)),
        );
        let (run, taken) = measured?;
        cells.push(CellRun { runs, ..run });
        samples.extend(taken);
        for subject in cell.subjects() {
            progress.show(&format!("system calls, {}: {}", cell.name, subject.name()));
            calls.extend(bench.calls(subject, cell)?);
        }
    }
    drop(bench);
    progress.clear();
    let record = Record {
        preamble: Preamble::new(seed, &[]),
        seed,
        machine: Machine::look(),
        peers: Peer::ALL.map(Peer::describe),
        nodes: NODES,
        rounds,
        sample_ms: sample.as_millis(),
        keys: KEYS,
        value_bytes: VALUE_BYTES,
        get_percent: GET_PERCENT,
        took_seconds: begun.elapsed().as_secs_f64(),
        samples,
        calls,
        cells,
    };
    arguments.publish(&record.page(&arguments.settings_line()), &record)?;
    Ok(record.samples.iter().all(|sample| sample.wrong == 0))
}

/// Why the report has no ratio for etcd.
const ETCD_NOTE: &str = "The etcd rows are not a like-for-like comparison, so they have no ratio. Requests go through \
    etcd's JSON gateway, a proxy in front of its gRPC API that adds CPU time. etcd is also linearizable and writes a \
    WAL, while Violet is not linearizable and runs without --data here.";

impl Record {
    fn series(&self, subject: Subject, cell: Cell) -> Series<'_, Sample> {
        Series::of(&self.samples, |sample| sample.key == Row { subject, cell: cell.name })
    }

    /// Renders the Markdown report.
    fn page(&self, settings: &str) -> String {
        let machine = &self.machine;
        let mut page = format!(
            "# Cluster comparison\n\n- {machine}\n\
             - {NODES} nodes with 3 replicas (etcd: 3 members, through its JSON gateway; \
             not like for like, see below); {KEYS} keys, {VALUE_BYTES} B, {GET_PERCENT} % GET\n- seed {}; {} rounds of {} \
             ms samples; {:.0} s total\n- {}\n{settings}",
            self.seed,
            self.rounds,
            self.sample_ms,
            self.took_seconds,
            self.peers.join("; ")
        );
        for cell in CELLS {
            let whom = if cell.asks_first { "requests to the first node" } else { "requests to any node" };
            page += &format!(
                "\n## {}: {} clients, {whom}\n\n{}\n",
                cell.name,
                cell.clients,
                self.table(cell).text()
            );
        }
        page + &format!(
            "\n## Ratios\n\n{}\n\n{ETCD_NOTE}\n",
            ratios::table(&self.samples, &self.cells).text()
        )
    }

    fn table(&self, cell: Cell) -> Table {
        let mut table = sample::table(&["cluster"], &["packets", "system calls", "switches"], 1);
        for subject in Subject::ALL {
            let series = self.series(subject, cell);
            let Some(first) = series.0.first() else { continue };
            let calls = self.calls.iter().find(|calls| calls.row == first.key);
            let costs = [
                series.median(|sample| sample.costs.packets_per_request, 1),
                calls.map_or("-".to_owned(), |calls| format!("{:.1}", calls.system_calls_per_request)),
                series.median(|sample| sample.costs.switches_per_request, 2),
            ];
            table.row(sample::row(&series, &[subject.name().to_owned()], &costs));
        }
        table
    }
}
