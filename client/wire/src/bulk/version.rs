//! The version of a write, and all meanings of its writer.
//!
//! A writer breaks ties between equal times. Logs, dumps and frames have no other room, so it also says how the version arose:
//!
//! | Origin | Writer |
//! |---|---|
//! | A node's process, or a run of `load` | Random |
//! | [`Version::unordered`] | That of the process, with bit 32 flipped |
//! | [`Version::expiry`] | Above the item's, with the low half set |
//! | [`Version::raised`] | A little above the original's |
//! | [`Version::rebased`] | The original time |
//! | [`Version::exported`] | 2^63 |
//! | [`Version::dated`] | Above 2^63 |
//! | [`Version::with_value_hash`] | The original's high half, and a hash |
//! | [`Version::lost`] | 0 |
//! | [`Version::MAX`] | All bits set |
//!
//! A random writer looks like an expiry's with a probability of 2^-32. These values are stored, so they must never change.

use std::fmt;

const LOW_HALF: u64 = u32::MAX as u64;
/// It is outside the low half, which marks an expiry.
const UNORDERED_BIT: u64 = 1 << 32;
/// No time reaches this, so a writer from here on never passes for that of a rebased version.
const EXPORTER: u64 = 1 << 63;
/// The most that [`Version::expiry`] or [`Version::raised`] adds to a writer.
const ADDEND_MAX: u64 = 1 << 32;

/// The version of a write: a hybrid logical clock timestamp (Kulkarni et al. 2014), unique per node, with the
/// writer's ID as tie-breaker. The greater version wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Version {
    /// Nanoseconds since the Unix epoch, advanced past every version that the writer has observed.
    pub time: u64,
    /// The random ID of the writing process, or what a constructor has made of it. Other code only copies and compares it.
    pub writer: u64,
}

impl Version {
    /// Supersedes every other version.
    pub const MAX: Self = Self { time: u64::MAX, writer: u64::MAX };

    /// This version for a write that its process may store without leading the partition.
    #[inline]
    #[must_use]
    pub fn unordered(self) -> Self {
        Self { writer: self.writer ^ UNORDERED_BIT, ..self }
    }

    /// The version of the tombstone that replaces this item when it expires. It is older than any write that supersedes the item.
    #[inline]
    #[must_use]
    pub fn expiry(self) -> Self {
        Self { writer: self.writer.saturating_add(1) | LOW_HALF, ..self }
    }

    /// Whether a tombstone's version comes from [`Self::expiry`]. The highest writer belongs to the tombstone of a rollback.
    #[inline]
    #[must_use]
    pub fn is_expiry(self) -> bool {
        self.writer & LOW_HALF == LOW_HALF && self.writer != u64::MAX
    }

    /// The version of the tombstone that stands for this write, which its coordinator has lost. It loses against the write.
    #[inline]
    #[must_use]
    pub fn lost(self) -> Self {
        Self { writer: 0, ..self }
    }

    /// Whether this comes from [`Self::lost`].
    #[inline]
    #[must_use]
    pub fn is_lost(self) -> bool {
        self.writer == 0
    }

    /// A version of the same time that supersedes this one, and those raised by fewer steps.
    #[must_use]
    pub fn raised(self, steps: u64) -> Self {
        Self { writer: self.writer.saturating_add(steps), ..self }
    }

    /// This version moved to a later time. Versions that are moved to the same time keep their order.
    #[must_use]
    pub fn rebased(self, time: u64) -> Self {
        Self { time, writer: self.time }
    }

    /// The times that this version may have had, if it comes from [`Self::rebased`]. It is the last one, unless the record has
    /// expired or was raised since.
    #[must_use]
    pub fn original_times(self) -> std::ops::RangeInclusive<u64> {
        self.writer.saturating_sub(ADDEND_MAX)..=self.writer
    }

    /// The version that `violet-export` gives a line that it has read shortly after this time.
    #[must_use]
    pub fn exported(time: u64) -> Self {
        Self { time, writer: EXPORTER }
    }

    /// Whether this is a version of `violet-export`.
    #[must_use]
    pub fn is_exported(self) -> bool {
        self == Self::exported(self.time)
    }

    /// The version of a record that `load --as-of` dates to this time. Of two such records, the one that is loaded later wins.
    #[must_use]
    pub fn dated(time: u64, loaded_at: u64) -> Self {
        Self { time, writer: EXPORTER | loaded_at }
    }

    /// This version made specific to one value.
    #[must_use]
    pub fn with_value_hash(self, hash: u64) -> Self {
        Self { writer: self.writer & !LOW_HALF | hash & LOW_HALF, ..self }
    }

    /// Whether two versions had the same writer before [`Self::with_value_hash`].
    #[must_use]
    pub fn has_origin_of(self, other: Self) -> bool {
        (self.writer ^ other.writer) & !LOW_HALF == 0
    }
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:04x}", self.time, self.writer >> 48)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: Version = Version { time: 7, writer: 0xaaaa_aaaa_0000_0005 };

    #[test]
    fn each_origin_has_its_stored_writer() {
        for (version, time, writer) in [
            (WRITE.unordered(), 7, 0xaaaa_aaab_0000_0005),
            (WRITE.expiry(), 7, 0xaaaa_aaaa_ffff_ffff),
            (WRITE.raised(2), 7, 0xaaaa_aaaa_0000_0007),
            (WRITE.rebased(9), 9, 7),
            (Version::exported(7), 7, 0x8000_0000_0000_0000),
            (Version::dated(7, 9), 7, 0x8000_0000_0000_0009),
            (WRITE.with_value_hash(0x1111_1111_2222_2222), 7, 0xaaaa_aaaa_2222_2222),
            (WRITE.lost(), 7, 0),
        ] {
            assert_eq!((version.time, version.writer), (time, writer));
            assert_eq!(version.is_expiry(), version == WRITE.expiry());
            assert_eq!(version.is_exported(), version == Version::exported(7));
            assert_eq!(version.is_lost(), version == WRITE.lost());
        }
        assert!(!Version::MAX.is_expiry());
    }

    #[test]
    fn a_rebased_version_tells_its_time_after_it_has_expired() {
        for time in [1, LOW_HALF, 1_800_000_000_000_000_000] {
            let rebased = Version { time, ..WRITE }.rebased(u64::MAX);
            assert!(
                [rebased, rebased.raised(9), rebased.expiry()]
                    .iter()
                    .all(|it| it.original_times().contains(&time))
            );
        }
    }

    #[test]
    fn the_python_exporter_writes_the_same_writer() {
        let script = include_str!("../../../python/violet_export.py");
        assert!(script.contains(&format!("\nWRITER = \"{EXPORTER:x}\"\n")));
    }
}
