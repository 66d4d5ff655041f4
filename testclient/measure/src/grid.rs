//! The grid of closed loops that the course's graders ran: S1 … S32, R1 … R256; and Z cells beside them, whose clients
//! know the routing table and ask the member that holds the key (Violet only).
//!
//! Each client writes a new key, reads it back (in R cells through another random server) and
//! compares every byte and the version, then begins again. One request is one PUT or one GET. A value
//! that is wrong, or missing after its PUT was acknowledged, fails the run; errors and time-outs lower
//! the goodput. All servers are wiped between cells, as the graders do, unless they hold keys of others: then each cell
//! removes its own.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Serialize;
use violet_client::wire::MESSAGE_BYTES_MAX;
use violet_client::{Format, Key, Status};

use crate::batch;
use crate::load::phase::{Ran, run_threads};
use crate::load::{Ask, Call, End, EngineConfig, Observer, Pace, Verdict, Workload};
use crate::names::KeyNames;
use crate::routes::Routes;
use crate::tally::TallyRecord;
use crate::values::{Contents, Random, Sizes};
use violet_results::cell::{Asked, Cell};
use violet_results::findings;
use violet_results::result::{Loop, Phase};
use violet_results::table::Table;
use violet_results::words::milliseconds;

/// Largest random value of the 2019 clients, in bytes.
pub const VALUE_BYTES_MAX: usize = 1_000;

/// How cells are run.
#[derive(Clone, Debug)]
pub struct GridPlan {
    /// The servers to ask.
    pub servers: Vec<SocketAddr>,
    /// The wire format.
    pub format: Format,
    /// The timeout of each attempt. The length is the number of attempts.
    pub waits: Vec<Duration>,
    /// How long a cell lasts.
    pub window: Duration,
    /// The distribution of value sizes.
    pub sizes: Sizes,
    /// Generator threads.
    pub threads: usize,
    /// Generates the keys.
    pub names: KeyNames,
    /// Whether a client keeps to one key, as the first graders of 2019 did, instead of writing a new one in each loop.
    pub same_key: bool,
    /// Whether a cell removes the keys that it wrote, because the servers are not wiped after it.
    pub removes_keys: bool,
    /// The seed for values and server choices.
    pub seed: u64,
}

/// The measurements of one grid cell.
#[derive(Clone, Debug)]
pub struct CellResult {
    /// The cell that was run.
    pub cell: Cell,
    /// The generator's statistics.
    pub ran: Ran,
    /// A description of the first wrong or missing value.
    first_fault: Option<String>,
    /// The number of keys that the final cleanup may have failed to remove.
    left: usize,
    format: Format,
}

/// A cell as it stands in a result file.
#[derive(Clone, Debug, Serialize)]
pub struct CellRecord {
    cell: String,
    clients: usize,
    #[serde(flatten)]
    tally: TallyRecord,
    wrong_values: u64,
    missing_values: u64,
    first_value_fault: Option<String>,
    original_2015_per_second: Option<u32>,
    ratio_to_original: Option<f64>,
    own_processor_share: Option<f64>,
    remarks: Vec<String>,
}

impl CellResult {
    /// Why the cell has failed: a value was wrong or missing, or nothing at all succeeded. One sentence each.
    pub fn faults(&self) -> Vec<String> {
        let tally = &self.ran.tally;
        tally.counts().cell_faults(self.first_fault.as_deref(), 0 < tally.successes_in_window)
    }

    /// The cell's faults, followed by warnings that do not fail it. `phase` is its [`Self::phase`].
    pub fn remarks(&self, phase: &Phase) -> Vec<String> {
        let mut remarks = [self.faults(), findings::warnings(&[phase])].concat();
        if 0 < self.left {
            remarks.push(format!(
                "{} keys of this cell may remain on the servers because their REMOVE timed out",
                self.left
            ));
        }
        remarks
    }

    /// Converts the result into a [`Phase`] that starts at time 0.
    pub fn phase(&self, name: &str, group: &str, servers: &[SocketAddr]) -> Phase {
        let timing = Loop::Closed { clients: self.cell.clients };
        self.ran.phase(name, group, timing, 0.0, servers, self.format)
    }

    /// The summary for a result file. `phase` is its [`Self::phase`].
    pub fn record(&self, phase: &Phase) -> CellRecord {
        let original = self.cell.original();
        CellRecord {
            cell: self.cell.name(),
            clients: self.cell.clients,
            tally: TallyRecord::of(&self.ran.tally, self.format),
            wrong_values: phase.counts.wrong - phase.counts.misses,
            missing_values: phase.counts.misses,
            first_value_fault: self.first_fault.clone(),
            original_2015_per_second: original,
            ratio_to_original: original.map(|rate| self.ran.tally.throughput() / f64::from(rate)),
            own_processor_share: self.ran.processor_share,
            remarks: self.remarks(phase),
        }
    }
}

