//! Ends operations that are no longer wanted.
//!
//! An abandoned write is not started, resumed or retried. If an attempt is in flight, the write holds its key until that attempt is
//! answered or times out, so that the next write of the key does not overtake it.

use super::{Engine, TcpAttempt, Transport};
use crate::pipeline::{Completion, Error, Ticket};

impl Engine {
    /// Abandons the matching operations. Each still has a completion. A merged request goes on while any of its operations is
    /// wanted, and so does a read that has been sent.
    #[cold]
    pub(crate) fn abandon(&mut self, matches: impl Fn(Ticket) -> bool) {
        let server = self.router.listed_addresses()[0];
        let unsent = || Err(Error::TimedOut { server, attempts: 0 });
        for index in 0..self.slots.len() {
            let slot = &mut self.slots[index];
            let mut members = slot.run.iter().flat_map(|run| &run.members[run.expired..]);
            if self.window.slot(slot.sequence) != Some(index)
                || slot.attempts.is_abandoned
                || !(matches(slot.ticket) && members.all(|member| matches(member.ticket)))
            {
                continue;
            }
            let is_on_stream = (matches!(slot.transport, Transport::Stream { .. })
                || !matches!(slot.tcp_attempt, TcpAttempt::None | TcpAttempt::Spent))
                && !self.stream_commands.contains_key(&slot.sequence);
            if slot.flight.is_none() && !is_on_stream {
                self.complete(index, unsent());
            } else if !slot.kind.is_read() {
                slot.attempts.is_abandoned = true;
                self.abandoned_uploads.extend(is_on_stream.then_some(slot.ticket));
            }
        }
        self.order.retain_waiters(|waiter| {
            let is_abandoned = matches(waiter.ticket);
            if is_abandoned {
                self.held_bytes -= waiter.command.value_bytes();
                self.completions.push_back(Completion { ticket: waiter.ticket, result: unsent() });
            }
            !is_abandoned
        });
    }

    /// A write that the streams must stop sending.
    pub(in crate::pipeline) fn next_abandoned_upload(&mut self) -> Option<Ticket> {
        self.abandoned_uploads.pop()
    }
}
