//! Runs one load phase on several generator threads and merges their statistics into a [`Phase`].
//!
//! Each thread submits its statistics (a *sheet*) four times a second. They are merged as they arrive, so per-second
//! percentiles cover all threads, and the observer gets a current [`PhaseProgress`]. Memory does not grow with the
//! number of requests.
//!
//! **Generator bottlenecks.** A phase is marked as limited by the generator if its threads were busy for more than
//! [`BUSY_SHARE_MAX`] of the time. An open loop is also marked if the p99 send delay exceeds both [`LATENESS_MS_MAX`]
//! and a tenth of the median latency, or if more than [`SKIPPED_SHARE_MAX`] of the scheduled requests were skipped,
//! either because too many were in flight or because a thread woke only after the window.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use violet_client::Format;
use violet_client::wire::batch;

use super::by_start::ByStart;
use super::engine;
use super::plan::{EngineConfig, Pace, PhasePlan};
use super::schedule::Schedule;
use super::sheet::{Latencies, QUARTERS, Sheet};
use super::{Signals, Workload};
use crate::machine;
use crate::tally::Tally;
use crate::workload::Keys;
use violet_results::packed::Packed;
use violet_results::result::{Generator, InWindow, Latency, Loop, Phase, Second};
use violet_results::words;

/// A p99 send delay up to this is always acceptable.
const LATENESS_MS_MAX: f64 = 1.0;
/// A p99 send delay up to this fraction of the median latency is acceptable.
const LATENESS_SHARE_MAX: f64 = 0.1;
/// The fraction of skipped requests above which the generator counts as the bottleneck.
const SKIPPED_SHARE_MAX: f64 = 0.001;
/// The thread utilization above which the generator counts as the bottleneck.
const BUSY_SHARE_MAX: f64 = 0.95;
/// The interval between progress reports to the observer.
const LOOK: Duration = Duration::from_millis(250);
/// The buffer space reserved for a reply in addition to its value.
const REPLY_HEAD_BYTES: usize = 512;

/// The progress of a running phase. All counts are zero during the warm-up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct PhaseProgress {
    /// Seconds since the end of the warm-up; negative during it.
    pub at_seconds: f64,
    /// Seconds left in the window; `None` if the phase runs until all keys are done.
    pub left_seconds: Option<f64>,
    /// Requests that fell due so far.
    pub offered: u64,
    /// Answers so far.
    pub answered: u64,
    /// Correct replies.
    pub good: u64,
    /// Incorrect replies.
    pub wrong: u64,
    /// Requests that timed out on all attempts.
    pub timed_out: u64,
    /// Requests in flight.
    pub in_flight: usize,
    /// The reply rate during the last quarter of a second.
    pub answered_per_second: f64,
    /// The median latency in the current second, measured from the scheduled send time.
    pub p50_ms: f64,
    /// The p99 latency in the current second, measured from the scheduled send time.
    pub p99_ms: f64,
}

/// Receives a phase's progress. [`ControlFlow::Break`] ends the phase once the requests in flight have completed.
pub type Observer<'a> = &'a mut dyn FnMut(&PhaseProgress) -> ControlFlow<()>;

/// Runs one phase on these keys. `observer` is shown the state about four times a second and may stop the phase.
///
/// # Errors
/// If the plan is invalid or a socket fails.
pub fn run_phase(plan: &PhasePlan, keys: &mut Keys, observer: Observer<'_>) -> Result<Phase> {
    let (phase, _) = run_phase_counted(plan, keys, observer)?;
    Ok(phase)
}

