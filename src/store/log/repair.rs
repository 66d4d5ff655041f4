//! Turns a damaged log into one that replay accepts, and that keeps every readable batch in its place.
//!
//! Parity corrects what it can. Empty *gap* batches stand in for the rest, and a last batch marks the log as
//! [salvaged](Integrity::Salvaged). Planning modifies nothing: [`RepairedSlots`] shows the result, and the caller replaces the
//! affected slots one at a time.
//!
//! Invariant: the slot with the mark is replaced first, so a crash cannot leave a log that has lost entries and looks whole.

use super::format::{BatchHead, PAGE_BYTES, Page, RECREATED_MAGIC, SegmentHeader, pages_of};
use super::load::Catalogue;
use super::{Damage, Entry, Geometry, Integrity, Slots, is_damage};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use violet_base::sorted::CompactSort;

/// The most files or segments that may be missing. Each needs a new slot, so a stray file must not stand for millions.
pub const MISSING_MAX: u32 = 256;
/// A replica may log a write this much later than one with a newer version.
const REORDERED_NANOS: u64 = 50_000_000;

/// The changes that a damaged log needs.
#[derive(Debug, Default)]
pub struct RepairPlan {
    geometry: Geometry,
    /// The number of slots after the repair.
    count: u32,
    patches: BTreeMap<u32, Vec<Patch>>,
    /// The slot with the batch that marks the log as salvaged.
    marked: Option<u32>,
    /// The slots that hold no segment after the repair.
    pub free: Vec<u32>,
    /// The slots that may have lost entries.
    pub lossy: BTreeSet<u32>,
    /// The number of segments that no slot holds.
    pub missing: u64,
}

/// One change to a slot, whose unreadable parts count as zeros.
#[derive(Debug)]
enum Patch {
    Bytes {
        at: usize,
        bytes: Vec<u8>,
    },
    ZerosFrom(usize),
    /// An empty batch in each of these pages.
    Batches {
        pages: Range<usize>,
        segment: SegmentHeader,
        batch: BatchHead,
    },
}

/// What is left of a segment.
#[derive(Debug, Default)]
struct Remains {
    batches: Vec<(Range<usize>, BatchHead)>,
    corrections: Vec<Patch>,
    /// The slot has its full length, and every page could be read.
    is_readable: bool,
}

struct Planner<'a> {
    slots: &'a mut dyn Slots,
    bytes: Vec<u8>,
    plan: RepairPlan,
}

impl RepairPlan {
    /// Reads the whole log and plans its repair. The log gets `new_id` if no segment header is left.
    ///
    /// # Errors
    /// [`Damage`] that cannot be repaired.
    pub fn plan(slots: &mut dyn Slots, new_id: u64) -> Result<Self, Damage> {
        let plan = Self { geometry: slots.geometry(), count: slots.count(), ..Self::default() };
        let mut planner = Planner { slots, bytes: Vec::new(), plan };
        let catalogue = planner.identify()?;
        planner.repair(catalogue, new_id)?;
        Ok(planner.plan)
    }

    /// Whether the log has kept all its entries.
    #[must_use]
    pub fn is_lossless(&self) -> bool {
        self.lossy.is_empty() && self.missing == 0
    }

