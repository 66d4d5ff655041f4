//! Crash recovery: finds the segments of a log, verifies them and replays their entries in order.
//!
//! Invariant: replay passes through the node's former states, and only a tail that was not fsynced may be missing.
//! Any other missing or unreadable data is reported as [`Damage`].

use super::format::{BatchHead, COUNTER_MAX, PAGE_BYTES, Page, SegmentHeader, pages_of};
use super::integrity::{Gaps, Integrity};
use super::window::{Apply, InOrder, Replay, ReplayProgress, SegmentBytes};
use super::{EPOCHS_MAX, Entry, Geometry, Log, Unreadable};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use violet_base::ids::Generation;
use violet_base::time::Instant;

/// The files of a log, for reading.
pub trait Slots {
    /// The number of slots, which are numbered from 0.
    fn count(&self) -> u32;

    /// The size of the slots. Only simulated slots differ from the standard.
    fn geometry(&self) -> Geometry {
        Geometry::STANDARD
    }

    /// Replaces the contents of `read` with the first `bytes` bytes of a slot, or fewer if the slot is shorter.
    ///
    /// # Errors
    /// The slot cannot be read.
    fn read(&mut self, slot: u32, bytes: usize, read: &mut Vec<u8>) -> io::Result<()>;

    /// Hints that this whole slot is read next, for read-ahead.
    fn prepare(&mut self, _slot: u32) {}

    /// Reads one page, to get around those that the device cannot read. Returns whether that succeeded.
    fn read_page(&mut self, _slot: u32, _at: usize, _page: &mut [u8]) -> bool {
        false
    }
}

/// Whether a failed read means that the data is gone. A lack of permissions or file descriptors does not.
#[must_use]
pub fn is_damage(error: &io::Error) -> bool {
    const EIO: i32 = 5;
    /// Linux filesystems report failed checksums and corrupt metadata with `EBADMSG` and `EUCLEAN`.
    const EBADMSG: i32 = 74;
    const EUCLEAN: i32 = 117;
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
        || matches!(error.raw_os_error(), Some(EIO | EBADMSG | EUCLEAN))
}

/// Why valid entries cannot be applied to memory.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum ReplayError {
    #[error("the data needs more memory than memory-mib allows; with values=disk only the keys must fit")]
    MemoryLimit,
    #[error("the operating system could not allocate memory for the data")]
    Allocation,
    #[error("the data needs more disk space than disk-mib allows; raise it to at least {needed_mib}")]
    DiskLimit { needed_mib: u64 },
    #[error(
        "consistency: the data was written in the other mode; start with that one, or move the data with `violet-client snapshot` and `restore`"
    )]
    OtherConsistency,
    #[error(
        "backups: the data was written with another setting, and it cannot change between 0 and other values; start with the same replicas and backups as before, or move the data with `violet-client dump` and `load`"
    )]
    OtherBackups,
    #[error("partitions-log2: a cluster with consistency=strict cannot change it")]
    OtherPartitions,
}

/// Why a log cannot be loaded. No slot was modified.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum Damage {
    #[error("{} cannot be read: {source}", slot_name(*.slot))]
    Unreadable { slot: u32, source: io::Error },
    #[error("{} has format {format}, which needs a later version of Violet", slot_name(*.slot))]
    Newer { slot: u32, format: u32 },
    #[error("{} belongs to another node's data", slot_name(*.slot))]
    Foreign { slot: u32 },
    #[error("{} is a copy of another slot", slot_name(*.slot))]
    Copied { slot: u32 },
    #[error("segment {segment} is missing{}", unidentified(.damaged))]
    Missing { segment: u64, damaged: Vec<u32> },
    #[error("{} is damaged from byte {at} on", slot_name(*.slot))]
    Lost { slot: u32, at: usize },
    #[error("{}: {source}", slot_name(*.slot))]
    Undecodable { slot: u32, source: Unreadable },
    #[error("{source}")]
    Refused { slot: u32, source: ReplayError },
    #[error("the log has lost entries to earlier damage, and no other replica has restored them")]
    Unrepaired,
}

