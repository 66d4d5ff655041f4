//! The `grid` command: runs cells one after the other, or looks for the point of saturation, and reports.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use clap::Args;
use serde::Serialize;
use violet_client::wire::{PROTOBUF_VALUE_BYTES_MAX, RAW_VALUE_BYTES_MAX};
use violet_client::{Format, Refusal};

use crate::load::host;
use crate::recording;
use crate::session::watch;
use crate::settings::CommonArguments;
use violet_measure::batch;
use violet_measure::grid::{self, CellRecord, CellResult, GridPlan};
use violet_measure::interrupt::{INTERRUPTED, Stop};
use violet_measure::load::phase::format_name;
use violet_measure::load::{RECEIVE_BUFFER_BYTES, waits};
use violet_measure::machine::Ticks;
use violet_measure::names::{KEY_BYTES_MIN, KeyNames, Mark};
use violet_measure::report::Progress;
use violet_measure::values::{Random, Sizes};
use violet_measure::wiping::{WipeArguments, Wiping};
use violet_results::cell::{Asked, CELLS, Cell};
use violet_results::findings::ROUTINE_SHARE_MAX;
use violet_results::result::{Check, Phase, RunResult};
use violet_results::verdict::Verdict;

/// The limit on `--threads`. More would only take cores from the servers.
const THREADS_MAX: usize = 64;
/// Longest that one cell may last, in seconds: a day.
const SECONDS_MAX: f64 = 86_400.0;
/// Twice the clients must bring this factor more goodput to count as a gain; less is noise.
const SATURATION_GAIN: f64 = 1.1;
/// The saturation search ends after this many consecutive doublings of the clients without a gain.
const STEPS_WITHOUT_GAIN_MAX: usize = 2;
/// Most clients that the search tries.
const SATURATION_CLIENTS_MAX: usize = 2_048;
/// The overload run has this many times the clients that saturate the servers.
const OVERLOAD_FACTOR: usize = 4;
/// The limit on `--repeats`. Every repetition keeps its histograms in memory.
const REPEATS_MAX: usize = 20;

const COLUMNS_NOTE: &str = "\
S16: 16 clients ask the first server; R: random ones; Z: the key's replica. good/s: correct successes. p50 to max: latency in ms.
2015: req/s then, on other hardware. missing: lost keys. odd: surplus or undecodable replies. own CPU: the load generator's.";
const CLOSED_LOOP_NOTE: &str = "Closed loop: a slow server lowers the request rate, so tail latencies are not comparable with an open loop's.";

/// Options of `grid`.
#[derive(Clone, Debug, Args)]
pub struct GridArguments {
    /// The servers, and what every command takes.
    #[command(flatten)]
    pub common: CommonArguments,
    /// Whether others' keys may go.
    #[command(flatten)]
    pub wiping: WipeArguments,
    /// Duration of each cell, in seconds.
    #[arg(long, default_value_t = 5.0, value_name = "SECONDS")]
    pub seconds: f64,
    /// Cells to run, each S, R or Z plus a client count. Defaults to the 2015 grid. Z cells send each request
    /// directly to a replica of its key (Violet only).
    #[arg(long, value_delimiter = ',', value_name = "S1,R16,…")]
    pub cells: Vec<String>,
    /// Adds a Z cell for each R cell.
    #[arg(long)]
    pub zero_hop: bool,
    /// Runs an S cell and an R cell for each of these client counts.
    #[arg(long, value_delimiter = ',', conflicts_with = "cells", value_name = "1,16,…")]
    pub clients: Vec<usize>,
    /// Fixed value size in bytes. Defaults to random sizes from 1 to 1,000.
    #[arg(long, value_name = "BYTES")]
    pub value_bytes: Option<usize>,
    /// Timeouts in milliseconds, one per attempt. Defaults to those of the course's clients. For a high RTT,
    /// try 1000,2000,4000.
    #[arg(long, value_delimiter = ',', value_name = "MS,…")]
    pub waits_ms: Option<Vec<u64>>,
    /// Load generator threads. One is enough for tens of thousands of requests per second.
    #[arg(long, default_value_t = 1, value_name = "COUNT")]
    pub threads: usize,
    /// Runs an overload test instead of the grid: finds the client count that saturates the servers, then
    /// runs four times as many.
    #[arg(long)]
    pub overload: bool,
    /// Runs the grid this many times. `compare` needs 4 to separate a difference from noise.
    #[arg(long, default_value_t = 1, value_name = "COUNT", conflicts_with = "overload")]
    pub repeats: usize,
}

