//! Rates, errors and costs of one server over one interval.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::time::{ClockId, clock_gettime};
use serde::Serialize;
use violet_cli_support::process;
use violet_measure::bench::Stream;

use crate::bench::counters::Counters;

/// The series that every row judges.
pub const VIOLET: &str = "violet";
/// The closed-loop series of an overload row.
pub const PEAK: &str = "violet peak";
/// The peer of the rows that one memcached can serve.
pub const MEMCACHED: &str = "memcached";
/// In a row of the disk, the same load without it.
pub const WITHOUT_IO: &str = "violet without I/O";
/// In a latency row, the system calls alone.
pub const BARE_IO: &str = "bare I/O";
/// In an amplification row, the bytes that the node passed to the kernel.
pub const WRITE_CALLS: &str = "write calls";
/// The second process of an RSS row.
pub const RESTARTED: &str = "violet restarted";
/// In a row of strict mode, the same cluster with `consistency=available`.
pub const DEFAULT_MODE: &str = "default mode";
/// Routed batches of plain keys that all exist.
pub const BEST_CASE: &str = "violet best case";
/// The binary of `--other`.
pub const OTHER: &str = "violet other";
/// In a row of the memcached port or of course clients, Redis for clients that cannot route either.
pub const PROXIED: &str = "redis behind twemproxy";
/// In the row of the 2015 design, the same cluster without its settings.
pub const DEFAULT_SETTINGS: &str = "default settings";
/// In the row of one busy node, a server that only returns each datagram.
pub const ECHO: &str = "bare UDP echo";
/// The peer of the `strict-etcd` row.
pub const ETCD: &str = "etcd";

/// One round of one series, or one second of a sustained run. Costs are per correct reply.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Sample {
    pub series: &'static str,
    pub sent_per_second: f64,
    pub answered_per_second: f64,
    pub refused: u64,
    /// Timed out, or omitted from a batch reply.
    pub lost: u64,
    pub wrong: u64,
    /// In a flood, the wrong replies by operation and status.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub wrong_statuses: BTreeMap<String, u64>,
    /// In a flood, the share of a light client's requests that got a correct reply in time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub light_client_share: Option<f64>,
    pub fragments: u64,
    /// The number of server processes.
    pub servers: usize,
    pub server_cpu_us_per_request: Option<f64>,
    pub busiest_server_cpu_us_per_request: Option<f64>,
    pub generator_cpu_us_per_request: Option<f64>,
    pub packets_per_request: Option<f64>,
    /// The latency of a whole pipeline.
    pub p50_us: Option<f64>,
    pub p99_us: Option<f64>,
    pub rss_bytes_per_key: Option<f64>,
    pub rss_growth_bytes_per_key: Option<f64>,
    /// What a row compares instead of a rate, such as `Storage::quantity`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quantity: Option<f64>,
}

impl Sample {
    pub fn of_quantity(series: &'static str, quantity: f64) -> Self {
        Self { series, quantity: Some(quantity), ..Self::default() }
    }
}

/// Warms up, then samples `count` consecutive intervals.
pub fn take(
    series: &'static str,
    stream: &mut dyn Stream,
    pids: &[u32],
    warm_up: Duration,
    interval: Duration,
    count: u32,
) -> Result<Vec<Sample>> {
    take_while(series, stream, pids, (warm_up, interval), |taken| Ok(taken < count))
}

/// Warms up, then samples intervals while `needs_more` returns true for the number of samples so far.
pub fn take_while(
    series: &'static str,
    stream: &mut dyn Stream,
    pids: &[u32],
    (warm_up, interval): (Duration, Duration),
    mut needs_more: impl FnMut(u32) -> Result<bool>,
) -> Result<Vec<Sample>> {
    // This clock includes the threads that have ended.
    let own_nanos = || {
        Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).map_or(0, |time| time.as_nanos() as u64)
    };
    let each_nanos = || Vec::from_iter(pids.iter().map(|&pid| process::cpu_nanos(&[pid]).unwrap_or(0)));
    let read = || (Instant::now(), own_nanos(), Counters::look(pids), each_nanos());
    stream.run(warm_up)?;
    let mut samples = Vec::new();
    stream.tally().begin_measuring();
    while needs_more(samples.len() as u32)? {
        let (started, own_before, before, each_before) = read();
        stream.run(interval)?;
        let (ended, own_after, after, each_after) = read();
        let busiest =
            each_after.iter().zip(each_before).map(|(after, before)| after.saturating_sub(before)).max();
        let (seconds, used, tally) = ((ended - started).as_secs_f64(), after.since(&before), stream.tally());
        let each = |total: u64| (0 < tally.answered).then(|| total as f64 / tally.answered as f64);
        let latency_us = |quantile| {
            (!tally.latency.is_empty()).then(|| tally.latency.value_at_quantile(quantile) as f64 / 1e3)
        };
        samples.push(Sample {
            series,
            sent_per_second: tally.sent as f64 / seconds,
            answered_per_second: tally.answered as f64 / seconds,
            refused: tally.refused,
            lost: tally.lost,
            wrong: tally.wrong,
            fragments: used.fragments,
            servers: pids.len(),
            server_cpu_us_per_request: each(used.processor_nanos / 1_000),
            busiest_server_cpu_us_per_request: busiest.and_then(|nanos| each(nanos / 1_000)),
            generator_cpu_us_per_request: each(own_after.saturating_sub(own_before) / 1_000),
            packets_per_request: each(used.packets),
            p50_us: latency_us(0.5),
            p99_us: latency_us(0.99),
            ..Sample::default()
        });
        tally.wrong = 0;
        tally.begin_measuring();
    }
    stream.drain()?;
    if let Some(last) = samples.last_mut() {
        last.refused += stream.tally().refused;
        last.lost += stream.tally().lost;
        last.wrong += stream.tally().wrong;
    }
    Ok(samples)
}

/// A process's resident set size.
pub fn rss_bytes(pid: u32) -> Result<f64> {
    process::rss_bytes(pid).map(|bytes| bytes as f64).with_context(|| format!("process {pid} has no RSS"))
}
