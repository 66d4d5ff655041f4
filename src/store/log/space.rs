//! The division of the disk under `values=disk`: live data, garbage, and the slots that compaction needs.
//!
//! Invariant: writes stop while the buffered entries and one segment's live records still fit, so compaction can always
//! make progress within `disk-mib`.
//!
//! New keys may fill 75% of the usable slots and overwrites 85%, so there is always garbage to reclaim. Compaction
//! starts when the log has twice the live data, or earlier near `disk-mib`. It spares segments younger than
//! `reply-window-ms` unless the disk is nearly full. A strict node then first logs its completion records again.

use super::{Geometry, SEGMENT_BYTES};

/// Slots for the rest of the newest segment, the copy of the oldest one, and one that is waiting for an fsync.
const COMPACTION_SLOTS: usize = 3;
/// Padding can make a copy longer than its original by one part in this many.
const PADDING_SHARE: usize = 32;
/// Slots between the point where all writes stop and the point where compaction must be running.
const MARGIN_SLOTS: usize = 2;
/// The smallest part of `disk-mib` that is left for the log.
const USABLE_SLOTS_MIN: usize = 4;
/// The percentage of the usable slots that new keys may fill, and that overwrites may.
const NEW_KEYS_PERCENT: usize = 75;
const OVERWRITES_PERCENT: usize = 85;

/// The limits that follow from `disk-mib` and the size of the log buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    segment_bytes: usize,
    slots_max: Option<usize>,
    buffer_slots: usize,
}

impl Space {
    /// The limits for a directory of at most `disk_bytes`; 0 leaves only the filesystem's limit.
    #[must_use]
    pub fn new(geometry: Geometry, disk_bytes: u64, buffer_bytes: usize) -> Self {
        let segment_bytes = geometry.segment_bytes();
        let slots_max = (0 < disk_bytes).then_some((disk_bytes / segment_bytes as u64) as usize);
        Self { segment_bytes, slots_max, buffer_slots: buffer_bytes.div_ceil(segment_bytes) }
    }

    /// The smallest `disk_bytes` that works for a server with this buffer.
    #[must_use]
    pub fn bytes_min(buffer_bytes: usize) -> u64 {
        let works = |bytes: &u64| {
            Self::new(Geometry::STANDARD, *bytes, buffer_bytes).usable_slots() >= Some(USABLE_SLOTS_MIN)
        };
        (1..).map(|slots| slots * SEGMENT_BYTES as u64).find(works).expect("the reserve grows slower")
    }

    /// The most slots in the directory.
    #[must_use]
    pub fn slots_max(&self) -> Option<usize> {
        self.slots_max
    }

    /// The limits for a directory that cannot have more than these slots.
    pub(super) fn limited_to(self, slots: usize) -> Self {
        Self { slots_max: Some(slots), ..self }
    }

    /// The bytes of live entries at which new keys are refused; with `may_use_reserve`, also larger values.
    #[must_use]
    pub fn capacity_bytes(&self, may_use_reserve: bool) -> usize {
        let percent = if may_use_reserve { OVERWRITES_PERCENT } else { NEW_KEYS_PERCENT };
        self.usable_slots().map_or(usize::MAX, |slots| slots * self.segment_bytes / 100 * percent)
    }

    /// Whether a node may start with this many bytes of live entries. Concurrent writes can exceed the capacity a little.
    #[must_use]
    pub fn admits_stored(&self, live_bytes: usize) -> bool {
        live_bytes <= self.capacity_bytes(true).saturating_add(self.segment_bytes / 8)
    }

    /// The smallest `disk-mib` that [admits](Self::admits_stored) this many bytes with the same buffer.
    #[must_use]
    pub fn mib_for(&self, live_bytes: usize) -> u64 {
        let admits = |slots: &usize| self.limited_to(*slots).admits_stored(live_bytes);
        let slots = (live_bytes / self.segment_bytes..).find(admits).expect("the reserve grows slower");
        ((slots * self.segment_bytes) as u64).div_ceil(1 << 20)
    }

    /// The free slots at which all writes stop, for a log of this many slots.
    pub(super) fn reserve_slots(&self, slots: usize) -> usize {
        COMPACTION_SLOTS + self.buffer_slots + slots / PADDING_SHARE
    }

    /// The number of free slots that a log of this many slots should have.
    pub(super) fn spare_slots(&self, slots: usize) -> usize {
        self.reserve_slots(slots) + MARGIN_SLOTS + slots / PADDING_SHARE
    }

    /// The slots that segments may take without backpressure.
    pub(super) fn usable_slots(&self) -> Option<usize> {
        self.slots_max.map(|slots| slots.saturating_sub(self.spare_slots(slots)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_disk_holds_seven_tenths_of_its_size_and_the_smallest_holds_something() {
        let large = Space::new(Geometry::STANDARD, 10_000 * SEGMENT_BYTES as u64, SEGMENT_BYTES);
        assert_eq!(large.capacity_bytes(false) / SEGMENT_BYTES / 100, 70);
        let bytes = Space::bytes_min(SEGMENT_BYTES);
        assert_eq!(
            Space::new(Geometry::STANDARD, bytes, SEGMENT_BYTES).usable_slots(),
            Some(USABLE_SLOTS_MIN)
        );
        assert_eq!(Space::new(Geometry::STANDARD, 0, SEGMENT_BYTES).capacity_bytes(false), usize::MAX);
    }
}