/// The cells that have run so far.
struct Measured {
    started: Instant,
    stop: Stop,
    /// Has one phase for each of `cells`.
    result: RunResult,
    cells: Vec<CellResult>,
}

/// The fields that only the result file of `grid` has.
#[derive(Serialize)]
struct Details {
    format: &'static str,
    seconds_per_cell: f64,
    threads: usize,
    load_model: &'static str,
    cells: Vec<CellRecord>,
    overload: Option<OverloadRecord>,
}

#[derive(Clone, Debug, Serialize)]
struct OverloadRecord {
    saturating_clients: usize,
    overload_clients: usize,
    best_goodput_per_second: f64,
    goodput_in_overload_per_second: f64,
    goodput_ratio: f64,
}

/// Runs the command. Returns whether no cell failed.
///
/// # Errors
/// Wrong usage, in one sentence.
pub fn run(arguments: &GridArguments) -> Result<bool> {
    let servers = arguments.common.servers()?;
    violet_results::result_file::check_writable(&arguments.common.run.json)?;
    let mut plan = plan(arguments, servers)?;
    let cells = cells(arguments)?;
    let stop = Stop::on_signals()?;
    watch::check_access(&plan.servers, plan.format)?;
    let result =
        RunResult { settings: settings(arguments), ..recording::begin("grid", plan.seed, &plan.servers) };
    let ticks = Ticks::now();
    let mut progress = Progress::begin();
    progress.line(&format!("grid, {:?}: {}", plan.format, recording::heading(&result)));
    let wiping = Wiping::learn(&plan.servers, plan.format, arguments.wiping.wipe)?;
    plan.removes_keys = !wiping.is_allowed();
    wiping.refusal().iter().for_each(|why| progress.line(why));
    let mut measured = Measured { started: Instant::now(), stop, result, cells: Vec::new() };
    let overload = if arguments.overload {
        find_overload(&mut plan, &mut measured, &mut progress)?
    } else {
        for cell in cells.repeat(arguments.repeats) {
            if run_wiped(&mut plan, cell, &mut measured, &mut progress)?.is_none() {
                break;
            }
        }
        None
    };
    let is_interrupted = measured.result.incomplete.is_some();
    if (wiping == Wiping::FoundEmpty || is_interrupted) && !plan.removes_keys {
        wipe(&mut plan, "at the end", &mut progress)?;
    }
    let Measured { mut result, cells, .. } = measured;
    host::after(&mut result.machines[0], ticks);
    print_results(&cells, overload.as_ref(), &mut progress);
    progress.line(&Verdict::without_figures(&result).to_string());
    if let Some(path) = &arguments.common.run.json {
        let details = Details {
            format: format_name(plan.format),
            seconds_per_cell: arguments.seconds,
            threads: plan.threads,
            load_model: "closed loop",
            cells: cells.iter().zip(&result.phases).map(|(cell, phase)| cell.record(phase)).collect(),
            overload,
        };
        recording::write_detailed(path, &result, details)?;
    }
    Ok(result.has_passed())
}

