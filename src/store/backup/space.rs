//! Disk admission control of a master. Backups report their [`BackupSpace`], and each master may use an equal share of
//! each. That gives the [`Quota`] of its log, which limits the live data and the garbage.
//!
//! Invariant: a log stays near half of its quota at most, because a recovery writes it again before it is deleted.

use serde::{Deserialize, Serialize};
use violet_base::sorted::CompactSort;

/// A master opens no segment on a backup with less space: the segment's header and the largest chunk must fit.
const HEAD_BYTES_MIN: u64 = 128 << 10;
/// Masters plan without this much of each backup's space, so that they can always open the segment that reads need.
const MARGIN_BYTES: u64 = 2 * HEAD_BYTES_MIN;
/// New keys and larger values are refused when the live data takes this percentage of the quota.
const LIVE_PERCENT: u64 = 30;
/// Cleaning is urgent when the log takes this percentage.
const CLEAN_PERCENT: u64 = 40;
/// A segment takes at most this fraction (1/n) of the quota, but may always have [`SEGMENT_BYTES_MIN`].
const SEGMENT_SHARE: u64 = 64;
const SEGMENT_BYTES_MIN: u64 = 32 << 10;
/// An epoch, and the writes by which clients may outrun the cleaner, take at most this fraction (1/n) of the quota.
const STEP_SHARE: u64 = 16;

/// The used and free disk space of one backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSpace {
    /// The bytes of its copies.
    pub stored_bytes: u64,
    /// The bytes available for further copies.
    pub spare_bytes: u64,
}

impl BackupSpace {
    /// Stands for a backup that reports nothing.
    pub const UNLIMITED: Self = Self { stored_bytes: 0, spare_bytes: 1 << 48 };

    /// Whether the backup's space is limited, so that masters need to know it.
    #[must_use]
    pub fn is_limited(self) -> bool {
        self.spare_bytes < Self::UNLIMITED.spare_bytes
    }

    /// Whether a head can be opened there.
    #[must_use]
    pub fn takes_head(self) -> bool {
        HEAD_BYTES_MIN <= self.spare_bytes
    }

    /// Whether a further copy of this length leaves room for heads.
    #[must_use]
    pub fn takes_copy(self, bytes: u32) -> bool {
        !Self { spare_bytes: self.spare_bytes.saturating_sub(bytes.into()), ..self }.is_full()
    }

    /// Whether it is more than half full, so that others are preferred.
    #[must_use]
    pub fn is_crowded(self) -> bool {
        self.spare_bytes < self.stored_bytes
    }

    /// Whether it is 80% full, and the last resort.
    #[must_use]
    pub fn is_full(self) -> bool {
        self.spare_bytes < MARGIN_BYTES + self.stored_bytes / 4
    }

    fn usable_bytes(self) -> u64 {
        self.spare_bytes.saturating_sub(MARGIN_BYTES)
    }
}

/// What the backups' disks allow for one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// The log's length if all logs grew until the disks are full.
    pub total_bytes: u64,
    /// How much it can grow now.
    pub spare_bytes: u64,
}

/// The sizes of a log's contents.
#[derive(Clone, Copy, Debug)]
pub struct Contents {
    /// The bytes of all entries, including those that no backup has yet.
    pub log_bytes: u64,
    /// The bytes of the latest entries of all records.
    pub live_bytes: u64,
    /// The bytes that the completion records would take if they were appended again.
    pub completion_bytes: u64,
}

impl Quota {
    /// The quota of a log that keeps `backups` copies of each segment on the disks in `spaces`.
    #[must_use]
    pub fn of(spaces: &[BackupSpace], backups: usize) -> Self {
        let longest = |bytes: fn(&BackupSpace) -> u64| {
            let shares = spaces
                .iter()
                .map(|space| bytes(space).min(BackupSpace::UNLIMITED.spare_bytes) / spaces.len() as u64);
            longest_log(shares.collect(), backups)
        };
        Self {
            total_bytes: longest(|space| space.stored_bytes.saturating_add(space.usable_bytes())),
            spare_bytes: longest(|space| space.usable_bytes()),
        }
    }

    /// The live data at which growth is refused.
    #[must_use]
    pub fn live_bytes_max(self) -> u64 {
        self.total_bytes * LIVE_PERCENT / 100
    }

    /// The longest segment. Space is freed in whole segments.
    #[must_use]
    pub fn segment_bytes(self) -> u64 {
        (self.total_bytes / SEGMENT_SHARE).max(SEGMENT_BYTES_MIN)
    }

    /// The longest epoch, and the most that the cleaner appends between two reviews.
    #[must_use]
    pub fn step_bytes(self) -> u64 {
        self.total_bytes / STEP_SHARE
    }

    /// The length that cleaning is sure to reach, with padding, headers and partly obsolete segments.
    pub(super) fn cleaned_bytes(self, contents: Contents) -> u64 {
        contents.live_bytes + contents.live_bytes / 7 + 2 * self.segment_bytes()
    }

    /// The length above which cleaning is urgent. Dead logs lower it while they take space.
    fn clean_at(self, contents: Contents) -> u64 {
        let planned =
            (self.total_bytes * CLEAN_PERCENT / 100).min(contents.log_bytes.midpoint(self.spare_bytes));
        planned.max(self.cleaned_bytes(contents))
    }

    /// Whether cleaning is urgent.
    #[must_use]
    pub fn is_tight(self, contents: Contents) -> bool {
        self.clean_at(contents) < contents.log_bytes
    }

    /// Whether nothing may be appended.
    #[must_use]
    pub fn is_exhausted(self) -> bool {
        self.spare_bytes < SEGMENT_BYTES_MIN
    }

    /// The bytes that may be appended until the next review. If the cleaner `has_room`, writes wait for it at some point.
    #[must_use]
    pub fn credit(self, contents: Contents, has_room: bool) -> u64 {
        let step = self.step_bytes().min(self.spare_bytes / 4);
        let until_full = self.live_bytes_max().checked_sub(contents.live_bytes).map(|it| it + step / 8);
        let until_stall =
            has_room.then(|| (self.clean_at(contents) + step).saturating_sub(contents.log_bytes));
        [until_full, until_stall].into_iter().flatten().fold(step, u64::min)
    }
}

/// The longest log whose copies fit these shares. No share can take two copies of a segment.
fn longest_log(mut shares: Vec<u64>, backups: usize) -> u64 {
    shares.compact_sort_by(|a, b| b.cmp(a));
    let without_largest = |count: usize| shares.iter().skip(count).sum::<u64>() / (backups - count) as u64;
    (0..backups).map(without_largest).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_large_disk_does_not_make_up_for_small_ones_but_two_do() {
        let longest = |shares: &[u64]| longest_log(shares.to_vec(), 2);
        assert_eq!(
            [&[10, 10, 10][..], &[10, 900, 10], &[900, 0, 900], &[900]].map(longest),
            [15, 20, 900, 0]
        );
    }

    #[test]
    fn writes_wait_only_while_cleaning_is_urgent_and_a_recovery_still_fits() {
        const MIB: u64 = 1 << 20;
        for (live, log) in (0..=30).flat_map(|live| (live..100).map(move |log| (live, log))) {
            let quota = Quota { total_bytes: 100 * MIB, spare_bytes: (100 - log) * MIB };
            let contents = Contents { log_bytes: log * MIB, live_bytes: live * MIB, completion_bytes: 0 };
            match quota.credit(contents, true) {
                0 => assert!(quota.is_tight(contents), "{contents:?}"),
                credit => assert!(contents.log_bytes + credit < 50 * MIB, "{contents:?}"),
            }
        }
    }
}
