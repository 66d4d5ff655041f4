//! Decides when the listener yields before it sleeps (`yield-before-sleep`).
//!
//! On a host with more nodes than cores, the others then run first, and what they send to this node needs no wakeup.
//! The rule is deliberately not adaptive: a node that yields only now and then is starved by the others.

use crate::data_plane::ingress::Intended;
use violet_base::time::{Duration, Instant};

/// How long the listener yields after client datagrams last queued up, which those of a lone client never do.
const PERIOD: Duration = Duration::from_secs(1);

/// What the listener has received lately.
#[derive(Debug)]
pub(crate) struct Yielding {
    until: Instant,
    is_due: bool,
}

impl Yielding {
    pub(crate) const IDLE: Self = Self { until: Instant::ZERO, is_due: false };

    /// Notes the result of one receive call.
    pub(super) fn on_batch(&mut self, now: Instant, lane: Intended, datagrams: usize) {
        if lane == Intended::Clients && 1 < datagrams {
            self.until = now + PERIOD;
        }
        self.is_due |= 0 < datagrams && now < self.until;
    }

    /// Whether to yield before this sleep. Another yield needs new datagrams, so an idle listener never spins.
    pub(super) fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.is_due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_yields_once_per_batch_for_a_period_after_clients_have_queued() {
        let mut yielding = Yielding::IDLE;
        let mut yields = |after, lane, datagrams| {
            yielding.on_batch(Instant::ZERO + after, lane, datagrams);
            yielding.take_due()
        };
        assert!(!yields(Duration::ZERO, Intended::Clients, 1) && !yields(Duration::ZERO, Intended::Peers, 9));
        assert!(yields(Duration::ZERO, Intended::Clients, 2));
        assert!(!yields(Duration::ZERO, Intended::Clients, 0));
        assert!(yields(PERIOD / 2, Intended::Peers, 1));
        assert!(!yields(PERIOD, Intended::Clients, 1));
    }
}
