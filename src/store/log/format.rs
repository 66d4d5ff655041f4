//! The on-disk format: checksummed, page-aligned batches in recycled segment files. Invariant: an append never
//! touches a page that is already durable.
//!
//! | | |
//! |---|---|
//! | slot | a file of [`SEGMENT_BYTES`], which is reused for one segment after another |
//! | segment | a [`SegmentHeader`] of one page, then batches |
//! | batch | a [`BatchHead`] and entries, all of one write. It begins at a page, so no page that is durable is written again |
//!
//! A batch's checksum covers all of its bytes and its [`Place`]: the log's ID, the generation of the process that began
//! the segment, and the batch's position in the log. So it detects a torn write, a flipped bit, a stale page from the
//! slot's last use, and a misdirected write.
//!
//! ```text
//! header   "VltLogSg" format(4) oldest_reader_format(4) log_id(8) segment(8) generation(8) checksum(8)
//! batch    checksum(8) "VltB" entry_bytes(4) durable_position(8) first_segment(8) epoch(8)
//!          latest_version_time(8) wiped_at(8) flags(1) parity(7) entries
//! flags    1 last of its segment, 2 gap, 4 torn tail, 8 salvaged
//! ```
//!
//! Sizes are in bytes, integers are little-endian, and checksums are XXH3-64. Late 0.1.0 writes zeros for the parity.

use super::parity::{PARITY_BYTES, WORD_BYTES, parity_of, suspects};
use super::{Geometry, Integrity, SEGMENT_BYTES};
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The smallest unit of a disk write. Batches are aligned and padded to it.
pub const PAGE_BYTES: usize = 4_096;
/// The log format version that this release writes.
pub const FORMAT: u32 = 1;
/// The largest segment position, epoch or generation that is accepted, so that the writer can count on without overflow.
pub(super) const COUNTER_MAX: u64 = u64::MAX / 2;
/// The length of a batch header.
pub(super) const BATCH_HEAD_BYTES: usize = 64;

const HEAD_MAGIC: [u8; 8] = *b"VltLogSg";
/// Begins a free slot that has replaced a damaged one. Were it blank, the loss of the other slots would leave a new log.
pub(super) const RECREATED_MAGIC: [u8; 8] = *b"VltLogFr";
const HEAD_BYTES: usize = 48;
const BATCH_MAGIC: [u8; 4] = *b"VltB";
/// The flag of a segment's last batch, which records that another segment follows.
const IS_LAST: u8 = 1;
/// The flag of a batch that stands in for lost ones. Late 0.1.0 ignores it, the two integrity flags and the parity.
const IS_GAP: u8 = 2;
const TORN_TAIL: u8 = 4;
const SALVAGED: u8 = 8;

/// Identifies where a batch belongs, and seeds its checksum.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) log: u64,
    /// The generation of the process that began the segment. An earlier process may have begun the same segment and
    /// lost it.
    pub(super) generation: u64,
    pub(super) position: u64,
}

impl Place {
    fn seed(self) -> u64 {
        let mut bytes = [0; 24];
        for (number, part) in
            [self.log, self.generation, self.position].into_iter().zip(bytes.chunks_exact_mut(8))
        {
            part.copy_from_slice(&number.to_le_bytes());
        }
        xxh3_64_with_seed(&bytes, 0)
    }
}

/// The size on disk, in bytes, of a batch with `entry_bytes` of entries, including its header and padding.
pub(super) const fn pages_of(entry_bytes: usize) -> usize {
    (BATCH_HEAD_BYTES + entry_bytes).div_ceil(PAGE_BYTES) * PAGE_BYTES
}

/// A segment header, stored in the segment's first page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The log's ID, chosen when its directory was created.
    pub log: u64,
    /// The segment's number.
    pub segment: u64,
    /// The [`violet_base::ids::Generation`] of the process that wrote the header.
    pub generation: u64,
}

/// The decoded first page of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    /// A segment begins here.
    Header(SegmentHeader),
    /// The slot was never used.
    Blank,
    /// A later release wrote the slot, and reading it needs this format version.
    Newer(u32),
    /// The page is neither blank nor a valid header.
    Damaged,
}

