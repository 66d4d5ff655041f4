//! The entry points. Each decodes its requests once, and submits them to the protocol as a list of operations.

mod batch;
mod commands;
mod connection;
mod datagram;
mod gate;
pub mod pieces;

pub use commands::NodeRequest;

use crate::cluster::Turn;
use crate::requests::access::Trust;
use crate::requests::op::ReplyTo;
use crate::requests::protocol::{InProgress, Protocol};
use crate::requests::scan::{Scanner, Scans};
use crate::requests::shared::RequestContext;
use std::sync::Arc;
use violet_base::metrics::Metric;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};

/// The request path of one node; all workers share it.
#[derive(Debug)]
pub struct Requests {
    /// The state that does not depend on the protocol.
    pub shared: Arc<RequestContext>,
    /// Runs the operations.
    pub protocol: Protocol,
    /// The scans in progress.
    pub scans: Box<Scans>,
    /// The batches that lack pieces. A leaf lock.
    pub(crate) pieces: Mutex<pieces::PartialBatches<(ReplyTo, Trust)>>,
    /// The operating system's process id.
    pub pid: u32,
}

impl Requests {
    /// When the protocol's tick is due.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        self.protocol.next_deadline().min(self.shared.batches.earliest())
    }

    /// Drops the requests that began before this node was fenced and must not continue.
    pub fn abandon(&self, turn: &mut Turn<'_>) {
        self.protocol.abandon(turn);
        turn.outbox.count_many(Metric::DroppedFenced, self.shared.batches.drain().len() as u64);
    }

    /// The number of requests in progress.
    #[must_use]
    pub fn in_progress(&self) -> InProgress {
        let InProgress { writes, reads } = self.protocol.in_progress();
        InProgress { writes, reads: reads + self.shared.batches.len() + self.scans.unanswered() }
    }

    /// Requests that wait for other members. Counted from the tables, so that the ledger can be checked against it.
    #[must_use]
    pub fn unanswered(&self) -> usize {
        self.protocol.unanswered() + self.shared.batches.len() + self.scans.unanswered()
    }

    #[inline]
    pub(crate) fn scanner(&self) -> Scanner<'_> {
        Scanner { scans: &self.scans, shared: &self.shared, strict: self.protocol.strict() }
    }

    /// The time beyond the RTT after which a member's response is late.
    pub(crate) fn ack_timeout(&self) -> Duration {
        self.protocol.ack_timeout().unwrap_or(self.shared.settings.hint_after)
    }
}