/// Like [`run_phase`], but also returns the underlying counters and histograms.
///
/// # Errors
/// As [`run_phase`].
pub fn run_phase_counted(
    plan: &PhasePlan,
    keys: &mut Keys,
    observer: Observer<'_>,
) -> Result<(Phase, Tally)> {
    plan.check()?;
    let timing = plan.timing()?;
    let (target, threads) = (keys.target.clone(), keys.threads());
    let reply_bytes_max = match keys.value_bytes_max() + REPLY_HEAD_BYTES {
        bytes if plan.batch == 1 => bytes,
        bytes => batch::BYTES_MAX.min(plan.batch * (batch::REPLY_HEAD_BYTES + bytes)) + REPLY_HEAD_BYTES,
    };
    let run_started = keys.run_started;
    let memcached_connections = keys.items().and_then(|items| items.memcached_connections);
    let waits = plan.waits_ms.iter().map(|&ms| Duration::from_millis(ms));
    // TCP retransmits by itself.
    let waits = if memcached_connections.is_some() { vec![waits.sum()] } else { waits.collect() };
    let (mut loads, seed) = keys.begin_phase(plan)?;
    let window = (0.0 < plan.seconds).then(|| Duration::from_secs_f64(plan.seconds));
    let threads = match timing {
        Loop::Open { .. } => threads,
        // A thread without a client would have nothing to do.
        Loop::Closed { clients } => threads.min(clients),
    };
    if threads < loads.len() {
        let keys = loads.len();
        bail!(
            "{}: fewer clients than the {keys} threads that share the keys; use more clients or fewer threads",
            plan.name
        );
    }
    let configs: Vec<EngineConfig> = (0..threads)
        .map(|thread| EngineConfig {
            servers: target.servers.clone(),
            others: target.others.clone(),
            format: target.format,
            waits: waits.clone(),
            pace: match timing {
                Loop::Open { rate, arrivals } => Pace::Open {
                    schedule: Schedule::new(arrivals, rate, seed, thread, threads),
                    in_flight_max: plan.in_flight_max.div_ceil(threads),
                },
                Loop::Closed { clients } => Pace::Closed {
                    clients: clients / threads + usize::from(thread < clients % threads),
                    rest: Duration::ZERO,
                },
            },
            warm_up: Duration::from_secs_f64(plan.warm_up),
            window,
            overload_restarts_max: plan.overload_restarts,
            redraw_server: false,
            fails_over: plan.failover,
            batch: plan.batch,
            plain_sockets: None,
            memcached_connections,
            ids: plan.ids,
            seed: seed ^ thread as u64,
            reply_bytes_max,
        })
        .collect();
    let at_seconds = run_started.elapsed().as_secs_f64() + plan.warm_up;
    let ran = run_threads(&configs, &mut loads, observer)
        .with_context(|| format!("{}: cannot generate load", plan.name))?;
    let mut phase = ran.phase(&plan.name, plan.group(), timing, at_seconds, &target.servers, target.format);
    phase.ends_with_keys = window.is_none();
    phase.fails_over = plan.failover;
    Ok((phase, ran.tally))
}

/// The merged statistics of all generator threads.
#[derive(Clone, Debug)]
pub struct Ran {
    /// The totals for the whole load.
    pub tally: Tally,
    /// Per-second statistics after the warm-up, with outcomes attributed by completion time.
    pub seconds: Vec<Second>,
    /// Per-second statistics, with outcomes attributed by the request's scheduled start.
    pub seconds_by_start: Vec<Second>,
    /// Their histograms.
    pub histograms_by_start: Vec<[Packed; 2]>,
    /// The mean number of CPUs that this process used, including the warm-up.
    pub processor_share: Option<f64>,
}

/// Runs one engine for each workload, and shows the state to `observer`.
///
/// # Errors
/// If a socket cannot be opened or polled.
pub fn run_threads<W: Workload + Send>(
    configs: &[EngineConfig],
    workloads: &mut [W],
    observer: Observer<'_>,
) -> io::Result<Ran> {
    assert_eq!(configs.len(), workloads.len(), "each thread has its conduct and its workload");
    let signals: Vec<Signals> = configs.iter().map(|_| Signals::default()).collect();
    let started = Instant::now();
    let processor_before = machine::processor_seconds();
    let mut tally = Tally::default();
    let mut book = Book::new(configs.len());
    thread::scope(|scope| {
        let (send, receive) = mpsc::channel();
        let threads: Vec<_> = configs
            .iter()
            .zip(workloads.iter_mut())
            .zip(&signals)
            .enumerate()
            .map(|(thread, ((config, workload), signals))| {
                let send = send.clone();
                scope.spawn(move || {
                    // The receiver outlives all senders.
                    let mut submit_stats = |sheet| drop(send.send((thread, sheet)));
                    engine::run_engine(config, workload, signals, &mut submit_stats)
                })
            })
            .collect();
        drop(send);
        watch(&configs[0], started, &receive, &mut book, &signals, observer);
        for thread in threads {
            tally.add(&thread.join().expect("an engine that panicked has said why")?);
        }
        Ok::<(), io::Error>(())
    })?;
    let used = machine::processor_seconds().zip(processor_before).map(|(after, before)| after - before);
    let processor_share = used.map(|used| used / started.elapsed().as_secs_f64());
    let (seconds_by_start, histograms_by_start) = std::mem::take(&mut book.by_start).seconds();
    Ok(Ran { tally, seconds: book.seconds(), seconds_by_start, histograms_by_start, processor_share })
}

