//! The interface between the log reader and the code that applies its entries.
//!
//! The reader announces entries one by one, then has them applied as a *window*. A window stays within one segment and
//! one epoch. It refers to entries by offset, so it can be reordered without copying them.

use super::{Entry, Location, ReplayError};
use std::ops::Range;
use std::sync::Arc;

/// Entries in one call of an [`Apply`] function; decoded, they take about half a MiB.
const DECODED_MAX: usize = 4_096;

/// A callback that receives a log's entries in order, several consecutive ones per call.
pub type Apply<'a> = &'a mut dyn FnMut(&[Entry<'_>]) -> Result<(), ReplayError>;

/// Consumes a log window by window.
pub trait Replay {
    /// Adds the next entry, which occupies these bytes of its segment. Returns whether the window must end with it.
    fn add(&mut self, entry: &Entry<'_>, bytes: Range<usize>) -> bool;

    /// The following entries are in the batch at this position, which counts the pages since the log began.
    fn on_batch(&mut self, _page: u64) {}

    /// Entries may be missing at this point. A gap stays in the log until compaction, even after it was repaired.
    fn on_gap(&mut self) {}

    /// Applies the window, which may be empty, and starts a new one.
    ///
    /// # Errors
    /// There is no memory for the entries.
    fn apply(&mut self, segment: &SegmentBytes, progress: ReplayProgress) -> Result<(), ReplayError>;
}

/// How much of the log has been read, including headers and padding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplayProgress {
    /// Up to the end of the current window.
    pub done_bytes: u64,
    /// Up to the end of the last batch.
    pub total_bytes: u64,
}

/// The contents and the slot of a segment, shared between replay threads. The reader reuses the buffer once all clones are dropped.
#[derive(Clone, Debug, Default)]
pub struct SegmentBytes(pub(super) Arc<Vec<u8>>, pub(super) u32);

impl SegmentBytes {
    /// The location of an offset.
    #[must_use]
    pub fn location(&self, at: u32) -> Location {
        Location { slot: self.1, at }
    }

    /// The bytes from this offset on.
    #[must_use]
    #[inline]
    pub fn bytes_from(&self, at: usize) -> &[u8] {
        &self.0[at..]
    }

    /// The entry at an offset that [`Replay::add`] received.
    ///
    /// # Panics
    /// If no entry starts there.
    #[must_use]
    #[inline]
    pub fn entry(&self, at: usize) -> Entry<'_> {
        Entry::decode(&mut self.bytes_from(at)).ok().flatten().expect("the reader has decoded it before")
    }
}

/// Passes entries to a function in log order.
pub(super) struct InOrder<'a> {
    pub(super) apply: Apply<'a>,
    pub(super) offsets: Vec<usize>,
}

impl Replay for InOrder<'_> {
    fn add(&mut self, _: &Entry<'_>, bytes: Range<usize>) -> bool {
        self.offsets.push(bytes.start);
        DECODED_MAX <= self.offsets.len()
    }

    fn apply(&mut self, segment: &SegmentBytes, _: ReplayProgress) -> Result<(), ReplayError> {
        let entries: Vec<Entry<'_>> = self.offsets.drain(..).map(|at| segment.entry(at)).collect();
        (self.apply)(&entries)
    }
}
