//! Waits until servers have drained the backlog of a load.
//!
//! A server that queues in memory keeps executing requests long after they have timed out, which would distort the next
//! measurement. So each server is probed until it replies about as fast as before any load. The probe is a GET, because
//! a liveness check may bypass the queue.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use violet_client::{Format, Key};

use crate::batch;
use crate::interrupt::Stop;
use crate::load::{Ask, Call};

/// The timeout of each attempt of a probe.
const WAITS: [Duration; 4] = [Duration::from_millis(500); 4];
/// The longest wait for the servers to drain. After it, the run continues anyway.
const LIMIT: Duration = Duration::from_secs(30);
/// The pause between probes.
const PAUSE: Duration = Duration::from_millis(50);
/// Servers count as drained at up to this multiple of their idle latency, plus [`ALLOWANCE_MS`].
const IDLE_LATENCY_FACTOR: f64 = 2.0;
/// Extra probe latency that is tolerated as noise.
const ALLOWANCE_MS: f64 = 5.0;

/// Servers, and how fast they answered before any load.
pub struct Calm {
    servers: Vec<SocketAddr>,
    format: Format,
    normal_ms: f64,
}

impl Calm {
    /// Measures the servers' idle latency. Servers that do not reply are not waited for later.
    ///
    /// # Errors
    /// If a socket cannot be opened or polled.
    pub fn new(servers: &[SocketAddr], format: Format) -> Result<Self> {
        let (answered, normal_ms) = probe(servers, format)?;
        Ok(Self { servers: answered, format, normal_ms })
    }

    /// Waits until the servers' latency is near its idle value again, or [`LIMIT`] has passed.
    ///
    /// # Errors
    /// If a socket cannot be opened or polled.
    pub fn wait(&self, stop: &Stop) -> Result<()> {
        let began = Instant::now();
        while began.elapsed() < LIMIT && !stop.is_set() {
            let (answered, slowest_ms) = probe(&self.servers, self.format)?;
            let is_calm = slowest_ms <= IDLE_LATENCY_FACTOR * self.normal_ms + ALLOWANCE_MS;
            if is_calm && answered.len() == self.servers.len() {
                break;
            }
            stop.sleep(PAUSE);
        }
        Ok(())
    }
}

/// Asks each server once: which ones answered, and how long the slowest of them took, in milliseconds.
fn probe(servers: &[SocketAddr], format: Format) -> Result<(Vec<SocketAddr>, f64)> {
    let key = Key::parse(b"a key of nobody").map_err(|status| anyhow!("cannot probe: {status}"))?;
    let mut answered = Vec::new();
    let mut queue = 0..servers.len();
    let tally = batch::run(
        servers,
        format,
        &WAITS,
        servers.len().max(1),
        |_| queue.next().map(|server| (Call { server, ask: Ask::Get { key } }, server)),
        |server, end| answered.extend(end.status().map(|_| servers[server])),
    )?;
    Ok((answered, tally.latency(|get| &get.raw).ms(100.0)))
}
