//! Varies retries after unanswered attempts: first small datagrams without GSO, then a new socket.
//!
//! A node relays a reply through NAT only if it sees the request twice from one port. So a request that leaves a server or socket
//! after one attempt is sent there once more. Under a fixed policy, a verbatim request keeps its size, and the port by which a course
//! server may recognize its retries.

use std::time::Duration;

use super::{Engine, Flight, Slot};
use crate::pipeline::{Datagrams, NETWORK_DATAGRAM_BYTES};
use crate::udp::SILENT_ATTEMPTS_MAX;

/// After this many unanswered attempts the path counts as narrow: datagrams are kept small and sent without GSO.
pub(super) const WIDE_ATTEMPTS: u32 = 2;
/// How long datagrams stay small once the path counts as narrow.
const NARROW_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Path {
    narrow_until: Duration,
    /// Attempts that went unanswered one after the other, of any operations, since the last reply or new socket.
    pub(super) silent_attempts: u32,
    /// Only a flight sent at or after this time increments `silent_attempts`.
    counted_at: Duration,
    /// The current socket's number, incremented on each replacement.
    pub(super) socket: u32,
    /// The server and sequence number of each second copy that is due.
    second_copies: Vec<(usize, u32)>,
}

impl Path {
    #[inline]
    pub(super) fn on_heard(&mut self, now: Duration) {
        (self.silent_attempts, self.counted_at) = (0, now);
    }
}

impl Engine {
    /// Updates the time-dependent state: whether the path is narrow or lossy, and the breaker.
    #[inline]
    pub(in crate::pipeline) fn advance(&mut self, now: Duration) {
        self.router.is_narrow = now < self.path.narrow_until && !self.router.is_exact;
        self.tcp_attempts.now = now;
        if self.options.fail_fast {
            self.advance_breaker(now);
        }
    }

    /// The size limit of single requests and replies, if there is one.
    #[inline]
    pub(super) fn single_limit(&self) -> Option<usize> {
        match self.router.is_narrow {
            true => Some(self.single_bytes_max.unwrap_or(usize::MAX).min(NETWORK_DATAGRAM_BYTES)),
            false => self.single_bytes_max,
        }
    }

    pub(super) fn on_silent_flight(&mut self, now: Duration, number: usize) {
        if self.path.counted_at <= self.flights[number].sent_at {
            (self.path.silent_attempts, self.path.counted_at) = (self.path.silent_attempts + 1, now);
            if WIDE_ATTEMPTS <= self.path.silent_attempts {
                self.narrow(now);
            }
        }
    }

    pub(super) fn narrow(&mut self, now: Duration) {
        (self.path.narrow_until, self.router.is_narrow) = (now + NARROW_FOR, true);
    }

    /// Returns whether the caller should send from a new socket from now on.
    #[inline]
    pub(in crate::pipeline) fn take_socket_change(&mut self, now: Duration) -> bool {
        let is_due = SILENT_ATTEMPTS_MAX <= self.path.silent_attempts
            && self.path.second_copies.is_empty()
            && !self.is_schedule_running();
        if is_due {
            self.path.on_heard(now);
            self.path.socket = self.path.socket.wrapping_add(1);
            self.forget_rtts();
        }
        is_due
    }

    /// Schedules the second copy for an operation that has been queued again after this flight, if it needs one. The reply to a
    /// batch always comes from the node that was asked.
    pub(super) fn plan_second_copy(&mut self, number: usize, index: usize) {
        let (Flight { server, batch_id, .. }, slot) = (&self.flights[number], &self.slots[index]);
        let moves_on = if self.router.is_exact {
            // The first run of the schedule ends like a course client's.
            slot.server != *server
                && slot.attempts.single_timeouts as usize != self.options.policy.waits.len()
        } else {
            (slot.server != *server || SILENT_ATTEMPTS_MAX == self.path.silent_attempts)
                && self.router.is_listed(*server)
        };
        if moves_on && batch_id.is_none() && !slot.attempts.is_retry_on_same_path && !slot.attempts.is_long {
            self.path.second_copies.push((*server, slot.sequence));
        }
    }

    /// Writes a second copy that is due, and returns its server.
    #[inline]
    pub(super) fn transmit_second_copy(&mut self, now: Duration, out: &mut Datagrams) -> Option<usize> {
        loop {
            let (server, sequence) = self.path.second_copies.pop()?;
            let Some(index) = self.window.slot(sequence) else { continue };
            let Slot { datagram, attempts, .. } = &self.slots[index];
            let fits = !self.router.is_narrow || datagram.len() <= NETWORK_DATAGRAM_BYTES;
            // `move_up` resets a read's attempts, and such a read needs no second copy.
            if 0 < attempts.sent
                && fits
                && !self.is_expired(now, index)
                && !self.cookies.needs_hello(now, self.router.address(server))
            {
                self.slots[index].attempts.refusals.on_sent(false);
                out.push(|out| self.encode_single(index, out));
                return Some(server);
            }
        }
    }
}
