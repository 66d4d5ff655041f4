//! How the writer keeps deletes flowing on a full filesystem.
//!
//! The live data decides which writes are refused, and the free slots decide which wait. Garbage thus never causes a refusal.
//!
//! Compaction must copy an epoch before it can free it. Writes therefore wait only for a compaction that is due, and the
//! live data may not grow into the room for that copy.
//!
//! The writer keeps these slots free: three, plus an eighth of the log, plus the oldest epoch or a quarter of the live
//! data, whichever is more.

use super::{EPOCH_SHARE, Geometry, Pressure, SPARE_SHARE, SPARE_SLOTS, Writer};
use violet_base::time::Instant;

/// The fraction (1/n) of a segment that is kept free for buffered writes, beyond the room to copy the oldest epoch.
/// While that room exists, this much new garbage also starts a compaction pass.
const MARGIN_SHARE: usize = 4;
/// The new garbage, as a fraction (1/n) of a segment, that starts a compaction pass while there is no room to copy the
/// oldest epoch. Writes are still allowed between passes, because only deletes can make more room.
const SMALL_STEP_SHARE: usize = 32;
/// Padding makes a log longer than its live entries by up to this fraction (1/n).
const PADDING_SHARE: usize = 16;
/// The segments reserved for rounding: the partly used one at each end of the log, and one by which an epoch may exceed
/// its target size.
const OPEN_SEGMENTS: usize = 3;

/// The state of compaction on a full disk without spare slots. It runs in bounded passes over the log, because it
/// creates some garbage itself and would otherwise never end.
#[derive(Debug, Default)]
pub(super) struct Passes {
    /// The running pass ends when all segments before this one are freed; `None` between passes.
    until: Option<u64>,
    /// The baseline for new garbage: the lowest amount since the last pass ended; 0 before the first.
    garbage_bytes: usize,
}

impl Writer {
    /// With `values=memory`, the bytes of live entries at which new keys are refused if the log can have this much space.
    #[must_use]
    pub fn capacity_bytes(geometry: Geometry, disk_bytes: u64) -> u64 {
        let parts = (SPARE_SHARE * EPOCH_SHARE) as u64;
        let usable = disk_bytes.saturating_sub(((SPARE_SLOTS + 1) * geometry.segment_bytes()) as u64);
        // A new log creates its spare slots only once half a segment is written, so that much always fits.
        (usable / (parts + (SPARE_SHARE + EPOCH_SHARE) as u64) * parts)
            .max(geometry.segment_bytes() as u64 / 2)
    }

    /// Whether new keys must be refused: the log is blocked, or cannot grow while the live entries fill its slots.
    pub(super) fn is_full(&self) -> bool {
        let capacity_bytes = || match self.space {
            Some(space) => space.limited_to(self.made as usize).capacity_bytes(true) as u64,
            // A log of one slot can never be compacted.
            None if self.made <= 1 => 0,
            None => Self::capacity_bytes(self.geometry, self.held_bytes()),
        };
        self.retry.is_blocked
            || self.is_exhausted()
            || (self.refused_at.is_some() && capacity_bytes() <= self.live_entry_bytes as u64)
    }

    /// The free slots that compaction needs to copy an epoch: the oldest one, or one of the target size if that is
    /// larger. In a log that has only grown, the oldest epoch is the shortest.
    pub(super) fn slots_for_an_epoch(&self) -> usize {
        let longest = self.live_entry_bytes / EPOCH_SHARE / self.segment_bytes();
        self.oldest_segments().max(longest)
    }

    /// With `values=memory`, which writes wait once no slot is left beyond those for the next compaction.
    pub(super) fn pressure_without_spares(&self) -> Pressure {
        // A log of one slot can never be compacted.
        let may_write = 1 < self.made
            && !self.retry.is_blocked
            && !self.is_starved()
            && (self.has_room_for_a_copy() || 0 < self.passes.garbage_bytes);
        if may_write { Pressure::None } else { Pressure::AllWrites }
    }

    /// Whether a full-disk compaction pass is running. Writes wait for it, although it reclaims less than would usually
    /// pay off.
    pub(super) fn is_starved(&self) -> bool {
        self.passes.until.is_some()
    }

    /// Starts a full-disk compaction pass if enough new garbage has accumulated, and ends one that has freed its segments.
    pub(super) fn review_passes(&mut self) {
        let lacks_spares = self.refused_at.is_some() && self.free.len() <= self.oldest_segments();
        if !lacks_spares || (self.epochs.len() < 2 && !self.is_releasing()) {
            self.passes = Passes::default();
            return;
        }
        let used_bytes = self.segments.len().saturating_sub(1) * self.segment_bytes() + self.at;
        let garbage_bytes = used_bytes.saturating_sub(self.live_entry_bytes);
        let has_ended = self.passes.until.take_if(|until| *until <= self.first).is_some();
        if has_ended || garbage_bytes < self.passes.garbage_bytes {
            self.passes.garbage_bytes = garbage_bytes;
        }
        let step_bytes =
            self.segment_bytes() / if self.has_room_for_a_copy() { MARGIN_SHARE } else { SMALL_STEP_SHARE };
        if self.passes.garbage_bytes + step_bytes < garbage_bytes && !self.is_releasing() {
            self.passes.until = self.passes.until.or(Some(self.newest()));
        }
    }

    /// Whether overwrites with longer values must be refused, because they would take the disk space that compaction
    /// needs. Never in strict mode: a chain member cannot refuse a write, so the chain's head stops the growth.
    pub(super) fn is_exhausted(&self) -> bool {
        let live = self.live_entry_bytes;
        let reserve = match self.space {
            Some(space) => space.reserve_slots(self.made as usize) * self.segment_bytes(),
            None => live / EPOCH_SHARE + live / PADDING_SHARE + OPEN_SEGMENTS * self.segment_bytes(),
        };
        // A small data set can be copied within a few slots, so the reserve is at most twice the live data.
        self.refused_at.is_some()
            && !self.never_compacts_early
            && self.held_bytes() < (live + reserve.min(2 * live)) as u64
    }

    /// Whether only the completion records in recent entries delay an urgent compaction, and there is room to log them again.
    #[must_use]
    pub fn waits_for_completions(&self, now: Instant) -> bool {
        if !self.never_compacts_early || self.is_releasing() {
            return false;
        }
        if self.space.is_some() {
            self.is_compaction_urgent()
                && 1 < self.free.len()
                && self.first < self.newest()
                && self.segment_to_compact(now).is_none()
        } else {
            self.refused_at.is_some()
                && self.has_room_for_a_copy()
                && self.due_epoch(now, true) != self.epoch_to_go(now)
        }
    }

    /// Records that all completion records were appended again, so that closed segments may be freed within the reply
    /// window.
    pub fn note_completions_logged(&mut self) {
        self.completions_from = self.newest();
    }

    /// Whether the segments before this one may be freed within the reply window.
    pub(super) fn may_compact_early(&self, segment: u64) -> bool {
        !self.never_compacts_early || segment <= self.completions_from
    }

    fn has_room_for_a_copy(&self) -> bool {
        let copy_bytes = (self.oldest_segments() * self.segment_bytes()).min(self.live_entry_bytes);
        copy_bytes + self.segment_bytes() / MARGIN_SHARE
            < (self.free.len() + 1) * self.segment_bytes() - self.at
    }
}
