//! Measures round trips, and derives the timeouts from them.
//!
//! The reply to a retried request may answer any attempt. Its time counts as certain only if a second reply follows, which shows
//! that the retry was needless.

use std::net::SocketAddr;
use std::time::Duration;

use super::{Engine, Kind, Slot};
use crate::timing::{Pace, Rtt, RttFloor, answers_retry, stretch};
use crate::wire::MessageId;

#[derive(Debug, Default)]
pub(super) struct Latency {
    rtt: Rtt,
    /// The RTT floor over all servers, used for servers without samples of their own.
    floor: RttFloor,
    unconfirmed: Option<Sample>,
}

#[derive(Debug)]
struct Sample {
    id: MessageId,
    server: usize,
    took: Duration,
    /// The time by which a second reply should have confirmed the sample.
    due_at: Duration,
}

impl Engine {
    /// Derives the retry schedule from measured RTTs from now on, unless the options fix it.
    pub(crate) fn adapt_timeouts(&mut self) {
        if self.options.is_adaptive() {
            self.pace = Some(Pace::default());
            self.update_policy();
        }
    }

    /// Measures the RTT with the reply to an operation. One without a key takes longer, and does not count.
    pub(super) fn record_rtt(&mut self, now: Duration, from: SocketAddr, index: usize, id: MessageId) {
        let Slot { kind, ref attempts, .. } = self.slots[index];
        let Some(started_at) = attempts.started_at else { return };
        let (server, took, is_certain) =
            (attempts.first_server, now.saturating_sub(started_at), attempts.sent == 1);
        let first = self.router.address(server);
        let is_of_retry = answers_retry(took, now.saturating_sub(attempts.last_sent_at));
        self.router.distances.on_answer(now, first, took, !kind.is_read() && !is_of_retry, is_certain);
        if matches!(kind, Kind::Scan { .. } | Kind::Verbatim { has_key: false, .. }) {
            return;
        }
        if is_certain || (from == first && !is_of_retry) {
            self.latency.rtt.record(took);
            self.update_policy();
        }
        if self.router.distances.was_unread(started_at, now) {
            return;
        }
        if is_certain {
            self.record_floor(server, took);
        } else if !is_of_retry || from == first {
            self.latency.unconfirmed.take_if(|sample| sample.due_at < now);
            self.latency.unconfirmed.get_or_insert(Sample { id, server, took, due_at: now + took });
        }
    }

    /// Handles a reply that no operation waits for.
    #[inline]
    pub(super) fn on_surplus_reply(&mut self, id: MessageId) {
        if let Some(Sample { server, took, .. }) = self.latency.unconfirmed.take_if(|sample| sample.id == id)
        {
            self.record_floor(server, took);
        }
    }

    fn record_floor(&mut self, server: usize, took: Duration) {
        self.latency.floor.record(took);
        let link = &mut self.links[server];
        link.rtt.record(took);
        link.distance = Some(link.distance.map_or(took, |distance| distance.min(took)));
    }

    /// Discards the RTT floors, because stale measurements may be why nothing is answered in time.
    pub(super) fn forget_rtts(&mut self) {
        self.latency.floor = RttFloor::default();
        self.links.iter_mut().for_each(|link| (link.rtt, link.distance) = (RttFloor::default(), None));
    }

    /// The measured RTT to a server, or else to any; zero if there is none.
    pub(super) fn measured_rtt(&self, server: Option<usize>) -> Duration {
        let floor = self.latency.floor.get().unwrap_or_default();
        // A server that is rarely asked may still have the samples of a past delay.
        let own = server.and_then(|server| self.links[server].rtt.get());
        own.map_or(floor, |own| if self.router.distances.differ() { own } else { own.min(floor * 2) })
    }

    /// The timeout of a flight.
    pub(super) fn wait(&self, server: usize, attempt: usize, is_write: bool) -> Duration {
        let waits = &self.options.policy.waits;
        let wait = waits[attempt % waits.len()];
        if self.pace.is_none() {
            return wait;
        }
        let wait = stretch(wait, self.router.distances.wait_min(is_write), attempt, self.options.deadline);
        wait.max(self.measured_rtt(Some(server)) * 5 / 4)
    }

    /// The limit on each timeout that leaves time for failover before the deadline.
    pub(in crate::pipeline) fn wait_max(&self) -> Duration {
        self.pace.and_then(|pace| pace.wait_max).unwrap_or(Duration::MAX)
    }

    pub(super) fn update_policy(&mut self) {
        let Some(old) = &mut self.pace else { return };
        let pace = self.latency.rtt.pace(self.options.deadline);
        if std::mem::replace(old, pace) != pace {
            self.options.policy = pace.policy();
        }
    }
}
