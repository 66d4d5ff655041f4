//! Sums of the values that a partition has received, by which replicas prove that they got the same writes.
//!
//! [Digests](super::digest) differ while any write is in flight. A running checksum counts only the versions before a recent
//! [`Checkpoint`], and never subtracts a value, so writes in flight, expiry and tombstone GC do not disturb it.
//!
//! Invariant: if the running checksums of two copies have grown by the same amount, each has stored or superseded every
//! value that the other has received meanwhile.

use serde::{Deserialize, Serialize};

/// Checkpoints are 2^this nanoseconds apart, which is 1.07 s.
const INTERVAL_LOG2: u32 = 30;
/// The number of recent checkpoints for which a running checksum keeps its sum.
const RECENT: usize = 6;

/// A point in cluster time. It covers all earlier versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Checkpoint(pub u32);

impl Checkpoint {
    /// The first checkpoint, which covers no version.
    pub const ZERO: Self = Self(0);
    /// The last checkpoint, in the year 2116.
    pub const MAX: Self = Self(u32::MAX);

    /// The last checkpoint that does not cover this version time.
    #[inline]
    #[must_use]
    pub fn before(time: u64) -> Self {
        Self((time >> INTERVAL_LOG2).min(u32::MAX.into()) as u32)
    }

    /// The first version time that it does not cover.
    #[must_use]
    pub fn time(self) -> u64 {
        u64::from(self.0) << INTERVAL_LOG2
    }

    /// The checkpoint that is `intervals` later, saturating.
    #[must_use]
    pub fn plus(self, intervals: u32) -> Self {
        Self(self.0.saturating_add(intervals))
    }

    /// The checkpoint that is `intervals` earlier, saturating.
    #[must_use]
    pub fn minus(self, intervals: u32) -> Self {
        Self(self.0.saturating_sub(intervals))
    }
}

/// The running checksum of one partition, in one cache line.
#[derive(Clone, Copy, Debug)]
#[repr(align(64))]
pub struct RunningChecksum {
    total: u64,
    /// The sum at `newest`, and at the checkpoints before it.
    recent: [u64; RECENT],
    newest: Checkpoint,
}

impl RunningChecksum {
    /// The running checksum of a copy with this digest root, which stands for all its records so far.
    #[must_use]
    pub fn new(root: u64) -> Self {
        Self { total: root, recent: [root; RECENT], newest: Checkpoint::ZERO }
    }

    /// Counts the hash of a value whose version follows the checkpoint `after`.
    #[inline]
    pub fn add(&mut self, after: Checkpoint, hash: u64) {
        if after != self.newest {
            self.add_to_another_interval(after, hash);
        }
        self.total = self.total.wrapping_add(hash);
    }

    #[inline(never)]
    fn add_to_another_interval(&mut self, after: Checkpoint, hash: u64) {
        let distance = (after.0.abs_diff(self.newest.0) as usize).min(RECENT);
        if after < self.newest {
            self.recent[..distance].iter_mut().for_each(|sum| *sum = sum.wrapping_add(hash));
        } else {
            self.recent.copy_within(..RECENT - distance, distance);
            self.recent[..distance].fill(self.total);
            self.newest = after;
        }
    }

    /// The sum of the values that a checkpoint covers; `None` if that is too long ago.
    #[must_use]
    pub fn at(&self, checkpoint: Checkpoint) -> Option<u64> {
        match self.newest.0.checked_sub(checkpoint.0) {
            Some(age) => self.recent.get(age as usize).copied(),
            None => Some(self.total),
        }
    }
}

/// What an engine reports about its stored values when a checkpoint is closed.
#[derive(Debug, Default)]
pub struct Arrivals {
    /// The checkpoint before the engine's newest value.
    pub newest: Checkpoint,
    /// The partitions that have stored a value below the closed checkpoint, each with the checkpoint before the oldest one.
    pub late: Vec<(u16, Checkpoint)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_ignore_the_order_of_arrival_and_are_kept_for_a_bounded_time() {
        for order in [[3, 17, 19, 20], [20, 19, 17, 3], [19, 3, 20, 17]] {
            let mut checksum = RunningChecksum::new(100);
            order.into_iter().for_each(|at| checksum.add(Checkpoint(at), at.into()));
            let sums = [14, 15, 18, 19, 20, 21].map(|at| checksum.at(Checkpoint(at)));
            assert_eq!(sums, [None, Some(103), Some(120), Some(120), Some(139), Some(159)]);
        }
    }
}
