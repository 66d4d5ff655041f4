//! Drives a benchmark run: starts the servers for each value size and samples them in rounds.
//!
//! For each value size the servers that its cells need are started and filled, then all its cells are measured once a
//! round. Round 0 is a warm-up and is discarded. The rate of an open load is a multiple of its server's median
//! saturation throughput so far, this round included.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde::Serialize;
use violet_results::statistics::Estimate;

use super::arguments::BenchArguments;
use super::harness::{Times, interleave};
use super::measure::{Bench, Sample};
use super::peers::Peer;
use super::plan::{Cell, Choice, Group, MAIN_VALUE_BYTES, Target};
use super::probe::LargePages;
use super::processors::Processors;
use super::subjects::{Recipe, Running, Subject, is_installed};
use crate::report::Progress;
use crate::sockets;

/// The default number of rounds. With nine, the median's confidence interval excludes the lowest and highest sample.
const ROUNDS: u32 = 9;
const ROUNDS_QUICK: u32 = 3;
const SAMPLE: Duration = Duration::from_millis(850);
const SAMPLE_QUICK: Duration = Duration::from_millis(300);

/// The samples and configuration of a finished benchmark.
#[derive(Debug)]
pub struct Run {
    /// The cells, in order.
    pub cells: Vec<Cell>,
    /// The samples.
    pub samples: Vec<Sample>,
    /// The processors of server and generator.
    pub processors: Processors,
    /// The seed.
    pub seed: u64,
    /// The number of measured rounds.
    pub rounds: usize,
    /// How long a sample was.
    pub times: Times,
    /// What was left out, and why; one sentence each.
    pub skipped: Vec<String>,
    /// The versions of Redis and Valkey, if installed.
    pub peers: Vec<String>,
    /// The servers' command lines.
    pub commands: Vec<ServerRecord>,
    /// Huge page use of Violet's value memory, after the preload at [`MAIN_VALUE_BYTES`].
    pub large_pages: Option<LargePages>,
    /// The duration of the whole run.
    pub took: Duration,
}

/// A server's entry in the JSON result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ServerRecord {
    /// Its name.
    pub server: &'static str,
    /// The server's command line.
    pub command: String,
}

/// Measures the cells that the command line selects.
///
/// # Errors
/// If the arguments are invalid or select nothing, or a server cannot be started or measured.
pub fn run(arguments: &BenchArguments) -> Result<Run> {
    let choice = Choice::parse(&arguments.only, &arguments.value_bytes)?;
    let processors = Processors::choose(&arguments.server_cpus, &arguments.client_cpus)?;
    let recipe = recipe(arguments)?;
    let (present, mut skipped) = look_for_programs();
    if !processors.are_apart() {
        skipped.push("the generator and the servers share a CPU in all measurements".to_owned());
    }
    let may_pack = sockets::can_pack();
    if !may_pack {
        let sentence = "this kernel does not support UDP_SEGMENT: bursts are sent unpacked";
        skipped.push(sentence.to_owned());
    }
    skipped.iter().for_each(|sentence| eprintln!("violet-testclient: {sentence}"));
    let (rounds, measured) = arguments.effort((ROUNDS, SAMPLE), (ROUNDS_QUICK, SAMPLE_QUICK));
    let times = Times::of(measured);
    let seed = arguments.choose_seed();
    let bench = Bench { processors: processors.clone(), seed, times, started: Instant::now(), loads: 0 };
    let mut runner = Runner {
        bench,
        recipe,
        rounds,
        progress: Progress::begin(),
        samples: Vec::new(),
        commands: Vec::new(),
        large_pages: None,
    };
    let mut cells = Vec::new();
    for &value_bytes in &choice.value_sizes {
        let block = choice.cells(value_bytes, |subject| present.contains(&subject)).into_iter();
        let window = arguments.window.map(|window| window as usize);
        let block: Vec<Cell> = block.map(|cell| cell.adapted(window, may_pack)).collect();
        runner.block(value_bytes, &block)?;
        cells.extend(block);
    }
    runner.progress.clear();
    if cells.is_empty() {
        bail!("nothing to measure: the selected groups do not use these value sizes; see --list");
    }
    Ok(Run {
        cells,
        processors,
        seed,
        rounds: rounds as usize,
        times,
        skipped,
        peers: Peer::ALL.into_iter().filter(|peer| peer.find().is_ok()).map(Peer::describe).collect(),
        took: runner.bench.started.elapsed(),
        samples: runner.samples,
        commands: runner.commands,
        large_pages: runner.large_pages,
    })
}

