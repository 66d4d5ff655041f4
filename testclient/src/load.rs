//! The `load` command: stores numbered keys, runs an open or closed loop on them, verifies every reply, and reports as
//! text and as a [`RunResult`] file.
//!
//! If the requested rate was not reached, the line with the percentiles says so. Ctrl-C ends the running phase, and the
//! partial result is printed and written, marked as incomplete.

pub mod grid;
pub mod host;
mod items;
mod words;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};
use violet_cli_support::text;
use violet_client::Format;
use violet_client::wire::{PROTOBUF_VALUE_BYTES_MAX, RAW_VALUE_BYTES_MAX, VALUE_BYTES_MAX};

use self::items::ItemArguments;
use self::words::phase_lines;
use crate::check::still_there;
use crate::recording;
use crate::session::{alive, watch};
use crate::settings::CommonArguments;
use violet_measure::batch;
use violet_measure::interrupt::{INTERRUPTED, Stop};
use violet_measure::load::phase::{format_name, run_phase};
use violet_measure::load::{IdKind, PhasePlan, PhaseProgress, Work};
use violet_measure::machine::Ticks;
use violet_measure::names::{KEY_BYTES_MAX, KEY_BYTES_MIN, KeyNames, Mark};
use violet_measure::report::Progress;
use violet_measure::search::{self, SearchPlan};
use violet_measure::values::{Contents, Random};
use violet_measure::workload::{Fault, Faults, KeyOrder, Keys, Mix, Route, THREADS_MAX, Target, ValueBytes};
use violet_results::findings;
use violet_results::result::{Arrivals, Check, OVERWHELMED_POINT, Phase, RunResult};
use violet_results::result_file::{check_writable, write_json};
use violet_results::verdict::Verdict;
use violet_results::words::milliseconds;

/// The default for `--rate`, in requests per second.
const RATE_DEFAULT: f64 = 1_000.0;
/// The size limit of the `--value-text` file.
const VALUE_TEXT_BYTES_MAX: usize = 1 << 30;