    /// The slots to replace by their repaired contents: in this order, and each atomically.
    pub fn changed_slots(&self) -> impl Iterator<Item = u32> + '_ {
        self.marked.into_iter().chain(self.patches.keys().copied().filter(|slot| Some(*slot) != self.marked))
    }

    /// A view of `slots` as they will be after the repair.
    pub fn over<'a>(&'a self, slots: &'a mut dyn Slots) -> RepairedSlots<'a> {
        RepairedSlots { plan: self, slots }
    }

    fn patch(&mut self, slot: u32, patches: impl IntoIterator<Item = Patch>) {
        self.patches.entry(slot).or_default().extend(patches);
    }

    fn recreate(&mut self, slot: u32) {
        self.patch(slot, [Patch::ZerosFrom(0), Patch::Bytes { at: 0, bytes: RECREATED_MAGIC.to_vec() }]);
    }

    /// Begins a segment in a free or a new slot.
    fn begin(&mut self, head: SegmentHeader) -> (u32, SegmentHeader) {
        let slot = self.free.pop().unwrap_or(self.count);
        self.count = self.count.max(slot + 1);
        self.patch(slot, [Patch::ZerosFrom(0), Patch::Bytes { at: 0, bytes: head.encode() }]);
        (slot, head)
    }

    /// Makes an empty batch the last thing in a slot.
    fn end_with(&mut self, (slot, segment): (u32, SegmentHeader), at: usize, batch: BatchHead) {
        let at = at.min(self.geometry.segment_bytes() - PAGE_BYTES);
        let batch = BatchHead { durable: self.geometry.position(segment.segment, at), ..batch };
        self.patch(
            slot,
            [Patch::ZerosFrom(at), Patch::Batches { pages: at..at + PAGE_BYTES, segment, batch }],
        );
    }

    /// Fills the gaps before a segment's batches. Advances `previous` to the last batch, and returns where that ends.
    fn fill_gaps(
        &mut self,
        (slot, segment): (u32, SegmentHeader),
        remains: Remains,
        bytes: &[u8],
        previous: &mut BatchHead,
    ) -> usize {
        if !remains.is_readable || !remains.corrections.is_empty() {
            self.patch(slot, remains.corrections);
        }
        let mut end = PAGE_BYTES;
        previous.is_last = false;
        for (pages, batch) in remains.batches {
            if end < pages.start {
                let batch = gap_after(previous, &bytes[end..pages.start]);
                self.patch(slot, [Patch::Batches { pages: end..pages.start, segment, batch }]);
                self.lossy.insert(slot);
            }
            (end, *previous) = (pages.end, batch);
        }
        end
    }
}

