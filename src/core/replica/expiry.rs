//! Expiry of items: hides them from reads at once, and finds them for deletion by a bounded scan.
//!
//! In the default mode each replica replaces an expired item by the [same tombstone](expiry_of). Their digests therefore
//! converge, and no older value returns. In strict mode the head of the chain deletes it instead.
//!
//! Invariant: a partition's entry in `due` is no later than the expiry of any item that the running pass has not seen.

use super::Replica;
use crate::ids::Version;
use crate::storage::digest::ALL_LEAVES;
use crate::storage::{Cursor, Meta, Record, Scan, expiry_of};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use violet_client::Key;

/// The records that one background step visits, plus at most a page: a few milliseconds.
const VISITED_MAX: usize = 8_192;
/// Each deleted item allows this many further visits, so the scan keeps up with a high rate of expiry.
const VISITS_PER_DELETED: usize = 8;
/// The items after which a background step ends.
const DELETED_MAX: usize = 16_384;
/// The records that a write without memory visits before it gives up: tens of milliseconds.
const URGENT_VISITED_MAX: usize = 262_144;
/// Such scans are worth their time while they visit at most this many records per expired item, as eviction does.
const URGENT_VISITS_PER_DELETED: usize = 32;
/// Beyond that, they pause for a millisecond per this many visits after each round over the partitions.
const WASTED_VISITS_PER_MS: usize = 4_096;

/// The Unix time in milliseconds against which expiry is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryTime {
    /// The median of most members' clocks.
    Median(u64),
    /// This node's clock, which may be wrong. It hides items, but deletes none.
    Local(u64),
}

/// What a replica knows about expiry.
#[derive(Debug)]
pub struct Expiry {
    /// Items that expire up to this Unix time in milliseconds have expired.
    now_ms: AtomicU64,
    /// The same by the median clock; 0 while that is unknown.
    certain_ms: AtomicU64,
    /// Reads treat expired items as tombstones.
    pub(super) hides: bool,
    /// The earliest expiry in each partition, and a lower bound of all of them.
    due: Box<[AtomicU64]>,
    earliest: AtomicU64,
    /// The last background step found more expired items than it could delete.
    has_backlog: AtomicBool,
    /// The items deleted since the count was last taken.
    buried: AtomicU64,
    /// Locked before the engine.
    scan: Mutex<Position>,
    /// Locked before `scan`.
    urgent: Mutex<UrgentRound>,
}

/// The partition of the scan, and where a pass through it continues.
#[derive(Debug, Default)]
struct Position {
    partition: usize,
    cursor: Option<Cursor>,
}

/// The work of one or more scans.
#[derive(Clone, Copy, Debug, Default)]
struct Work {
    partitions: usize,
    visited: usize,
    found: usize,
    deleted: usize,
}

/// The current round of the scans that writes without memory run.
#[derive(Debug, Default)]
struct UrgentRound {
    work: Work,
    paused_until_ms: u64,
}

impl Expiry {
    /// The state for this many partitions. `hides` is for the default mode.
    #[must_use]
    pub fn new(partitions: u16, hides: bool) -> Self {
        Self {
            now_ms: 0.into(),
            certain_ms: 0.into(),
            hides,
            due: (0..partitions).map(|_| u64::MAX.into()).collect(),
            earliest: u64::MAX.into(),
            has_backlog: false.into(),
            buried: 0.into(),
            scan: Mutex::default(),
            urgent: Mutex::default(),
        }
    }

    /// Sets the time against which expiry is checked.
    pub fn set_now(&self, time: ExpiryTime) {
        let (now_ms, certain_ms) = match time {
            ExpiryTime::Median(ms) => (ms, ms),
            ExpiryTime::Local(ms) => (ms, 0),
        };
        self.now_ms.store(now_ms, Relaxed);
        self.certain_ms.store(certain_ms, Relaxed);
    }

    /// Whether expired items may be deleted, because the median clock is known.
    #[must_use]
    #[inline]
    pub fn is_certain(&self) -> bool {
        self.certain_ms.load(Relaxed) != 0
    }

    /// Whether an item with this expiry may be deleted.
    #[must_use]
    pub fn may_delete(&self, expires_at: u64) -> bool {
        (1..=self.certain_ms.load(Relaxed)).contains(&expires_at)
    }

