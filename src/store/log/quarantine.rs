//! What the writer, the scrub and other readers share about the state of the slots.
//!
//! A reader that finds damage quarantines the slot. The writer appends nothing more to it, compaction moves its live records,
//! and the writer then recreates the file.
//!
//! Until the file is recreated, the damage stays in place, so that the next process would find it too. A shutdown waits
//! up to 5 s for the repair.

use super::{Location, Log};
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering;

/// The damaged slots, and the totals since the process started.
#[derive(Debug, Default)]
pub(super) struct Quarantine {
    pub(super) slots: BTreeSet<u32>,
    /// The slots in which a read has failed, and that the node has not logged yet.
    unreported: BTreeSet<u32>,
    pub(super) totals: ScrubTotals,
}

/// The counters of the scrub, and of damaged slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubTotals {
    /// The bytes that the scrub has read.
    pub bytes: u64,
    /// The scrub's complete passes over the log.
    pub passes: u64,
    /// The slots in which damage was found, by any reader or at startup.
    pub damaged_slots: u64,
}

/// The fsynced part of the log. A slot leaves it before it is reused.
#[derive(Debug, Default)]
pub(super) struct Extent {
    pub(super) log: u64,
    pub(super) first: u64,
    /// The slots of the segments from `first` on.
    pub(super) slots: VecDeque<u32>,
    /// Where the last segment ends.
    pub(super) end: usize,
}

impl Extent {
    pub(super) fn slot_of(&self, segment: u64) -> Option<u32> {
        self.slots.get(segment.checked_sub(self.first)? as usize).copied()
    }
}

impl Log {
    /// Quarantines a slot that is damaged or gone. Returns `false` if it was quarantined already.
    pub fn note_damaged_slot(&self, slot: u32) -> bool {
        let mut quarantine = self.quarantine.lock();
        let is_new = slot != Location::LOST.slot && quarantine.slots.insert(slot);
        quarantine.totals.damaged_slots += u64::from(is_new);
        is_new
    }

    /// [`Log::note_damaged_slot`] for a reader that cannot log the file's name itself.
    pub fn note_failed_read(&self, slot: u32) {
        if self.note_damaged_slot(slot) {
            self.quarantine.lock().unreported.insert(slot);
        }
    }

    /// The slots that [`Log::note_failed_read`] has quarantined since the last call.
    pub fn take_failed_reads(&self) -> BTreeSet<u32> {
        std::mem::take(&mut self.quarantine.lock().unreported)
    }

    /// Counts the slots that were repaired before the replay.
    pub fn note_startup_repairs(&self, slots: usize) {
        self.quarantine.lock().totals.damaged_slots += slots as u64;
    }

    /// Records that the entries appended so far restore what the log [lacked at startup](super::Loaded::integrity).
    pub fn note_repaired(&self) {
        self.repaired_at.fetch_min(self.end(), Ordering::AcqRel);
    }

    /// Whether the log is marked as lacking entries.
    #[must_use]
    pub fn is_salvaged(&self) -> bool {
        self.is_salvaged.load(Ordering::Acquire)
    }
}
