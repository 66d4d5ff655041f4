//! Log compaction for `values=disk`: reads the oldest segment, appends its live records again, and frees it.
//!
//! It runs on the disk thread, a batch at a time between the writer's tasks. If a batch is damaged, the index says which
//! records were in the segment.
//!
//! Invariant: a segment is freed only when no record points into it. An unreadable value keeps it until that value is
//! replaced, or until writes need the space. The record then points [nowhere](Location::LOST), so it still reads as an error,
//! and the log is marked as salvaged until all such records are replaced.

use crate::cluster::ClusterView;
use crate::replica::Replica;
use violet_base::time::{Duration, Instant};
use violet_store::log::{
    Entry, Location, Locator, Log, ReadSlot, SegmentReader, SegmentView, Writer, entries_of, is_damage,
};
use violet_store::storage::ram::Tiered;
use violet_store::storage::{ColdValue, Cursor, Record};
use violet_wire::Key;

/// About how many bytes one step reads.
const STEP_BYTES: usize = 256 << 10;
/// While entries are waiting, compaction reads this many bytes for each that is written.
const PACE: usize = 2;
/// Index pages that one step of an index pass visits, at most.
const INDEX_PAGES_PER_STEP: usize = 32;
/// The pause in which the node requests the repair of the unreadable values found so far.
const REPAIR_PAUSE: Duration = Duration::from_millis(50);
/// The pause before unreadable values are tried again.
const NEXT_PASS_AFTER: Duration = Duration::from_secs(1);
/// Passes that must fail to read a value before it may be given up.
const INDEX_PASSES_MIN: u32 = 2;

/// The state of compaction.
#[derive(Debug, Default)]
pub(super) struct Cleaner {
    segment: Option<(SegmentView, Stage)>,
    /// While records have lost their value: the pass that requests their repair.
    lost: Option<IndexPass>,
    /// The bytes that compaction may read while entries are waiting to be written.
    credit_bytes: usize,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Reading(Locator),
    ScanningIndex(IndexPass),
    Done,
}

/// One pass over the index.
#[derive(Clone, Copy, Debug, Default)]
struct IndexPass {
    not_before: Instant,
    next: (u16, Cursor),
    earlier_passes: u32,
    has_unreadable: bool,
}

/// What a step works on.
pub(super) struct Parts<'a> {
    pub(super) replica: &'a Replica,
    pub(super) tiered: &'a Tiered,
    pub(super) view: &'a ClusterView,
    pub(super) log: &'a Log,
}

/// What a step has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Nothing,
    Progress,
    /// The oldest segment may be released.
    Finished,
}

impl Cleaner {
    pub(super) fn is_running(&self) -> bool {
        self.segment.is_some()
    }

    /// Points the records of a batch that was just written to their entries.
    pub(super) fn on_written(
        &mut self,
        parts: &Parts<'_>,
        start: Location,
        batch: &[u8],
        entry_bytes: usize,
    ) {
        self.credit_bytes = (self.credit_bytes + PACE * batch.len()).min(2 * PACE * STEP_BYTES);
        for (location, entry) in entries_of(start, batch, entry_bytes) {
            if let Some((partition, key, record)) = parts.record_of(&entry) {
                parts.tiered.place(partition, &key, &record, location);
            }
        }
    }

    /// Does a bounded amount of work, if any is due.
    pub(super) fn step(
        &mut self,
        now: Instant,
        parts: &Parts<'_>,
        writer: &mut Writer,
        read: ReadSlot<'_>,
    ) -> Step {
        let is_its_turn = STEP_BYTES <= self.credit_bytes || parts.log.waiting_bytes() == 0;
        if !is_its_turn || !parts.log.admits_background(writer.is_compaction_urgent()) {
            return Step::Nothing;
        }
        self.follow_lost(now, parts, writer);
        if self.segment.is_none() {
            self.segment = writer.segment_to_compact(now).map(|segment| {
                let start = segment.range().start;
                (segment, Stage::Reading(start))
            });
        }
        let Some((segment, stage)) = &mut self.segment else { return Step::Nothing };
        *stage = match *stage {
            Stage::Reading(at) => parts.copy_live(segment, at, read),
            Stage::ScanningIndex(pass) if now < pass.not_before => return Step::Nothing,
            Stage::ScanningIndex(pass) => {
                let slot = segment.location(segment.range().start).slot;
                parts.log.note_failed_read(slot);
                let gives_up = INDEX_PASSES_MIN <= pass.earlier_passes && writer.is_compaction_urgent();
                if gives_up {
                    writer.note_lost_values(parts.log, true);
                    self.lost = Some(IndexPass::following(now, &pass));
                }
                parts
                    .relocate_by_index(now, slot, pass, gives_up, read)
                    .map_or(Stage::Done, Stage::ScanningIndex)
            }
            Stage::Done => Stage::Done,
        };
        self.credit_bytes = self.credit_bytes.saturating_sub(STEP_BYTES);
        let finished = self.segment.take_if(|(_, stage)| matches!(stage, Stage::Done));
        if finished.is_some() { Step::Finished } else { Step::Progress }
    }

