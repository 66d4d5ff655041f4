//! The circuit breaker behind [`Options::fail_fast`](crate::pipeline::Options::fail_fast).
//!
//! While operations wait and nothing arrives, all servers are probed. The breaker opens when an operation fails that began during
//! this silence, and every server has missed a probe. New operations then fail unsent, and trigger further probes. Any reply
//! closes the breaker.

use std::net::SocketAddr;
use std::time::Duration;

use super::Engine;
use crate::pipeline::{Datagrams, Ticket};

/// The shortest time between two rounds of probes while the breaker is open.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The most probes in one round.
const PROBES_MAX: usize = 8;
/// After this long without a probe, new operations wait for the next, because the servers may be back.
const STALE_AFTER: Duration = Duration::from_secs(1);
/// The longest such wait. It is also limited to a quarter of the deadline.
const PROBE_WAIT_MAX: Duration = Duration::from_millis(50);

/// What has happened since the last reply.
#[derive(Debug, Default)]
pub(super) struct Breaker {
    /// The first operation since that reply.
    first_ticket: Ticket,
    /// When the next round of probes is due; `None` until an operation waits.
    probe_at: Option<Duration>,
    /// The number of probes so far, which selects the next server.
    probes: usize,
    /// The servers of this round that have yet to get their probes.
    to_probe: Vec<usize>,
    /// When every server will have missed a probe.
    all_missed_at: Option<Duration>,
    /// While the breaker is open, the first operation that it has neither failed nor let pass.
    rejects_from: Option<Ticket>,
    waits_until: Duration,
}

impl Engine {
    /// Whether new operations fail at once.
    #[inline]
    pub(crate) fn is_failing_fast(&self) -> bool {
        self.breaker.rejects_from.is_some()
    }

    /// Whether operations must wait for a probe or a lookup before they are sent.
    #[inline]
    pub(super) fn is_on_hold(&self) -> bool {
        self.awaits_lookup || self.breaker.rejects_from.is_some_and(|first| first < self.next_ticket())
    }

    /// Records that something has arrived from a server.
    #[inline]
    pub(in crate::pipeline) fn close_breaker(&mut self) {
        if self.options.fail_fast {
            if self.is_failing_fast() {
                log::info!("a server answered; no longer failing fast");
            }
            self.breaker = Breaker { first_ticket: self.next_ticket(), ..Breaker::default() };
        }
    }

    /// Lets the operations that have been submitted wait, even if the breaker is open.
    pub(super) fn pass_breaker(&mut self) {
        self.breaker.rejects_from = self.breaker.rejects_from.map(|_| self.next_ticket());
    }

    /// Records that an operation has failed without a reply.
    pub(super) fn on_unanswered(&mut self, ticket: Ticket) {
        let are_all_down = self.breaker.all_missed_at.is_some_and(|time| time <= self.tcp_attempts.now);
        if are_all_down && self.breaker.first_ticket <= ticket && !self.is_failing_fast() {
            log::info!("all servers are down; failing fast");
            self.breaker.rejects_from = Some(self.next_ticket());
        }
    }

    /// Plans the probes that are due, and fails the new operations if the breaker is open.
    pub(super) fn advance_breaker(&mut self, now: Duration) {
        if self.is_idle() || self.awaits_lookup {
            return;
        }
        let timeout =
            self.options.policy.waits.first().map_or(PROBE_INTERVAL, |&wait| wait.min(PROBE_INTERVAL));
        let timeout = timeout.min(self.quarter_deadline()).max(self.measured_rtt(None) * 5 / 4);
        let probe_at = *self.breaker.probe_at.get_or_insert(now + timeout);
        if probe_at <= now {
            self.plan_round(now, timeout);
        }
        let Some(first) = self.breaker.rejects_from.filter(|&first| first < self.next_ticket()) else {
            return;
        };
        if probe_at + STALE_AFTER <= now + PROBE_INTERVAL {
            self.breaker.waits_until = now + PROBE_WAIT_MAX.min(self.quarter_deadline());
        }
        if self.breaker.waits_until <= now {
            self.breaker.rejects_from = Some(self.next_ticket());
            self.abandon(|ticket| first <= ticket);
        }
    }

    fn plan_round(&mut self, now: Duration, timeout: Duration) {
        let (servers, breaker) = (self.router.known(), &mut self.breaker);
        let round = breaker.probes..breaker.probes + PROBES_MAX.min(servers.len());
        breaker.probes = round.end;
        breaker.to_probe = round.map(|number| servers[number % servers.len()]).collect();
        if servers.len() <= breaker.probes {
            breaker.all_missed_at.get_or_insert(now + timeout);
        }
        breaker.probe_at = Some(now + if breaker.all_missed_at.is_some() { PROBE_INTERVAL } else { timeout });
        if self.is_failing_fast() {
            // The cause may be a stale address or NAT entry, which no operation would now discover.
            self.note_silence();
            self.path.silent_attempts += 1;
        }
    }

    /// Writes a probe that is due, and returns its destination.
    #[inline]
    pub(super) fn transmit_probe(&mut self, now: Duration, out: &mut Datagrams) -> Option<SocketAddr> {
        let server = self.breaker.to_probe.pop()?;
        self.router.probe(server, out);
        Some(self.seal(now, server, out))
    }

    /// When [`Self::advance_breaker`] has something to do.
    pub(super) fn breaker_due_at(&self) -> Duration {
        match self.breaker.probe_at.filter(|_| !self.is_idle() && !self.awaits_lookup) {
            Some(_) if self.is_on_hold() => self.breaker.waits_until,
            probe_at => probe_at.unwrap_or(Duration::MAX),
        }
    }

    fn quarter_deadline(&self) -> Duration {
        self.options.deadline.map_or(Duration::MAX, |limit| limit / 4)
    }
}