impl Damage {
    /// Whether a [`RepairPlan`](super::RepairPlan) may help. It does not with a mistake of the operator.
    #[must_use]
    pub fn is_repairable(&self) -> bool {
        match self {
            Self::Unreadable { source, .. } => is_damage(source),
            Self::Missing { .. } | Self::Lost { .. } => true,
            Self::Newer { .. }
            | Self::Foreign { .. }
            | Self::Copied { .. }
            | Self::Undecodable { .. }
            | Self::Refused { .. }
            | Self::Unrepaired => false,
        }
    }
}

/// Lists the slots with a corrupt header, any of which may have held a missing segment.
fn unidentified(slots: &[u32]) -> String {
    let names: Vec<String> = slots.iter().copied().map(slot_name).collect();
    if names.is_empty() { String::new() } else { format!("; cannot identify {}", names.join(", ")) }
}

/// The name of a slot's file.
#[must_use]
pub fn slot_name(slot: u32) -> String {
    format!("{:04}.slot", slot + 1)
}

/// A stretch of the log that is compacted as a unit. Each record in memory carries the epoch of its last entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Epoch {
    pub(super) number: u64,
    /// The segment in which it begins.
    pub(super) segment: u64,
    pub(super) begun_at: Instant,
}

/// The state of a log after its replay, for [`super::Writer::resume`].
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The newest generation in the log's segment headers.
    pub generation: Generation,
    /// The header of the newest segment.
    pub(super) newest: SegmentHeader,
    pub(super) first: u64,
    pub(super) segments: Vec<u32>,
    /// The bytes of entries in each segment.
    pub(super) filled: Vec<usize>,
    /// The free slots. The last one may already hold the header of the next segment.
    pub(super) free: Vec<u32>,
    /// Free slots whose headers name later segments. They must be blanked before those segments are begun.
    pub(super) stale: Vec<u32>,
    pub(super) made: u32,
    /// Where the newest segment ends.
    pub(super) end: usize,
    /// The header of the last batch.
    pub(super) last_batch: BatchHead,
    pub(super) epochs: Vec<Epoch>,
    /// The offset and contents of the newest segment's last pages, which may not have been fsynced.
    pub(super) tail: (usize, Vec<u8>),
    /// Whether batches that fail verification follow the last valid one.
    is_torn: bool,
    gaps: Gaps,
}

impl Loaded {
    /// Whether the log may have lost entries. The result persists across restarts until [`Log::note_repaired`] is called.
    #[must_use]
    pub fn integrity(&self) -> Integrity {
        self.last_batch.integrity.max(if self.is_torn { Integrity::TornTail } else { Integrity::Whole })
    }

    /// The version times between which a salvaged log has lost entries.
    #[must_use]
    pub fn lost_period(&self) -> Option<Range<u64>> {
        (self.integrity() == Integrity::Salvaged).then(|| self.gaps.period())
    }

    /// Refuses a salvaged log, for readers that cannot repair it.
    ///
    /// # Errors
    /// [`Damage::Unrepaired`].
    pub fn unless_salvaged(self) -> Result<Self, Damage> {
        if self.integrity() == Integrity::Salvaged { Err(Damage::Unrepaired) } else { Ok(self) }
    }

    /// The latest time of any version.
    #[must_use]
    pub fn latest(&self) -> u64 {
        self.last_batch.latest
    }

    /// The log's ID.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.newest.log
    }

    /// The segments that are needed, and their slots.
    pub fn segments(&self) -> impl Iterator<Item = (u64, u32)> + '_ {
        (self.first..).zip(self.segments.iter().copied())
    }

    /// The time of the last wipe-out.
    #[must_use]
    pub fn wiped_at(&self) -> u64 {
        self.last_batch.wiped_at
    }
}

/// A segment that was read.
struct Segment {
    geometry: Geometry,
    slot: u32,
    head: SegmentHeader,
    bytes: SegmentBytes,
}

