//! Writes zeros ahead of small commits in new slots.
//!
//! `fallocate` leaves extents unwritten. An fsync after a write to such an extent must also persist the extent tree, which
//! doubles its time on ext4. Zeroing a stretch ahead pays that once for many commits. Reused slots do not need it.
//!
//! Invariant: zeros go only where nothing has been written since this process created the slot, so no content changes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use violet_store::log::{PAGE_BYTES, SEGMENT_BYTES};

/// The largest commit that triggers zeroing. Larger ones amortize the extent update, and zeroing would double their
/// bytes.
const SMALL_BYTES_MAX: usize = 4 * PAGE_BYTES;
/// How much is zeroed at a time. One single-page commit in 65 waits for that.
const AHEAD_BYTES: usize = 64 * PAGE_BYTES;

/// For each slot that this process has created, the offset from which it is unwritten.
#[derive(Debug, Default)]
pub(super) struct ZeroAhead(BTreeMap<u32, usize>);

impl ZeroAhead {
    pub(super) fn note_created(&mut self, slot: u32) {
        self.0.insert(slot, 0);
    }

    /// Zeroes the pages after a small write if they are unwritten. Call it before every write to a slot.
    pub(super) fn prepare(&mut self, file: &File, slot: u32, write: Range<usize>) -> io::Result<()> {
        // Page by page, because one large write makes a large folio, which each commit would dirty as a whole.
        let mut pages = self.advance(slot, write).step_by(PAGE_BYTES);
        pages.try_for_each(|at| file.write_all_at(&[0; PAGE_BYTES], at as u64))
    }

    /// Records a write, and returns the bytes to zero.
    fn advance(&mut self, slot: u32, write: Range<usize>) -> Range<usize> {
        let Some(unwritten) = self.0.get_mut(&slot).filter(|unwritten| **unwritten < write.end) else {
            return 0..0;
        };
        // A segment's header says nothing about the size of its commits.
        let is_small = 0 < write.start && write.len() <= SMALL_BYTES_MAX;
        let end = write.end.next_multiple_of(PAGE_BYTES);
        *unwritten = if is_small { SEGMENT_BYTES.min(end + AHEAD_BYTES) } else { end };
        end..*unwritten
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unwritten_pages_after_small_commits_are_zeroed() {
        let (mut zeros, last) = (ZeroAhead::default(), SEGMENT_BYTES / PAGE_BYTES);
        zeros.note_created(1);
        let mut zeroed = |slot, pages: Range<usize>| {
            let bytes = zeros.advance(slot, pages.start * PAGE_BYTES..pages.end * PAGE_BYTES);
            (!bytes.is_empty()).then_some(bytes.start / PAGE_BYTES..bytes.end / PAGE_BYTES)
        };
        assert_eq!(zeroed(0, 1..2), None, "a slot of an earlier process");
        assert_eq!([zeroed(1, 0..1), zeroed(1, 1..6)], [None, None], "a header and a large commit");
        assert_eq!([zeroed(1, 6..10), zeroed(1, 10..11), zeroed(1, 73..74)], [Some(10..74), None, None]);
        assert_eq!(zeroed(1, 1..2), None, "a retry or a reused slot");
        assert_eq!(zeroed(1, last - 3..last - 2), Some(last - 2..last));
    }
}
