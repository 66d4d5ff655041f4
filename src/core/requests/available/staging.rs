//! Walks through a list of operations, prefetching the keys of each stage.
//!
//! Invariant: the operations for one key start in order. Once one is declined, so are the rest.

use super::Available;
use super::coordinator::Coordinator;
use crate::cluster::{ClusterView, Turn};
use crate::requests::op::{Op, STAGE_REQUESTS, peek_key};
use crate::requests::shared::PerRequest;
use smallvec::SmallVec;
use violet_base::ids::RequestKey;
use violet_base::metrics::Metric;
use violet_store::storage::Intent;
use violet_wire::Key;

/// A request that is about to start.
#[derive(Clone, Copy)]
pub(crate) struct Upcoming<'a> {
    pub(crate) partition: u16,
    pub(crate) key: &'a Key,
    pub(crate) mutates: bool,
}

/// Whether this node coordinates the partition's writes while all members are healthy.
#[inline]
fn is_first_replica(view: &ClusterView, partition: u16) -> bool {
    view.replicas_of(partition).first() == Some(&view.me())
}

/// Whether this node is a replica of the partition.
#[inline]
pub(super) fn is_replica(turn: &Turn<'_>, partition: u16) -> bool {
    turn.view.replicas_of(partition).iter().any(|replica| *replica == turn.view.me())
}

impl Coordinator {
    /// Offers each operation to `try_start`. Returns a bit for each one that was declined, and must take the single-request path.
    #[inline(always)]
    pub(super) fn start_in_stages(
        &self,
        turn: &mut Turn<'_>,
        ops: &[Op<'_>],
        mut try_start: impl FnMut(&mut Turn<'_>, &Op<'_>) -> bool,
    ) -> u64 {
        let (mut declined, mut declined_keys) = (0, PerRequest::<(u16, &Key)>::new());
        let is_stored_here = |op: &&Op<'_>| op.client.mutates && is_first_replica(turn.view, op.partition);
        let shared = &*self.shared;
        let _reservation = shared.replica.journal.reserve_log(|| ops.iter().filter(is_stored_here).count());
        for (index, op) in ops.iter().enumerate() {
            if index % STAGE_REQUESTS == 0 {
                let stage = ops[index..].iter().take(STAGE_REQUESTS);
                self.prefetch(
                    turn.view,
                    stage.map(|op| Upcoming {
                        partition: op.partition,
                        key: &op.key,
                        mutates: op.client.mutates,
                    }),
                );
            }
            let is_next = declined == 0 || !declined_keys.contains(&(op.partition, &op.key));
            let may_join = is_next && !shared.watch.traces(turn.now, &op.key);
            if !may_join || !try_start(turn, op) {
                turn.outbox.count_many(Metric::UngroupedKey, u64::from(!may_join && op.client.mutates));
                declined |= 1 << index;
                declined_keys.push((op.partition, &op.key));
            }
        }
        declined
    }

    /// Starts loading what this node will touch for one stage of requests. That excludes a write that it forwards, which returns
    /// much later in a frame that has its own prefetch.
    #[inline]
    pub(crate) fn prefetch<'a>(&self, view: &ClusterView, requests: impl Iterator<Item = Upcoming<'a>>) {
        let (mut keys, mut intent) = (SmallVec::<[_; STAGE_REQUESTS]>::new(), Intent::Read);
        for Upcoming { partition, key, mutates } in requests {
            if mutates && is_first_replica(view, partition) {
                self.prefetch_leadership(partition);
                intent = Intent::Write;
            } else if mutates || !view.replicas_of(partition).contains(&view.me()) {
                continue;
            }
            keys.push((partition, key));
        }
        self.shared.replica.prefetch(&keys, intent);
    }
}

impl Available {
    /// Prefetches one stage of single requests that were received together. They still run one by one.
    pub(crate) fn prefetch_datagrams(&self, view: &ClusterView, datagrams: &[&[u8]]) {
        let mut peeked = SmallVec::<[_; STAGE_REQUESTS]>::new();
        for datagram in datagrams {
            let Some((key, mutates)) = peek_key(datagram) else { continue };
            let partition = view.partition_of(key.as_bytes());
            if mutates && is_first_replica(view, partition) {
                self.reply_cache().prefetch(RequestKey::of(datagram));
            }
            peeked.push((partition, key, mutates));
        }
        let requests =
            peeked.iter().map(|&(partition, ref key, mutates)| Upcoming { partition, key, mutates });
        self.coordinator().prefetch(view, requests);
    }
}

/// The replica that normally coordinates a partition's writes.
#[inline]
pub(super) fn first_available(turn: &Turn<'_>, partition: u16) -> Option<u16> {
    let is_available =
        |it: &u16| *it == turn.view.me() || turn.view.is_available(*it, turn.now, turn.suspect_after);
    turn.view.replicas_of(partition).iter().copied().find(is_available)
}
