//! Approximates LRU with `when-full=evict`: a hit in the older half of the records writes its record again.
//!
//! This begins once any member is nearly full. The new version lies up to 2 s in the past, so that a write through
//! another coordinator wins during a failover.
//!
//! Invariant: a node refreshes only while no member is missing, and the writes of those that were have reached the replicas.
//! The new version would supersede such a write.

use super::FrontEnd;
use crate::cluster::Turn;
use crate::requests::op::{LocalCommand, OwnedOp, ReplyTo};
use violet_base::ids::Version;
use violet_base::metrics::Metric;
use violet_wire::item::{Command, Expiry, Verb};
use violet_wire::{Key, MessageId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

impl FrontEnd {
    #[inline]
    pub(super) fn note_hit(&self, turn: &mut Turn<'_>, key: &Key, version: Version) {
        if self.shared.replica.eviction.is_aging(version.time) {
            self.refresh(turn, key, version);
        }
    }

    #[cold]
    fn refresh(&self, turn: &mut Turn<'_>, key: &Key, version: Version) {
        if !self.shared.replica.eviction.may_refresh() || turn.misses_member() {
            return;
        }
        turn.outbox.count(Metric::ItemsRefreshed);
        let touch =
            Command { verb: Verb::Touch, name: key.as_bytes(), expiry: Expiry::Keep, ..Command::default() };
        let local = LocalCommand { key, command: &touch, token: 1, received_at: turn.now };
        if self.execute_alone(turn, local, &mut Vec::new()).is_none() {
            // The ID derives from the version, so the coordinator takes all refreshes of one record for one request.
            let hash = xxh3_64_with_seed(&version.time.to_le_bytes(), version.writer);
            let id = MessageId((u128::MAX << 64 | u128::from(hash)).to_be_bytes());
            let owned = OwnedOp::of_item(turn.view, ReplyTo::Discard, id, *key, &touch);
            let op = owned.as_op();
            turn.outbox.count(Metric::InternalRequests);
            self.shared.note_received(turn, &op, None, turn.now);
            self.submit(turn, &[op], turn.now, None);
        }
    }
}
