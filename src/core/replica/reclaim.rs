//! Frees the memory of records that no client can read, in the background and for a write that does not fit.
//!
//! Invariant: a live key is evicted, or a write refused, only after expired items and collectable tombstones are gone. The
//! tombstones of deletes go last, because an absent member is most likely to need those.

use super::Replica;
use crate::ids::Version;
use crate::storage::Tombstone;
use crate::storage::ram::Tiered;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use violet_client::Key;

/// Deletes of absent keys may leave one tombstone, of about 85 bytes, per this many bytes of capacity.
const CAPACITY_PER_TOMBSTONE: usize = 2_048;
/// The expiry tombstones after which a background step ends: a few milliseconds.
const COLLECTED_MAX: usize = 16_384;

/// The version times before which tombstones may be collected.
#[derive(Clone, Copy, Debug, Default)]
pub struct Horizons {
    /// Those of deletes, in the background.
    pub deletes: u64,
    /// Those of expired items, in the background.
    pub expiries: u64,
    /// Those of deletes, for a write that does not fit.
    pub urgent_deletes: u64,
    /// Those of expired items, while memory is short.
    pub urgent_expiries: u64,
}

/// The state of tombstone GC outside the engine.
#[derive(Debug, Default)]
pub(super) struct Gc {
    /// The current [`Horizons`].
    expiries: AtomicU64,
    urgent_deletes: AtomicU64,
    urgent_expiries: AtomicU64,
    /// The newest record that was dropped where a tombstone would have been due.
    purged_until: AtomicU64,
    has_many_tombstones: AtomicBool,
}

impl Gc {
    /// Whether the next background step would collect an expiry tombstone with this version time.
    pub(super) fn collects_expiry(&self, time: u64) -> bool {
        time < self.expiries.load(Relaxed)
    }
}

impl Replica {
    /// Adopts new horizons, and collects some of the tombstones behind them.
    pub fn sweep(&self, horizons: Horizons) {
        if inject!(self, tombstones_without_agreement) {
            self.engine
                .partitions_held()
                .into_iter()
                .for_each(|partition| self.engine.agree(partition, u64::MAX));
        }
        let has_items = self.eviction.floor() != 0;
        let expiries =
            horizons.expiries.max(if self.engine.is_short() { horizons.urgent_expiries } else { 0 });
        self.gc.expiries.store(expiries, Relaxed);
        self.gc.urgent_deletes.store(horizons.urgent_deletes, Relaxed);
        self.gc.urgent_expiries.store(horizons.urgent_expiries, Relaxed);
        // With items, `make_room` decides the order.
        self.engine.limit_early_gc(if has_items { 0 } else { horizons.urgent_deletes });
        let mut collected = 0;
        while collected < COLLECTED_MAX
            && self.admits_gc()
            && let count @ 1.. = self.engine.collect(Tombstone::Expiry, expiries)
        {
            collected += count;
        }
        self.engine.sweep(horizons.deletes);
        let memory_bytes = self.tiered().map_or_else(|| self.capacity_bytes(), Tiered::memory_capacity_bytes);
        let are_many = memory_bytes / CAPACITY_PER_TOMBSTONE <= self.usage().tombstones;
        self.gc.has_many_tombstones.store(are_many, Relaxed);
    }

    /// Frees memory for a write that did not fit. Returns whether a retry may succeed.
    #[cold]
    pub(super) fn make_room(&self, partition: u16) -> bool {
        if self.eviction.floor() == 0 {
            return false;
        }
        // Concurrent writes mostly work in different shards.
        let shard = self.engine.shard_of(partition);
        let collect = |kind, horizon: &AtomicU64| 0 < self.engine.collect(kind, horizon.load(Relaxed));
        let reclaim = || {
            !self.is_saturated()
                && !inject!(self, expired_items_displace_data)
                && (collect(Tombstone::Expiry, &self.gc.urgent_expiries)
                    || self.bury_urgently(shard)
                    || collect(Tombstone::Delete, &self.gc.urgent_deletes))
        };
        !self.is_disk_full()
            && (self.drop_evicted(shard) || reclaim() || (self.eviction.is_on() && self.evict()))
    }

    /// Whether memory is running out while items are in use. Expiry then keeps the replicas' digests from being equal.
    #[must_use]
    pub fn is_short_with_items(&self) -> bool {
        self.eviction.floor() != 0 && self.engine.is_short()
    }

    /// Drops a record as if its tombstone had been collected. Returns whether it was still there.
    pub(super) fn purge(&self, partition: u16, key: &Key, version: Version) -> bool {
        self.note_purged(version.time);
        self.engine.undo(partition, key, version)
    }

    /// Records that keys were deleted up to this time without a tombstone that says so.
    pub(super) fn note_purged(&self, time: u64) {
        self.gc.purged_until.fetch_max(time, Relaxed);
    }

    /// The version time of the newest tombstone that this process has garbage-collected.
    #[must_use]
    pub fn purged_until(&self) -> u64 {
        self.engine.purged_until().max(self.gc.purged_until.load(Relaxed))
    }

    /// Whether tombstones exceeded their share of the memory at the last sweep.
    #[must_use]
    pub fn has_many_tombstones(&self) -> bool {
        self.gc.has_many_tombstones.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::eviction::ACTIVATED;
    use crate::replica::expiry::ExpiryTime;
    use crate::replica::write::tests::{key, remove, replica_of_items, replica_with, set};

    #[test]
    fn ttl_churn_neither_refuses_nor_evicts_nor_collects_deletes() {
        for evicts in [false, true] {
            let replica = replica_with(5, evicts);
            (0..1_000).for_each(|number| assert!(set(&replica, number, (2, 0), 3_000)));
            remove(&replica, 0, 3);
            replica.agree(0, u64::MAX);
            replica.sweep(Horizons { urgent_deletes: u64::MAX, urgent_expiries: u64::MAX, ..<_>::default() });
            for time in 1_000..30_000 {
                replica.expiry.set_now(ExpiryTime::Median(time));
                assert!(set(&replica, time as usize, (time, time + 100), 100), "at {time}");
            }
            assert_eq!(replica.eviction.floor(), ACTIVATED);
            assert!(replica.meta(0, &key(0)).unwrap().removed && 10_000 < replica.purged_until());
        }
    }

    #[test]
    fn without_reclaiming_the_same_churn_fills_the_node() {
        let replica = replica_with(5, false);
        replica
            .bugs
            .get_or_init(|| crate::inject::Bugs { expired_items_displace_data: true, ..<_>::default() });
        replica.expiry.set_now(ExpiryTime::Median(5));
        assert!(!(1_000..40_000).all(|number| set(&replica, number, (2, 1), 100)));
    }

    #[test]
    fn a_step_collects_a_bounded_number_of_expiry_tombstones() {
        let replica = replica_of_items(2 * COLLECTED_MAX);
        replica.expiry.set_now(ExpiryTime::Median(1));
        while 0 < replica.bury_expired() {}
        let left = [2, 3, 3].map(|expiries| {
            replica.sweep(Horizons { expiries, ..Horizons::default() });
            replica.usage().tombstones
        });
        assert_eq!(left, [2 * COLLECTED_MAX, COLLECTED_MAX, 0]);
    }
}