impl SegmentHeader {
    /// The place of a batch at this offset of the segment.
    pub(super) fn place(&self, geometry: Geometry, at: usize) -> Place {
        Place { log: self.log, generation: self.generation, position: geometry.position(self.segment, at) }
    }

    /// Recovers a header with one damaged byte, by trying all single-byte changes.
    pub(super) fn correct(page: &[u8]) -> Option<Self> {
        let damaged: [u8; HEAD_BYTES] = *page.first_chunk()?;
        let mut errors = (0..HEAD_BYTES).flat_map(|at| (1..=u8::MAX).map(move |bits| (at, bits)));
        errors.find_map(|(at, bits)| {
            let mut bytes = damaged;
            bytes[at] ^= bits;
            if let Page::Header(head) = Page::decode(&bytes) { Some(head) } else { None }
        })
    }

    /// Reconstructs another slot's lost header from its first batch, if the process that wrote `self` also began that
    /// segment.
    pub(super) fn sibling_of(&self, geometry: Geometry, slot: &[u8]) -> Option<Self> {
        let batch = slot.get(PAGE_BYTES..).filter(|batch| BATCH_HEAD_BYTES <= batch.len())?;
        let head = Self { segment: u64_at(batch, 16) / geometry.segment_bytes() as u64, ..*self };
        let is_valid = Page::decode(&head.encode()) == Page::Header(head);
        (is_valid && BatchHead::decode(head.place(geometry, PAGE_BYTES), batch).is_some()).then_some(head)
    }

    /// Encodes the header as a full page.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut page = Vec::with_capacity(PAGE_BYTES);
        page.extend_from_slice(&HEAD_MAGIC);
        page.extend_from_slice(&FORMAT.to_le_bytes());
        // The oldest format version that a reader may have.
        page.extend_from_slice(&FORMAT.to_le_bytes());
        for number in [self.log, self.segment, self.generation] {
            page.extend_from_slice(&number.to_le_bytes());
        }
        let check = xxh3_64_with_seed(&page, 0);
        page.extend_from_slice(&check.to_le_bytes());
        page.resize(PAGE_BYTES, 0);
        page
    }
}

impl Page {
    /// Reads the first page of a slot.
    #[must_use]
    pub fn decode(page: &[u8]) -> Self {
        let Some(head) = page.get(..HEAD_BYTES) else { return Self::Damaged };
        if head.iter().all(|byte| *byte == 0) {
            return Self::Blank;
        }
        let (said, check) = head.split_at(HEAD_BYTES - 8);
        if !said.starts_with(&HEAD_MAGIC) || u64_at(check, 0) != xxh3_64_with_seed(said, 0) {
            return Self::Damaged;
        }
        let needed = u32::from_le_bytes(*said[12..].first_chunk().expect("it is long enough"));
        if FORMAT < needed {
            return Self::Newer(needed);
        }
        let head =
            SegmentHeader { log: u64_at(said, 16), segment: u64_at(said, 24), generation: u64_at(said, 32) };
        let is_in_range = (1..=COUNTER_MAX / SEGMENT_BYTES as u64).contains(&head.segment);
        if is_in_range { Self::Header(head) } else { Self::Damaged }
    }
}

/// A batch header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct BatchHead {
    /// Everything before this position was durable when the batch was written.
    pub(super) durable: u64,
    /// The oldest segment that is needed.
    pub(super) first: u64,
    /// The entries' epoch ([`super::Log::begin_epoch`]).
    pub(super) epoch: u64,
    /// The latest time of any version so far.
    pub(super) latest: u64,
    /// The time of the last wipe-out.
    pub(super) wiped_at: u64,
    /// Whether this is the last batch of its segment, and another segment follows.
    pub(super) is_last: bool,
    /// Whether this batch stands in for batches that were lost.
    pub(super) is_gap: bool,
    /// What the log lacks, if it ends with this batch.
    pub(super) integrity: Integrity,
}