    /// Whether expired items are waiting for the next background step.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.has_backlog.load(Relaxed)
    }

    /// Whether a record has expired.
    #[must_use]
    #[inline]
    pub fn has_expired(&self, meta: &Meta) -> bool {
        self.has_passed(meta.expires_at)
    }

    /// Whether an expiry time has passed; 0 never does.
    #[must_use]
    #[inline]
    pub fn has_passed(&self, expires_at: u64) -> bool {
        expires_at != 0 && expires_at <= self.now_ms.load(Relaxed)
    }

    /// Notes the expiry of an item that was stored.
    pub fn note(&self, partition: u16, expires_at: u64) {
        for due in self.due.get(usize::from(partition)).into_iter().chain([&self.earliest]) {
            if expires_at != 0 && expires_at < due.load(SeqCst) {
                due.fetch_min(expires_at, SeqCst);
            }
        }
    }
}

impl Replica {
    /// One background step in the partitions that `may_scan` accepts. `delete` gets each expired item, and returns whether it
    /// has deleted it; otherwise a later pass finds the item again.
    pub fn find_expired(
        &self,
        may_scan: impl Fn(u16) -> bool,
        mut delete: impl FnMut(u16, &Key, Version) -> bool,
    ) {
        let is_enough = |work: &Work| {
            VISITED_MAX + VISITS_PER_DELETED * work.deleted <= work.visited || DELETED_MAX <= work.deleted
        };
        let work =
            self.scan_expired(self.expiry.certain_ms.load(Relaxed), &is_enough, &may_scan, &mut delete);
        let is_productive = work.visited < URGENT_VISITS_PER_DELETED * work.found;
        self.expiry
            .has_backlog
            .store(is_productive && (is_enough(&work) || work.deleted < work.found), Relaxed);
    }

    /// One background step of the default mode. Returns how many items were deleted since the last call.
    pub fn bury_expired(&self) -> u64 {
        self.find_expired(|_| self.admits_gc(), |partition, key, version| self.bury(partition, key, version));
        self.expiry.buried.swap(0, Relaxed)
    }

    /// Deletes a few expired items for a write that did not fit. Returns whether there were any.
    pub(super) fn bury_urgently(&self) -> bool {
        let (now_ms, round) = (self.expiry.certain_ms.load(Relaxed), &mut *self.expiry.urgent.lock());
        if now_ms < round.paused_until_ms {
            return false;
        }
        let is_enough = |work: &Work| 0 < work.deleted || URGENT_VISITED_MAX <= work.visited;
        let mut bury = |partition, key: &Key, version| self.bury(partition, key, version);
        let work = self.scan_expired(now_ms, &is_enough, &|_| true, &mut bury);
        round.work.partitions += work.partitions;
        round.work.visited += work.visited;
        round.work.deleted += work.deleted;
        if self.expiry.due.len() <= round.work.partitions || URGENT_VISITED_MAX <= round.work.visited {
            // Without the pause, a full cache would take writes only as fast as its items expire.
            let Work { visited, deleted, .. } = std::mem::take(&mut round.work);
            let wasted = visited.saturating_sub(URGENT_VISITS_PER_DELETED * deleted);
            round.paused_until_ms = now_ms + (wasted / WASTED_VISITS_PER_MS) as u64;
        }
        0 < work.deleted
    }

    /// Drops all items that have expired at this time, without tombstones.
    pub(super) fn drop_expired(&self, now_ms: u64) {
        self.scan_expired(now_ms, &|_| false, &|_| true, &mut |partition, key, version| {
            self.purge(partition, key, version);
            true
        });
    }

    /// Replaces an expired item by its tombstone, or drops it if that could be collected at once.
    fn bury(&self, partition: u16, key: &Key, version: Version) -> bool {
        self.expiry.buried.fetch_add(1, Relaxed);
        if inject!(self, expiry_leaves_no_tombstone) {
            self.engine.undo(partition, key, version);
        } else if self.gc.collects_expiry(version.time) {
            self.purge(partition, key, version);
        } else {
            let tombstone = Record { version: expiry_of(version), ..Record::default() };
            // A sibling set that has replaced the item meanwhile must not be merged with it.
            let mut is_unchanged =
                |meta: Option<Meta>| (meta?.version == version).then_some(tombstone.version);
            self.engine.write_if(partition, key, tombstone, &mut is_unchanged);
        }
        true
    }

