//! Rebases old versions above the floor that a wipeout, a flush or eviction has left, because nodes refuse them otherwise.
//!
//! All times up to the end of a short window above the floor are compressed into that window, on a logarithmic scale of
//! age. A cache evicts by version time, so a hash of the key spreads the records that the scale cannot tell apart.
//!
//! A deleted key is rebased in the same way, above the tombstones that the cluster has collected, because an absent member or
//! an old copy of a data directory may still have its tombstone. Such a floor is a multiple of [`STEP_NANOS`], so a later load
//! can recover both it and the original time from the version.
//!
//! Invariant: the result depends only on the floor, the key and the version, and the versions of a key keep their order. So
//! a repeated load changes nothing, and the newer of two dumps wins.

use violet_client::Key;
use violet_client::members::Version;
use violet_client::members::import::AHEAD_NANOS_MAX;
use xxhash_rust::xxh3::xxh3_64;

/// With `SPREAD_NANOS`, this orders any two keys whose ages differ by 0.05%.
const MANTISSA_BITS: u32 = 20;
/// Records of equal age are spread over this many timestamps: several for each of the 32 steps in which a cache evicts.
const SPREAD_NANOS: u64 = 256;
/// The length of the window, about 47 ms.
pub const WINDOW_NANOS: u64 = compress(u64::MAX) + 1;
const _: () = assert!(WINDOW_NANOS < AHEAD_NANOS_MAX);
/// About 268 ms. A longer step puts keys further above the tombstones. With a shorter one, more than 1 in 2 billion ordinary
/// versions would pass for rebased.
pub const STEP_NANOS: u64 = 1 << 28;
const _: () = assert!(WINDOW_NANOS < STEP_NANOS);

/// The time up to which some node has dropped all records; 0 if none has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Floor(pub u64);

impl Floor {
    /// The floor above the tombstones that were collected up to this time; `None` if this floor covers them.
    pub fn above_tombstones(self, collected_until: u64) -> Option<Self> {
        let floor = collected_until.max(self.window_end()).checked_next_multiple_of(STEP_NANOS);
        floor.filter(|_| self.0 < collected_until).map(Self)
    }

    /// The floor from [`Self::above_tombstones`] on which a version was rebased, if any.
    pub fn below(key: &Key, version: Version) -> Option<Self> {
        let floor = Self(version.time - version.time % STEP_NANOS);
        (0 < floor.0 && floor.is_rebased(key, version)).then_some(floor)
    }

    /// The latest time of a rebased version.
    pub fn window_end(self) -> u64 {
        if self.0 == 0 { 0 } else { self.0.saturating_add(WINDOW_NANOS) }
    }

    /// The version under which to store a record.
    pub fn rebase(self, key: &Key, version: Version) -> Version {
        if self.window_end() < version.time || self.is_rebased(key, version) {
            return version;
        }
        version.rebased(self.rebased_time(key, version.time))
    }

    /// The version before it was rebased on this floor, without its writer.
    pub fn original(self, key: &Key, version: Version) -> Version {
        if !self.is_rebased(key, version) {
            return version;
        }
        Version { time: *version.original_times().end(), ..Version::default() }
    }

    /// Whether `held` is newer than `written`, and a node may not see that once `written` is rebased.
    pub fn masks_newer(self, key: &Key, written: Version, held: Version) -> bool {
        self.original(key, written) < held && held.time <= self.window_end() && !self.is_rebased(key, held)
    }

    fn is_rebased(self, key: &Key, version: Version) -> bool {
        let (earliest, latest) = version.original_times().into_inner();
        earliest <= self.window_end()
            && (self.rebased_time(key, earliest)..=self.rebased_time(key, latest)).contains(&version.time)
    }

    fn rebased_time(self, key: &Key, time: u64) -> u64 {
        let (end, spread) = (self.window_end(), xxh3_64(key.as_bytes()) % SPREAD_NANOS);
        (end - compress(end.saturating_sub(time)).saturating_sub(spread)).max(1)
    }
}

/// An age as the bits of a floating-point number. The result is monotonic, and at most the age.
const fn compress(age: u64) -> u64 {
    let exponent = (age | 1).ilog2().saturating_sub(MANTISSA_BITS);
    ((exponent as u64) << MANTISSA_BITS) + (age >> exponent)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOOR: Floor = Floor(1_800_000_000_000_000_000);

    fn key(number: u64) -> Key {
        Key::parse(&number.to_le_bytes()).unwrap()
    }

    fn at(time: u64) -> Version {
        Version { time, writer: 1 << 63 }
    }

    #[test]
    fn the_versions_of_a_key_keep_their_order_above_the_floor() {
        let end = FLOOR.window_end();
        let edges = (0..61).map(|bit| end - (1 << bit)).chain([1, FLOOR.0, end]);
        for time in edges.flat_map(|edge| [edge - 1, edge]) {
            let [older, newer] = [time, time + 1].map(|time| FLOOR.rebase(&key(1), at(time)));
            assert!(FLOOR.0.max(time.saturating_sub(1)) < older.time && older < newer, "{time}");
            assert_eq!(FLOOR.rebase(&key(1), older), older);
        }
        assert_eq!(FLOOR.rebase(&key(1), at(end + 1)), at(end + 1));
        assert_eq!([0, 5].map(|time| Floor(0).rebase(&key(1), at(time)).time), [1, 5]);
    }

    #[test]
    fn the_floor_above_tombstones_and_the_original_time_can_be_recovered() {
        assert_eq!([0, FLOOR.0, u64::MAX].map(|time| FLOOR.above_tombstones(time)), [None; 3]);
        let floor = FLOOR.above_tombstones(FLOOR.0 + 1).unwrap();
        assert!(FLOOR.window_end() <= floor.0);
        for time in (0..61).map(|bit| floor.0 - (1 << bit)).chain([1, floor.window_end()]) {
            let rebased = floor.rebase(&key(time), at(time));
            assert_eq!(Floor::below(&key(time), rebased), Some(floor));
            assert_eq!(floor.original(&key(time), rebased).time, time);
            assert_eq!(Floor::below(&key(time), at(rebased.time)), None);
        }
    }

    #[test]
    fn keys_keep_the_order_of_their_ages() {
        let ages = std::iter::successors(Some(1_000_000_000), |age| Some(age + age / 2_000)).take(40_000);
        assert!(ages.map(|age| FLOOR.rebase(&key(age), at(FLOOR.0 - age)).time).is_sorted_by(|a, b| b < a));
    }

    #[test]
    fn only_a_direct_write_in_the_window_is_masked() {
        let (key, old) = (key(1), at(FLOOR.0 - 9));
        let rebased = FLOOR.rebase(&key, old);
        for written in [old, rebased] {
            let edited = rebased.raised(5_000);
            let held = [at(FLOOR.0), at(FLOOR.0 + 1), at(FLOOR.0 - 10), rebased, edited];
            assert_eq!(
                held.map(|held| FLOOR.masks_newer(&key, written, held)),
                [true, true, false, false, false]
            );
        }
    }
}