/// Options of `load`.
#[derive(Clone, Debug, Args)]
pub struct LoadArguments {
    /// The servers, and what every command takes.
    #[command(flatten)]
    pub common: CommonArguments,
    /// Open loop: requests per second, independent of replies. Latency is measured from the scheduled send
    /// time. Defaults to 1000 without --clients or --search.
    #[arg(long, value_name = "REQUESTS/S", conflicts_with_all = ["clients", "search"])]
    pub rate: Option<f64>,
    /// Closed loop: number of clients, each with one request in flight. Tail latencies are not comparable
    /// with an open loop's.
    #[arg(long, value_name = "COUNT", conflicts_with = "search")]
    pub clients: Option<usize>,
    /// Raises the rate until the servers overload: goodput 10 % below its peak, or 1 % failures.
    #[arg(long)]
    pub search: bool,
    /// Starting rate for --search.
    #[arg(long, value_name = "REQUESTS/S", default_value_t = 1_000.0, requires = "search")]
    pub search_from: f64,
    /// Arrival process of the open loop.
    #[arg(long, default_value = "poisson")]
    pub arrivals: ArrivalsChoice,
    /// Duration of the load in seconds; with --search, per rate.
    #[arg(long, value_name = "SECONDS", default_value_t = 10.0)]
    pub seconds: f64,
    /// Seconds of unmeasured warm-up load.
    #[arg(long, value_name = "SECONDS", default_value_t = 1.0)]
    pub warm_up: f64,
    /// Weights of the operations put, get and remove.
    #[arg(long, value_name = "get:50,put:50", default_value = "get:50,put:50")]
    pub mix: Mix,
    /// Number of keys. They are preloaded by a closed loop.
    #[arg(long, value_name = "COUNT", default_value_t = 10_000)]
    pub keys: usize,
    /// Whether and how the load sends items.
    #[command(flatten)]
    pub items: ItemArguments,
    /// Key size in bytes, 8 to 32.
    #[arg(long, value_name = "BYTES", default_value_t = KEY_BYTES_MIN, value_parser = parse_key_bytes)]
    pub key_bytes: usize,
    /// Key distribution: uniform, sequential, zipf:THETA (the skew: with 0.99, the top key of 10,000 gets a tenth of the
    /// requests), hot:PERCENT-OF-REQUESTS:PERCENT-OF-KEYS, absent (never stored; use with --mix get:100).
    #[arg(long, value_name = "ORDER", default_value = "uniform")]
    pub key_order: KeyOrder,
    /// Value size in bytes: 100, 1-1000, lognormal:MEDIAN:SIGMA, file:PATH (one size per line).
    #[arg(long, value_name = "BYTES", default_value = "100")]
    pub value_bytes: ValueBytes,
    /// Uses slices of this file as values instead of random bytes, to match its compressibility.
    #[arg(long, value_name = "FILE")]
    pub value_text: Option<PathBuf>,
    /// Maximum requests in flight in an open loop. Requests over the limit are not sent and count as skipped.
    #[arg(long, value_name = "COUNT", default_value_t = 65_536)]
    pub in_flight_max: usize,
    /// Maximum requests per datagram, 1 to 64 (Violet only). Combines requests that are due together for the
    /// same server. The preload is not batched.
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    pub batch: usize,
    /// Kind of request ID, for the preload too.
    #[arg(long, default_value = "course")]
    pub ids: IdKind,
    /// Load generator threads. The keys are divided among them.
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    pub threads: usize,
    /// Target of each request: first, random, zero-hop (a replica of the key; Violet only).
    #[arg(long, value_name = "ROUTE", default_value = "random")]
    pub route: Route,
    /// Timeouts in milliseconds, one per attempt.
    #[arg(long, value_delimiter = ',', value_name = "MS,…", default_value = "100,200,400,800")]
    pub waits_ms: Vec<u64>,
    /// Retries at another server and avoids a silent one, as the client libraries do. Without it, every retry
    /// goes to the same server, as with the course's clients.
    #[arg(long)]
    pub failover: bool,
    /// Number of times a closed-loop client retries after an "overloaded" reply, each after the delay that
    /// the server requests.
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub overload_restarts: u32,
    /// Number of closed-loop clients for the preload.
    #[arg(long, value_name = "COUNT", default_value_t = 64)]
    pub fill_clients: usize,
    /// Skips the preload. Every run has its own keys, even after --fill-only, so a GET is a miss until the
    /// load has written its key.
    #[arg(long)]
    pub no_fill: bool,
    /// Only preloads the keys and leaves them on the servers; exits with 1 unless all are stored. Other runs remove their keys.
    #[arg(long, conflicts_with_all = ["no_fill", "rate", "clients", "search", "batch"])]
    pub fill_only: bool,
    /// Reads every key once after the load; exits with 1 unless all reads are answered.
    #[arg(long)]
    pub read_all: bool,
}

fn parse_key_bytes(text: &str) -> Result<usize, String> {
    let bytes = text.parse().ok().filter(|bytes| (KEY_BYTES_MIN..=KEY_BYTES_MAX).contains(bytes));
    bytes.ok_or_else(|| format!("must be {KEY_BYTES_MIN} to {KEY_BYTES_MAX}"))
}

/// How the times of an open loop lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ArrivalsChoice {
    /// Evenly spaced arrivals.
    Constant,
    /// Independent random arrivals.
    Poisson,
}

impl From<ArrivalsChoice> for Arrivals {
    fn from(choice: ArrivalsChoice) -> Self {
        match choice {
            ArrivalsChoice::Constant => Self::Constant,
            ArrivalsChoice::Poisson => Self::Poisson,
        }
    }
}

