//! Log cleaning from memory: the records whose last entry is in the oldest epoch are appended again, and its segments are
//! released. Nothing is read from a backup, so this also repairs a segment that has lost all its copies.
//!
//! Invariant: a segment is released only when what replaces it is fsynced on the backups.

use super::SegmentNumber;
use super::replicator::Replicator;
use crate::log::{EPOCHS_MAX, Log};
use crate::time::{Duration, Instant};
use std::collections::VecDeque;

/// The log may be this many times as long as the live data, or this many segments.
const LOG_SHARE: u64 = 2;
const SEGMENTS_MIN: u64 = 4;
/// An epoch takes this fraction (1/n) of the live data, and at least a segment.
const EPOCH_SHARE: u64 = 4;

#[derive(Clone, Copy, Debug)]
struct Epoch {
    number: u64,
    /// None of its entries is in an earlier segment, or before this log offset.
    segment: SegmentNumber,
    offset: u64,
    begun_at: Instant,
}

/// The work that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pass {
    /// Append the records of this epoch again.
    pub epoch: u64,
    /// It has requests that may still be retried, so append the completion records too.
    pub is_early: bool,
}

/// The epochs of one log.
#[derive(Debug)]
pub struct Cleaner {
    epochs: VecDeque<Epoch>,
    /// The first needed segment, once the log is fsynced up to this offset.
    releases: VecDeque<(SegmentNumber, u64)>,
    segment_bytes: u64,
    reply_window: Duration,
}

impl Cleaner {
    /// For a new log, all of whose records have the current epoch.
    #[must_use]
    pub fn new(now: Instant, log: &Log, segment_bytes: usize, reply_window: Duration) -> Self {
        let first = Epoch { number: log.epoch(), segment: 0, offset: log.written(), begun_at: now };
        Self {
            epochs: [first].into(),
            releases: VecDeque::new(),
            segment_bytes: segment_bytes as u64,
            reply_window,
        }
    }

    /// Begins epochs and releases segments. Returns the pass that is due for this much live data.
    pub fn review(
        &mut self,
        now: Instant,
        log: &Log,
        replicator: &mut Replicator,
        live_bytes: u64,
    ) -> Option<Pass> {
        while let Some((first, _)) = self.releases.pop_front_if(|(_, offset)| *offset <= replicator.synced())
        {
            replicator.release_before(first);
        }
        let lost = replicator.closed.newest_lost();
        let is_damaged = |epoch: &Epoch| lost.is_some_and(|lost| epoch.segment <= lost);
        let (oldest, newest) = (*self.epochs.front()?, *self.epochs.back()?);
        let is_long = (live_bytes / EPOCH_SHARE).max(self.segment_bytes) <= log.end() - newest.offset;
        if (is_long || is_damaged(&newest)) && newest.number - oldest.number + 2 < EPOCHS_MAX {
            let (segment, offset) = (replicator.head(), log.end());
            self.epochs.push_back(Epoch { number: log.begin_epoch(), segment, offset, begun_at: now });
        }
        let is_early = now.since(self.epochs.get(1)?.begun_at) < self.reply_window;
        let has_garbage =
            (LOG_SHARE * live_bytes).max(SEGMENTS_MIN * self.segment_bytes) < log.end() - oldest.offset;
        (is_damaged(&oldest) || (has_garbage && !is_early)).then_some(Pass { epoch: oldest.number, is_early })
    }

    /// The pass is complete.
    pub fn on_passed(&mut self, log: &Log) {
        self.epochs.pop_front();
        self.releases.extend(self.epochs.front().map(|oldest| (oldest.segment, log.request_sync())));
    }
}