fn recipe(arguments: &BenchArguments) -> Result<Recipe> {
    arguments.check_ports(Subject::ALL.len() as u16)?;
    let violet = arguments.program()?;
    let directory = arguments.directory()?;
    Ok(Recipe { violet, settings: arguments.settings.clone(), directory, port: arguments.port })
}

/// The servers that can be started, and a sentence for each that cannot.
fn look_for_programs() -> (Vec<Subject>, Vec<String>) {
    let (mut present, mut skipped) = (Subject::ALL.to_vec(), Vec::new());
    for (program, is_present) in [
        ("memcached", is_installed("memcached")),
        ("redis-server", Peer::Redis.find().is_ok()),
        ("valkey-server", Peer::Valkey.find().is_ok()),
    ] {
        if !is_present {
            present.retain(|subject| subject.foreign_program() != Some(program));
            skipped.push(format!("{program} is not installed: its rows are skipped"));
        }
    }
    (present, skipped)
}

struct Runner {
    bench: Bench,
    recipe: Recipe,
    rounds: u32,
    progress: Progress,
    samples: Vec<Sample>,
    commands: Vec<ServerRecord>,
    large_pages: Option<LargePages>,
}

impl Runner {
    /// Measures all cells of a value size.
    fn block(&mut self, value_bytes: usize, cells: &[Cell]) -> Result<()> {
        let servers = self.start(value_bytes, cells)?;
        // Closed loops come first, because open loops need their rates.
        let mut groups =
            Group::ALL.map(|group| cells.iter().filter(|cell| cell.group == group).collect::<Vec<_>>());
        let mut rates: HashMap<(Target, bool), Vec<f64>> = HashMap::new();
        let mut done = 0;
        let samples = interleave(self.rounds, &mut groups, |cell, round| {
            let place = format!("round {round}/{}, {}/{}", self.rounds, done % cells.len() + 1, cells.len());
            self.progress.show(&format!("{place}: {}", cell.id()));
            done += 1;
            // The rates of the warm-up round are kept apart, because the servers were cold.
            let rates = rates.entry((cell.target, round == 0)).or_default();
            let rate = Estimate::of(rates).map(|rate| rate.median);
            let sample =
                self.bench.sample(find(&servers, cell.target.subject), cell, round as usize, rate)?;
            rates.extend(cell.measures_saturation().then_some(sample.answered_per_second));
            Ok([sample])
        })?;
        self.samples.extend(samples);
        Ok(())
    }

    fn start(&mut self, value_bytes: usize, cells: &[Cell]) -> Result<Vec<Running>> {
        let mut servers: Vec<Running> = Vec::new();
        for cell in cells {
            let subject = cell.target.subject;
            if servers.iter().any(|server| server.subject == subject) {
                continue;
            }
            self.progress.show(&format!("{} B: starting and preloading {}", value_bytes, subject.name()));
            let server = Running::start(subject, &self.recipe, &self.bench.processors)?;
            if !matches!(subject, Subject::Echo | Subject::EchoSingle) {
                self.bench.fill(&server, cell)?;
            }
            if subject == Subject::Violet && value_bytes == MAIN_VALUE_BYTES {
                self.large_pages = Some(LargePages::of(server.pid));
            }
            let record = ServerRecord { server: subject.name(), command: server.command.clone() };
            if !self.commands.contains(&record) {
                self.commands.push(record);
            }
            servers.push(server);
        }
        Ok(servers)
    }
}

fn find(servers: &[Running], subject: Subject) -> &Running {
    let found = servers.iter().find(|server| server.subject == subject);
    found.expect("a block starts the servers of all its cells")
}