/// Iterates over a segment's batches until the last or an invalid one, as (offset, header, entries).
struct Batches<'a> {
    segment: &'a Segment,
    at: usize,
    is_over: bool,
}

impl<'a> Iterator for Batches<'a> {
    type Item = (usize, BatchHead, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let at = self.at;
        let (head, entries) = self.segment.batch(at).filter(|_| !self.is_over)?;
        self.at += pages_of(entries.len());
        self.is_over = head.is_last;
        Some((at, head, entries))
    }
}

impl Segment {
    fn position(&self, at: usize) -> u64 {
        self.geometry.position(self.head.segment, at)
    }

    fn batch(&self, at: usize) -> Option<(BatchHead, &[u8])> {
        BatchHead::decode(self.head.place(self.geometry, at), self.bytes.0.get(at..)?)
    }

    /// Corrects a batch that would pass for a torn tail. The writer stores the result when it rewrites the last pages.
    fn correct_tail(&mut self) {
        let mut batches = self.batches();
        batches.by_ref().for_each(drop);
        let end = batches.at;
        if !batches.is_over && !self.has_lost(end) {
            BatchHead::correct(
                self.head.place(self.geometry, end),
                &mut Arc::make_mut(&mut self.bytes.0)[end..],
            );
        }
    }

    fn batches(&self) -> Batches<'_> {
        Batches { segment: self, at: PAGE_BYTES, is_over: false }
    }

    /// Whether a valid batch after offset `end` proves that the unreadable data at `end` had been fsynced.
    fn has_lost(&self, end: usize) -> bool {
        let mut later = (end..self.bytes.0.len()).step_by(PAGE_BYTES).filter_map(|at| self.batch(at));
        later.any(|(head, _)| self.position(end) < head.durable)
    }
}

/// Reads a log and hands its entries to `apply`, the oldest first. `None` when nothing was ever written to it.
///
/// # Errors
/// [`Damage`]: what `apply` got by then is not the whole log.
pub fn load(slots: &mut dyn Slots, log: &Log, apply: Apply<'_>) -> Result<Option<Loaded>, Damage> {
    load_windows(slots, log, &mut InOrder { apply, offsets: Vec::new() })
}

/// [`load`] for a consumer that may reorder the entries of a window.
///
/// # Errors
/// [`Damage`]: what `replay` got by then is not the whole log.
pub fn load_windows(
    slots: &mut dyn Slots,
    log: &Log,
    replay: &mut impl Replay,
) -> Result<Option<Loaded>, Damage> {
    let Some(mut catalogue) = Catalogue::read(slots)? else { return Ok(None) };
    let Some((newest, last_batch, end)) = catalogue.find_newest(slots)? else { return Ok(None) };
    let geometry = slots.geometry();
    let segments = catalogue.chain(last_batch.first, newest.head.segment)?;
    let is_free = |slot: &u32| !segments.contains(slot) && !catalogue.begun.contains(slot);
    let free = (0..slots.count()).filter(is_free);
    let mut loaded = Loaded {
        generation: catalogue.generation,
        newest: newest.head,
        first: last_batch.first,
        free: free.chain(catalogue.begun.iter().copied()).collect(),
        // If the newest segment announces a successor, that successor must keep its header.
        stale: catalogue.begun[..catalogue.begun.len() - usize::from(last_batch.is_last)].to_vec(),
        made: slots.count(),
        end,
        last_batch,
        epochs: Vec::new(),
        filled: Vec::new(),
        tail: (end, Vec::new()),
        is_torn: !last_batch.is_last
            && last_batch.is_followed_in(geometry, newest.head.segment, &newest.bytes.0[end..]),
        gaps: Gaps::default(),
        segments,
    };
    // Reuse the newest segment's buffer for the others, because a node may have little memory.
    let Segment { slot, head, mut bytes, .. } = newest;
    let is_alone = loaded.first == head.segment;
    for number in loaded.first..head.segment {
        let (slot, head) = catalogue.segments[&number];
        let segment = read_segment(slots, (slot, head), bytes)?;
        if number + 1 < loaded.newest.segment {
            slots.prepare(catalogue.segments[&(number + 1)].0);
        }
        let (end, is_whole) = apply_segment(&segment, log, &mut loaded, replay)?;
        if !is_whole {
            return Err(Damage::Lost { slot, at: end });
        }
        bytes = segment.bytes;
    }
    let mut newest = if is_alone {
        Segment { geometry, slot, head, bytes }
    } else {
        read_segment(slots, (slot, head), bytes)?
    };
    if !is_alone {
        newest.correct_tail();
    }
    apply_segment(&newest, log, &mut loaded, replay)?;
    // Nothing was written to a segment before all earlier ones were durable.
    let durable = last_batch.durable.saturating_sub(newest.position(0)) as usize;
    loaded.tail = (durable, newest.bytes.0[durable..end].to_vec());
    if loaded.is_torn && end < geometry.segment_bytes() {
        // The writer zeroes the torn pages. This one remains as evidence until a batch that records it takes its place.
        let mut evidence = last_batch.empty_batch(head.place(geometry, end));
        evidence[0] ^= 1;
        loaded.tail.1.extend(evidence);
    } else if let Some(&next) = catalogue.begun.last().filter(|_| last_batch.is_last) {
        let next =
            read_segment(slots, (next, SegmentHeader { segment: head.segment + 1, ..head }), newest.bytes)?;
        loaded.is_torn = last_batch.is_followed_in(geometry, next.head.segment, &next.bytes.0[PAGE_BYTES..]);
    }
    Ok(Some(loaded))
}