/// Runs the command. Returns whether it finished and passed its checks.
///
/// # Errors
/// Wrong usage, in one sentence.
pub fn run(arguments: &LoadArguments) -> Result<bool> {
    let servers = arguments.common.servers()?;
    check_writable(&arguments.common.run.json)?;
    let items = arguments.items.items(arguments.route)?;
    let is_memcached = arguments.items.memcached;
    let format = arguments
        .common
        .run
        .format
        .map_or(if is_memcached { Format::Raw } else { Format::Protobuf }, Format::from);
    let seed = arguments.common.run.seed.unwrap_or_else(Random::fresh_seed);
    let plans = plans(arguments);
    plans.fill.as_ref().map_or(Ok(()), PhasePlan::check)?;
    plans.main.as_ref().map_or(Ok(()), Main::check)?;
    if let Some(clients) = arguments.clients.filter(|&clients| clients < arguments.threads) {
        bail!("--clients {clients} is less than --threads {}; each thread needs a client", arguments.threads);
    }
    let contents = contents(arguments, format, seed)?;
    let target = Target { servers: servers.clone(), others: Vec::new(), format };
    let names = KeyNames::new(Mark::fresh(), seed, arguments.key_bytes);
    let mut run = Run {
        keys: Keys::new(target, arguments.keys, contents, names, seed, arguments.threads)?,
        result: begin_result(arguments, &servers, seed, format),
        progress: Progress::begin(),
        ticks: Ticks::now(),
        interrupted: Stop::on_signals().context("cannot catch signals")?,
        living: Vec::new(),
    };
    items.into_iter().for_each(|items| run.keys.make_items(items));
    let (alive, silence) = if is_memcached { items::living(&servers)? } else { living(&servers, format)? };
    let protocol = arguments.items.protocol().unwrap_or(format_name(format));
    run.progress.line(&format!("load, {protocol}: {}", recording::heading(&run.result)));
    if arguments.no_fill {
        run.progress.line(
            "  --no-fill: every run has its own keys, so a GET is a miss until this run has written its key",
        );
    }
    if let Some(silence) = silence {
        run.progress.line(&format!("  {silence}"));
        run.result.checks.push(Check {
            name: "all listed servers answer".to_owned(),
            passed: Some(false),
            seen: silence,
        });
    }
    run.living = servers.iter().zip(&alive).filter(|(_, alive)| **alive).map(|(server, _)| *server).collect();
    let done = run.phases(arguments, &plans);
    run.end(done, arguments.common.run.json.as_ref(), (!arguments.fill_only).then_some(&arguments.waits_ms))
}

/// Which servers answer, and a sentence about the others. It fails if none does.
fn living(servers: &[SocketAddr], format: Format) -> Result<(Vec<bool>, Option<String>)> {
    watch::check_access(servers, format)?;
    let alive = alive::alive(servers, format)?;
    let invalid = alive::invalid_reply_text(servers, &alive, format)?;
    let silence = invalid.clone().or_else(|| alive::silence_text(servers, &alive, format));
    if !alive.contains(&true) {
        if let Some(invalid) = invalid {
            bail!(invalid);
        }
        bail!("{}; start them, or correct the list", silence.unwrap_or_default());
    }
    Ok((alive, silence))
}

enum Main {
    Phase(PhasePlan),
    Search(SearchPlan),
}

impl Main {
    fn check(&self) -> Result<()> {
        match self {
            Self::Phase(plan) => plan.check(),
            Self::Search(plan) => plan.check(),
        }
    }
}

struct Plans {
    fill: Option<PhasePlan>,
    main: Option<Main>,
}

fn plans(arguments: &LoadArguments) -> Plans {
    let is_open = arguments.clients.is_none();
    let plan = PhasePlan {
        name: if arguments.search { "search".to_owned() } else { "load".to_owned() },
        group: String::new(),
        rate: is_open.then(|| arguments.rate.unwrap_or(RATE_DEFAULT)),
        arrivals: arguments.arrivals.into(),
        clients: arguments.clients,
        seconds: arguments.seconds,
        warm_up: arguments.warm_up,
        work: Work::Mix,
        mix: arguments.mix,
        key_order: arguments.key_order,
        route: arguments.route,
        ids: arguments.ids,
        waits_ms: arguments.waits_ms.clone(),
        failover: arguments.failover,
        in_flight_max: arguments.in_flight_max,
        overload_restarts: arguments.overload_restarts,
        batch: arguments.batch,
    };
    let fill = PhasePlan {
        route: arguments.route,
        ids: arguments.ids,
        waits_ms: arguments.waits_ms.clone(),
        failover: arguments.failover,
        ..PhasePlan::fill(arguments.fill_clients.max(arguments.threads))
    };
    let main = match arguments.search {
        true => {
            Main::Search(SearchPlan { step: plan, from_rate: arguments.search_from, ..SearchPlan::default() })
        }
        false => Main::Phase(plan),
    };
    Plans { fill: (!arguments.no_fill).then_some(fill), main: (!arguments.fill_only).then_some(main) }
}

