//! Logs which acknowledged writes other replicas may lack. A node that [prunes](super::reconcile) without receipts keeps them.
//!
//! A key that only this node has was either deleted elsewhere or never left this node. Hints tell the two apart, but they
//! end with the process. All times are cluster times in nanoseconds.
//!
//! Invariant: a write that skipped a replica is acknowledged only after a mark that covers it, which in sync mode is fsynced.
//! While a mark says that this node may have the only copy of a write, the log's time is at most [`REVIEW_EVERY`] old.

use super::anti_entropy::AntiEntropy;
use super::completeness::REPAIRED_WITHIN;
use super::journal::Journal;
use crate::cluster::Turn;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_store::log::Entry;

/// How often the marks are compared with the progress of repair.
pub const REVIEW_EVERY: Duration = Duration::from_secs(1);
/// A mark covers the writes of this much further time, so that an outage adds few entries to the log.
const PRECISION: u64 = Duration::from_millis(50).as_nanos() as u64;
/// A series of skipping writes ends with a gap of this length. Members notice a longer outage without marks.
const SERIES_GAP: u64 = Duration::from_secs(10).as_nanos() as u64;

/// The version times from `from` to `until`, both included. The default is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// The first version time in the period.
    pub from: u64,
    /// The last version time in the period.
    pub until: u64,
}

impl Period {
    /// Whether the period is empty.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.until == 0 || self.until < self.from
    }

    /// Whether the period includes this version time.
    #[must_use]
    pub fn contains(self, time: u64) -> bool {
        !self.is_empty() && (self.from..=self.until).contains(&time)
    }

    /// The shortest period that contains both.
    #[must_use]
    pub fn hull(self, other: Self) -> Self {
        match (self.is_empty(), other.is_empty()) {
            (_, true) => self,
            (true, false) => other,
            (false, false) => Self { from: self.from.min(other.from), until: self.until.max(other.until) },
        }
    }
}

/// What the log says about writes that skipped replicas. Its `postcard` encoding is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unreplicated {
    /// The latest series of writes that skipped any replica, from its first version to the time of its last skip. Their
    /// other copies may all have been on this side of a network partition.
    pub skipping: Period,
    /// The writes of which this node may have the only copy.
    pub sole: Period,
}

/// The marks of the writes that skipped a replica.
#[derive(Debug)]
pub struct SkipMarks {
    /// Locked before the log.
    marks: Mutex<MarkState>,
    journal: Arc<Journal>,
}

#[derive(Debug, Default)]
struct MarkState {
    logged: Unreplicated,
    /// In sync mode, the log offset after the last mark.
    offset: u64,
    /// The local time at which a write was last added to `logged.sole`.
    added_at: Instant,
}

impl SkipMarks {
    pub(super) fn new(journal: Arc<Journal>) -> Self {
        Self { marks: Mutex::default(), journal }
    }

    /// Calls `read` with the current state. No mark is logged meanwhile, so `read` may log that state itself.
    pub fn with_unreplicated<T>(&self, read: impl FnOnce(Unreplicated) -> T) -> T {
        read(self.marks.lock().logged)
    }

    /// The writes of which this node may have the only copy, and the local time of the last addition.
    #[must_use]
    pub fn sole_writes(&self) -> (Period, Instant) {
        let marks = self.marks.lock();
        (marks.logged.sole, marks.added_at)
    }

    /// Restores the marks from a replayed log.
    pub fn restore_unreplicated(&self, now: Instant, logged: Unreplicated) {
        *self.marks.lock() = MarkState { logged, offset: 0, added_at: now };
    }

    /// Marks the write with this `version` time, which skips a replica at `time`, and reaches no other node if it `is_sole`. Returns the
    /// log offset for which its acknowledgement must wait in sync mode.
    #[cold]
    pub fn mark_skip(&self, now: Instant, version: u64, time: u64, is_sole: bool) -> u64 {
        let mut marks = self.marks.lock();
        let mut next = marks.logged;
        let (skip, gap) =
            (Period { from: version, until: time.max(version) }, time.saturating_sub(next.skipping.until));
        if SERIES_GAP < gap {
            next.skipping = skip;
        } else if PRECISION < gap || version < next.skipping.from {
            next.skipping = next.skipping.hull(skip);
        }
        if is_sole {
            marks.added_at = marks.added_at.max(now);
            if !next.sole.contains(version) {
                let until = version.max(time).saturating_add(PRECISION);
                next.sole = next.sole.hull(Period { from: version, until });
            }
        }
        self.log_marks(&mut marks, next);
        marks.offset
    }

