//! Executes operations without routing them, where this node's own copy suffices. Whatever is declined here is routed.
//!
//! A batch runs as a unit: prefetch, then serve the reads and [group](Grouping) the writes. A memcached command that involves no
//! other node and no fsync can be neither lost nor duplicated, so it needs no datagram and no completion record.
//!
//! Invariant: the requests of a batch for one key start in order. Once one is declined, so are the rest.

use super::FrontEnd;
use crate::cluster::Turn;
use crate::config::{BatchExecution, ReadRule};
use crate::ids::RequestKey;
use crate::metrics::Metric;
use crate::replica::state::{Reader, ReplicaState};
use crate::requests::available::coordinator::grouping::Grouping;
use crate::requests::available::execute::Executed;
use crate::requests::op::{Change, Client, LocalCommand, Op, ReplyTo, metric_of};
use crate::requests::shared::batch::{Batch, places_in};
use crate::requests::shared::evaluate::Decision;
use crate::requests::shared::items::Outcome;
use crate::requests::shared::read::{Lookup, Want};
use crate::requests::shared::store::{Update, Versioning};
use crate::requests::shared::{PerRequest, Shared};
use crate::time::Instant;
use violet_client::{Key, Response, Status, Value, wire};

/// Requests that are prefetched together. More would evict each other from the L1 cache and TLB before they execute.
const STAGE_REQUESTS: usize = 16;

/// Whether this node is a replica of the partition.
#[inline]
pub(super) fn is_replica(turn: &Turn<'_>, partition: u16) -> bool {
    turn.view.replicas_of(partition).iter().any(|replica| *replica == turn.view.me())
}

impl FrontEnd {
    /// Whether operations may skip routing, which is where they are deferred and traced.
    #[inline]
    fn may_skip_routing(&self, turn: &Turn<'_>) -> bool {
        self.shared.states.holds_requests_for().is_none() && !self.shared.watch.is_on(turn.now)
    }

    /// Whether a hit at this replica answers a read.
    #[inline]
    pub(super) fn trusts_local_hit(&self, turn: &Turn<'_>, op: &Op<'_>) -> bool {
        self.shared.settings.read_rule == ReadRule::First
            && self.shared.rules.may_read(turn, op.partition, &op.key, Reader::Local)
    }

    /// Whether this replica has the only copy, so that a miss is final too.
    #[inline]
    fn is_only_holder(&self, turn: &Turn<'_>, partition: u16) -> bool {
        turn.view.replicas_of(partition).len() == 1
            && turn.view.is_settled()
            && self.shared.rules.state(turn.view, partition) == ReplicaState::InSync
    }

    /// Executes what it can of a batch, which then waits for the other replies. Returns a bit for each executed operation.
    #[inline(never)]
    pub(super) fn execute_batch(
        &self,
        turn: &mut Turn<'_>,
        ops: &[Op<'_>],
        received_at: Instant,
        mut batch: Batch,
    ) -> u64 {
        let shared = &*self.shared;
        if shared.settings.batch_execution == BatchExecution::Split || !self.may_skip_routing(turn) {
            shared.await_replies(turn, batch);
            return 0;
        }
        let mut grouping = Grouping::new(&self.coordinator, turn, batch.token, ops, received_at);
        self.reply_cache.expire(turn.now);
        let (mut executed, mut declined, mut value) =
            (0_u64, PerRequest::<(u16, &Key)>::new(), turn.outbox.lend());
        let mut unstaged = ops.iter().enumerate();
        while let stage @ 1.. = self.prefetch_stage(turn, &mut unstaged) {
            for index in places_in(stage) {
                let op = &ops[index];
                let ReplyTo::BatchSlot { place, .. } = op.client.reply_to else { continue };
                let is_next = declined.is_empty() || !declined.contains(&(op.partition, &op.key));
                let is_executed = (is_next || inject!(shared.replica, batches_reorder_a_key))
                    && match &op.action.change() {
                        None => self.try_batched_read(turn, op, place, &mut value, &mut batch),
                        Some(change) => grouping.try_add(turn, op, change, place, &mut batch),
                    };
                if is_executed {
                    executed |= 1 << index;
                } else {
                    declined.push((op.partition, &op.key));
                }
            }
        }
        turn.outbox.give_back(value);
        turn.outbox.count_many(Metric::GroupedRequests, executed.count_ones().into());
        shared.await_replies(turn, batch);
        grouping.replicate(turn);
        executed
    }

    /// Prefetches the next keys that this node is a replica of. Returns a bit for each of their operations.
    fn prefetch_stage<'a>(
        &self,
        turn: &Turn<'_>,
        unstaged: &mut impl Iterator<Item = (usize, &'a Op<'a>)>,
    ) -> u64 {
        let (mut stage, mut keys) = (0, PerRequest::new());
        let local = unstaged.filter(|(_, op)| is_replica(turn, op.partition));
        keys.extend(local.take(STAGE_REQUESTS).map(|(index, op)| {
            stage |= 1 << index;
            (op.partition, &op.key)
        }));
        self.shared.replica.prefetch(&keys);
        stage
    }