impl Planner<'_> {
    /// Reads all headers, and restores those that can be inferred.
    fn identify(&mut self) -> Result<Catalogue, Damage> {
        let (mut heads, mut headless) = (Vec::new(), Vec::new());
        for slot in 0..self.plan.count {
            self.read(slot, PAGE_BYTES)?;
            match Page::decode(&self.bytes) {
                Page::Header(head) => heads.push((slot, head)),
                Page::Newer(format) => return Err(Damage::Newer { slot, format }),
                Page::Blank | Page::Damaged => headless.push(slot),
            }
        }
        let processes: BTreeMap<u64, SegmentHeader> =
            heads.iter().map(|(_, head)| (head.generation, *head)).collect();
        let mut damaged = Vec::new();
        for slot in headless {
            let is_blank = self.read(slot, self.plan.geometry.segment_bytes())?
                && (Page::decode(&self.bytes) == Page::Blank || self.bytes.starts_with(&RECREATED_MAGIC));
            let inferred =
                processes.values().find_map(|other| other.sibling_of(self.plan.geometry, &self.bytes));
            if let Some(head) = inferred.or_else(|| SegmentHeader::correct(&self.bytes)) {
                self.plan.patch(slot, [Patch::Bytes { at: 0, bytes: head.encode() }]);
                heads.push((slot, head));
            } else if !is_blank {
                self.plan.recreate(slot);
                damaged.push(slot);
            }
        }
        Catalogue::of(heads, damaged)
    }

    fn repair(&mut self, mut catalogue: Catalogue, new_id: u64) -> Result<(), Damage> {
        let log = catalogue.segments.values().next().map_or(new_id, |(_, head)| head.log);
        let generation = catalogue.generation + 1;
        let new_head = |segment| SegmentHeader { log, segment, generation };
        let Some((newest, last)) = self.first_written(catalogue.segments.values().rev(), <[_]>::last)? else {
            self.start_over(&catalogue, new_head(1));
            return Ok(());
        };
        let first = last.first.clamp(1, newest);
        let missing = newest + 1 - first - catalogue.segments.range(first..=newest).count() as u64;
        if u64::from(MISSING_MAX) < missing {
            let segment = (first..).find(|number| !catalogue.segments.contains_key(number)).unwrap_or(first);
            return Err(Damage::Missing { segment, damaged: catalogue.damaged });
        }
        let mut segments = catalogue.segments.split_off(&first);
        self.find_free(&segments, &catalogue.damaged);
        let epoch = self.first_written(segments.values(), <[_]>::first)?.map_or(0, |(_, batch)| batch.epoch);
        let mut previous = BatchHead { first, epoch, ..BatchHead::default() };
        for number in first..newest {
            self.repair_closed(segments.get(&number).copied(), new_head(number), &mut previous)?;
        }
        let begun = segments.split_off(&(newest + 1));
        self.repair_end(segments[&newest], &begun, new_head(newest + 1), previous)
    }

    /// Replaces a log that has no readable batch by an empty one that is marked as salvaged.
    fn start_over(&mut self, catalogue: &Catalogue, head: SegmentHeader) {
        let lost =
            catalogue.segments.values().map(|(slot, _)| *slot).chain(catalogue.damaged.iter().copied());
        let lost: Vec<u32> = lost.collect();
        lost.iter().for_each(|slot| self.plan.recreate(*slot));
        self.find_free(&BTreeMap::new(), &lost);
        self.plan.missing = 1;
        let segment = self.plan.begin(head);
        self.mark(
            segment,
            PAGE_BYTES,
            BatchHead { first: 1, epoch: 1, is_gap: true, ..BatchHead::default() },
        );
    }

    /// Lists the slots without a needed segment. The `preferred` ones are used first.
    fn find_free(&mut self, segments: &BTreeMap<u64, (u32, SegmentHeader)>, preferred: &[u32]) {
        let used: BTreeSet<u32> = segments.values().map(|(slot, _)| *slot).collect();
        self.plan.free = (0..self.plan.count).rev().filter(|slot| !used.contains(slot)).collect();
        self.plan.free.compact_sort_by_key(|slot| preferred.contains(slot));
    }

    /// Repairs a segment that has a successor. It gets `new_head` if it was not found.
    fn repair_closed(
        &mut self,
        found: Option<(u32, SegmentHeader)>,
        new_head: SegmentHeader,
        previous: &mut BatchHead,
    ) -> Result<(), Damage> {
        let (segment, remains) = match found {
            Some(segment) => (segment, self.remains(segment)?),
            None => (self.plan.begin(new_head), Remains::default()),
        };
        let end = self.plan.fill_gaps(segment, remains, &self.bytes, previous);
        if !previous.is_last {
            self.plan.end_with(segment, end, BatchHead { is_last: true, ..gap_after(previous, &[]) });
            self.plan.lossy.extend(found.map(|(slot, _)| slot));
            self.plan.missing += u64::from(found.is_none());
        }
        Ok(())
    }

    /// Repairs the newest segment with a batch and those that were `begun` after it, and marks the log if necessary.
    fn repair_end(
        &mut self,
        newest: (u32, SegmentHeader),
        begun: &BTreeMap<u64, (u32, SegmentHeader)>,
        next_head: SegmentHeader,
        mut last: BatchHead,
    ) -> Result<(), Damage> {
        let remains = self.remains(newest)?;
        let mut cut = (!remains.is_readable).then_some(newest.0);
        let end = self.plan.fill_gaps(newest, remains, &self.bytes, &mut last);
        cut.take_if(|_| last.is_last);
        let mut is_torn =
            !last.is_last && last.is_followed_in(self.plan.geometry, newest.1.segment, &self.bytes[end..]);
        for (slot, head) in begun.values() {
            if !self.read(*slot, self.plan.geometry.segment_bytes())? {
                cut = Some(*slot);
            }
            is_torn |= last.is_followed_in(self.plan.geometry, head.segment, &self.bytes[PAGE_BYTES..]);
        }
        let lacks_next = last.is_last && !begun.contains_key(&next_head.segment);
        self.plan.lossy.extend(cut);
        self.plan.missing += u64::from(lacks_next);
        last.is_gap = cut.is_some() || lacks_next || is_torn;
        let is_marked = last.integrity == Integrity::Salvaged && !last.is_gap;
        if self.plan.is_lossless() || is_marked {
            return Ok(());
        }
        for (slot, _) in begun.values().rev() {
            self.plan.recreate(*slot);
            self.plan.free.push(*slot);
        }
        // The writer needs another page to close the segment.
        if !last.is_last && end + 2 * PAGE_BYTES <= self.plan.geometry.segment_bytes() {
            self.mark(newest, end, last);
            return Ok(());
        }
        if !last.is_last {
            self.plan.end_with(newest, end, BatchHead { is_last: true, ..last });
        }
        let next = self.plan.begin(next_head);
        self.mark(next, PAGE_BYTES, last);
        Ok(())
    }

    fn mark(&mut self, segment: (u32, SegmentHeader), at: usize, last: BatchHead) {
        self.plan.end_with(segment, at, BatchHead { integrity: Integrity::Salvaged, is_last: false, ..last });
        self.plan.marked = Some(segment.0);
    }

    /// The number of the first of these segments that has batches, and the batch that `pick` chooses.
    fn first_written<'a>(
        &mut self,
        segments: impl Iterator<Item = &'a (u32, SegmentHeader)>,
        pick: impl Fn(&[(Range<usize>, BatchHead)]) -> Option<&(Range<usize>, BatchHead)>,
    ) -> Result<Option<(u64, BatchHead)>, Damage> {
        for segment in segments {
            if let Some((_, batch)) = pick(&self.remains(*segment)?.batches) {
                return Ok(Some((segment.1.segment, *batch)));
            }
        }
        Ok(None)
    }

    fn remains(&mut self, (slot, head): (u32, SegmentHeader)) -> Result<Remains, Damage> {
        let mut remains = Remains {
            is_readable: self.read(slot, self.plan.geometry.segment_bytes())?,
            ..Remains::default()
        };
        let mut at = PAGE_BYTES;
        while at < self.plan.geometry.segment_bytes()
            && remains.batches.last().is_none_or(|(_, batch)| !batch.is_last)
        {
            let rest = &mut self.bytes[at..];
            if let Some((batch, entries)) = BatchHead::decode(head.place(self.plan.geometry, at), rest) {
                let end = at + pages_of(entries.len());
                remains.batches.push((at..end, batch));
                at = end;
            } else if let Some(word) = BatchHead::correct(head.place(self.plan.geometry, at), rest) {
                remains.corrections.push(Patch::Bytes { at: at + word.start, bytes: rest[word].to_vec() });
            } else {
                at += PAGE_BYTES;
            }
        }
        Ok(remains)
    }

    fn read(&mut self, slot: u32, bytes: usize) -> Result<bool, Damage> {
        read_padded(self.slots, slot, bytes, &mut self.bytes)
            .map_err(|source| Damage::Unreadable { slot, source })
    }
}

