//! Ends operations at their deadlines, and fits the retry schedule to the deadline and the RTT.
//!
//! Operations expire in submission order, so one that expires no longer waits for its key.

use std::net::SocketAddr;
use std::time::Duration;

use super::{Engine, Slot};
use crate::pipeline::Ticket;
use crate::results::Error;
use crate::timing::{Pace, stretch};

/// The deadline of an operation, which may have completed since.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expiry {
    pub(super) ticket: Ticket,
    pub(super) index: usize,
    /// `None` until the engine is told the time.
    pub(super) at: Option<Duration>,
}

impl Engine {
    /// Derives the retry schedule from now on, unless the options fix it.
    pub(crate) fn adapt_timeouts(&mut self) {
        if self.options.is_adaptive() {
            self.pace = Some(Pace::default());
            self.update_policy();
        }
    }

    /// Replaces the deadline. No operation may be pending.
    pub(crate) fn set_deadline(&mut self, deadline: Option<Duration>) {
        self.options.deadline = deadline;
        self.expiries.clear();
        self.update_policy();
    }

    /// Measures the RTT with the reply to an operation. A page of a scan takes longer, and does not count.
    pub(super) fn record_rtt(&mut self, now: Duration, from: SocketAddr, index: usize) {
        let Slot { kind, attempts, .. } = &self.slots[index];
        let Some(started_at) = attempts.started_at else { return };
        let (first, took) = (self.router.address(attempts.first_server), now.saturating_sub(started_at));
        // In a mixed batch, the first reply is usually that of a read.
        let has_write =
            self.slots[index].flight.map_or(!kind.is_read(), |number| self.flights[number].has_write);
        self.router.distances.on_answer(now, first, took, has_write, attempts.sent == 1);
        if !kind.is_scan() && (attempts.sent == 1 || from == first) {
            self.rtt.record(took);
            self.update_policy();
        }
    }

    /// The timeout of a flight.
    pub(super) fn wait(&self, attempt: usize, has_write: bool) -> Duration {
        let wait_min = self.pace.map_or(Duration::ZERO, |_| self.router.distances.wait_min(has_write));
        stretch(self.options.policy.waits[attempt], wait_min, attempt, self.options.deadline)
    }

    fn update_policy(&mut self) {
        let Some(old) = &mut self.pace else { return };
        let pace = self.rtt.pace(self.options.deadline);
        if std::mem::replace(old, pace) != pace {
            self.options.policy = pace.policy();
        }
    }

    /// Starts the deadlines of the operations that were submitted since the last call.
    #[inline]
    pub(crate) fn start_deadlines(&mut self, now: impl FnOnce() -> Duration) {
        let Some(limit) = self.options.deadline else { return };
        let at = now().saturating_add(limit);
        for expiry in self.expiries.iter_mut().rev().take_while(|expiry| expiry.at.is_none()) {
            expiry.at = Some(at);
        }
    }

    pub(super) fn next_expiry(&self) -> Duration {
        self.expiries.front().and_then(|expiry| expiry.at).unwrap_or(Duration::MAX)
    }

    pub(super) fn expiry_of(&self, ticket: Ticket) -> Duration {
        let position = self.expiries.binary_search_by_key(&ticket, |expiry| expiry.ticket);
        position.ok().and_then(|position| self.expiries[position].at).unwrap_or(Duration::MAX)
    }

    pub(crate) fn has_overdue(&self, now: Duration) -> bool {
        self.next_expiry() <= now
    }

    /// Fails the operations whose deadlines have passed.
    pub(super) fn expire(&mut self, now: Duration) {
        self.start_deadlines(|| now);
        while let Some(&Expiry { ticket, index, .. }) = self.expiries.front() {
            let slot = &self.slots[index];
            if slot.ticket == ticket && self.window.slot(slot.sequence) == Some(index) {
                if !self.has_overdue(now) {
                    return;
                }
                let (server, attempts) = (self.router.address(slot.server), slot.attempts.sent.max(1));
                self.complete(index, Err(Error::TimedOut { server, attempts }));
                self.note_silence();
            }
            self.expiries.pop_front();
        }
    }
}
