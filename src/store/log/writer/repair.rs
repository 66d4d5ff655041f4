//! The writer's side of repair: leaves damaged slots, has compaction free them, and recreates them.
//!
//! Invariant: a damaged file is replaced only after its segment has left the log, so a process that starts before then finds
//! the damage too.

use super::{Log, MAKE_SLOT_RETRY_AFTER, Task, Then, Writer, may_begin};
use crate::log::Integrity;
use crate::log::format::{PAGE_BYTES, RECREATED_MAGIC};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use violet_base::time::Instant;

/// Padding can make the copy of records larger than their entries by this fraction (1/n).
const PADDING_SHARE: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Repair {
    /// The log's integrity at startup.
    found: Integrity,
    /// Before this offset, the log lacks values that compaction could not read.
    lacks_values_until: u64,
    /// The quarantined slots, as of the last check.
    slots: BTreeSet<u32>,
    /// The newest segment in a quarantined slot; 0 if there is none.
    segment: u64,
    /// When a slot may be recreated, after the disk had no room for that.
    recreate_at: Instant,
    /// See [`Writer::hurry_repair`].
    is_hurried: bool,
}

impl Repair {
    pub(super) fn after(found: Integrity) -> Self {
        Self { found, ..Self::default() }
    }
}

impl Writer {
    /// Has damaged segments compacted regardless of the reply window.
    pub fn hurry_repair(&mut self) {
        self.repair.is_hurried = true;
    }

    /// Records whether some records have lost their log entry. The log is marked as salvaged meanwhile.
    pub fn note_lost_values(&mut self, log: &Log, has_any: bool) {
        self.repair.lacks_values_until = if has_any { u64::MAX } else { log.end() };
        log.is_salvaged.fetch_or(has_any, Ordering::AcqRel);
    }

    /// What the log lacks if it ends with the entries written so far.
    pub(super) fn integrity(&self, log: &Log) -> Integrity {
        if self.written < self.repair.lacks_values_until {
            Integrity::Salvaged
        } else if self.written < log.repaired_at.load(Ordering::Acquire) {
            self.repair.found
        } else {
            Integrity::Whole
        }
    }

    /// Whether a batch must be written to withdraw the mark of a salvaged log.
    pub(super) fn has_outdated_mark(&self, log: &Log) -> bool {
        self.last_batch.integrity == Integrity::Salvaged && self.integrity(log) != Integrity::Salvaged
    }

    /// Whether compaction has yet to free a damaged segment, and the disk has room for that.
    pub(super) fn must_pass_damage(&self) -> bool {
        let has_room = || {
            let moved_bytes = self.live_entry_bytes.min(self.oldest_segments() * self.segment_bytes());
            moved_bytes + moved_bytes / PADDING_SHARE + self.at < (self.free.len() + 1) * self.segment_bytes()
        };
        self.has_damage_from(self.first) && (self.refused_at.is_none() || has_room())
    }

    pub(super) fn is_hurried(&self) -> bool {
        self.repair.is_hurried && self.first <= self.repair.segment
    }

    /// Whether the damage reaches into the segments from this one on.
    pub(super) fn has_damage_from(&self, segment: u64) -> bool {
        segment.max(self.first) <= self.repair.segment
    }

    /// Plans the next step of a repair, and returns whether there is one.
    pub(super) fn plan_repair(&mut self, now: Instant, log: &Log) -> bool {
        self.follow_quarantine(log);
        if self.repair.slots.is_empty() {
            return false;
        }
        let freed = self.free.iter().find(|slot| self.repair.slots.contains(slot));
        if let Some(&slot) = freed.filter(|_| self.repair.recreate_at <= now) {
            self.repair.recreate_at = now + MAKE_SLOT_RETRY_AFTER;
            debug_assert!(
                !self.segments.contains(&slot),
                "a damaged slot is recreated only after its segment is released"
            );
            self.tasks.push_back((Task::Make { slot }, Then::Recreated(slot)));
            return true;
        }
        // With values in memory only whole epochs are compacted, and an epoch ends with a segment.
        let must_end_epoch = self.space.is_none()
            && may_begin(&self.epochs)
            && self.epochs.back().is_some_and(|last| self.has_damage_from(last.segment));
        let turns = (must_end_epoch || self.has_damage_from(self.newest())) && !self.free.is_empty();
        if turns {
            self.turn(now);
        }
        turns
    }

    fn follow_quarantine(&mut self, log: &Log) {
        let slots = &mut log.quarantine.lock().slots;
        // A late report may name a slot that the writer has deleted.
        slots.retain(|slot| *slot < self.made);
        if self.repair.slots != *slots {
            self.repair.slots.clone_from(slots);
            let newest = self.segments.iter().rposition(|slot| slots.contains(slot));
            self.repair.segment = newest.map_or(0, |index| self.first + index as u64);
        }
    }

    pub(super) fn on_recreated(&mut self, log: &Log, slot: u32) {
        let mut bytes = RECREATED_MAGIC.to_vec();
        bytes.resize(PAGE_BYTES, 0);
        self.tasks.extend(
            [Task::Write { slot, at: 0, bytes }, Task::Sync { slot }].map(|task| (task, Then::Nothing)),
        );
        self.end_quarantine(log, slot);
    }

    /// A slot was recreated or has begun another segment, so its earlier contents do not matter.
    pub(super) fn end_quarantine(&mut self, log: &Log, slot: u32) {
        if self.repair.slots.remove(&slot) {
            log.quarantine.lock().slots.remove(&slot);
            self.repair.recreate_at = Instant::ZERO;
        }
    }

    /// After an fsync, tells the other threads what the log consists of.
    pub(super) fn publish_extent(&self, log: &Log) {
        let integrity = self.last_batch.integrity.max(self.integrity(log));
        log.is_salvaged.store(integrity == Integrity::Salvaged, Ordering::Release);
        let extent = &mut *log.extent.lock();
        let freed = extent.slots.len().min((self.first - extent.first) as usize);
        extent.slots.drain(..freed);
        extent.slots.extend(self.segments.range(extent.slots.len()..));
        (extent.log, extent.first, extent.end) = (self.log, self.first, self.at);
    }
}