/// A view of damaged slots through their [`RepairPlan`].
pub struct RepairedSlots<'a> {
    plan: &'a RepairPlan,
    slots: &'a mut dyn Slots,
}

impl Slots for RepairedSlots<'_> {
    fn count(&self) -> u32 {
        self.plan.count
    }

    fn geometry(&self) -> Geometry {
        self.slots.geometry()
    }

    fn read(&mut self, slot: u32, bytes: usize, read: &mut Vec<u8>) -> io::Result<()> {
        let Some(patches) = self.plan.patches.get(&slot) else { return self.slots.read(slot, bytes, read) };
        if slot < self.slots.count() {
            read_padded(self.slots, slot, self.plan.geometry.segment_bytes(), read)?;
        }
        read.resize(self.plan.geometry.segment_bytes(), 0);
        for patch in patches {
            match patch {
                Patch::Bytes { at, bytes } => read[*at..][..bytes.len()].copy_from_slice(bytes),
                Patch::ZerosFrom(at) => read[*at..].fill(0),
                Patch::Batches { pages, segment, batch } => {
                    for at in pages.clone().step_by(PAGE_BYTES) {
                        read[at..][..PAGE_BYTES]
                            .copy_from_slice(&batch.empty_batch(segment.place(self.plan.geometry, at)));
                    }
                }
            }
        }
        read.truncate(bytes);
        Ok(())
    }
}

/// The header that stands in for lost pages. Its time precedes their records, as far as unverified bytes can tell.
fn gap_after(previous: &BatchHead, pages: &[u8]) -> BatchHead {
    let mut entries = BatchHead::unverified_entries(pages).unwrap_or_default();
    let (is_one_batch, mut latest) =
        (!entries.is_empty() && pages_of(entries.len()) == pages.len(), previous.latest);
    let mut is_decodable = true;
    while is_decodable && !entries.is_empty() {
        match Entry::decode(&mut entries) {
            Ok(Some(Entry::Record { version, .. })) => latest = latest.min(version.time.saturating_sub(1)),
            decoded => is_decodable = decoded.is_ok(),
        }
    }
    let margin = if is_one_batch && is_decodable { 0 } else { REORDERED_NANOS };
    BatchHead { is_gap: true, latest: latest.saturating_sub(margin), ..*previous }
}

/// Reads the first bytes of a slot, with zeros for those that are missing or unreadable. Returns whether it got them all.
fn read_padded(slots: &mut dyn Slots, slot: u32, bytes: usize, read: &mut Vec<u8>) -> io::Result<bool> {
    let result = slots.read(slot, bytes, read).map(|()| read.len() == bytes);
    read.resize(bytes, 0);
    if !result.as_ref().is_err_and(is_damage) {
        return result;
    }
    for (at, page) in (0..).step_by(PAGE_BYTES).zip(read.chunks_mut(PAGE_BYTES)) {
        if !slots.read_page(slot, at, page) {
            page.fill(0);
        }
    }
    Ok(false)
}