fn contents(arguments: &LoadArguments, format: Format, seed: u64) -> Result<Contents> {
    let sizes = arguments.value_bytes.load()?;
    let bytes_max = match format {
        _ if arguments.items.protocol().is_some() => VALUE_BYTES_MAX,
        Format::Raw => RAW_VALUE_BYTES_MAX,
        Format::Protobuf => PROTOBUF_VALUE_BYTES_MAX,
    };
    let sizes = sizes.up_to(bytes_max).with_context(|| {
        let asked = &arguments.value_bytes;
        let protocol = arguments.items.protocol().unwrap_or(format_name(format));
        format!("--value-bytes {asked}: {protocol} supports values of up to {bytes_max} bytes")
    })?;
    let contents = Contents::new(seed, sizes);
    let Some(path) = &arguments.value_text else { return Ok(contents) };
    let text = text::read_bytes(path, VALUE_TEXT_BYTES_MAX)
        .with_context(|| format!("cannot read {}", path.display()))?;
    if text.len() < sizes.bytes_max() {
        let (have, need) = (text.len(), sizes.bytes_max());
        bail!("{} has {have} bytes, but values need up to {need}; use a larger file", path.display());
    }
    Ok(contents.cut_from(Vec::leak(text)))
}

fn begin_result(arguments: &LoadArguments, servers: &[SocketAddr], seed: u64, format: Format) -> RunResult {
    let mut settings = BTreeMap::from([
        ("format".to_owned(), format_name(format).to_owned()),
        ("keys".to_owned(), arguments.keys.to_string()),
        ("key-bytes".to_owned(), arguments.key_bytes.to_string()),
        ("key-order".to_owned(), arguments.key_order.to_string()),
        ("mix".to_owned(), arguments.mix.to_string()),
        ("value-bytes".to_owned(), arguments.value_bytes.to_string()),
        ("route".to_owned(), arguments.route.to_string()),
        ("waits-ms".to_owned(), format!("{:?}", arguments.waits_ms)),
        ("in-flight-max".to_owned(), arguments.in_flight_max.to_string()),
        ("batch".to_owned(), arguments.batch.to_string()),
        ("threads".to_owned(), arguments.threads.to_string()),
    ]);
    // `compare` rejects results whose settings differ, and older results lack these two.
    settings.extend(arguments.failover.then(|| ("failover".to_owned(), "true".to_owned())));
    settings.extend(arguments.items.settings());
    if arguments.ids != IdKind::Course {
        settings.insert("ids".to_owned(), arguments.ids.name().to_owned());
    }
    RunResult { settings, ..recording::begin("load", seed, servers) }
}

struct Run {
    keys: Keys,
    result: RunResult,
    progress: Progress,
    ticks: Option<Ticks>,
    interrupted: Stop,
    /// The servers that passed the liveness checks so far.
    living: Vec<SocketAddr>,
}

impl Run {
    fn goes_on(&self) -> bool {
        !self.interrupted.is_set()
    }

    fn phases(&mut self, arguments: &LoadArguments, plans: &Plans) -> Result<()> {
        if let Some(fill) = &plans.fill {
            self.phase(fill)?;
        }
        if arguments.fill_only {
            self.check_filled();
        }
        match &plans.main {
            Some(Main::Phase(plan)) if self.goes_on() => self.phase(plan)?,
            Some(Main::Search(plan)) if self.goes_on() => self.search(plan)?,
            _ => {}
        }
        if plans.main.is_some() {
            self.pass_over_dead_servers();
        }
        if arguments.read_all && self.goes_on() {
            self.phase(&PhasePlan {
                name: "read-all".to_owned(),
                work: Work::ReadAll,
                waits_ms: arguments.waits_ms.clone(),
                failover: arguments.failover,
                ..PhasePlan::fill(arguments.fill_clients.max(arguments.threads))
            })?;
            self.check_all_read();
        }
        Ok(())
    }

