//! Log cleaning from memory: the records whose last entry is in the oldest epoch are appended again, and its segments are
//! released. Nothing is read from a backup, so this also repairs a segment that has lost all its copies.
//!
//! Invariant: a segment is released only when what replaces it is fsynced on the backups.

use super::SegmentNumber;
use super::replicator::Replicator;
use super::space::{Contents, Quota};
use crate::log::{EPOCHS_MAX, Log};
use std::collections::VecDeque;
use violet_base::time::{Duration, Instant};

/// Routine cleaning starts when the log exceeds both this multiple of the live data and [`SEGMENTS_MIN`] segments.
const LOG_SHARE: u64 = 2;
const SEGMENTS_MIN: u64 = 4;
/// An epoch takes this fraction (1/n) of the live data, and at least a segment.
const EPOCH_SHARE: u64 = 4;
/// Backups take up to this long to delete released segments and to report the space.
const ROOM_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
struct Epoch {
    number: u64,
    /// Where the epoch begins: none of its entries precedes this segment or the log offset `offset`.
    segment: SegmentNumber,
    offset: u64,
    begun_at: Instant,
}

impl Epoch {
    /// Whether the epoch's first segment, or a later one, has lost all its copies.
    fn is_damaged(&self, replicator: &Replicator) -> bool {
        replicator.closed.newest_lost().is_some_and(|lost| self.segment <= lost)
    }
}

/// A cleaning pass that the caller must run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pass {
    /// Append the records of this epoch again.
    pub epoch: u64,
    /// The epoch has requests that may still be retried, so append the completion records too.
    pub is_early: bool,
}

/// Tracks the epochs of one log and decides when to clean them.
#[derive(Debug)]
pub struct Cleaner {
    epochs: VecDeque<Epoch>,
    /// Pending releases: the first log offset still needed, and the offset that must be fsynced before the release.
    releases: VecDeque<(u64, u64)>,
    /// The completion records of the epochs before this one have been appended again.
    completions_from: u64,
    /// Since when an urgent pass has not fit the backups' disks.
    lacks_room_since: Option<Instant>,
    segment_bytes: u64,
    reply_window: Duration,
}

impl Cleaner {
    /// A cleaner for a new log, all of whose records have the current epoch.
    #[must_use]
    pub fn new(now: Instant, log: &Log, segment_bytes: usize, reply_window: Duration) -> Self {
        let first = Epoch { number: log.epoch(), segment: 0, offset: log.written(), begun_at: now };
        Self {
            epochs: [first].into(),
            releases: VecDeque::new(),
            completions_from: 0,
            lacks_room_since: None,
            segment_bytes: segment_bytes as u64,
            reply_window,
        }
    }

    /// Begins epochs and releases segments.
    pub fn review(
        &mut self,
        now: Instant,
        log: &Log,
        replicator: &mut Replicator,
        contents: Contents,
        quota: Quota,
    ) {
        while let Some((first, _)) = self.releases.pop_front_if(|(_, offset)| *offset <= replicator.synced())
        {
            replicator.release_before(replicator.closed.first_after(first).unwrap_or(replicator.head()));
        }
        let segment_bytes = self.segment_bytes.min(quota.segment_bytes());
        replicator.set_segment_bytes(segment_bytes as usize);
        let (Some(oldest), Some(newest)) = (self.epochs.front(), self.epochs.back()) else { return };
        let epoch_bytes = (contents.live_bytes / EPOCH_SHARE).min(quota.step_bytes()).max(segment_bytes);
        let holds_garbage =
            self.epochs.len() == 1 && newest.segment < replicator.head() && quota.is_tight(contents);
        let is_due =
            epoch_bytes <= log.end() - newest.offset || holds_garbage || newest.is_damaged(replicator);
        if is_due && newest.number - oldest.number + 2 < EPOCHS_MAX {
            let (segment, offset) = (replicator.head(), log.end());
            self.epochs.push_back(Epoch { number: log.begin_epoch(), segment, offset, begun_at: now });
        }
    }

    /// Begins the pass that is due, if it fits the quota. No other may be running.
    pub fn begin_pass(
        &mut self,
        now: Instant,
        log: &Log,
        replicator: &Replicator,
        contents: Contents,
        quota: Quota,
    ) -> Option<Pass> {
        let lacked_room_since = self.lacks_room_since.take();
        let (oldest, next, newest) = (self.epochs.front()?, self.epochs.get(1)?, self.epochs.back()?);
        let is_young = now.since(next.begun_at) < self.reply_window;
        let is_early = is_young && self.completions_from <= oldest.number;
        let completion_bytes = if is_early { contents.completion_bytes } else { 0 };
        // Each urgent pass first frees its segments, so that the log grows by one epoch at most.
        let is_urgent = quota.is_tight(contents) && self.releases.is_empty() && !replicator.is_releasing();
        let record_bytes = contents.live_bytes.min(next.offset - oldest.offset);
        if quota.spare_bytes < record_bytes + completion_bytes {
            self.lacks_room_since = is_urgent.then(|| lacked_room_since.unwrap_or(now));
            return None;
        }
        let gains = quota.cleaned_bytes(contents) + completion_bytes < contents.log_bytes;
        let has_garbage = (LOG_SHARE * contents.live_bytes).max(SEGMENTS_MIN * self.segment_bytes)
            < log.end() - oldest.offset;
        let is_due = oldest.is_damaged(replicator) || (is_urgent && gains) || (has_garbage && !is_young);
        if is_due && is_early {
            self.completions_from = newest.number;
        }
        is_due.then_some(Pass { epoch: oldest.number, is_early })
    }

    /// Whether waiting for the cleaner frees space. Otherwise only deletes can make its pass fit.
    #[must_use]
    pub fn has_room(&self, now: Instant) -> bool {
        self.lacks_room_since.is_none_or(|since| now.since(since) < ROOM_WAIT)
    }

    /// Ends a pass: drops the oldest epoch, and schedules the release of its segments after the next fsync.
    pub fn on_passed(&mut self, log: &Log) {
        self.epochs.pop_front();
        self.releases.extend(self.epochs.front().map(|oldest| (oldest.offset, log.request_sync())));
    }
}
