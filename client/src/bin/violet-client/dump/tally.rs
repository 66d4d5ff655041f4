//! Counts what a load did with its records.

use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, io};

use super::progress::grouped;
use violet_client::members::import::Outcome;

/// Why a load stops when nodes drop its records.
pub const ERASED: &str = "a wipeout, flush or eviction has erased records during the load";

/// Every record is counted under exactly one of these, apart from the last two, which are additional remarks.
#[derive(Clone, Copy)]
pub enum Count {
    Applied,
    Unchanged,
    Duplicate,
    Present,
    Newer,
    EmptySet,
    Expired,
    Evicted,
    NoSpace,
    Invalid,
    TooLarge,
    Skipped,
    Future,
    UnderReplicated,
}

/// The counts that are printed unless they are zero.
const LABELS: [(Count, &str); 13] = [
    (Count::Unchanged, "already up to date"),
    (Count::Duplicate, "superseded by another line"),
    (Count::Present, "skipped because the key exists"),
    (Count::Newer, "skipped because the key was written or deleted later"),
    (Count::EmptySet, "skipped because the sibling set has no value"),
    (Count::Expired, "expired"),
    (Count::Evicted, "evicted on arrival"),
    (Count::NoSpace, "refused by a full replica (other replicas may hold them)"),
    (Count::Invalid, "rejected as corrupt"),
    (Count::TooLarge, "refused as too large"),
    (Count::Skipped, "skipped as invalid"),
    (Count::Future, "had a future timestamp and got the cluster's time"),
    (Count::UnderReplicated, "have a replica that is down and must catch up"),
];

/// The counts of one load.
#[derive(Default)]
pub struct Tally([AtomicU64; LABELS.len() + 1]);

impl Tally {
    pub fn add(&self, count: Count, records: u64) {
        self.0[count as usize].fetch_add(records, Ordering::Relaxed);
    }

    pub fn count(&self, count: Count) -> u64 {
        self.0[count as usize].load(Ordering::Relaxed)
    }

    /// Counts final outcomes. Fails on one that must stop the load.
    pub fn add_outcomes(&self, outcomes: &[Outcome]) -> io::Result<()> {
        for run in outcomes.chunk_by(|left, right| left == right) {
            let count = match run[0] {
                Outcome::Stored => Count::Applied,
                Outcome::Unchanged => Count::Unchanged,
                Outcome::Tie | Outcome::Newer => Count::Newer,
                Outcome::NoSpace => Count::NoSpace,
                Outcome::Invalid => Count::Invalid,
                Outcome::Wiped => return Err(io::Error::other(ERASED)),
                Outcome::NotReplica | Outcome::Future | Outcome::Busy | Outcome::WrongLayout => {
                    return Err(io::Error::other("no replica accepted a record"));
                }
            };
            self.add(count, run.len() as u64);
        }
        Ok(())
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} applied", grouped(self.count(Count::Applied)))?;
        let mut shown = LABELS.into_iter().filter(|(count, _)| 0 < self.count(*count));
        shown.try_for_each(|(count, label)| write!(f, "; {} {label}", grouped(self.count(count))))
    }
}