    /// Leaves the servers that have died during the load out of the full read and the removal.
    fn pass_over_dead_servers(&mut self) {
        let is_memcached = self.keys.items().is_some_and(|items| items.memcached_connections.is_some());
        let alive = match is_memcached {
            true => items::living(&self.living).map(|(alive, _)| alive).ok(),
            false => alive::alive(&self.living, self.keys.target.format).ok(),
        };
        if let Some(alive) = alive.filter(|alive| alive.contains(&true)) {
            self.living = self
                .living
                .iter()
                .zip(alive)
                .filter_map(|(server, alive)| alive.then_some(*server))
                .collect();
        }
    }

    fn check_all_read(&mut self) {
        let Some(counts) = self.result.phases.last().map(|phase| &phase.counts) else { return };
        let (read, keys) = ((counts.good + counts.wrong) as usize, self.keys.count());
        let (name, seen) = ("read-all: all keys are read".to_owned(), format!("{read} of {keys}"));
        self.result.checks.push(Check { name, passed: Some(keys <= read), seen });
    }

    fn check_filled(&mut self) {
        let (stored, keys) = (self.keys.surely_present(), self.keys.count());
        let (name, seen) = ("fill: all keys are stored".to_owned(), format!("{stored} of {keys}"));
        self.result.checks.push(Check { name, passed: Some(stored == keys), seen });
    }

    fn phase(&mut self, plan: &PhasePlan) -> Result<()> {
        let (progress, interrupted) = (&mut self.progress, &self.interrupted);
        let all = self.keys.target.servers.clone();
        if plan.work != Work::Mix {
            // A fill or full read skips dead servers, which would only delay it with timeouts.
            self.keys.target.servers.clone_from(&self.living);
        }
        let phase = run_phase(plan, &mut self.keys, &mut |phase_progress| {
            show(progress, interrupted, &plan.name, phase_progress)
        })?;
        self.keys.target.servers = all;
        let faults = self.keys.take_faults();
        self.tell(&phase, plan.work);
        for line in fault_lines(&faults, plan).into_iter().chain(findings::of(&[&phase])) {
            self.progress.line(&format!("  {line}"));
        }
        if plan.work == Work::Fill {
            let (stored, keys) = (self.keys.surely_present(), self.keys.count());
            self.progress.line(&format!("  {stored} of {keys} keys are confirmed stored"));
        }
        self.note_checks(&phase.name, &faults);
        if phase.counts.good == 0 {
            let name = format!("{}: some request succeeds", phase.name);
            self.result.checks.push(Check {
                name,
                passed: Some(false),
                seen: format!("0 of {}", phase.counts.sent),
            });
        }
        self.result.phases.push(phase);
        Ok(())
    }

    fn search(&mut self, plan: &SearchPlan) -> Result<()> {
        let (progress, interrupted) = (&mut self.progress, &self.interrupted);
        let found = search::search(plan, &mut self.keys, interrupted, &mut |phase_progress| {
            show(progress, interrupted, &plan.step.name, phase_progress)
        })?;
        found.phases.iter().for_each(|phase| self.tell(phase, Work::Mix));
        let faults = self.keys.take_faults();
        let phases: Vec<&Phase> = found.phases.iter().collect();
        for line in fault_lines(&faults, &plan.step).into_iter().chain(findings::of(&phases)) {
            self.progress.line(&format!("  {line}"));
        }
        self.note_checks("search", &faults);
        let peak = format!("peak goodput {:.0}/s, at {:.0}/s", found.peak_goodput, found.peak_rate);
        let outcome = match (&found.overwhelmed, &found.unfinished) {
            (Some((rate, how)), _) => format!("overwhelmed at {rate:.0}/s: {how}"),
            (None, Some(reason)) => format!("not overwhelmed: the search ended because {reason}"),
            (None, None) => "not overwhelmed".to_owned(),
        };
        self.progress.line(&format!("saturation: {peak}; {outcome}"));
        let overwhelmed = found.overwhelmed.as_ref().map(|_| true);
        for (name, passed, seen) in
            [("saturation", Some(0.0 < found.peak_goodput), peak), (OVERWHELMED_POINT, overwhelmed, outcome)]
        {
            self.result.checks.push(Check { name: name.to_owned(), passed, seen });
        }
        self.result.phases.extend(found.phases);
        Ok(())
    }