    /// Answers a GET if no other member has to be asked.
    #[inline]
    fn try_batched_read(
        &self,
        turn: &mut Turn<'_>,
        op: &Op<'_>,
        place: u8,
        bytes: &mut Vec<u8>,
        batch: &mut Batch,
    ) -> bool {
        if !self.trusts_local_hit(turn, op) {
            return false;
        }
        let Client { format, id, .. } = op.client;
        match self.shared.read(turn, op.partition, &op.key, Want::Value, bytes) {
            Lookup::Hit(hit) if hit.value.bytes.len() <= wire::VALUE_BYTES_MAX => {
                let response =
                    Response { value: Some(hit.value), ..Response::of_status(id, Status::Success) };
                batch.take(place.into(), |out| wire::encode_response(format, &response, out));
                self.note_hit(turn, &op.key, hit.version);
            }
            Lookup::Miss { .. } if self.is_only_holder(turn, op.partition) => {
                let response = Response::of_status(id, Status::NoSuchKey);
                batch.take(place.into(), |out| wire::encode_response(format, &response, out));
            }
            Lookup::Hit(_) | Lookup::Miss { .. } | Lookup::Cold(_) => return false,
        }
        turn.outbox.count(Metric::Answered);
        true
    }

    /// Executes a command at once, if this node can do that alone.
    #[inline]
    pub(crate) fn execute_alone<'a>(
        &self,
        turn: &mut Turn<'_>,
        local: LocalCommand<'_>,
        scratch: &'a mut Vec<u8>,
    ) -> Option<Outcome<'a>> {
        let LocalCommand { key, command, token } = local;
        let (shared, partition) = (&*self.shared, Shared::partition_of(turn, key));
        let is_possible = !shared.is_sync()
            && shared.has_items()
            && is_replica(turn, partition)
            && shared.states.condition().has_joined()
            && self.may_skip_routing(turn)
            && shared.rules.may_read(turn, partition, key, Reader::Local);
        let outcome = match &Change::of_item(command) {
            _ if !is_possible => return None,
            None => self.read_alone(turn, partition, key, scratch)?,
            Some(change) => self.write_alone(
                turn,
                &Update { partition, key, change, request: RequestKey(0), token },
                scratch,
            )?,
        };
        turn.outbox.take_up(turn.now).count(metric_of(command.verb));
        turn.outbox.count(Metric::InternalRequests);
        turn.outbox.count(Metric::Answered);
        Some(outcome)
    }

    #[inline]
    fn read_alone<'a>(
        &self,
        turn: &mut Turn<'_>,
        partition: u16,
        key: &Key,
        bytes: &'a mut Vec<u8>,
    ) -> Option<Outcome<'a>> {
        let needs_quorum = self.shared.settings.read_rule == ReadRule::Quorum;
        match self.shared.read(turn, partition, key, Want::Value, bytes) {
            Lookup::Hit(hit) if !needs_quorum || self.is_only_holder(turn, partition) => {
                self.note_hit(turn, key, hit.version);
                Some(Outcome { status: Status::Success, reply: self.shared.reply_to_read(turn.now, &hit) })
            }
            Lookup::Miss { .. } if self.is_only_holder(turn, partition) => Some(Status::NoSuchKey.into()),
            Lookup::Hit(_) | Lookup::Miss { .. } | Lookup::Cold(_) => None,
        }
    }

    #[inline]
    fn write_alone<'a>(
        &self,
        turn: &Turn<'_>,
        update: &Update<'_>,
        item: &'a mut Vec<u8>,
    ) -> Option<Outcome<'a>> {
        let shared = &*self.shared;
        // Deleting an absent key may need a tombstone for a member that has not handed it off.
        let may_be_elsewhere = update.change.is_removal() && 1 < turn.view.members().len();
        if !self.is_only_holder(turn, update.partition) || may_be_elsewhere || shared.replica.is_behind() {
            return None;
        }
        let (mut write, is_writable) = (update.plain_write(), !shared.replica.is_read_only());
        let executed = shared.execute(turn.now, update, &mut write, item, |decision, _| {
            (is_writable && !matches!(decision, Decision::Unchanged(_))).then_some(Versioning::Next)
        });
        match executed {
            Executed::Stored => {
                let client_version = write.value.map(|value| value.version);
                let stored = client_version.map(|version| Value { bytes: item, version });
                let reply = shared.reply_to_write(turn.now, stored).unwrap_or_default();
                Some(Outcome { status: Status::Success, reply })
            }
            Executed::Failed { status, .. } | Executed::Declined(Decision::Unchanged(status)) => {
                Some(status.into())
            }
            Executed::Declined(_) | Executed::NoSpace => {
                turn.outbox.count(Metric::RefusedSpace);
                Some(Status::OutOfSpace.into())
            }
            Executed::Cold(_) => None,
            Executed::StoredSibling { .. } | Executed::InvalidContext => {
                unreachable!("item commands add no siblings")
            }
        }
    }
}
