//! The eviction floor: one version time for the whole cluster, at or below which every record is dropped.
//!
//! With `when-full=evict`, a node without memory raises the floor past its oldest records, and `flush_all` raises it to the
//! present. Members merge floors by their maximum. Local LRU would not work, because anti-entropy copies victims back.
//!
//! Invariant: no record at or below the floor is visible, and none is left after a sweep. So no tombstone is needed.

use super::Replica;
use crate::log::Entry;
use crate::storage::digest::ALL_LEAVES;
use crate::storage::{Cursor, Scan};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed, Ordering::SeqCst};

/// One eviction drops this fraction (1/n) of the records. The sweep visits n records for each that it drops.
const EVICTED_SHARE: usize = 32;
/// Records from which the ages are estimated.
const SAMPLED: usize = 512;
/// The records that one background step visits, plus at most a page.
const VISITED_MAX: usize = 16_384;
/// The lowest floor. It drops nothing, and marks record format 2 as activated.
pub const ACTIVATED: u64 = 1;

/// The floor, and the sweep that drops what lies below it.
#[derive(Debug, Default)]
pub struct Eviction {
    /// 0 until record format 2 is activated.
    floor: AtomicU64,
    /// `when-full=evict`.
    is_on: bool,
    partitions: u16,
    /// The median version time while memory is nearly full, and otherwise 0.
    aging_until: AtomicU64,
    /// The records dropped since the count was last taken.
    dropped: AtomicU64,
    /// Locked before the engine.
    sweep: Mutex<Sweep>,
}

#[derive(Debug, Default)]
struct Sweep {
    /// The floor of the last pass, and the partitions that this has yet to finish, from the highest down.
    floor: u64,
    left: u16,
    cursor: Cursor,
    /// The partition that was sampled last.
    sampled: u16,
}

impl Eviction {
    /// The state for this many partitions. `is_on` is `when-full=evict`.
    #[must_use]
    pub fn new(partitions: u16, is_on: bool) -> Self {
        Self { is_on, partitions, ..Self::default() }
    }

    /// The floor; 0 until record format 2 is activated.
    #[must_use]
    #[inline]
    pub fn floor(&self) -> u64 {
        self.floor.load(SeqCst)
    }

    /// Whether this node evicts when it is full.
    #[must_use]
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on && self.floor() != 0
    }

    /// Whether a record with this version time should be written again when it is read, so that it is evicted later.
    #[must_use]
    #[inline]
    pub fn is_aging(&self, time: u64) -> bool {
        time < self.aging_until.load(Relaxed)
    }

    /// Takes a floor from the log.
    pub fn restore(&self, floor: u64) {
        self.floor.fetch_max(floor, SeqCst);
    }
}

impl Replica {
    /// Raises the floor, and logs it. The caller must keep new versions above it.
    pub fn raise_floor(&self, floor: u64) {
        if self.eviction.floor() < floor && self.eviction.floor.fetch_max(floor, SeqCst) < floor {
            self.persist_floor();
        }
    }

    /// The time up to which a wipeout, a flush or eviction has dropped all records; 0 if none has.
    #[must_use]
    pub fn emptied_at(&self) -> u64 {
        self.wiped_at().max(Some(self.eviction.floor()).filter(|floor| ACTIVATED < *floor).unwrap_or(0))
    }

    /// Appends the floor to the log, if record format 2 is activated.
    pub fn persist_floor(&self) {
        if let time @ ACTIVATED.. = self.eviction.floor()
            && !inject!(self, floors_are_not_logged)
        {
            self.note(&Entry::Floor { time });
        }
    }

    /// Frees memory for a write that did not fit, if this node evicts. Returns whether a retry may succeed.
    #[cold]
    pub(super) fn evict(&self) -> bool {
        if !self.eviction.is_on() || self.is_disk_full() {
            return false;
        }
        let sweep = &mut *self.eviction.sweep.lock();
        loop {
            match self.sweep_page(sweep) {
                Some((_, 0)) => {}
                Some(_) => return true,
                None => {
                    let times = self.sample(sweep);
                    let Some(floor) = times.get(times.len() / EVICTED_SHARE) else { return false };
                    self.raise_floor(*floor);
                }
            }
        }
    }

    /// Drops some of the records below the floor, and estimates ages. Returns how many were dropped since the last call.
    pub fn sweep_evicted(&self) -> u64 {
        if ACTIVATED < self.eviction.floor() || self.eviction.is_on() {
            let mut visited = 0;
            // The lock is released after each page, because writes wait for it.
            while visited < VISITED_MAX
                && self.admits_gc()
                && let Some((records, _)) = { self.sweep_page(&mut self.eviction.sweep.lock()) }
            {
                visited += records + 1;
            }
            let is_full = self.eviction.is_on() && self.capacity_bytes() / 4 * 3 < self.usage().live_bytes;
            let times = if is_full { self.sample(&mut self.eviction.sweep.lock()) } else { Vec::new() };
            self.eviction.aging_until.store(times.get(times.len() / 2).copied().unwrap_or(0), Relaxed);
        }
        self.eviction.dropped.swap(0, Relaxed)
    }

    /// Sweeps one page, and returns the records that it has visited and dropped; `None` if none is left below the floor.
    fn sweep_page(&self, sweep: &mut Sweep) -> Option<(usize, usize)> {
        let floor = self.eviction.floor();
        if sweep.left == 0 {
            (sweep.floor.max(ACTIVATED) < floor).then_some(())?;
            (sweep.floor, sweep.left) = (floor, self.eviction.partitions);
        }
        let (partition, mut visited, mut victims) = (sweep.left - 1, 0, Vec::new());
        let scan = Scan { leaves: ALL_LEAVES, cursor: sweep.cursor, with_values: false };
        let next = self.engine.scan_page(partition, scan, &mut |key, meta, _| {
            visited += 1;
            victims.extend((meta.version.time <= floor).then_some((*key, meta.version)));
            true
        });
        victims.iter().for_each(|(key, version)| self.engine.undo(partition, key, *version));
        self.eviction.dropped.fetch_add(victims.len() as u64, Relaxed);
        (sweep.left, sweep.cursor) = (sweep.left - u16::from(next.is_none()), next.unwrap_or_default());
        Some((visited, victims.len()))
    }

    /// The version times of some records above the floor, in ascending order.
    fn sample(&self, sweep: &mut Sweep) -> Vec<u64> {
        let (floor, mut times) = (self.eviction.floor(), Vec::new());
        for _ in 0..self.eviction.partitions {
            sweep.sampled = (sweep.sampled + 1) % self.eviction.partitions;
            let scan = Scan { leaves: ALL_LEAVES, cursor: Cursor::default(), with_values: false };
            self.engine.scan_page(sweep.sampled, scan, &mut |_, meta, _| {
                times.extend((floor < meta.version.time).then_some(meta.version.time));
                times.len() < SAMPLED
            });
            if SAMPLED <= times.len() {
                break;
            }
        }
        times.sort_unstable();
        times
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::write::tests::replica_of_items;

    #[test]
    fn a_sweep_stops_at_its_limit_and_the_next_ones_continue() {
        let (replica, items) = (replica_of_items(2 * VISITED_MAX), 2 * VISITED_MAX as u64);
        replica.raise_floor(u64::MAX);
        let dropped = [(); 3].map(|()| replica.sweep_evicted());
        assert!((items / 3..items * 3 / 4).contains(&dropped[0]), "{dropped:?}");
        assert_eq!((dropped.iter().sum::<u64>(), replica.usage().keys), (items, 0));
    }
}
