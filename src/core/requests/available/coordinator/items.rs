//! Item mutations at the coordinator. The result of one is replicated like a PUT or REMOVE.
//!
//! A failed condition is a read of the record, so its reply waits until all replicas have that record.
//!
//! Invariant: a condition is evaluated only against a copy that may serve reads.

use super::put::REMOVAL_KNOWN_AFTER;
use super::write_op::{Found, Kind, TargetState, WriteOp};
use crate::ids::Token;
use crate::metrics::Metric;
use crate::replica::numbers::token_of;
use crate::requests::shared::items::{Executed, encoded};
use crate::requests::shared::mutation::Mutation;
use crate::requests::{Coordinator, Turn};
use crate::storage::ColdValue;
use crate::time::{Duration, Instant};
use violet_client::wire::item::Command;

/// The rate at which timeouts expect a large value to travel, in bytes per millisecond.
const TRANSFER_BYTES_PER_MS: usize = 10_000;

/// The time that a message with a value of this length may take beyond the usual timeout.
#[must_use]
pub fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis((bytes / TRANSFER_BYTES_PER_MS) as u64)
}

impl Coordinator {
    /// Executes an admitted item mutation.
    #[inline(never)]
    pub(super) fn run_item_write(
        &self,
        turn: &mut Turn<'_>,
        token: Token,
        mut op: WriteOp,
        (mutation, command): (&Mutation<'_>, &Command<'_>),
    ) -> Result<(), ColdValue> {
        let (shared, Mutation { partition, key, holders, .. }) = (&*self.shared, *mutation);
        let is_stale = crate::requests::shared::items::is_conditional(command)
            && !shared.rules.may_evaluate(turn, partition, &key)
            && !inject!(shared.replica, conditions_use_stale_copies);
        if is_stale {
            shared.reply_cache.forget(op.request);
            turn.outbox.count(Metric::DroppedUnavailable);
            return Ok(());
        }
        let (mut item, may_add) = (Vec::new(), !self.lacks_space(turn, holders));
        let identified = (command, token_of(op.request.short()), op.request);
        match shared.execute_item(turn.now, (partition, &key), identified, may_add, &mut item)? {
            Executed::NoSpace => self.refuse_space(turn, partition, &op.client, op.request),
            Executed::Changed(write, previous) => {
                op.version = write.version;
                op.kind = if write.value.is_some() { Kind::Put } else { Kind::Remove };
                op.found = Found::at_coordinator(previous.is_some_and(|meta| !meta.removed));
                op.replaced_tombstone = previous.filter(|meta| meta.removed).map(|meta| meta.version);
                op.payload = shared.reply_to_write(turn.now, write.value).as_ref().map(encoded);
                op.transfer_ms = transfer_time(write.value.map_or(0, |it| it.bytes.len())).as_millis() as u8;
                let counted = write.value.filter(|_| {
                    command.verb.counts() && !inject!(shared.replica, counters_resend_newer_values)
                });
                op.counted = counted.map(|value| Box::new((value.bytes.to_vec(), value.version)));
                self.send_writes(turn, token, &mut op, &write, holders);
                self.wait_or_finish(turn, token, op);
            }
            Executed::Unchanged(status, seen) => {
                op.kind =
                    if status == violet_client::Status::NoSuchKey { Kind::Absent } else { Kind::Conflict };
                op.version = seen.map(|meta| meta.version).unwrap_or_default();
                let age = shared.clock.latest(turn.now).since(Instant::from_nanos(op.version.time));
                if age <= REMOVAL_KNOWN_AFTER && !inject!(shared.replica, failed_conditions_do_not_wait) {
                    return self.replicate(turn, token, op, holders);
                }
                self.add_targets(turn, &mut op, holders);
                op.targets.iter_mut().for_each(|target| target.state = TargetState::Acknowledged);
                self.wait_or_finish(turn, token, op);
            }
        }
        Ok(())
    }
}
