//! The commands of a memcached connection, which its parser has decoded.

use super::Requests;
use crate::cluster::Turn;
use crate::config::BatchExecution;
use crate::metrics::Metric;
use crate::requests::op::{LocalCommand, Op, ReplyTo};
use crate::requests::shared::items::Outcome;
use crate::time::Duration;
use violet_client::MessageId;

impl Requests {
    /// Executes a command at once, if this node can do that alone. Otherwise it must be submitted.
    #[inline]
    pub(crate) fn execute_alone<'a>(
        &self,
        turn: &mut Turn<'_>,
        local: LocalCommand<'_>,
        scratch: &'a mut Vec<u8>,
    ) -> Option<Outcome<'a>> {
        self.protocol.execute_alone(turn, local, scratch)
    }

    /// Starts up to 64 operations in order. Like a datagram, each may be lost, so the caller retries them.
    pub(crate) fn submit(&self, turn: &mut Turn<'_>, ops: &[Op<'_>]) {
        turn.outbox.count_many(Metric::InternalRequests, ops.len() as u64);
        for op in ops {
            self.shared.note_received(turn, op, &op.client.reply_to, turn.now);
        }
        self.protocol.submit(turn, ops, turn.now, None);
    }

    /// Whether commands may be merged before they are submitted. A trace would not show them.
    pub(crate) fn allows_merging(&self, turn: &Turn<'_>) -> bool {
        self.shared.settings.batch_execution == BatchExecution::Grouped && !self.shared.watch.is_on(turn.now)
    }

    /// Counts a command that another one's request will answer.
    pub(crate) fn note_merged(turn: &mut Turn<'_>) {
        turn.outbox.take_up(turn.now).count(Metric::RequestsPut);
        [Metric::InternalRequests, Metric::Answered, Metric::MemcachedMerged]
            .into_iter()
            .for_each(|it| turn.outbox.count(it));
    }

    /// Starts a `flush_all`, unless it is running already.
    pub(crate) fn flush(&self, turn: &mut Turn<'_>, connection: u64, id: MessageId, delay: Duration) {
        self.protocol.flush(turn, ReplyTo::Connection(connection), id, delay);
    }
}
