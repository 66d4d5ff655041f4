//! How the writer keeps deletes flowing on a full filesystem.
//!
//! Compaction must copy an epoch before it can free it. Writes therefore wait only for a compaction that is due, and the
//! live data may not grow into the room for that copy.
//!
//! The writer keeps these slots free: three, plus an eighth of the log, plus the oldest epoch or a quarter of the live
//! data, whichever is more.

use super::{EPOCH_SHARE, Geometry, Pressure, SPARE_SHARE, SPARE_SLOTS, Writer};
use crate::time::Instant;

/// The room that writes leave beyond the copy of the oldest epoch, for those that are still in the buffer: one part in
/// this many of a segment.
const MARGIN_SHARE: usize = 4;
/// Without that room, writes may still add garbage between two passes, up to one part in this many of a segment.
/// Only deletes can make more room.
const SMALL_STEP_SHARE: usize = 32;
/// Padding makes a log longer than its live entries by up to one part in this many.
const PADDING_SHARE: usize = 16;
/// The partly used segments at both ends of a log, and that by which an epoch exceeds its share.
const OPEN_SEGMENTS: usize = 3;

/// Compaction without spare slots. It runs in passes, because it leaves some garbage itself and would never end otherwise.
#[derive(Debug, Default)]
pub(super) struct Passes {
    /// The running pass frees the segments before this one.
    until: Option<u64>,
    /// The least garbage since the last pass; 0 before the first.
    garbage_bytes: usize,
}

impl Writer {
    /// With `values=memory`, the bytes of live entries at which new keys are refused if the log can have this much space.
    #[must_use]
    pub fn capacity_bytes(geometry: Geometry, disk_bytes: u64) -> u64 {
        let parts = (SPARE_SHARE * EPOCH_SHARE) as u64;
        let usable = disk_bytes.saturating_sub(((SPARE_SLOTS + 1) * geometry.segment_bytes()) as u64);
        // A new log asks for its spare slots when half a segment is written.
        (usable / (parts + (SPARE_SHARE + EPOCH_SHARE) as u64) * parts)
            .max(geometry.segment_bytes() as u64 / 2)
    }

    /// The free slots that the copy of an epoch needs. In a log that has only grown, the oldest epoch is the shortest.
    pub(super) fn slots_for_an_epoch(&self) -> usize {
        let longest = self.standing_bytes / EPOCH_SHARE / self.segment_bytes();
        self.oldest_segments().max(if inject!(self, full_logs_keep_no_room) { 0 } else { longest })
    }

    /// With `values=memory`, which writes wait once no slot is left beyond those for the next compaction.
    pub(super) fn pressure_without_spares(&self) -> Pressure {
        // A log of one slot can never be compacted.
        let may_write = 1 < self.made
            && !self.retry.is_blocked
            && !self.is_starved()
            && (self.has_room_for_a_copy() || 0 < self.passes.garbage_bytes)
            && !inject!(self, full_logs_keep_no_room);
        if may_write { Pressure::None } else { Pressure::AllWrites }
    }

    /// Whether writes wait for a compaction, although it reclaims less than is usually worth the work.
    pub(super) fn is_starved(&self) -> bool {
        self.passes.until.is_some()
    }

    /// Begins or ends a pass.
    pub(super) fn review_passes(&mut self) {
        let lacks_spares = self.refused_at.is_some() && self.free.len() <= self.oldest_segments();
        if !lacks_spares
            || (self.epochs.len() < 2 && !self.is_releasing())
            || inject!(self, full_logs_keep_no_room)
        {
            self.passes = Passes::default();
            return;
        }
        let used_bytes = self.segments.len().saturating_sub(1) * self.segment_bytes() + self.at;
        let garbage_bytes = used_bytes.saturating_sub(self.standing_bytes);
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

    /// Whether longer values would take the room that compaction needs. A member of a strict chain cannot refuse a
    /// write, so there its head stops the growth.
    pub(super) fn is_exhausted(&self) -> bool {
        let live = self.standing_bytes;
        let reserve = match self.space {
            Some(space) => space.reserve_slots(self.made as usize) * self.segment_bytes(),
            None => live / EPOCH_SHARE + live / PADDING_SHARE + OPEN_SEGMENTS * self.segment_bytes(),
        };
        // A little data can be copied within a few slots.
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

    /// All completion records were just appended again, so the closed segments are not needed for them.
    pub fn note_completions_logged(&mut self) {
        self.completions_from = self.newest();
    }

    /// Whether the segments before this one may be freed within the reply window.
    pub(super) fn may_compact_early(&self, segment: u64) -> bool {
        !self.never_compacts_early || segment <= self.completions_from
    }

    fn has_room_for_a_copy(&self) -> bool {
        let copy_bytes = (self.oldest_segments() * self.segment_bytes()).min(self.standing_bytes);
        copy_bytes + self.segment_bytes() / MARGIN_SHARE
            < (self.free.len() + 1) * self.segment_bytes() - self.at
    }
}
