//! Quota that a shard reserves for upcoming writes.
//!
//! Before a key is added or grows on a cluster that is short of memory, its coordinator asks every replica to reserve memory.
//! Otherwise some would have replaced the old value when another refuses the new one.

use super::Place;

/// How long a reservation lasts. The coordinator collects all answers and writes in less than this.
const KEPT_NANOS: u64 = 2_000_000_000;

/// The reservations of one shard. There are few: each is for a write in progress.
#[derive(Debug, Default)]
pub(super) struct Promises {
    made: Vec<Promise>,
}

#[derive(Debug)]
struct Promise {
    place: Place,
    bytes: usize,
    /// When the reservation expires, in nanoseconds since the Unix epoch.
    until: u64,
}

impl Promises {
    pub(super) fn bytes(&self) -> usize {
        self.made.iter().map(|promise| promise.bytes).sum()
    }

    /// Holds the caller's quota for the next write at this place.
    pub(super) fn make(&mut self, place: Place, bytes: usize, now: u64) {
        if 0 < bytes {
            self.made.push(Promise { place, bytes, until: now.saturating_add(KEPT_NANOS) });
        }
    }

    /// Ends the reservation for this place and the expired ones. Their quota passes to the caller.
    #[inline]
    #[must_use]
    pub(super) fn end(&mut self, place: Option<Place>, now: u64) -> usize {
        if self.made.is_empty() {
            return 0;
        }
        let ended = self.made.extract_if(.., |promise| Some(promise.place) == place || promise.until < now);
        ended.map(|promise| promise.bytes).sum()
    }
}
