//! A token bucket on a node's uplink, which drops the datagrams above its rate. TCP bypasses it.

use violet_base::time::{Duration, Instant};

/// The burst that it allows, in transmission time.
const BURST: Duration = Duration::from_millis(250);
const HEADER_BYTES: u32 = 28;

/// What a policer lets through in a second.
#[derive(Clone, Copy, Debug)]
pub enum Rate {
    /// With their IP and UDP headers.
    Bytes(u32),
    /// Of any size.
    Packets(u32),
}

/// One policer.
#[derive(Clone, Debug)]
pub struct Policer {
    rate: Rate,
    full_at: Instant,
}

impl Policer {
    /// A full bucket. The rate must not be zero.
    #[must_use]
    pub fn new(rate: Rate) -> Self {
        Self { rate, full_at: Instant::ZERO }
    }

    /// Whether a datagram with this payload gets through.
    pub fn passes(&mut self, now: Instant, bytes: usize) -> bool {
        let cost = match self.rate {
            Rate::Bytes(rate) => Duration::from_secs(1) * (bytes as u32 + HEADER_BYTES) / rate,
            Rate::Packets(rate) => Duration::from_secs(1) / rate,
        };
        let passes = self.full_at.since(now) + cost <= BURST;
        if passes {
            self.full_at = self.full_at.max(now) + cost;
        }
        passes
    }
}
