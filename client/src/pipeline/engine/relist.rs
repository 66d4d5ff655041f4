//! Replaces the server list while operations are in flight.

use std::net::SocketAddr;
use std::time::Duration;

use super::Engine;

impl Engine {
    /// Replaces the server list, for example after resolving host names again. An empty list is ignored. With failover,
    /// operations that wait for a removed or silent server are resent under their IDs.
    pub fn set_servers(&mut self, now: Duration, servers: &[SocketAddr]) {
        if servers.is_empty() {
            return;
        }
        self.router.set_listed(now, servers);
        self.drop_turns(|_| true);
        self.single_bytes_max = self.options.single_bytes_max(servers);
        (0..self.links.len()).for_each(|server| self.reroute(server));
        if !self.options.failover || !self.router.has_healthy_listed() {
            return;
        }
        for number in self.open_flights(|flight| !self.router.is_healthy(flight.server)) {
            for index in self.slots_in(number, u64::MAX) {
                let attempts = &mut self.slots[index].attempts;
                // Resending restarts the timer, so a list that keeps changing could prevent the timeout.
                if !std::mem::replace(&mut attempts.was_redirected, true) {
                    attempts.may_have_executed = true;
                    self.requeue(index);
                }
            }
        }
    }

    /// Whether operations are pending, and none was answered since the last timeout or send error.
    pub(crate) fn is_stalled(&self) -> bool {
        self.answered_at_silence == Some(self.answered) && 0 < self.pending()
    }

    /// Whether there was a timeout or send error since the last call.
    pub(crate) fn take_silence(&mut self) -> bool {
        std::mem::take(&mut self.has_new_silence)
    }

    pub(super) fn note_silence(&mut self) {
        (self.has_new_silence, self.answered_at_silence) = (true, Some(self.answered));
    }
}
