//! Runs a finite list of requests with bounded concurrency, for test stages and for cleanup between grid cells.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use violet_client::{Format, Key, Refusal, Status};

use crate::access;
use crate::load::{self, Ask, Call, End, Plan, Signals, Unmatched, Verdict, Workload};
use crate::tally::Tally;
use crate::values::Random;

/// How often an overloaded server is asked again before that is the answer.
const OVERLOAD_RESTARTS_MAX: u32 = 10;

/// The number of concurrent REMOVEs. After this many timeouts, the servers are assumed down and no more are started.
const REMOVES: usize = 64;

/// A workload that takes requests from `next` until it returns `None`.
struct Batch<'a, N, E, W> {
    next: N,
    on_end: E,
    on_unmatched: &'a mut dyn FnMut(Unmatched<'_>),
    /// The caller's tag for each client's in-flight request.
    under_way: Vec<Option<W>>,
}

impl<N, E, W> Workload for Batch<'_, N, E, W>
where
    N: FnMut(&mut Vec<u8>) -> Option<(Call, W)>,
    E: FnMut(W, End<'_>),
{
    fn next(&mut self, client: usize, value: &mut Vec<u8>) -> Option<Call> {
        let (call, what) = (self.next)(value)?;
        self.under_way[client] = Some(what);
        Some(call)
    }

    fn on_end(&mut self, client: usize, end: End<'_>) -> Verdict {
        if let Some(what) = self.under_way[client].take() {
            (self.on_end)(what, end);
        }
        end.verdict()
    }

    fn on_unmatched(&mut self, unmatched: Unmatched<'_>) {
        (self.on_unmatched)(unmatched);
    }
}

/// Sends all requests that `next` yields, `clients` at a time. `on_end` receives each outcome with the tag that `next`
/// returned for its request.
///
/// # Errors
/// If a socket cannot be opened or polled.
pub fn run<W>(
    servers: &[SocketAddr],
    format: Format,
    waits: &[Duration],
    clients: usize,
    next: impl FnMut(&mut Vec<u8>) -> Option<(Call, W)>,
    on_end: impl FnMut(W, End<'_>),
) -> Result<Tally> {
    run_observed(servers, format, waits, clients, next, on_end, &mut |_| {})
}

/// As [`run`], and reports each datagram that answers no call.
///
/// # Errors
/// If a socket cannot be opened or polled.
pub fn run_observed<W>(
    servers: &[SocketAddr],
    format: Format,
    waits: &[Duration],
    clients: usize,
    next: impl FnMut(&mut Vec<u8>) -> Option<(Call, W)>,
    on_end: impl FnMut(W, End<'_>),
    on_unmatched: &mut dyn FnMut(Unmatched<'_>),
) -> Result<Tally> {
    let plan = Plan {
        servers: servers.to_vec(),
        format,
        waits: waits.to_vec(),
        clients,
        rest: Duration::ZERO,
        window: None,
        overload_restarts_max: OVERLOAD_RESTARTS_MAX,
        redraw_server: false,
        seed: 0,
    };
    let mut batch = Batch { next, on_end, on_unmatched, under_way: (0..clients).map(|_| None).collect() };
    load::run(&plan, &mut batch, &Signals::default()).context("cannot send requests")
}

/// Removes keys through random servers, and returns how many may still be there.
///
/// # Errors
/// If a socket cannot be opened or polled.
pub fn remove(
    servers: &[SocketAddr],
    format: Format,
    waits: &[Duration],
    mut keys: impl Iterator<Item = Key>,
) -> Result<usize> {
    if servers.is_empty() {
        return Ok(keys.count());
    }
    let (mut random, unanswered) = (Random::new(0), Cell::new(0));
    let next = |_: &mut Vec<u8>| {
        let key = if unanswered.get() < REMOVES { keys.next()? } else { return None };
        Some((Call { server: random.below(servers.len()), ask: Ask::Remove { key } }, ()))
    };
    let on_end = |(), end: End<'_>| {
        unanswered.set(unanswered.get() + usize::from(end.status().is_none()));
    };
    run(servers, format, waits, REMOVES, next, on_end)?;
    Ok(unanswered.get() + keys.count())
}

/// Removes each key in the format in which it was written, with the course clients' timeouts. Returns how many may
/// remain.
///
/// # Errors
/// If a socket cannot be opened or polled.
pub fn remove_written(
    servers: &[SocketAddr],
    written: impl Iterator<Item = (Format, Key)> + Clone,
) -> Result<usize> {
    let mut left = 0;
    for format in [Format::Protobuf, Format::Raw] {
        let mut keys = written.clone().filter(|(of, _)| *of == format).map(|(_, key)| key).peekable();
        if keys.peek().is_some() {
            left += remove(servers, format, &crate::load::course_policy(format).waits, keys)?;
        }
    }
    Ok(left)
}

/// Wipes the `chosen` servers in parallel. Returns the index of each that failed, with a description.
///
/// # Errors
/// If a socket cannot be opened or polled.
pub fn wipe_out(servers: &[SocketAddr], chosen: &[usize], format: Format) -> Result<Vec<(usize, String)>> {
    let failed = failed_wipes(servers, chosen, format)?;
    Ok(failed.into_iter().map(|(server, status)| (server, failure_text(status))).collect())
}

/// Describes a server's reply to a failed WIPEOUT.
pub fn failure_text(status: Option<Status>) -> String {
    match (status, status.and_then(Refusal::of)) {
        (_, Some(refusal)) => format!("refused: {}", access::advice(refusal)),
        (Some(status), None) => format!("answered {status}"),
        (None, None) => "did not answer".to_owned(),
    }
}

/// How long each attempt of a WIPEOUT waits. The 2016 graders add an attempt, because wiping can take a while.
pub fn wipe_waits(format: Format) -> Vec<Duration> {
    let mut waits = crate::load::course_policy(format).waits;
    waits.push(Duration::from_secs(4));
    waits
}

/// As [`wipe_out`], with the status of each failure, or `None` for a timeout.
///
/// # Errors
/// If a socket cannot be opened or polled.
pub fn failed_wipes(
    servers: &[SocketAddr],
    chosen: &[usize],
    format: Format,
) -> Result<Vec<(usize, Option<Status>)>> {
    let mut queue = chosen.iter();
    let mut failed = Vec::new();
    run(
        servers,
        format,
        &wipe_waits(format),
        chosen.len().max(1),
        |_| queue.next().map(|&server| (Call { server, ask: Ask::Wipeout }, server)),
        |server, end| match end.status() {
            Some(Status::Success) => {}
            status => failed.push((server, status)),
        },
    )?;
    Ok(failed)
}