impl BatchHead {
    /// Fills in the header and checksum of `batch`, which holds [`BATCH_HEAD_BYTES`] of space and then the entries, and
    /// pads it to whole pages.
    pub(super) fn complete(&self, place: Place, batch: &mut Vec<u8>) {
        let entry_bytes = (batch.len() - BATCH_HEAD_BYTES) as u32;
        let mut head = Vec::with_capacity(BATCH_HEAD_BYTES);
        head.extend_from_slice(&[0; 8]);
        head.extend_from_slice(&BATCH_MAGIC);
        head.extend_from_slice(&entry_bytes.to_le_bytes());
        for number in [self.durable, self.first, self.epoch, self.latest, self.wiped_at] {
            head.extend_from_slice(&number.to_le_bytes());
        }
        head.push(self.flags());
        head.extend_from_slice(&parity_of(&batch[BATCH_HEAD_BYTES..]));
        batch[..BATCH_HEAD_BYTES].copy_from_slice(&head);
        let check = xxh3_64_with_seed(&batch[8..], place.seed());
        batch[..8].copy_from_slice(&check.to_le_bytes());
        batch.resize(pages_of(entry_bytes as usize), 0);
    }

    /// The page of a batch without entries.
    pub(super) fn empty_batch(&self, place: Place) -> Vec<u8> {
        let mut page = vec![0; BATCH_HEAD_BYTES];
        self.complete(place, &mut page);
        page
    }

    fn flags(&self) -> u8 {
        let integrity = match self.integrity {
            Integrity::Whole => 0,
            Integrity::TornTail => TORN_TAIL,
            Integrity::Salvaged => SALVAGED,
        };
        integrity | if self.is_last { IS_LAST } else { 0 } | if self.is_gap { IS_GAP } else { 0 }
    }

    /// Whether one of these pages of a segment looks like the start of a later batch, even with one damaged field. The pages that
    /// are left from a slot's earlier use have a lower durable position and an older first segment.
    pub(super) fn is_followed_in(&self, geometry: Geometry, segment: u64, pages: &[u8]) -> bool {
        pages.chunks_exact(PAGE_BYTES).any(|page| {
            let signs = [
                page[8..12] == BATCH_MAGIC,
                (self.durable.max(geometry.position(segment, 0))..geometry.position(segment + 1, 0))
                    .contains(&u64_at(page, 16)),
                (self.first.max(1)..=segment).contains(&u64_at(page, 24)),
            ];
            2 <= signs.into_iter().filter(|sign| *sign).count()
        })
    }

    /// Corrects the batch that `bytes` begin with, if one word of its entries is damaged. Returns that word's range.
    pub(super) fn correct(place: Place, bytes: &mut [u8]) -> Option<Range<usize>> {
        let entries = Self::unverified_entries(bytes)?;
        let (error, offsets) = suspects(entries, *bytes[..BATCH_HEAD_BYTES].last_chunk::<PARITY_BYTES>()?);
        let toggle = |word: &mut [u8]| word.iter_mut().zip(error).for_each(|(byte, bits)| *byte ^= bits);
        for at in offsets {
            let word = BATCH_HEAD_BYTES + at..BATCH_HEAD_BYTES + at + WORD_BYTES;
            toggle(&mut bytes[word.clone()]);
            if Self::decode(place, bytes).is_some() {
                return Some(word);
            }
            toggle(&mut bytes[word]);
        }
        None
    }

    /// Whether a writer could have produced this header at this offset. The checksum does not prove that.
    pub(super) fn is_consistent(&self, geometry: Geometry, segment: u64, at: usize) -> bool {
        self.first <= segment
            && self.epoch <= COUNTER_MAX
            && self.durable <= geometry.position(segment, at)
            && self.durable.is_multiple_of(PAGE_BYTES as u64)
    }

    /// Whether a page of any log begins with a batch header that shows that earlier batches were fsynced.
    pub(super) fn had_durable_data(geometry: Geometry, page: &[u8]) -> bool {
        // The last page of a truncated file may end inside the header.
        page.get(..24).is_some_and(|head| {
            head[8..12] == BATCH_MAGIC && geometry.position(1, PAGE_BYTES) < u64_at(head, 16)
        })
    }

    /// The bytes on disk that the batch at the start of this page claims to take.
    pub(super) fn claimed_bytes(page: &[u8]) -> Option<usize> {
        let length = u32::from_le_bytes(*page.get(12..)?.first_chunk()?) as usize;
        (length < SEGMENT_BYTES).then(|| pages_of(length))
    }