#[derive(Clone, Copy)]
struct LoopClient {
    /// `None` before the first loop.
    key_number: Option<u64>,
    /// The number of PUTs that this client has started.
    round: u64,
    put_acknowledged: bool,
}

/// The loop of one thread's clients: PUT a new key, GET it, compare.
struct PutGetLoop<'a> {
    asked: Asked,
    servers: usize,
    /// For [`Asked::Holder`].
    routes: Option<&'a Routes>,
    format: Format,
    contents: Contents,
    names: KeyNames,
    same_key: bool,
    random: Random,
    clients: Vec<LoopClient>,
    next_key_number: u64,
    key_step: u64,
    first_fault: Option<String>,
}

impl<'a> PutGetLoop<'a> {
    fn new(plan: &GridPlan, cell: Cell, thread: usize, clients: usize, routes: Option<&'a Routes>) -> Self {
        Self {
            asked: cell.asked,
            servers: plan.servers.len(),
            routes,
            format: plan.format,
            contents: Contents::new(plan.seed, plan.sizes),
            random: Random::new(plan.seed ^ (thread as u64 + 1) << 32),
            names: plan.names,
            same_key: plan.same_key,
            clients: vec![LoopClient { key_number: None, round: 0, put_acknowledged: false }; clients],
            next_key_number: thread as u64,
            key_step: plan.threads as u64,
            first_fault: None,
        }
    }

    fn server(&mut self, key: &Key, is_write: bool) -> usize {
        match (self.asked, self.routes) {
            (Asked::First, _) => 0,
            (Asked::Holder, Some(routes)) => routes.server(key, is_write, &mut self.random),
            (Asked::Random, _) | (Asked::Holder, None) => self.random.below(self.servers),
        }
    }

    fn note(&mut self, key_number: u64, what: impl FnOnce() -> String) {
        self.first_fault.get_or_insert_with(|| format!("key {key_number}: {}", what()));
    }
}

/// A pseudorandom version for a PUT. It may be negative, because versions are opaque to a server.
fn version_of(key_number: u64, round: u64) -> i32 {
    Random::new(key_number ^ round << 32).next() as i32
}

impl Workload for PutGetLoop<'_> {
    fn next(&mut self, client: usize, value: &mut Vec<u8>) -> Option<Call> {
        let LoopClient { key_number, round, put_acknowledged } = self.clients[client];
        if let Some(key_number) = key_number.filter(|_| put_acknowledged) {
            let key = self.names.key(key_number);
            return Some(Call { server: self.server(&key, false), ask: Ask::Get { key } });
        }
        let key_number = key_number.filter(|_| self.same_key).unwrap_or_else(|| {
            self.next_key_number += self.key_step;
            self.next_key_number - self.key_step
        });
        let round = round + 1;
        self.clients[client] = LoopClient { key_number: Some(key_number), round, put_acknowledged };
        let (key, version) = (self.names.key(key_number), version_of(key_number, round));
        self.contents.write(key_number, version, value);
        Some(Call { server: self.server(&key, true), ask: Ask::Put { key, version } })
    }

    fn on_end(&mut self, client: usize, end: End<'_>) -> Verdict {
        let LoopClient { key_number, round, put_acknowledged } = self.clients[client];
        let key_number = key_number.unwrap_or_default();
        if !put_acknowledged {
            let is_acknowledged = end.status() == Some(Status::Success);
            self.clients[client].put_acknowledged = is_acknowledged;
            if !is_acknowledged {
                // The PUT may still be executed later, so the key's value is unknown and the client abandons it.
                self.clients[client].key_number = None;
            }
            return end.verdict();
        }
        self.clients[client].put_acknowledged = false;
        let End::Answered(response) = end else { return end.verdict() };
        let version = version_of(key_number, round);
        match response.status {
            Status::Success => {
                let value = response.value.unwrap_or_default();
                let is_right = self.contents.matches(key_number, version, value.bytes);
                match value.version {
                    _ if !is_right => {}
                    _ if self.format == Format::Raw => return Verdict::Good,
                    seen if seen == version => return Verdict::Good,
                    // Servers from the course's early years return no version, and the graders compared it only if
                    // present.
                    0 => return Verdict::GoodButVersion,
                    _ => {}
                }
                let bytes = self.contents.value_bytes(key_number, version);
                self.note(key_number, || format!("wrote {bytes} bytes version {version}, read {value:?}"));
                Verdict::Wrong
            }
            Status::NoSuchKey => {
                self.note(key_number, || "no such key after an acknowledged PUT".to_owned());
                Verdict::Wrong
            }
            _ => Verdict::Refused,
        }
    }
}