    /// Continues the scan until the work `is_enough`, for at most one round over the partitions.
    fn scan_expired(
        &self,
        now_ms: u64,
        is_enough: &dyn Fn(&Work) -> bool,
        may_scan: &dyn Fn(u16) -> bool,
        delete: &mut dyn FnMut(u16, &Key, Version) -> bool,
    ) -> Work {
        let (expiry, mut work, mut expired) = (&self.expiry, Work::default(), Vec::new());
        let Position { partition: index, cursor } = &mut *expiry.scan.lock();
        if cursor.is_none() && now_ms < expiry.earliest.load(SeqCst) {
            return work;
        }
        while work.partitions < expiry.due.len() {
            if is_enough(&work) {
                return work;
            }
            let (partition, due) = (*index as u16, &expiry.due[*index]);
            if cursor.is_none() && due.load(SeqCst) <= now_ms && may_scan(partition) {
                due.store(u64::MAX, SeqCst);
                *cursor = Some(Cursor::default());
            }
            if let Some(from) = *cursor {
                let scan = Scan { leaves: ALL_LEAVES, cursor: from, with_values: false };
                *cursor = self.engine.scan_page(partition, scan, &mut |key, meta, _| {
                    work.visited += 1;
                    match (1..=now_ms).contains(&meta.expires_at) {
                        true => expired.push((*key, meta.version)),
                        false => expiry.note(partition, meta.expires_at),
                    }
                    true
                });
                work.found += expired.len();
                for (key, version) in expired.drain(..) {
                    match delete(partition, &key, version) {
                        true => work.deleted += 1,
                        false => expiry.note(partition, now_ms),
                    }
                }
            }
            if cursor.is_none() {
                *index = (*index + 1) % expiry.due.len();
                work.partitions += 1;
            }
        }
        // In this order, an item that is noted meanwhile lowers one of the two.
        expiry.earliest.store(u64::MAX, SeqCst);
        let earliest = expiry.due.iter().map(|due| due.load(SeqCst)).min();
        expiry.earliest.fetch_min(earliest.unwrap_or(u64::MAX), SeqCst);
        work
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::write::tests::{key, replica_of_items, set};

    #[test]
    fn a_scan_stops_at_its_limit_and_the_next_ones_continue() {
        let (replica, items) = (replica_of_items(3 * DELETED_MAX), 3 * DELETED_MAX as u64);
        assert_eq!(replica.bury_expired(), 0);
        replica.expiry.set_now(ExpiryTime::Median(1));
        let steps = [(); 4].map(|()| (replica.bury_expired(), replica.expiry.has_backlog()));
        assert!((items / 3..items / 2).contains(&steps[0].0) && steps[0].1 && !steps[3].1, "{steps:?}");
        assert_eq!((steps.iter().map(|step| step.0).sum::<u64>(), replica.usage().keys), (items, 0));
    }

    #[test]
    fn fruitless_scans_are_bounded_and_then_pause() {
        let replica = replica_of_items(0);
        (0..URGENT_VISITED_MAX + 3 * VISITED_MAX)
            .for_each(|number| assert!(set(&replica, number, (2, 0), 0)));
        replica.expiry.note(0, 1);
        replica.expiry.set_now(ExpiryTime::Median(1));
        let cursor = || replica.expiry.scan.lock().cursor;
        assert!(replica.bury_expired() == 0 && !replica.bury_urgently() && cursor().is_some());
        let paused_at = cursor();
        assert!(!replica.bury_urgently() && cursor() == paused_at);
        replica.expiry.set_now(ExpiryTime::Median(100));
        assert!(!replica.bury_urgently() && cursor().is_none());
    }

    #[test]
    fn the_local_clock_hides_an_item_but_neither_deletes_it_nor_replicates_a_tombstone() {
        let replica = replica_of_items(1);
        replica.expiry.set_now(ExpiryTime::Local(5));
        assert!(replica.meta(0, &key(0)).unwrap().removed);
        assert!(replica.bury_expired() == 0 && !replica.bury_urgently());
        assert!(replica.read_record(0, &key(0), &mut Vec::new()).unwrap().unwrap().value.is_some());
    }
}
