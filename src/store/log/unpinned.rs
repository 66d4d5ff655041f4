//! Where the segments are, for a reader that can do without some of them. Unlike a pin, it holds no slot back: a segment that
//! compaction frees during a read fails its checksums.

use super::{Log, PinnedLog};
use std::ops::Range;

impl Log {
    /// The numbers of the segments, as of the last fsync.
    #[must_use]
    pub fn segment_numbers(&self) -> Range<u64> {
        let extent = self.extent.lock();
        extent.first..extent.first + extent.slots.len() as u64
    }

    /// A view of one fsynced segment that does not pin its slot; `None` if the log does not have that segment.
    #[must_use]
    pub fn unpinned_segment(&self, number: u64) -> Option<PinnedLog> {
        let extent = self.extent.lock();
        let slot = extent.slot_of(number)?;
        let end = if number + 1 == extent.first + extent.slots.len() as u64 {
            extent.end
        } else {
            self.geometry.segment_bytes()
        };
        Some(PinnedLog::new(self.geometry, extent.log, number, vec![slot], end))
    }
}
