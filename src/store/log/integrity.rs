//! What a process may assume about the log that it has found.

use super::format::BatchHead;
use std::ops::Range;

/// How a log was found at startup, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Integrity {
    /// Every fsynced entry was read.
    #[default]
    Whole,
    /// The last batches fail verification. A power cut may have torn them, or they were damaged after their fsync.
    TornTail,
    /// Entries may be missing anywhere.
    Salvaged,
}

/// Collects, during a replay, when the batches that a salvaged log lacks were written.
#[derive(Clone, Debug, Default)]
pub(super) struct Gaps {
    /// The version times before the first gap and before the last one.
    began: Option<(u64, u64)>,
    /// The first later time after the last gap.
    ended: Option<u64>,
}

impl Gaps {
    pub(super) fn learn(&mut self, batch: &BatchHead) {
        if batch.is_gap {
            let first = self.began.map_or(batch.latest, |(first, _)| first.min(batch.latest));
            *self = Self { began: Some((first, batch.latest)), ended: None };
        } else if self.began.is_some_and(|(_, last)| last < batch.latest) {
            self.ended.get_or_insert(batch.latest);
        }
    }

    /// A period that covers all gaps; all time if the log does not show them.
    pub(super) fn period(&self) -> Range<u64> {
        self.began.map_or(0, |(first, _)| first)..self.ended.unwrap_or(u64::MAX)
    }
}