/// The settings that the phases do not record.
fn settings(arguments: &GridArguments) -> BTreeMap<String, String> {
    let list = |waits: &Vec<u64>| waits.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    let settings = [
        ("threads", Some(arguments.threads.to_string())),
        ("value-bytes", arguments.value_bytes.map(|bytes| bytes.to_string())),
        ("waits-ms", arguments.waits_ms.as_ref().map(list)),
    ];
    settings.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn plan(arguments: &GridArguments, servers: Vec<SocketAddr>) -> Result<GridPlan> {
    let format = arguments.common.run.format.map_or(Format::Protobuf, Format::from);
    if !(0.0 < arguments.seconds && arguments.seconds <= SECONDS_MAX) {
        bail!("--seconds {}: must be above 0 and at most {SECONDS_MAX}", arguments.seconds);
    }
    if !(1..=THREADS_MAX).contains(&arguments.threads) {
        bail!("--threads {}: must be 1 to {THREADS_MAX}", arguments.threads);
    }
    if !(1..=REPEATS_MAX).contains(&arguments.repeats) {
        bail!("--repeats {}: must be 1 to {REPEATS_MAX}", arguments.repeats);
    }
    let bytes_max = match format {
        Format::Raw => RAW_VALUE_BYTES_MAX,
        Format::Protobuf => PROTOBUF_VALUE_BYTES_MAX,
    };
    if let Some(bytes) = arguments.value_bytes.filter(|bytes| !(1..=bytes_max).contains(bytes)) {
        bail!("--value-bytes {bytes}: must be 1 to {bytes_max}");
    }
    let waits = match &arguments.waits_ms {
        Some(waits_ms) => waits(waits_ms).map_err(|right| anyhow!("--waits-ms {right}"))?,
        None => violet_measure::load::course_policy(format).waits,
    };
    let seed = arguments.common.run.seed.unwrap_or_else(Random::fresh_seed);
    Ok(GridPlan {
        servers,
        format,
        waits,
        window: Duration::from_secs_f64(arguments.seconds),
        sizes: arguments.value_bytes.map_or(Sizes::UpTo(grid::VALUE_BYTES_MAX), Sizes::Fixed),
        threads: arguments.threads,
        names: KeyNames::new(Mark::fresh(), seed, KEY_BYTES_MIN),
        same_key: false,
        removes_keys: false,
        seed,
    })
}

/// The requested cells, followed with `--zero-hop` by a Z cell for each R cell.
fn cells(arguments: &GridArguments) -> Result<Vec<Cell>> {
    let mut cells = named_cells(arguments)?;
    if arguments.zero_hop {
        let random = cells.iter().filter(|cell| cell.asked == Asked::Random);
        let beside: Vec<Cell> = random.map(|cell| Cell { asked: Asked::Holder, ..*cell }).collect();
        if beside.is_empty() {
            bail!("--zero-hop needs an R cell; add one, or list Z cells in --cells");
        }
        cells.extend(beside);
    }
    Ok(cells)
}

fn named_cells(arguments: &GridArguments) -> Result<Vec<Cell>> {
    if !arguments.clients.is_empty() {
        let names = ['S', 'R']
            .into_iter()
            .flat_map(|letter| arguments.clients.iter().map(move |clients| format!("{letter}{clients}")));
        return names.map(|name| Cell::parse(&name)).collect();
    }
    if arguments.cells.is_empty() {
        return CELLS.iter().map(|name| Cell::parse(name)).collect();
    }
    arguments.cells.iter().map(|name| Cell::parse(name.trim())).collect()
}

/// Wipes the servers. If their access control refuses that, cells remove their own keys from now on.
fn wipe(plan: &mut GridPlan, when: &str, progress: &mut Progress) -> Result<()> {
    progress.show(&format!("{when}: wiping"));
    let everyone: Vec<usize> = (0..plan.servers.len()).collect();
    for (server, status) in batch::failed_wipes(&plan.servers, &everyone, plan.format)? {
        let what = batch::failure_text(status);
        progress.line(&format!("{when}: WIPEOUT failed: {} {what}", plan.servers[server]));
        if status.and_then(Refusal::of).is_some() {
            plan.removes_keys = true;
            progress.line("continuing without WIPEOUT: each cell removes its own keys");
            break;
        }
    }
    Ok(())
}

/// Runs a cell, after wiping the servers if that is allowed. Returns its goodput, or `None` if the run is interrupted.
fn run_wiped(
    plan: &mut GridPlan,
    cell: Cell,
    measured: &mut Measured,
    progress: &mut Progress,
) -> Result<Option<f64>> {
    if !plan.removes_keys {
        wipe(plan, &cell.name(), progress)?;
    }
    let (name, at_seconds) = (cell.name(), measured.started.elapsed().as_secs_f64());
    let result = grid::run_cell(plan, cell, &mut |phase_progress| {
        progress.show(&format!("{name}: {} answers", phase_progress.answered));
        if measured.stop.is_set() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    if measured.stop.is_set() {
        // The figures of a part of a cell are not comparable, but a wrong value stays wrong.
        if 0 < result.ran.tally.counts().wrong {
            measured.result.checks.push(Check::of_cell(&name, &result.faults()));
        }
        measured.result.incomplete = Some(INTERRUPTED.to_owned());
        return Ok(None);
    }
    let share = result
        .ran
        .processor_share
        .map_or(String::new(), |share| format!(", generator CPU {:.0} %", share * 100.0));
    progress.line(&format!(
        "{:<5} {:>7.0} req/s  {:>7.0} good/s  p50 {} ms  p99 {} ms{share}",
        cell.name(),
        result.ran.tally.throughput(),
        result.ran.tally.goodput(),
        result.ran.tally.patience().text(50.0, violet_results::words::milliseconds),
        result.ran.tally.patience().text(99.0, violet_results::words::milliseconds),
    ));
    let phase = Phase { at_seconds, ..result.phase(&name, &name, &plan.servers) };
    for remark in result.remarks(&phase) {
        progress.line(&format!("      {remark}"));
    }
    let goodput = result.ran.tally.goodput();
    measured.result.checks.push(Check::of_cell(&name, &result.faults()));
    measured.result.phases.push(phase);
    measured.cells.push(result);
    Ok(Some(goodput))
}

/// Doubles the clients of an R cell until goodput stops rising. Then runs four times the smallest client count that
/// came close to the peak. Returns `None` if the run is interrupted.
fn find_overload(
    plan: &mut GridPlan,
    measured: &mut Measured,
    progress: &mut Progress,
) -> Result<Option<OverloadRecord>> {
    let mut clients = 1;
    let mut best = 0.0_f64;
    let mut steps_without_gain = 0;
    while clients <= SATURATION_CLIENTS_MAX && steps_without_gain < STEPS_WITHOUT_GAIN_MAX {
        let Some(goodput) = run_wiped(plan, Cell { asked: Asked::Random, clients }, measured, progress)?
        else {
            return Ok(None);
        };
        let gained = SATURATION_GAIN * best < goodput;
        steps_without_gain = if gained { 0 } else { steps_without_gain + 1 };
        best = best.max(goodput);
        clients *= 2;
    }
    let is_near_best = |result: &&CellResult| best <= SATURATION_GAIN * result.ran.tally.goodput();
    let saturating = measured.cells.iter().find(is_near_best).map_or(1, |result| result.cell.clients);
    let overload_clients = saturating * OVERLOAD_FACTOR;
    let over = run_wiped(plan, Cell { asked: Asked::Random, clients: overload_clients }, measured, progress)?;
    Ok(over.map(|over| OverloadRecord {
        saturating_clients: saturating,
        overload_clients,
        best_goodput_per_second: best,
        goodput_in_overload_per_second: over,
        goodput_ratio: over / best.max(f64::MIN_POSITIVE),
    }))
}

fn print_results(results: &[CellResult], overload: Option<&OverloadRecord>, progress: &mut Progress) {
    progress.line(&format!("\n{}\n", grid::table(results).text()));
    COLUMNS_NOTE.lines().for_each(|line| progress.line(line));
    progress.line(CLOSED_LOOP_NOTE);
    let granted =
        results.iter().filter_map(|result| result.ran.tally.receive_buffer_bytes).min().unwrap_or(0);
    // Most kernels grant less by default, which matters only if datagrams were lost.
    let has_loss = results.iter().any(|result| ROUTINE_SHARE_MAX < result.ran.tally.retry_share());
    if has_loss && granted < RECEIVE_BUFFER_BYTES {
        progress.line(&format!(
            "Receive buffers: {granted} of {RECEIVE_BUFFER_BYTES} bytes granted, so this host may \
             drop replies. Raise net.core.rmem_max."
        ));
    }
    if let Some(overload) = overload {
        progress.line(&format!(
            "Overload: saturated at {} clients; {} clients sustain {:.0} % of peak goodput ({:.0} of \
             {:.0} per second).",
            overload.saturating_clients,
            overload.overload_clients,
            100.0 * overload.goodput_ratio,
            overload.goodput_in_overload_per_second,
            overload.best_goodput_per_second,
        ));
    }
}
