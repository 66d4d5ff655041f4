//! Executes a batch as a unit: decode all, prefetch, then serve local reads and [group](Grouping) the writes.
//!
//! Invariant: requests for one key start in batch order. Once one is left to the single-request path, so are the rest.

use super::Batch;
use crate::config::{BatchExecution, ReadRule};
use crate::metrics::Metric;
use crate::replica::state::{Reader, ReplicaState};
use crate::requests::coordinator::grouping::Grouping;
use crate::requests::{FrontEnd, PerRequest, Shared, Turn};
use crate::time::Instant;
use violet_client::{Format, Key, MessageId, Operation, Request, Response, Status, Value, wire};

/// A decoded GET, PUT or REMOVE of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchedRequest<'a> {
    pub(crate) place: u8,
    pub(crate) format: Format,
    pub(crate) id: MessageId,
    pub(crate) key: Key,
    pub(crate) partition: u16,
    /// The value of a PUT.
    pub(crate) value: Option<Value<'a>>,
    pub(crate) datagram: &'a [u8],
    command: Metric,
}

impl FrontEnd {
    /// Executes the requests that need no routing or fault handling. Returns a bit for each.
    pub(super) fn execute_batch(
        &self,
        turn: &mut Turn<'_>,
        datagrams: &[&[u8]],
        received_at: Instant,
        batch: &mut Batch,
        grouping: &mut Grouping<'_>,
    ) -> u64 {
        let shared = &*self.shared;
        if shared.settings.batch_execution == BatchExecution::Split
            || shared.states.holds_requests_for().is_some()
            || shared.watch.is_on(turn.now)
        {
            return 0;
        }
        shared.reply_cache.expire(turn.now);
        let mut requests = PerRequest::new();
        requests.extend(
            (0..).zip(datagrams).filter_map(|(place, datagram)| self.decode_local(turn, place, datagram)),
        );
        let mut keys = PerRequest::new();
        keys.extend(requests.iter().map(|request| (request.partition, &request.key)));
        shared.replica.prefetch(&keys);
        let (mut executed, mut skipped, mut value) = (0_u64, PerRequest::new(), turn.outbox.lend());
        for (request, key) in requests.iter().zip(&keys) {
            let is_executed = (!skipped.contains(key) || inject!(shared.replica, batches_reorder_a_key))
                && match request.command {
                    Metric::RequestsGet => self.try_read(turn, request, &mut value, batch),
                    _ => grouping.try_add(turn, request, batch),
                };
            if is_executed {
                executed |= 1 << request.place;
                turn.outbox.take_up(received_at).count(request.command);
            } else {
                skipped.push(*key);
            }
        }
        turn.outbox.give_back(value);
        turn.outbox.count_many(Metric::GroupedRequests, executed.count_ones().into());
        executed
    }

    /// Decodes a request if this node is a replica of its key.
    #[inline]
    fn decode_local<'a>(&self, turn: &Turn<'_>, place: u8, datagram: &'a [u8]) -> Option<BatchedRequest<'a>> {
        let Request { format, id, operation } =
            wire::decode_request(datagram, self.shared.settings.accept).ok()?;
        let (key, value, command) = match operation {
            Operation::Get { key } => (key, None, Metric::RequestsGet),
            Operation::Put { key, value } => (key, Some(value), Metric::RequestsPut),
            Operation::Remove { key } => (key, None, Metric::RequestsRemove),
            _ => return None,
        };
        let partition = Shared::partition_of(turn, &key);
        let is_replica = turn.view.replicas_of(partition).iter().any(|replica| *replica == turn.view.me());
        is_replica.then_some(BatchedRequest { place, format, id, key, partition, value, datagram, command })
    }

    /// Answers a GET if no other member has to be asked.
    #[inline]
    fn try_read(
        &self,
        turn: &Turn<'_>,
        request: &BatchedRequest<'_>,
        bytes: &mut Vec<u8>,
        batch: &mut Batch,
    ) -> bool {
        let (shared, partition) = (&*self.shared, request.partition);
        if shared.settings.read_rule == ReadRule::Quorum
            || !shared.rules.may_read(turn, partition, &request.key, Reader::Local)
        {
            return false;
        }
        let is_only_holder = || {
            turn.view.is_settled()
                && turn.view.replicas_of(partition).len() == 1
                && shared.rules.state(turn.view, partition) == ReplicaState::InSync
        };
        bytes.clear();
        let response = match shared.replica.read(partition, &request.key, bytes).filter(|meta| !meta.removed)
        {
            Some(meta) => Response {
                value: Some(Value { bytes, version: meta.client_version }),
                ..Response::of_status(request.id, Status::Success)
            },
            None if is_only_holder() => Response::of_status(request.id, Status::NoSuchKey),
            None => return false,
        };
        turn.outbox.count(Metric::Answered);
        batch.take(request.place.into(), |out| wire::encode_response(request.format, &response, out));
        true
    }
}
