//! Reads the entries of a pinned log while the writer goes on.
//!
//! Invariant: an entry is returned only from a batch whose checksum holds for its position. The checksum covers the log's
//! ID and the segment's number, so a slot that was reused after its pin ended reads as damaged, never as other data.

use super::format::{BATCH_HEAD_BYTES, BatchHead, PAGE_BYTES, Page, Place, SegmentHeader};
use super::{Entry, Geometry, Location};
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use violet_wire::bulk::snapshot::{Change, Locator, Newest};

/// A locator is the number of a batch's first page in the log, then this many bits for the entry's offset in the batch.
/// That admits batches of 1 MiB and a log that has written 64 PiB.
const OFFSET_BITS: u32 = 21;

/// Fills a buffer from this byte of a slot on.
pub type ReadSlot<'a> = &'a mut dyn FnMut(u32, usize, &mut [u8]) -> io::Result<()>;

/// The segments of a log at one moment. Replaying them yields the node's state at that moment.
#[derive(Debug)]
pub struct PinnedLog {
    geometry: Geometry,
    log: u64,
    first: u64,
    /// The slots of the segments from `first` on.
    slots: Vec<u32>,
    /// The elements of `slots` as a set, for the writer's lookups.
    slot_set: BTreeSet<u32>,
    /// Where the last segment ends.
    end: usize,
}

impl PinnedLog {
    pub(super) fn new(geometry: Geometry, log: u64, first: u64, slots: Vec<u32>, end: usize) -> Self {
        Self { geometry, log, first, slot_set: slots.iter().copied().collect(), slots, end }
    }

    pub(super) fn has_slot(&self, slot: u32) -> bool {
        self.slot_set.contains(&slot)
    }

    /// The slot and offset of an entry, whose locator must lie in [`Self::range`].
    #[must_use]
    pub fn location(&self, entry: Locator) -> Location {
        let segment_bytes = self.geometry.segment_bytes();
        let batch = (entry >> OFFSET_BITS) * PAGE_BYTES as u64;
        let at = batch % segment_bytes as u64 + BATCH_HEAD_BYTES as u64 + entry % (1 << OFFSET_BITS);
        Location { slot: self.slots[(batch / segment_bytes as u64 - self.first) as usize], at: at as u32 }
    }

    /// The locators of its entries.
    #[must_use]
    pub fn range(&self) -> Range<Locator> {
        self.locator(self.first, PAGE_BYTES)..self.locator(self.first + self.slots.len() as u64 - 1, self.end)
    }

    fn locator(&self, segment: u64, at: usize) -> Locator {
        (self.geometry.position(segment, at) / PAGE_BYTES as u64) << OFFSET_BITS
    }
}

/// Reads a pinned log one batch at a time.
pub struct PinnedReader<'a> {
    pinned: &'a PinnedLog,
    read: ReadSlot<'a>,
    /// The header of the segment that was read last.
    head: Option<SegmentHeader>,
    /// The locators of the batch that was read last and of its successor.
    batch: Range<Locator>,
    entries: Vec<u8>,
    read_bytes: usize,
    corrects: bool,
}

impl<'a> PinnedReader<'a> {
    /// A reader that has read nothing yet.
    pub fn new(pinned: &'a PinnedLog, read: ReadSlot<'a>) -> Self {
        Self { pinned, read, head: None, batch: 0..0, entries: Vec::new(), read_bytes: 0, corrects: false }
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
        self.pinned.geometry.request_read_bytes_max() <= self.read_bytes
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
        self.pinned.range().contains(&start).then_some(())?;
        let segment_bytes = self.pinned.geometry.segment_bytes();
        let position = (start >> OFFSET_BITS) * PAGE_BYTES as u64;
        let (segment, at) = (position / segment_bytes as u64, (position % segment_bytes as u64) as usize);
        let slot = self.pinned.slots[(segment - self.pinned.first) as usize];
        let mut bytes = vec![0; PAGE_BYTES];
        if self.head.is_none_or(|head| head.segment != segment) {
            (self.read)(slot, 0, &mut bytes).ok()?;
            let Page::Header(head) = Page::decode(&bytes) else { return None };
            self.head = Some(head);
        }
        (self.read)(slot, at, &mut bytes).ok()?;
        let fits = |length: &usize| at + length <= segment_bytes && *length <= 1 << OFFSET_BITS;
        bytes.resize(BatchHead::claimed_bytes(&bytes).filter(fits)?, 0);
        (self.read)(slot, at + PAGE_BYTES, &mut bytes[PAGE_BYTES..]).ok()?;
        let place = Place { log: self.pinned.log, generation: self.head?.generation, position };
        let (head, entries) = match BatchHead::decode(place, &bytes) {
            None if self.corrects => {
                BatchHead::correct(place, &mut bytes)?;
                BatchHead::decode(place, &bytes)?
            }
            decoded => decoded?,
        };
        let next = if head.is_last {
            self.pinned.locator(segment + 1, PAGE_BYTES)
        } else {
            self.pinned.locator(segment, at + bytes.len())
        };
        (self.batch, self.entries) = (start..next, entries.to_vec());
        self.read_bytes += bytes.len();
        Some(())
    }
}

impl Entry<'_> {
    /// What this entry, at this locator, does to the records.
    #[must_use]
    pub fn change(&self, locator: Locator) -> Option<Change> {
        match *self {
            Self::Record { key, version, value, .. } => {
                Some(Change::Stored { key, record: Newest { version, locator, has_value: value.is_some() } })
            }
            Self::Gone { key } => Some(Change::Purged(key)),
            Self::Forgotten { partitions_log2, partition } => {
                Some(Change::Dropped { partitions_log2, partition })
            }
            Self::Done { .. }
            | Self::Cluster { .. }
            | Self::Strict { .. }
            | Self::Floor { .. }
            | Self::Unreplicated { .. }
            | Self::Receipts { .. }
            | Self::LateValue { .. }
            | Self::StrictNote { .. }
            | Self::Number { .. } => None,
        }
    }
}
