//! Walks through a list of operations, prefetching the keys of each stage.
//!
//! Invariant: the operations for one key start in order. Once one is declined, so are the rest.

use crate::cluster::Turn;
use crate::metrics::Metric;
use crate::requests::op::Op;
use crate::requests::shared::{PerRequest, RequestContext};
use violet_client::Key;

/// Requests that are prefetched together. More would evict each other from the L1 cache and TLB before they execute.
const STAGE_REQUESTS: usize = 16;

/// Whether this node is a replica of the partition.
#[inline]
pub(super) fn is_replica(turn: &Turn<'_>, partition: u16) -> bool {
    turn.view.replicas_of(partition).iter().any(|replica| *replica == turn.view.me())
}

impl RequestContext {
    /// Offers each operation to `try_start`. Returns a bit for each one that was declined, and must take the single-request path.
    #[inline(always)]
    pub(super) fn start_in_stages(
        &self,
        turn: &mut Turn<'_>,
        ops: &[Op<'_>],
        mut try_start: impl FnMut(&mut Turn<'_>, &Op<'_>) -> bool,
    ) -> u64 {
        let (mut declined, mut declined_keys) = (0, PerRequest::<(u16, &Key)>::new());
        let is_stored_here = |op: &&Op<'_>| {
            op.client.mutates && turn.view.replicas_of(op.partition).first() == Some(&turn.view.me())
        };
        let _reservation = self.replica.journal.reserve_log(|| ops.iter().filter(is_stored_here).count());
        for (index, op) in ops.iter().enumerate() {
            if index % STAGE_REQUESTS == 0 {
                self.prefetch_stage(turn, &ops[index..]);
            }
            let is_next = declined == 0 || !declined_keys.contains(&(op.partition, &op.key));
            let may_join = is_next && !self.watch.traces(turn.now, &op.key);
            if !may_join || !try_start(turn, op) {
                turn.outbox.count_many(Metric::UngroupedKey, u64::from(!may_join && op.client.mutates));
                declined |= 1 << index;
                declined_keys.push((op.partition, &op.key));
            }
        }
        declined
    }

    fn prefetch_stage(&self, turn: &Turn<'_>, ops: &[Op<'_>]) {
        let local = ops.iter().take(STAGE_REQUESTS).filter(|op| is_replica(turn, op.partition));
        let mut keys = PerRequest::new();
        keys.extend(local.map(|op| (op.partition, &op.key)));
        self.replica.prefetch(&keys);
    }
}

/// The replica that normally coordinates a partition's writes.
#[inline]
pub(super) fn first_available(turn: &Turn<'_>, partition: u16) -> Option<u16> {
    let is_available =
        |it: &u16| *it == turn.view.me() || turn.view.is_available(*it, turn.now, turn.suspect_after);
    turn.view.replicas_of(partition).iter().copied().find(is_available)
}