/// Runs one cell. The clients of a Z cell fetch the routing table once, before it begins.
///
/// # Errors
/// If a socket fails, or no server returns the routing table that a Z cell needs.
pub fn run_cell(plan: &GridPlan, cell: Cell, observer: Observer<'_>) -> Result<CellResult> {
    let threads = plan.threads.min(cell.clients);
    let routes = match cell.asked {
        Asked::Holder => Some(Routes::learn(&plan.servers, plan.format)?),
        Asked::First | Asked::Random => None,
    };
    let routes = routes.as_ref();
    let clients = |thread: usize| cell.clients / threads + usize::from(thread < cell.clients % threads);
    let mut loops: Vec<_> =
        (0..threads).map(|thread| PutGetLoop::new(plan, cell, thread, clients(thread), routes)).collect();
    let configs: Vec<EngineConfig> =
        (0..threads).map(|thread| engine_config(plan, cell, clients(thread), thread)).collect();
    let ran = run_threads(&configs, &mut loops, observer);
    let ran = ran.with_context(|| format!("cannot run {}", cell.name()))?;
    let left = if plan.removes_keys { remove_written(plan, &loops)? } else { 0 };
    let first_fault = loops.into_iter().find_map(|one| one.first_fault);
    Ok(CellResult { cell, ran, first_fault, left, format: plan.format })
}

/// Removes all keys that a cell wrote. Returns how many may remain.
fn remove_written(plan: &GridPlan, loops: &[PutGetLoop<'_>]) -> Result<usize> {
    let numbers_of = |(first, one): (u64, &PutGetLoop<'_>)| {
        (first..one.next_key_number).step_by(usize::try_from(one.key_step).unwrap_or(usize::MAX))
    };
    let written = (0..).zip(loops).flat_map(numbers_of);
    batch::remove(&plan.servers, plan.format, &plan.waits, written.map(|number| plan.names.key(number)))
}

fn engine_config(plan: &GridPlan, cell: Cell, clients: usize, thread: usize) -> EngineConfig {
    EngineConfig {
        servers: plan.servers.clone(),
        others: Vec::new(),
        format: plan.format,
        waits: plan.waits.clone(),
        pace: Pace::Closed { clients, rest: Duration::ZERO },
        warm_up: Duration::ZERO,
        window: Some(plan.window),
        overload_restarts_max: u32::MAX,
        redraw_server: cell.asked != Asked::First,
        fails_over: false,
        batch: 1,
        plain_sockets: None,
        memcached_connections: None,
        ids: crate::load::IdKind::Course,
        seed: plan.seed ^ thread as u64,
        reply_bytes_max: MESSAGE_BYTES_MAX,
    }
}

/// Cells as a table.
pub fn table(results: &[CellResult]) -> Table {
    let headings = [
        "cell",
        "req/s",
        "good/s",
        "2015",
        "retry %",
        "p50 ms",
        "p99",
        "p99.9",
        "max",
        "time-outs",
        "errors",
        "wrong",
        "missing",
        "odd",
        "own CPU %",
    ];
    let mut table = Table::new(&headings, 1);
    for result in results {
        let tally = &result.ran.tally;
        let (counts, patience) = (tally.counts(), tally.patience());
        let original = result.cell.original();
        let dash = || "-".to_owned();
        let errors: u64 = tally.errors(result.format).iter().map(|(_, count)| count).sum();
        table.row(vec![
            result.cell.name(),
            format!("{:.0}", tally.throughput()),
            format!("{:.0}", tally.goodput()),
            original.map_or_else(dash, |rate| rate.to_string()),
            format!("{:.2}", 100.0 * tally.retry_share()),
            patience.text(50.0, milliseconds),
            patience.text(99.0, milliseconds),
            patience.text(99.9, milliseconds),
            patience.text(100.0, milliseconds),
            counts.timed_out.to_string(),
            errors.to_string(),
            (counts.wrong - counts.misses).to_string(),
            counts.misses.to_string(),
            (counts.foreign + counts.duplicates + counts.undecodable).to_string(),
            result.ran.processor_share.map_or_else(dash, |share| format!("{:.0}", 100.0 * share)),
        ]);
    }
    table
}
