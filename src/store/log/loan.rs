//! Lets the log buffer borrow unused memory, so that a slow fsync sheds no write.
//!
//! A loan is *credit*: an offset up to which entries do not count against the buffer's limits, as if they were written. Appends
//! use it up and only a review renews it, so a late review cannot let the buffer grow.
//!
//! Invariant: a recall takes back only unused credit. Clients are then shed, but other members keep their half of the buffer,
//! so a recall alone never makes a replica skip a write.

use super::Log;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use violet_base::time::{Duration, Instant};

/// The largest loan. It adds to what a crash can lose, and to what a shutdown must write.
const LOAN_BYTES_MAX: usize = 64 << 20;
/// The age of the oldest unwritten entry at which the loan is recalled: a second, less the longest interval between reviews.
const RECALL_AFTER: Duration = Duration::from_millis(900);

/// Decides how much of the offered memory a log may use.
#[derive(Debug, Default)]
pub struct Loan {
    /// The log's end at each review of the last [`RECALL_AFTER`], oldest first.
    ends: VecDeque<(Instant, u64)>,
    /// Set until the disk has caught up. One that is always too slow would otherwise alternate between bursts and outages.
    is_recalled: bool,
}

impl Loan {
    /// Renews, reduces or recalls the loan. Call it at least every 100 ms.
    pub fn review(&mut self, now: Instant, log: &Log, offered_bytes: usize) {
        let (written, end, client_bytes) = (log.written(), log.end(), log.client_bytes_max() as u64);
        while self.ends.pop_front_if(|(at, _)| RECALL_AFTER <= now.since(*at)).is_some() {}
        self.ends.push_back((now, end));
        let is_late = self.ends.front().is_some_and(|(_, old_end)| written < *old_end);
        let has_caught_up = end - written < client_bytes / 2;
        self.is_recalled = is_late || (self.is_recalled && !has_caught_up);
        let bytes = if log.may_borrow() && !self.is_recalled { offered_bytes.min(LOAN_BYTES_MAX) } else { 0 };
        let used = log.credit.load(Relaxed).min(end.saturating_sub(client_bytes));
        log.credit.store(used.max(written + bytes as u64), Relaxed);
    }
}

impl Log {
    /// Whether unwritten entries take this much of the buffer's own memory.
    #[inline]
    pub(super) fn has_backlog_of(&self, bytes: usize) -> bool {
        bytes <= self.waiting_bytes() && self.credit.load(Relaxed) + bytes as u64 <= self.end()
    }

    /// In sync mode clients wait for the fsync anyway. With `values=disk` unwritten values would displace cached ones, and
    /// `disk-mib` reserves slots only for the buffer itself.
    fn may_borrow(&self) -> bool {
        !self.is_sync() && self.space.is_none() && !self.is_short_of_space() && !self.is_read_only()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{Entry, Geometry, Pressure};

    const MIB: usize = 1 << 20;

    fn log() -> Log {
        Log::remote(Geometry::STANDARD, 2 * MIB, 0)
    }

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(millis)
    }

    /// Appends until `stops` holds, and returns the whole MiB that wait.
    fn fill(log: &Log, stops: impl Fn(&Log) -> bool) -> usize {
        while !stops(log) {
            log.append(&Entry::StrictNote { note: &[0; 8_000] });
        }
        log.waiting_bytes() / MIB
    }

    fn limits(log: &Log) -> [usize; 2] {
        [fill(log, Log::is_behind), fill(log, Log::is_saturated)]
    }

    #[test]
    fn a_loan_raises_both_limits_by_at_most_64_mib_and_only_once() {
        for (offered_mib, expected) in [(0, [1, 2]), (5, [6, 7]), (100, [65, 66])] {
            let log = log();
            Loan::default().review(at(0), &log, offered_mib * MIB);
            assert_eq!(limits(&log), expected);
            log.discard();
            assert_eq!(limits(&log), [1, 2]);
        }
    }

    #[test]
    fn sync_mode_values_on_disk_and_a_full_disk_borrow_nothing() {
        let full = log();
        full.note_space(true, true, Pressure::None);
        for log in [log().in_sync_mode(true), log().with_values_on_disk(Some(0)), full] {
            Loan::default().review(at(0), &log, 8 * MIB);
            assert!(fill(&log, Log::is_saturated) <= 2);
        }
    }

    #[test]
    fn a_recall_sheds_clients_and_leaves_other_members_their_half() {
        for (millis, offered_mib, expected) in [(899, 8, [9, 10]), (900, 8, [4, 5]), (50, 0, [4, 5])] {
            let (log, mut loan) = (log(), Loan::default());
            loan.review(at(0), &log, 8 * MIB);
            fill(&log, |log| 4 * MIB <= log.waiting_bytes());
            loan.review(at(millis), &log, offered_mib * MIB);
            assert_eq!(limits(&log), expected);
            loan.review(at(millis + 50), &log, offered_mib * MIB);
            assert!(log.is_saturated());
        }
    }

    #[test]
    fn a_disk_that_stays_too_slow_gets_no_second_loan_until_it_has_caught_up() {
        let (log, mut loan) = (log(), Loan::default());
        for millis in (0..10_000).step_by(100) {
            loan.review(at(millis), &log, 8 * MIB);
            assert!(fill(&log, Log::is_behind) == 1 || millis < 5_000, "at {millis} ms");
            log.note_replicated(log.written() + MIB as u64 / 4);
        }
        log.discard();
        loan.review(at(10_000), &log, 8 * MIB);
        assert_eq!(limits(&log), [9, 10]);
    }

    #[test]
    fn background_work_neither_takes_the_loan_nor_starves_behind_it() {
        let (log, mut loan, mut background) = (log(), Loan::default(), 0);
        loan.review(at(0), &log, 4 * MIB);
        assert_eq!(fill(&log, |log| !log.admits_background(true)), 1);
        for millis in 0..500 {
            loan.review(at(millis), &log, 4 * MIB);
            fill(&log, Log::is_behind);
            let before = log.end();
            fill(&log, |log| !log.admits_gc());
            background += log.end() - before;
            log.note_replicated(log.written() + 30_000);
        }
        assert!(log.written() / 3 < background, "{background}");
    }
}