/// Hands the newest cluster entry to `apply`, reading backwards and only as far as needed. Returns the log's ID, or `None`
/// if nothing was ever written.
///
/// # Errors
/// [`Damage`] in the part that was read.
pub fn read_cluster_entry(
    slots: &mut dyn Slots,
    apply: &mut dyn FnMut(&Entry<'_>),
) -> Result<Option<u64>, Damage> {
    read_newest_entry(slots, |entry| matches!(entry, Entry::Cluster { .. }), apply)
}

/// Like [`read_cluster_entry`], for the newest entry that `is_wanted` accepts.
///
/// # Errors
/// [`Damage`] in the part that was read.
pub fn read_newest_entry(
    slots: &mut dyn Slots,
    is_wanted: fn(&Entry<'_>) -> bool,
    apply: &mut dyn FnMut(&Entry<'_>),
) -> Result<Option<u64>, Damage> {
    let Some(mut catalogue) = Catalogue::read(slots)? else { return Ok(None) };
    let Some((mut segment, last_batch, _)) = catalogue.find_newest(slots)? else { return Ok(None) };
    let last_segment = segment.head.segment;
    catalogue.chain(last_batch.first, last_segment)?;
    loop {
        let mut newest = None;
        let mut batches = segment.batches();
        for (_, _, mut entries) in &mut batches {
            while !entries.is_empty() {
                let entry = Entry::decode(&mut entries)
                    .map_err(|source| Damage::Undecodable { slot: segment.slot, source })?;
                newest = entry.filter(is_wanted).or(newest);
            }
        }
        if segment.head.segment < last_segment && !batches.is_over {
            return Err(Damage::Lost { slot: segment.slot, at: batches.at });
        }
        if newest.is_some() || segment.head.segment <= last_batch.first {
            newest.iter().for_each(apply);
            return Ok(Some(segment.head.log));
        }
        segment = read_segment(slots, catalogue.segments[&(segment.head.segment - 1)], segment.bytes)?;
    }
}

/// Reads a segment into the memory of an earlier one.
fn read_segment(
    slots: &mut dyn Slots,
    (slot, head): (u32, SegmentHeader),
    mut bytes: SegmentBytes,
) -> Result<Segment, Damage> {
    let geometry = slots.geometry();
    bytes.1 = slot;
    let buffer = Arc::make_mut(&mut bytes.0);
    slots
        .read(slot, geometry.segment_bytes(), buffer)
        .map_err(|source| Damage::Unreadable { slot, source })?;
    if buffer.len() < geometry.segment_bytes() {
        return Err(Damage::Lost { slot, at: buffer.len() });
    }
    Ok(Segment { geometry, slot, head, bytes })
}

/// Replays a segment. Returns the offset at which its valid batches end, and whether the final one is marked as the last.
fn apply_segment(
    segment: &Segment,
    log: &Log,
    loaded: &mut Loaded,
    replay: &mut impl Replay,
) -> Result<(usize, bool), Damage> {
    let refused = |source| Damage::Refused { slot: segment.slot, source };
    let (first, segment_bytes) = (loaded.first, segment.geometry.segment_bytes() as u64);
    // The headers that these numbers come from are validated only below.
    let bytes_until = |number: u64, at: usize| {
        number.saturating_sub(first).saturating_mul(segment_bytes).saturating_add(at as u64)
    };
    let total_bytes = bytes_until(loaded.newest.segment, loaded.end);
    let progress = |at| ReplayProgress { done_bytes: bytes_until(segment.head.segment, at), total_bytes };
    let offset_of = |rest: &[u8]| rest.as_ptr().addr() - segment.bytes.0.as_ptr().addr();
    let mut batches = segment.batches();
    // The first segment may hold the end of a compacted epoch, which counts as the oldest that records can distinguish.
    loaded.filled.push(0);
    let oldest = loaded.last_batch.epoch.saturating_sub(EPOCHS_MAX - 3);
    for (at, head, mut entries) in &mut batches {
        let number = head.epoch.max(oldest);
        let is_in_order = loaded.epochs.last().is_none_or(|last| last.number <= number);
        if !is_in_order || !head.is_consistent(segment.geometry, segment.head.segment, at) {
            return Err(Damage::Lost { slot: segment.slot, at });
        }
        if loaded.epochs.last().is_none_or(|last| last.number != number) {
            // Whoever applies entries learns their epoch from the log.
            replay.apply(&segment.bytes, progress(at)).map_err(refused)?;
            let begun_at = Instant::from_nanos(head.latest);
            loaded.epochs.push(Epoch { number, segment: segment.head.segment, begun_at });
        }
        log.replay(number);
        loaded.gaps.learn(&head);
        replay.on_batch(segment.geometry.position(segment.head.segment, at) / PAGE_BYTES as u64);
        if head.is_gap {
            replay.on_gap();
        }
        loaded.filled.iter_mut().last().into_iter().for_each(|filled| *filled += entries.len());
        while !entries.is_empty() {
            let start = offset_of(entries);
            let entry = Entry::decode(&mut entries)
                .map_err(|source| Damage::Undecodable { slot: segment.slot, source })?;
            let end = offset_of(entries);
            if entry.as_ref().is_some_and(|entry| replay.add(entry, start..end)) {
                replay.apply(&segment.bytes, progress(end)).map_err(refused)?;
            }
        }
    }
    replay.apply(&segment.bytes, progress(batches.at)).map_err(refused)?;
    Ok((batches.at, batches.is_over))
}

/// The segment headers of all slots.
pub(super) struct Catalogue {
    pub(super) generation: Generation,
    /// Slots and their heads, by the number of the segment.
    pub(super) segments: BTreeMap<u64, (u32, SegmentHeader)>,
    pub(super) damaged: Vec<u32>,
    /// Slots of segments that were begun and hold nothing, the newest first.
    begun: Vec<u32>,
}

impl Catalogue {
    fn read(slots: &mut dyn Slots) -> Result<Option<Self>, Damage> {
        let mut heads: Vec<(u32, SegmentHeader)> = Vec::new();
        let mut damaged = Vec::new();
        let mut page = Vec::new();
        for slot in 0..slots.count() {
            slots.read(slot, PAGE_BYTES, &mut page).map_err(|source| Damage::Unreadable { slot, source })?;
            match Page::decode(&page) {
                Page::Header(head) => heads.push((slot, head)),
                Page::Blank => {}
                Page::Newer(format) => return Err(Damage::Newer { slot, format }),
                Page::Damaged => damaged.push(slot),
            }
        }
        if heads.is_empty() {
            // A log that has lost its headers must not pass for a new one. An interrupted first write does not count as
            // data.
            let (geometry, mut bytes) = (slots.geometry(), Vec::new());
            let had_data = |page: &[u8]| BatchHead::had_durable_data(geometry, page);
            for slot in 0..slots.count() {
                slots
                    .read(slot, geometry.segment_bytes(), &mut bytes)
                    .map_err(|source| Damage::Unreadable { slot, source })?;
                if !damaged.contains(&slot) && bytes.chunks(PAGE_BYTES).any(had_data) {
                    damaged.push(slot);
                }
            }
            let is_new = damaged.is_empty();
            return if is_new { Ok(None) } else { Err(Damage::Missing { segment: 1, damaged }) };
        }
        Self::of(heads, damaged).map(Some)
    }

    /// Orders the headers of these slots, which must belong to one log.
    pub(super) fn of(heads: Vec<(u32, SegmentHeader)>, damaged: Vec<u32>) -> Result<Self, Damage> {
        if let Some(&(slot, _)) = heads.iter().find(|(_, head)| head.log != heads[0].1.log) {
            return Err(Damage::Foreign { slot });
        }
        let generation = heads.iter().map(|(_, head)| head.generation).max().unwrap_or_default();
        let mut segments: BTreeMap<u64, (u32, SegmentHeader)> = BTreeMap::new();
        for (slot, head) in heads {
            if COUNTER_MAX < head.generation {
                return Err(Damage::Lost { slot, at: 0 });
            }
            let known = segments.entry(head.segment).or_insert((slot, head));
            if known.0 != slot && known.1.generation == head.generation {
                return Err(Damage::Copied { slot });
            }
            // The later generation wins over a header that was never fsynced, or that a failed disk brings back.
            if known.1.generation < head.generation {
                *known = (slot, head);
            }
        }
        Ok(Self { generation, segments, damaged, begun: Vec::new() })
    }

    /// Returns the newest segment that has a batch, the header of its last batch, and its end offset. Any later
    /// segments have only a header.
    fn find_newest(&mut self, slots: &mut dyn Slots) -> Result<Option<(Segment, BatchHead, usize)>, Damage> {
        // The oldest segment seen so far that has only a header. Its predecessor must exist.
        let mut oldest_begun = None;
        while let Some((number, (slot, head))) = self.segments.pop_last() {
            let mut segment = read_segment(slots, (slot, head), SegmentBytes::default())?;
            segment.correct_tail();
            let mut batches = segment.batches();
            let last = batches.by_ref().last();
            let end = batches.at;
            if segment.has_lost(end) {
                return Err(Damage::Lost { slot, at: end });
            }
            let Some((_, last_batch, _)) = last else {
                self.begun.push(slot);
                oldest_begun = Some(number);
                continue;
            };
            if last_batch.is_last && oldest_begun != Some(number + 1) {
                return Err(self.missing(number + 1));
            }
            self.segments.insert(number, (slot, head));
            return Ok(Some((segment, last_batch, end)));
        }
        // No segment has a batch. That is valid only for a new log, which starts at segment 1; otherwise its predecessor is lost.
        match oldest_begun {
            Some(number) if 1 < number => Err(self.missing(number - 1)),
            _ => Ok(None),
        }
    }

    /// The slots of the segments from `first` to `newest`. Fails if one is missing.
    fn chain(&self, first: u64, newest: u64) -> Result<Vec<u32>, Damage> {
        let slot_of = |number: u64| self.segments.get(&number).map(|(slot, _)| *slot);
        (first..=newest).map(|number| slot_of(number).ok_or_else(|| self.missing(number))).collect()
    }

    fn missing(&self, segment: u64) -> Damage {
        Damage::Missing { segment, damaged: self.damaged.clone() }
    }
}