    /// What the entries of the batch at the start of `bytes` would be, if its checksum held.
    pub(super) fn unverified_entries(bytes: &[u8]) -> Option<&[u8]> {
        let (head, rest) = bytes.split_at_checked(BATCH_HEAD_BYTES)?;
        let length = u32::from_le_bytes(*head[12..].first_chunk()?) as usize;
        rest.get(..length).filter(|_| head[8..12] == BATCH_MAGIC)
    }

    /// Reads the batch that `bytes` begin with, and its entries; `None` when there is no such batch.
    pub(super) fn decode(place: Place, bytes: &[u8]) -> Option<(Self, &[u8])> {
        let head = bytes.get(..BATCH_HEAD_BYTES)?;
        if head[8..12] != BATCH_MAGIC {
            return None;
        }
        let length = u32::from_le_bytes(*head[12..].first_chunk()?) as usize;
        let batch = bytes.get(..BATCH_HEAD_BYTES.checked_add(length)?)?;
        if u64_at(batch, 0) != xxh3_64_with_seed(&batch[8..], place.seed()) {
            return None;
        }
        let number = |index: usize| u64_at(head, 16 + 8 * index);
        let said = Self {
            durable: number(0),
            first: number(1),
            epoch: number(2),
            latest: number(3),
            wiped_at: number(4),
            is_last: head[56] & IS_LAST != 0,
            is_gap: head[56] & IS_GAP != 0,
            integrity: match head[56] & (TORN_TAIL | SALVAGED) {
                0 => Integrity::Whole,
                TORN_TAIL => Integrity::TornTail,
                _ => Integrity::Salvaged,
            },
        };
        Some((said, &batch[BATCH_HEAD_BYTES..]))
    }
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("8 bytes are there"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_is_read_as_it_was_written_or_what_is_wrong_is_told() {
        let head = SegmentHeader { log: 1, segment: 2, generation: 3 };
        let page = head.encode();
        assert_eq!((page.len(), Page::decode(&page)), (PAGE_BYTES, Page::Header(head)));
        assert_eq!(Page::decode(&[0; PAGE_BYTES]), Page::Blank);
        assert_eq!(Page::decode(&page[..40]), Page::Damaged);
        for at in 0..HEAD_BYTES {
            let mut changed = page.clone();
            changed[at] ^= 1;
            assert_eq!(Page::decode(&changed), Page::Damaged, "byte {at}");
            assert_eq!(SegmentHeader::correct(&changed), Some(head), "byte {at}");
        }
        let mut newer = page;
        newer[12..16].copy_from_slice(&(FORMAT + 1).to_le_bytes());
        let check = xxh3_64_with_seed(&newer[..40], 0);
        newer[40..48].copy_from_slice(&check.to_le_bytes());
        assert_eq!(Page::decode(&newer), Page::Newer(FORMAT + 1));
    }

    #[test]
    fn a_batch_is_read_only_where_it_was_written_and_whole() {
        let said = BatchHead {
            durable: 1,
            first: 2,
            epoch: 3,
            latest: 4,
            wiped_at: 5,
            is_last: true,
            is_gap: true,
            integrity: Integrity::Salvaged,
        };
        let place = Place { log: 77, generation: 8, position: Geometry::STANDARD.position(3, PAGE_BYTES) };
        let entries = vec![6; 5_000];
        let mut batch = [&[0; BATCH_HEAD_BYTES][..], &entries].concat();
        said.complete(place, &mut batch);
        assert_eq!(batch.len(), 2 * PAGE_BYTES);
        assert_eq!(BatchHead::decode(place, &batch), Some((said, &entries[..])));
        let elsewhere = [
            Place { log: 78, ..place },
            Place { generation: 9, ..place },
            Place { position: Geometry::STANDARD.position(4, PAGE_BYTES), ..place },
        ];
        elsewhere.iter().for_each(|other| assert_eq!(BatchHead::decode(*other, &batch), None, "{other:?}"));
        assert_eq!(BatchHead::decode(place, &batch[..PAGE_BYTES]), None, "torn");
        for at in (0..BATCH_HEAD_BYTES + entries.len()).step_by(7) {
            let mut changed = batch.clone();
            changed[at] ^= 128;
            assert_eq!(BatchHead::decode(place, &changed), None, "byte {at}");
            BatchHead::correct(place, &mut changed);
            assert_eq!(changed == batch, BATCH_HEAD_BYTES <= at, "byte {at}");
        }
    }
}
