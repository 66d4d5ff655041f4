//! The writer's side of `values=disk`: frees the log one segment at a time, keeps it within `disk-mib`, and deletes
//! slots that it no longer needs.
//!
//! Slots are numbered without gaps, so only the last one can be deleted. New segments take the lowest free slot, and
//! after a large delete compaction runs until the high slots are free.

use super::{LOG_SHARE, Log, Task, Then, Writer};
use crate::log::{Pressure, SegmentView, Space};
use violet_base::time::Instant;

/// Garbage below one part in this many of the live data is not worth a pass, even on a full disk.
const GARBAGE_SHARE: usize = 256;

/// The slots beyond a log's needs that are kept, so that a varying load does not create and delete them all the time.
fn slack(segments: usize) -> usize {
    2 + segments / 4
}

impl Writer {
    /// The oldest segment, if it should be compacted. Append its live records again, then call
    /// [`Writer::release_segment`].
    #[must_use]
    pub fn segment_to_compact(&self, now: Instant) -> Option<SegmentView> {
        let space = self.space?;
        let is_urgent = self.is_compaction_urgent();
        // Entries also record requests, which a restarted node must recognise within the reply window.
        let is_old = self.times.keep_for <= now.since(*self.closed_at.front()?) || self.is_hurried();
        let is_long = self.bytes_max(&space) < self.segments.len() * self.segment_bytes();
        let is_due = (is_urgent && (is_old || self.may_compact_early(self.first + 1)))
            || (is_old
                && (is_long
                    || self.has_damage_from(self.first)
                    || self.segments.iter().any(self.must_vacate())));
        (is_due && self.release.is_none()).then(|| {
            SegmentView::new(self.geometry, self.log, self.first, self.segments[0], self.segment_bytes())
        })
    }

    /// Schedules the oldest segment to be freed. No live record may have its last entry there any more.
    pub fn release_segment(&mut self, log: &Log) {
        let first = self.first + 1;
        self.release = Some((first, log.end()));
        while self.epochs.get(1).is_some_and(|next| next.segment < first) {
            self.epochs.pop_front();
        }
    }

    /// Whether writes are about to wait for compaction.
    #[must_use]
    pub fn is_compaction_urgent(&self) -> bool {
        self.space.is_some_and(|space| self.room(&space) <= space.spare_slots(self.slots_max(&space)))
            && self.has_garbage()
    }

    /// Plans the work of an idle writer: rolls over to a lower-numbered slot, deletes the last slot, or creates one.
    pub(super) fn adjust_slots(&mut self, now: Instant, space: &Space) {
        let (last, spares) = (self.made.saturating_sub(1), space.spare_slots(self.segments.len()));
        let is_above_limit = space.slots_max().is_some_and(|slots| slots < self.made as usize);
        let must_vacate = self.must_vacate();
        if self.segments.back().is_some_and(&must_vacate) && !self.free.iter().all(&must_vacate) {
            self.turn(now);
        } else if self.free.contains(&last)
            && (is_above_limit || spares + slack(self.segments.len()) < self.free.len())
        {
            self.free.retain(|slot| *slot != last);
            debug_assert!(!self.segments.contains(&last), "a needed slot is not deleted");
            self.made = last;
            self.tasks.push_back((Task::Remove { slot: last }, Then::Nothing));
        } else if self.free.len() < spares && (self.made as usize) < self.slots_max(space) {
            self.make_slot(now);
        } else if self.refused_at.is_some() {
            // Only another attempt shows whether the filesystem has space again.
            self.make_slot(now);
        }
    }

    /// Which writes must wait for compaction.
    pub(super) fn pressure(&self, space: &Space) -> Pressure {
        let (room, reserve) = (self.room(space), space.reserve_slots(self.slots_max(space)));
        match room.checked_sub(reserve) {
            // Compaction cannot help, and deletes must get through.
            _ if 1 < room && !self.has_garbage() => Pressure::None,
            None => Pressure::AllWrites,
            Some(0) => Pressure::ClientWrites,
            Some(1..) => Pressure::None,
        }
    }

    /// The most slots that `disk-mib` and the filesystem allow at present.
    fn slots_max(&self, space: &Space) -> usize {
        let allowed = space.slots_max().unwrap_or(u32::MAX as usize);
        if self.refused_at.is_some() { allowed.min(self.made as usize) } else { allowed }
    }

    /// The slots that are available for new segments, or will be after the next fsync.
    fn room(&self, space: &Space) -> usize {
        self.slots_max(space).saturating_sub(self.segments.len())
    }

    fn has_garbage(&self) -> bool {
        let live = self.live_entry_bytes;
        let is_padded = 2 + (live + live / 8).div_ceil(self.segment_bytes()) < self.segments.len();
        is_padded || live + live / GARBAGE_SHARE + self.segment_bytes() / 2 < self.filled.iter().sum()
    }

    /// The length at which compaction starts. It leaves room for the writes that arrive while it copies a long run of
    /// live records.
    fn bytes_max(&self, space: &Space) -> usize {
        let live = self.live_entry_bytes;
        let usable = space.usable_slots().map_or(usize::MAX / 4, |slots| slots * self.segment_bytes());
        let within_limit =
            live + (usable.saturating_sub(live) / 4 * 3).max(live / 8 + 2 * self.segment_bytes());
        self.geometry.log_bytes_min().max(LOG_SHARE * live).min(within_limit)
    }

    /// Returns a predicate for the slots that segments should leave, because their high numbers keep the directory far
    /// too large.
    fn must_vacate(&self) -> impl Fn(&u32) -> bool + use<> {
        let space = self.space.expect("only called with values on disk");
        let needed = self.segments.len().max(self.bytes_max(&space) / self.segment_bytes());
        let kept = needed + slack(needed);
        let allowed = space.slots_max().filter(|slots| self.segments.len() < *slots);
        let kept = kept.min(allowed.unwrap_or(kept));
        move |slot| kept <= *slot as usize
    }
}