    /// Reports the lost values again, until repairs, overwrites and deletes have left none.
    fn follow_lost(&mut self, now: Instant, parts: &Parts<'_>, writer: &mut Writer) {
        let Some(pass) = self.lost.filter(|pass| pass.not_before <= now) else { return };
        let read: ReadSlot<'_> = &mut |_, _, _| Err(std::io::ErrorKind::NotFound.into());
        self.lost = parts.relocate_by_index(now, Location::LOST.slot, pass, false, read);
        writer.note_lost_values(parts.log, self.lost.is_some());
    }
}

impl IndexPass {
    fn following(now: Instant, earlier: &Self) -> Self {
        Self {
            not_before: now + NEXT_PASS_AFTER,
            earlier_passes: earlier.earlier_passes + 1,
            ..Self::default()
        }
    }
}

impl Parts<'_> {
    fn record_of<'a>(&self, entry: &Entry<'a>) -> Option<(u16, Key, Record<'a>)> {
        let Entry::Record { key, version, value, form, request } = *entry else { return None };
        Some((self.view.partition_of(key.as_bytes()), key, Record { version, value, form, request }))
    }

    fn copy_live(&self, segment: &SegmentView, mut at: Locator, read: ReadSlot<'_>) -> Stage {
        let mut reader = SegmentReader::new(segment, read).correcting();
        while reader.has_batch_of(at) || reader.read_bytes() < STEP_BYTES {
            let Some((entry, next)) = reader.entry(at) else {
                return Stage::ScanningIndex(IndexPass::default());
            };
            if let Some((partition, key, record)) = entry.as_ref().and_then(|entry| self.record_of(entry)) {
                self.tiered.relog(partition, &key, &record, segment.location(at));
            }
            if segment.range().end <= next {
                return Stage::Done;
            }
            at = next;
        }
        Stage::Reading(at)
    }

    /// Continues a pass. Returns what is left to do, or `None` if no record points into the slot any more.
    fn relocate_by_index(
        &self,
        now: Instant,
        slot: u32,
        mut pass: IndexPass,
        gives_up: bool,
        read: ReadSlot<'_>,
    ) -> Option<IndexPass> {
        let (mut cold_values, mut bytes, start) = (Vec::new(), Vec::new(), self.log.end());
        for _ in (0..INDEX_PAGES_PER_STEP).take_while(|_| self.log.end() < start + STEP_BYTES as u64) {
            if self.replica.has_many_unreadable() && !gives_up {
                pass.not_before = now + REPAIR_PAUSE;
                break;
            }
            let partition = pass.next.0;
            let next =
                self.tiered.relocate_by_index(pass.next, (slot, pass.earlier_passes == 0), &mut cold_values);
            for (key, cold) in cold_values.drain(..) {
                let mut may_recover = false;
                let read: ReadSlot<'_> = &mut |slot, at, bytes| {
                    read(slot, at, bytes).inspect_err(|error| may_recover |= !is_damage(error))
                };
                match self.replica.read_through(partition, &key, read, &mut bytes) {
                    Ok(Some(record)) => self.tiered.relog(partition, &key, &record, cold.entry),
                    Ok(None) => {}
                    Err(_) if gives_up && !may_recover => self.give_up(partition, &key, &cold),
                    Err(_) => pass.has_unreadable = true,
                }
            }
            pass.next = (partition + u16::from(next.is_none()), next.unwrap_or_default());
            if pass.next.0 == self.view.partitions() {
                return pass.has_unreadable.then(|| IndexPass::following(now, &pass));
            }
        }
        Some(pass)
    }

    /// Detaches an unreadable value from its slot.
    fn give_up(&self, partition: u16, key: &Key, cold: &ColdValue) {
        let meta = self.replica.meta(partition, key);
        if let Some(meta) = meta.filter(|_| self.tiered.cold(partition, key).as_ref() == Some(cold)) {
            // The engine recognises a record by its version and length.
            self.tiered.place(partition, key, &Record::of(&meta, &vec![0; cold.bytes()]), Location::LOST);
        }
    }
}