    /// Marks a period in which this node was out of contact.
    pub fn mark_sole(&self, now: Instant, period: Period) {
        if self.journal.keeps_data() && !period.is_empty() {
            let mut marks = self.marks.lock();
            marks.added_at = marks.added_at.max(now);
            let next = Unreplicated { sole: marks.logged.sole.hull(period), ..marks.logged };
            self.log_marks(&mut marks, next);
        }
    }

    /// Records that the other replicas have all that this node had at this local time.
    pub fn mark_replicated(&self, at: Instant) {
        let mut marks = self.marks.lock();
        if marks.added_at <= at {
            let next = Unreplicated { sole: Period::default(), ..marks.logged };
            self.log_marks(&mut marks, next);
        }
    }

    /// Clears the marks once repair has replicated their writes, and returns whether they remain. `settled_for` is how long the
    /// cluster has been in sync.
    pub(super) fn review_marks(&self, turn: &Turn<'_>, repair: &AntiEntropy, settled_for: Duration) -> bool {
        let (sole, added_at) = self.sole_writes();
        if sole.is_empty() || self.journal.is_behind() {
            return false;
        }
        // Under steady writes, digests may never be equal.
        let is_overdue = REPAIRED_WITHIN <= settled_for.min(turn.now.since(added_at));
        let is_alone = turn.view.current().ids().len() == 1;
        let differing = repair.unconfirmed_since(turn, added_at, is_overdue);
        if differing.is_empty() && turn.view.is_settled() && (is_overdue || !is_alone) {
            self.mark_replicated(added_at);
            return false;
        }
        // The comparisons of the sync may have preceded hinted handoff, and the next routine one is seconds away.
        // Reviews are slightly more than an interval apart, so a window of one could fall between two.
        if !settled_for.is_zero() && settled_for < 2 * REVIEW_EVERY {
            differing.into_iter().for_each(|partition| repair.compare_soon(partition));
        }
        true
    }

    fn log_marks(&self, marks: &mut MarkState, next: Unreplicated) {
        if std::mem::replace(&mut marks.logged, next) != next {
            let [skipping, sole] = [next.skipping, next.sole].map(|period| [period.from, period.until]);
            self.journal.note(&Entry::Unreplicated { skipping, sole });
            marks.offset = self.journal.commit_queue().map_or(0, |queue| queue.end());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 2 * SERIES_GAP;

    #[test]
    fn an_outage_needs_few_marks_and_each_write_is_covered_at_once() {
        let (marks, mut states) = (SkipMarks::new(Journal::new(None, None).into()), Vec::new());
        for time in (START..START + 10 * PRECISION).step_by(PRECISION as usize / 100) {
            marks.mark_skip(Instant::ZERO, time, time, true);
            assert!(marks.sole_writes().0.contains(time));
            states.push(marks.with_unreplicated(|state| state));
        }
        states.dedup();
        assert_eq!((states.len(), states[9].skipping.from), (10, START));
    }

    #[test]
    fn a_gap_begins_a_new_series_but_only_repair_clears_sole_writes() {
        let (marks, later) = (SkipMarks::new(Journal::new(None, None).into()), START + SERIES_GAP + 1);
        marks.mark_skip(Instant::from_nanos(2), START, START, true);
        marks.mark_skip(Instant::from_nanos(3), later, later, false);
        assert_eq!(marks.with_unreplicated(|state| state.skipping), Period { from: later, until: later });
        let is_kept = [1, 2].map(|at| {
            marks.mark_replicated(Instant::from_nanos(at));
            marks.sole_writes().0.contains(START)
        });
        assert_eq!(is_kept, [true, false]);
    }
}