    /// Records a check for each kind of wrong reply, so that the result also shows the kinds that did not occur.
    fn note_checks(&mut self, phase: &str, faults: &Faults) {
        for fault in Fault::ALL {
            let count = faults.counts.get(&fault).copied().unwrap_or(0);
            let seen = match faults.first.get(&fault) {
                Some(first) => {
                    format!("{count} replies for {} keys; first: {first}", faults.keys[&fault].len())
                }
                None => "none".to_owned(),
            };
            let name = format!("{phase}: no answer is {}", fault.word());
            self.result.checks.push(Check { name, passed: Some(count == 0), seen });
        }
    }

    fn tell(&mut self, phase: &Phase, work: Work) {
        for line in phase_lines(phase, work) {
            self.progress.line(&line);
        }
    }

    /// Returns how many keys may be left.
    fn remove_keys(&mut self, waits_ms: &[u64]) -> Result<usize> {
        if self.keys.items().is_none() {
            let waits: Vec<Duration> = waits_ms.iter().map(|&ms| Duration::from_millis(ms)).collect();
            return batch::remove(&self.living, self.keys.target.format, &waits, self.keys.names());
        }
        let plan =
            PhasePlan { work: Work::RemoveAll, waits_ms: waits_ms.to_vec(), ..PhasePlan::fill(THREADS_MAX) };
        self.keys.target.servers.clone_from(&self.living);
        // The TTL removes the rest, so a failure ends the attempt.
        let mut until_failure = |it: &PhaseProgress| {
            if it.timed_out == 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let counts = run_phase(&plan, &mut self.keys, &mut until_failure)?.counts;
        Ok(self.keys.count().saturating_sub((counts.good + counts.wrong) as usize))
    }

    /// Writes the result and, if `waits_ms` gives the timeouts for it, removes the keys. It does both even after an error.
    fn end(mut self, done: Result<()>, json: Option<&PathBuf>, waits_ms: Option<&Vec<u64>>) -> Result<bool> {
        self.result.incomplete = done.as_ref().err().map(|error| format!("{error:#}"));
        if !self.goes_on() {
            self.result.incomplete = Some(INTERRUPTED.to_owned());
            self.progress.line(&format!("incomplete: {INTERRUPTED}"));
        }
        host::after(&mut self.result.machines[0], self.ticks);
        let written = json.map_or(Ok(()), |path| write_json(path, &self.result));
        if let Some(waits_ms) = waits_ms {
            let left = self.remove_keys(waits_ms)?;
            still_there(left).iter().for_each(|text| self.progress.line(text));
        }
        done.and(written)?;
        let has_retries = self.keys.items().is_none_or(|items| items.memcached_connections.is_none());
        if let Some(how) =
            violet_results::reports::digest::failover(&self.result.phases).filter(|_| has_retries)
        {
            self.progress.line(&format!("Failover was {how}."));
        }
        self.progress.line(&Verdict::without_figures(&self.result).to_string());
        Ok(self.result.has_passed())
    }
}

/// Describes the wrong replies. Unlike the other figures, they include the warm-up.
fn fault_lines(faults: &Faults, plan: &PhasePlan) -> Vec<String> {
    let with = if 0.0 < plan.warm_up { " (including warm-up)" } else { "" };
    faults.sentences().into_iter().map(|line| line + with).collect()
}

fn show(
    progress: &mut Progress,
    interrupted: &Stop,
    name: &str,
    phase_progress: &PhaseProgress,
) -> ControlFlow<()> {
    let left = phase_progress.left_seconds.map_or(String::new(), |left| format!(", {left:.0} s left"));
    progress.show(&format!(
        "{} {:.0} s: {:.0} answers/s, {} of {} good, {} wrong, {} timed out, {} in flight, p50 {} p99 {} ms{left}",
        name,
        phase_progress.at_seconds,
        phase_progress.answered_per_second,
        phase_progress.good,
        phase_progress.offered,
        phase_progress.wrong,
        phase_progress.timed_out,
        phase_progress.in_flight,
        milliseconds(phase_progress.p50_ms),
        milliseconds(phase_progress.p99_ms),
    ));
    if interrupted.is_set() {
        return ControlFlow::Break(());
    }
    ControlFlow::Continue(())
}