/// Collects the threads' statistics and reports progress to `observer` until all threads have ended.
fn watch(
    config: &EngineConfig,
    started: Instant,
    sheets: &Receiver<(usize, Sheet)>,
    book: &mut Book,
    signals: &[Signals],
    observer: Observer<'_>,
) {
    let mut shown = Instant::now();
    loop {
        let left = LOOK.saturating_sub(shown.elapsed());
        match sheets.recv_timeout(left) {
            Ok((thread, sheet)) => book.add(thread, sheet),
            Err(RecvTimeoutError::Timeout) => {
                shown = Instant::now();
                let at_seconds = started.elapsed().as_secs_f64() - config.warm_up.as_secs_f64();
                let left = config.window.map(|window| (window.as_secs_f64() - at_seconds).max(0.0));
                if observer(&book.progress(at_seconds, left)).is_break() {
                    signals.iter().for_each(|signals| signals.stop.store(true, Ordering::Relaxed));
                }
            }
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Merges the periodic statistics of all threads into per-second results.
struct Book {
    /// Seconds that are not complete, by number, with their latencies.
    open: BTreeMap<u64, (Second, Latencies)>,
    complete: Vec<Second>,
    /// The latest quarter-second interval that each thread has reported.
    latest: Vec<Option<u64>>,
    in_flight: Vec<usize>,
    /// The number of replies in each thread's latest interval.
    answered_lately: Vec<u64>,
    total: Second,
    by_start: ByStart,
}

impl Book {
    fn new(threads: usize) -> Self {
        Self {
            open: BTreeMap::new(),
            complete: Vec::new(),
            latest: vec![None; threads],
            in_flight: vec![0; threads],
            answered_lately: vec![0; threads],
            total: Second::default(),
            by_start: ByStart::default(),
        }
    }

    fn add(&mut self, thread: usize, sheet: Sheet) {
        let at = sheet.quarter / QUARTERS;
        self.in_flight[thread] = sheet.in_flight;
        self.answered_lately[thread] = sheet.answered;
        self.latest[thread] = Some(sheet.quarter);
        let (second, latency) =
            self.open.entry(at).or_insert_with(|| (Second { at, ..Second::default() }, Latencies::default()));
        for sum in [second, &mut self.total] {
            sum.offered += sheet.offered;
            sum.answered += sheet.answered;
            sum.good += sheet.good;
            sum.timed_out += sheet.timed_out;
            sum.wrong += sheet.wrong;
        }
        latency.add(&sheet.latency);
        self.by_start.add(sheet);
        self.complete_old();
    }

    /// Latencies of seconds that no thread adds to any more are reduced to percentiles.
    fn complete_old(&mut self) {
        let Some(slowest) = self.latest.iter().copied().min().flatten() else { return };
        while let Some(entry) = self.open.first_entry()
            && (entry.key() + 1) * QUARTERS <= slowest
        {
            self.complete.push(reduced(entry.remove()));
        }
    }

    fn progress(&self, at_seconds: f64, left_seconds: Option<f64>) -> PhaseProgress {
        let latest = self.open.last_key_value().map(|(_, (second, latency))| latency.reduced(*second));
        let latest = latest.or(self.complete.last().copied()).unwrap_or_default();
        let per_second = QUARTERS as f64;
        PhaseProgress {
            at_seconds,
            left_seconds,
            offered: self.total.offered,
            answered: self.total.answered,
            good: self.total.good,
            wrong: self.total.wrong,
            timed_out: self.total.timed_out,
            in_flight: self.in_flight.iter().sum(),
            answered_per_second: self.answered_lately.iter().sum::<u64>() as f64 * per_second,
            p50_ms: latest.p50_ms,
            p99_ms: latest.p99_ms,
        }
    }

    /// All seconds in order, those in which nothing happened as well.
    fn seconds(self) -> Vec<Second> {
        let all = self.complete.into_iter().chain(self.open.into_values().map(reduced));
        let mut seconds: Vec<Second> = Vec::new();
        for second in all {
            (seconds.len() as u64..second.at).for_each(|at| seconds.push(Second { at, ..Second::default() }));
            seconds.push(second);
        }
        seconds
    }
}

fn reduced((second, latency): (Second, Latencies)) -> Second {
    latency.reduced(second)
}

impl Ran {
    /// Converts the statistics into a [`Phase`] of the result file.
    pub fn phase(
        &self,
        name: &str,
        group: &str,
        timing: Loop,
        at_seconds: f64,
        servers: &[SocketAddr],
        format: Format,
    ) -> Phase {
        let tally = &self.tally;
        let counts = tally.counts();
        assert!(counts.is_balanced(), "every slot is sent or skipped, every request ends once: {counts:?}");
        Phase {
            name: name.to_owned(),
            group: group.to_owned(),
            at_seconds,
            window_seconds: tally.window.as_secs_f64(),
            format: format_name(format).to_owned(),
            timing,
            servers: servers.len(),
            batch: tally.batch.max(1),
            fails_over: false,
            faulty_seconds: Vec::new(),
            datagrams_sent: Some(if 1 < tally.batch { tally.shared_datagrams } else { counts.datagrams }),
            counts,
            in_window: Some(InWindow { answered: tally.answers_in_window, good: tally.good_in_window }),
            operations: tally.result_operations(format),
            seconds: self.seconds.clone(),
            seconds_by_start: self.seconds_by_start.clone(),
            histograms_by_start: self.histograms_by_start.clone(),
            by_server: tally.result_servers(servers),
            ends_with_keys: false,
            cut_short: None,
            odd: tally.oddities(),
            generator: self.generator(timing),
            cost: None,
        }
    }

    /// The generator's own statistics, such as CPU use and send delay.
    fn generator(&self, timing: Loop) -> Generator {
        let tally = &self.tally;
        let is_open = matches!(timing, Loop::Open { .. });
        let lateness = if is_open { tally.lateness.clone() } else { Latency::new() };
        Generator {
            processor_share: self.processor_share,
            threads: tally.threads,
            lateness_p50_ms: lateness.ms(50.0),
            lateness_p99_ms: lateness.ms(99.0),
            lateness_max_ms: lateness.ms(100.0),
            skipped_late: tally.skipped_late,
            receive_buffer_bytes: tally.receive_buffer_bytes.unwrap_or(0),
            limited: limited(tally, is_open),
        }
    }
}

/// Explains why the generator was the bottleneck, if it was. The module comment lists the conditions.
fn limited(tally: &Tally, is_open: bool) -> Option<String> {
    let counts = tally.counts();
    let mut reasons = Vec::new();
    if is_open {
        let lateness_ms = tally.lateness.ms(99.0);
        let p50_ms = tally.latency(|operation| &operation.corrected).ms(50.0);
        let limit_ms = LATENESS_MS_MAX.max(LATENESS_SHARE_MAX * p50_ms);
        if limit_ms < lateness_ms {
            reasons.push(format!(
                "it fell behind schedule: 99th percentile send delay {lateness_ms:.2} ms, limit {limit_ms:.2} ms"
            ));
        }
        let crowded = counts.skipped - tally.skipped_late;
        for (skipped, why) in
            [(tally.skipped_late, "it fell behind schedule"), (crowded, "too many requests were in flight")]
        {
            let share = skipped as f64 / counts.offered.max(1) as f64;
            if SKIPPED_SHARE_MAX < share {
                reasons.push(format!("{:.2} % of the slots were skipped because {why}", 100.0 * share));
            }
        }
    }
    let available = tally.window.as_secs_f64() * tally.threads as f64;
    let busy = tally.busy.as_secs_f64() / available.max(f64::MIN_POSITIVE);
    if 0.0 < available && BUSY_SHARE_MAX < busy {
        reasons.push(format!(
            "the utilization of its {} was {:.0} %",
            words::several(tally.threads as u64, "thread", "threads"),
            100.0 * busy
        ));
    }
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

/// The name of a wire format in result files.
pub fn format_name(format: Format) -> &'static str {
    match format {
        Format::Raw => "raw",
        Format::Protobuf => "protobuf",
    }
}
