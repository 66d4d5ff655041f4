//! Executes a batch as a unit: decode, prefetch, then serve local reads and [group](Grouping) the writes.
//!
//! Invariant: requests for one key start in batch order. Once one is left to the single-request path, so are the rest.

use super::Batch;
use crate::config::{BatchExecution, ReadRule};
use crate::metrics::Metric;
use crate::replica::state::{Reader, ReplicaState};
use crate::requests::available::coordinator::grouping::Grouping;
use crate::requests::{FrontEnd, PerRequest, Shared, Turn};
use crate::time::Instant;
use violet_client::{Format, Key, MessageId, Operation, Request, Response, Status, Value, wire};

/// Requests that are prefetched together. More would evict each other from the L1 cache and TLB before they execute.
const STAGE_REQUESTS: usize = 16;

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
        let (mut executed, mut skipped, mut value) = (0_u64, PerRequest::new(), turn.outbox.lend());
        let (mut undecoded, mut stage) = ((0..).zip(datagrams), [None; STAGE_REQUESTS]);
        while let count @ 1.. = self.decode_stage(turn, &mut undecoded, &mut stage) {
            let requests = || stage[..count].iter().flatten();
            let mut keys = PerRequest::new();
            keys.extend(requests().map(|request| (request.partition, &request.key)));
            shared.replica.prefetch(&keys);
            for request in requests() {
                let is_next = skipped.is_empty() || !skipped.contains(&(request.partition, request.key));
                let is_executed = (is_next || inject!(shared.replica, batches_reorder_a_key))
                    && match request.command {
                        Metric::RequestsGet => self.try_read(turn, request, &mut value, batch),
                        _ => grouping.try_add(turn, request, batch),
                    };
                if is_executed {
                    executed |= 1 << request.place;
                    turn.outbox.take_up(received_at).count(request.command);
                } else {
                    skipped.push((request.partition, request.key));
                }
            }
        }
        turn.outbox.give_back(value);
        turn.outbox.count_many(Metric::GroupedRequests, executed.count_ones().into());
        executed
    }

    /// Fills the stage with the next requests for keys that this node is a replica of. Returns their number.
    fn decode_stage<'a>(
        &self,
        turn: &Turn<'_>,
        undecoded: &mut impl Iterator<Item = (u8, &'a &'a [u8])>,
        stage: &mut [Option<BatchedRequest<'a>>],
    ) -> usize {
        let mut count = 0;
        while count < stage.len()
            && let Some((place, datagram)) = undecoded.next()
        {
            let Ok(Request { format, id, operation }) =
                &wire::decode_request(datagram, self.shared.settings.accept)
            else {
                continue;
            };
            let (key, value, command) = match operation {
                Operation::Get { key } => (key, None, Metric::RequestsGet),
                Operation::Put { key, value } => (key, Some(*value), Metric::RequestsPut),
                Operation::Remove { key } => (key, None, Metric::RequestsRemove),
                _ => continue,
            };
            let partition = Shared::partition_of(turn, key);
            if turn.view.replicas_of(partition).iter().any(|replica| *replica == turn.view.me()) {
                stage[count] = Some(BatchedRequest {
                    place,
                    format: *format,
                    id: *id,
                    key: *key,
                    partition,
                    value,
                    datagram,
                    command,
                });
                count += 1;
            }
        }
        count
    }

    /// Answers a GET if no other member has to be asked.
    #[inline]
    fn try_read(
        &self,
        turn: &mut Turn<'_>,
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
        let Ok(meta) = shared.replica.read(partition, &request.key, bytes) else { return false };
        let response = match meta.filter(|meta| !meta.removed) {
            Some(_) if wire::VALUE_BYTES_MAX < bytes.len() => return false,
            Some(meta) => Response {
                value: Some(Value { bytes, version: meta.client_version }),
                ..Response::of_status(request.id, Status::Success)
            },
            None if is_only_holder() => Response::of_status(request.id, Status::NoSuchKey),
            None => return false,
        };
        shared.reveal(turn, &request.key);
        turn.outbox.count(Metric::Answered);
        batch.take(request.place.into(), |out| wire::encode_response(request.format, &response, out));
        meta.iter()
            .filter(|meta| !meta.removed)
            .for_each(|meta| self.note_hit(turn, &request.key, meta.version));
        true
    }
}
