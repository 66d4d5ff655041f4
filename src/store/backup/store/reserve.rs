//! The disk space of a [`Store`]. It keeps a *reserve*: an allocated file without content, which shrinks when a write finds the
//! filesystem full. Other programs thus cannot take the space that deletes, cleaning and a recovery need.
//!
//! Invariant: a chunk is acknowledged only if it and all that is buffered fit the reserve and the free space.

use super::Store;
use crate::backup::space::BackupSpace;

/// The reserve covers the write buffer, this much for deletes, and 1.5 times the copies for cleaning and recovery.
const RESERVE_BYTES_MIN: u64 = 4 << 20;
/// Beyond this, cleaning and recovery rely on free space.
pub(super) const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// The reserve changes in these steps, and leaves one free for directory entries and small files.
const STEP_BYTES: u64 = 1 << 20;

/// A measurement of the disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    /// The size of the reserve.
    pub reserve_bytes: u64,
    /// The filesystem's free space, excluding the reserve.
    pub free_bytes: u64,
}

impl Store {
    /// Records the disk space, measured between two writes. `limit_bytes` is what `disk-mib` allows for all copies.
    /// Returns the size that the reserve should have.
    pub fn on_measured(&mut self, space: DiskSpace, limit_bytes: u64) -> u64 {
        let written: u64 = self.copies.values().map(|it| u64::from(it.written)).sum();
        let (allowed, available) =
            (limit_bytes.saturating_sub(written), space.reserve_bytes.saturating_add(space.free_bytes));
        self.spare_bytes = Some(allowed.min(available));
        let wanted = self.buffered_bytes_max as u64 + RESERVE_BYTES_MIN + written + written / 2;
        // The other half is for the writes until the next measurement.
        let wanted = wanted.min(RESERVE_BYTES_MAX).min(allowed / 2) / STEP_BYTES * STEP_BYTES;
        let obtainable = space.reserve_bytes.max(available.saturating_sub(STEP_BYTES));
        wanted.min(obtainable)
    }

    /// Whether the disk has space for `bytes` more. A probe has 0 bytes, so it always fits.
    pub(super) fn has_space(&self, bytes: usize) -> bool {
        self.unclaimed_bytes().is_none_or(|unclaimed| bytes as u64 <= unclaimed)
    }

    fn unclaimed_bytes(&self) -> Option<u64> {
        let spare = if self.full_until.is_some() { 0 } else { self.spare_bytes? };
        Some(spare.saturating_sub(self.buffered_bytes as u64))
    }

    /// The disk space to report to masters; `None` until the disk is measured.
    #[must_use]
    pub fn space(&self) -> Option<BackupSpace> {
        Some(BackupSpace { spare_bytes: self.unclaimed_bytes()?, stored_bytes: self.usage().1 })
    }
}
