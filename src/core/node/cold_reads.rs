//! Completes the disk reads of `values=disk`.
//!
//! Invariant: an operation that was parked before this node was fenced does not continue.

use super::Node;
use super::frames::Delay;
use crate::cluster::Turn;
use crate::outbox::{ColdRead, Outbox};
use crate::requests::scan::Scanner;
use crate::requests::shared::cold::{Parked, ParkedFrame, WAITERS_MAX};
use violet_base::metrics::Metric;
use violet_base::peer::Message;
use violet_base::time::Instant;

/// The reads that a driver should queue: one for every waiter, and as many that nobody waits for.
pub const COLD_READS_MAX: usize = 2 * WAITERS_MAX;

impl Node {
    /// Takes the result of a read that an outbox has asked for, which is `None` after an I/O error, and continues the
    /// operation that waits for it. Any thread may call this; it never blocks.
    pub fn on_cold_read(&self, now: Instant, read: &ColdRead, bytes: Option<&[u8]>, outbox: &mut Outbox) {
        outbox.count(Metric::ColdReads);
        if Scanner::has_asked_for(read) {
            return self
                .serve(now, outbox, |requests, turn| requests.scanner().on_cold_read(turn, read, bytes));
        }
        let partition = self.view.load().partition_of(read.key.as_bytes());
        self.replica.on_read(partition, &read.key, &read.value, bytes);
        let Some(token) = read.waiter else { return };
        self.serve(now, outbox, |requests, turn| {
            if let Some(Parked { at, waiter }) = requests.protocol.resume(turn, token)
                && self.states.fenced_at() <= at
            {
                self.resume_frame(turn, at, &waiter);
            }
        });
    }

    fn resume_frame(&self, turn: &mut Turn<'_>, parked_at: Instant, frame: &ParkedFrame) {
        let delay = Delay { late_by: frame.late_by + turn.now.since(parked_at), received_at: parked_at };
        match turn.view.index_of(frame.from).zip(Message::decode(&frame.body)) {
            Some((from, message)) if delay.late_by < self.stale_after => {
                self.on_message(turn, from, &message, delay)
            }
            _ => turn.outbox.count(Metric::PeerStale),
        }
    }
}
