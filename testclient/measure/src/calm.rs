//! Waits until servers have worked off what a load has left in their queues.
//!
//! A server that queues in memory goes on with requests long after their client has given them up. The next load would
//! be measured with the rest of the one before. So one GET is asked of each server until they are answered about as
//! fast as before any load: a GET, because a sign of life may be answered past the queue.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use violet_client::{Format, Key};

use crate::batch;
use crate::interrupt::Stop;
use crate::load::{Ask, Call};

/// How long a probe is waited for, try by try.
const WAITS: [Duration; 4] = [Duration::from_millis(500); 4];
/// Servers that need longer than this to get calm are taken as they are.
const LIMIT: Duration = Duration::from_secs(30);
/// Between two probes.
const PAUSE: Duration = Duration::from_millis(50);
/// Times the latency before any load that is calm still.
const TIMES_NORMAL: f64 = 2.0;
/// And so much more, since a machine has its moods.
const ALLOWANCE_MS: f64 = 5.0;

/// Servers, and how fast they answered before any load.
pub struct Calm {
    servers: Vec<SocketAddr>,
    format: Format,
    normal_ms: f64,
}

impl Calm {
    /// Looks how fast servers answer now; those that do not are not waited for later.
    ///
    /// # Errors
    /// Sockets that cannot be opened.
    pub fn new(servers: &[SocketAddr], format: Format) -> Result<Self> {
        let (answered, normal_ms) = probe(servers, format)?;
        Ok(Self { servers: answered, format, normal_ms })
    }

    /// Waits until they answer so fast again, or [`LIMIT`].
    ///
    /// # Errors
    /// Sockets that cannot be opened.
    pub fn wait(&self, stop: &Stop) -> Result<()> {
        let began = Instant::now();
        while began.elapsed() < LIMIT && !stop.is_set() {
            let (answered, slowest_ms) = probe(&self.servers, self.format)?;
            let is_calm = slowest_ms <= TIMES_NORMAL * self.normal_ms + ALLOWANCE_MS;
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
