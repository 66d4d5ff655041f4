//! Reads the entries of a segment while the writer goes on.
//!
//! Invariant: an entry is returned only from a batch whose checksum holds for its position. The checksum covers the log's
//! ID and the segment's number, so a slot that was reused during a read looks damaged, never like other data.

use super::format::{BATCH_HEAD_BYTES, BatchHead, PAGE_BYTES, Page, Place, SegmentHeader};
use super::{Entry, Geometry, Location, Log};
use std::io;
use std::ops::Range;

/// The place of an entry in the log: the number of its batch's first page, then the entry's offset in the batch.
pub type Locator = u64;
/// The bits of that offset. They admit batches of 1 MiB and a log that has written 64 PiB.
const OFFSET_BITS: u32 = 21;

/// Fills a buffer from this byte of a slot on.
pub type ReadSlot<'a> = &'a mut dyn FnMut(u32, usize, &mut [u8]) -> io::Result<()>;

/// Where a segment was at one moment. Compaction may free its slot at any time.
#[derive(Debug)]
pub struct SegmentView {
    geometry: Geometry,
    log: u64,
    number: u64,
    slot: u32,
    /// Where its batches end.
    end: usize,
}

impl SegmentView {
    pub(super) fn new(geometry: Geometry, log: u64, number: u64, slot: u32, end: usize) -> Self {
        Self { geometry, log, number, slot, end }
    }

    /// The slot and offset of an entry, whose locator must lie in [`Self::range`].
    #[must_use]
    pub fn location(&self, entry: Locator) -> Location {
        let segment_bytes = self.geometry.segment_bytes();
        let batch = (entry >> OFFSET_BITS) * PAGE_BYTES as u64;
        let at = batch % segment_bytes as u64 + BATCH_HEAD_BYTES as u64 + entry % (1 << OFFSET_BITS);
        Location { slot: self.slot, at: at as u32 }
    }

    /// The locators of its entries.
    #[must_use]
    pub fn range(&self) -> Range<Locator> {
        self.locator(self.number, PAGE_BYTES)..self.locator(self.number, self.end)
    }

    fn locator(&self, segment: u64, at: usize) -> Locator {
        (self.geometry.position(segment, at) / PAGE_BYTES as u64) << OFFSET_BITS
    }
}

/// Reads a segment one batch at a time.
pub struct SegmentReader<'a> {
    view: &'a SegmentView,
    read: ReadSlot<'a>,
    /// The segment's header, once it is read.
    head: Option<SegmentHeader>,
    /// The locators of the batch that was read last and of its successor.
    batch: Range<Locator>,
    entries: Vec<u8>,
    read_bytes: usize,
    corrects: bool,
}

impl<'a> SegmentReader<'a> {
    /// A reader that has read nothing yet.
    pub fn new(view: &'a SegmentView, read: ReadSlot<'a>) -> Self {
        Self { view, read, head: None, batch: 0..0, entries: Vec::new(), read_bytes: 0, corrects: false }
    }

    /// Makes the reader correct batches by their parity. That hides the damage, so use it only on a segment about to be
    /// freed.
    #[must_use]
    pub fn correcting(self) -> Self {
        Self { corrects: true, ..self }
    }

    /// The bytes of all batches read so far.
    #[must_use]
    pub fn read_bytes(&self) -> usize {
        self.read_bytes
    }

    /// Whether it has read as much as one request may.
    #[must_use]
    pub fn has_read_enough(&self) -> bool {
        self.view.geometry.request_read_bytes_max() <= self.read_bytes
    }

    /// Whether a locator is in the batch that was read last.
    #[must_use]
    pub fn has_batch_of(&self, at: Locator) -> bool {
        self.batch.contains(&at)
    }

    /// The entry at a locator, unless it is to be skipped, and the next locator. `None` if the log cannot be read there.
    pub fn entry(&mut self, at: Locator) -> Option<(Option<Entry<'_>>, Locator)> {
        let offset = at % (1 << OFFSET_BITS);
        if self.batch.is_empty() || self.batch.start != at - offset {
            self.read_batch(at - offset)?;
        }
        let mut rest = self.entries.get(offset as usize..)?;
        let entry = if rest.is_empty() { None } else { Entry::decode(&mut rest).ok()? };
        let next_offset = (self.entries.len() - rest.len()) as u64;
        Some((entry, if rest.is_empty() { self.batch.end } else { self.batch.start + next_offset }))
    }

    fn read_batch(&mut self, start: Locator) -> Option<()> {
        self.view.range().contains(&start).then_some(())?;
        let segment_bytes = self.view.geometry.segment_bytes();
        let position = (start >> OFFSET_BITS) * PAGE_BYTES as u64;
        let (segment, at) = (position / segment_bytes as u64, (position % segment_bytes as u64) as usize);
        let slot = self.view.slot;
        let mut bytes = vec![0; PAGE_BYTES];
        if self.head.is_none() {
            (self.read)(slot, 0, &mut bytes).ok()?;
            let Page::Header(head) = Page::decode(&bytes) else { return None };
            self.head = Some(head);
        }
        (self.read)(slot, at, &mut bytes).ok()?;
        let fits = |length: &usize| at + length <= segment_bytes && *length <= 1 << OFFSET_BITS;
        bytes.resize(BatchHead::claimed_bytes(&bytes).filter(fits)?, 0);
        (self.read)(slot, at + PAGE_BYTES, &mut bytes[PAGE_BYTES..]).ok()?;
        let place = Place { log: self.view.log, generation: self.head?.generation, position };
        let (head, entries) = match BatchHead::decode(place, &bytes) {
            None if self.corrects => {
                BatchHead::correct(place, &mut bytes)?;
                BatchHead::decode(place, &bytes)?
            }
            decoded => decoded?,
        };
        let next = if head.is_last {
            self.view.locator(segment + 1, PAGE_BYTES)
        } else {
            self.view.locator(segment, at + bytes.len())
        };
        (self.batch, self.entries) = (start..next, entries.to_vec());
        self.read_bytes += bytes.len();
        Some(())
    }
}

impl Log {
    /// The numbers of the segments, as of the last fsync.
    #[must_use]
    pub fn segment_numbers(&self) -> Range<u64> {
        let extent = self.extent.lock();
        extent.first..extent.first + extent.slots.len() as u64
    }

    /// The fsynced part of a segment; `None` if the log does not have that segment.
    #[must_use]
    pub fn segment_view(&self, number: u64) -> Option<SegmentView> {
        let extent = self.extent.lock();
        let slot = extent.slot_of(number)?;
        let end = if number + 1 == extent.first + extent.slots.len() as u64 {
            extent.end
        } else {
            self.geometry.segment_bytes()
        };
        Some(SegmentView::new(self.geometry, extent.log, number, slot, end))
    }
}
