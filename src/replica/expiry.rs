//! Expiry of items: hides them from reads at once, and finds them for deletion by a bounded scan.
//!
//! In the default mode each replica replaces an expired item by the [same tombstone](tombstone_of). Their digests therefore
//! converge, and no older value returns. In strict mode the head of the chain deletes it instead.
//!
//! Invariant: a partition's entry in `due` is no later than the expiry of any item that the running pass has not seen.

use super::Replica;
use crate::ids::Version;
use crate::storage::digest::ALL_LEAVES;
use crate::storage::{Cursor, Meta, Record, Scan};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use violet_client::Key;

/// The records that one call of [`Replica::find_expired`] visits, plus at most a page: a few milliseconds.
const VISITED_MAX: usize = 8_192;

/// What a replica knows about expiry.
#[derive(Debug)]
pub struct Expiry {
    /// Items that expire up to this Unix time in milliseconds have expired.
    now_ms: AtomicU64,
    /// Reads treat them as tombstones.
    pub(super) hides: bool,
    /// The earliest expiry in each partition, and a lower bound of all of them.
    due: Box<[AtomicU64]>,
    earliest: AtomicU64,
    /// The partition of the scan, and where a pass through it continues.
    scan: Mutex<(usize, Option<Cursor>)>,
}

/// The version of the tombstone that replaces an expired item. It is older than any other write that supersedes the item.
pub(super) fn tombstone_of(version: Version) -> Version {
    Version { writer: version.writer.saturating_add(1), ..version }
}

impl Expiry {
    /// The state for this many partitions. `hides` is for the default mode.
    #[must_use]
    pub fn new(partitions: u16, hides: bool) -> Self {
        let (due, earliest) = ((0..partitions).map(|_| u64::MAX.into()).collect(), u64::MAX.into());
        Self { now_ms: 0.into(), hides, due, earliest, scan: Mutex::default() }
    }

    /// Sets the time against which expiry is checked.
    pub fn set_now(&self, now_ms: u64) {
        self.now_ms.store(now_ms, Relaxed);
    }

    /// Whether a record has expired.
    #[must_use]
    #[inline]
    pub fn has_expired(&self, meta: &Meta) -> bool {
        meta.expires_at != 0 && meta.expires_at <= self.now_ms.load(Relaxed)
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
    /// Continues the scan in the partitions that `may_scan` accepts. `delete` gets each expired item, and returns whether it
    /// has deleted it; otherwise a later pass finds the item again.
    pub fn find_expired(
        &self,
        may_scan: impl Fn(u16) -> bool,
        mut delete: impl FnMut(u16, &Key, Version) -> bool,
    ) {
        let (expiry, mut visited, mut expired) = (&self.expiry, 0, Vec::new());
        let (now_ms, (index, cursor)) = (expiry.now_ms.load(Relaxed), &mut *expiry.scan.lock());
        if cursor.is_none() && now_ms < expiry.earliest.load(SeqCst) {
            return;
        }
        expiry.earliest.store(u64::MAX, SeqCst);
        for _ in 0..expiry.due.len() {
            let (partition, due) = (*index as u16, &expiry.due[*index]);
            if cursor.is_none() && due.load(SeqCst) <= now_ms && may_scan(partition) {
                due.store(u64::MAX, SeqCst);
                *cursor = Some(Cursor::default());
            }
            while let Some(from) = cursor.filter(|_| visited < VISITED_MAX) {
                let scan = Scan { leaves: ALL_LEAVES, cursor: from, with_values: false };
                *cursor = self.engine.scan_page(partition, scan, &mut |key, meta, _| {
                    visited += 1;
                    match expiry.has_expired(meta) {
                        true => expired.push((*key, meta.version)),
                        false => expiry.note(partition, meta.expires_at),
                    }
                    true
                });
                for (key, version) in expired.drain(..) {
                    if !delete(partition, &key, version) {
                        expiry.note(partition, now_ms);
                    }
                }
            }
            if cursor.is_some() {
                break;
            }
            *index = (*index + 1) % expiry.due.len();
        }
        expiry
            .earliest
            .fetch_min(expiry.due.iter().map(|due| due.load(SeqCst)).min().unwrap_or(u64::MAX), SeqCst);
    }

    /// Replaces some expired items by tombstones, and returns how many.
    pub fn bury_expired(&self) -> u64 {
        let mut buried = 0;
        self.find_expired(
            |_| self.admits_gc(),
            |partition, key, version| {
                buried += 1;
                if inject!(self, expiry_leaves_no_tombstone) {
                    self.engine.undo(partition, key, version);
                    return true;
                }
                let tombstone = Record { version: tombstone_of(version), ..Record::default() };
                // A sibling set that has replaced the item meanwhile must not be merged with it.
                let mut is_unchanged =
                    |meta: Option<Meta>| (meta?.version == version).then_some(tombstone.version);
                self.engine.write_if(partition, key, tombstone, &mut is_unchanged);
                true
            },
        );
        buried
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::write::tests::replica_of_items;

    #[test]
    fn a_scan_stops_at_its_limit_and_the_next_ones_continue() {
        let (replica, items) = (replica_of_items(3 * VISITED_MAX), 3 * VISITED_MAX as u64);
        assert_eq!(replica.bury_expired(), 0);
        replica.expiry.set_now(1);
        let buried = [(); 4].map(|()| replica.bury_expired());
        assert!((items / 3..items / 2).contains(&buried[0]), "{buried:?}");
        assert_eq!((buried.iter().sum::<u64>(), replica.usage().keys), (items, 0));
    }
}
