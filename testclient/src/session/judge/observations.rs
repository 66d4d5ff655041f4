//! Aggregates the verdicts on many reads.

use std::collections::BTreeMap;

use violet_client::Status;

use crate::session::cluster::{Finding, StageResult, fail};
use violet_measure::workload::Faults;

/// A stage is undecided if more than this fraction of its reads time out or return an error.
const UNANSWERED_SHARE_MAX: f64 = 0.1;

/// Counts of reads by outcome.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// Reads with a correct result.
    pub right: u64,
    /// Reads with a wrong result.
    pub faults: Faults,
    /// Reads that timed out.
    pub unanswered: u64,
    /// Reads that returned an error, by status.
    pub errors: BTreeMap<Status, u64>,
    /// REMOVEs that found no key although one was acknowledged. A retried REMOVE can cause this too.
    pub doubtful_removals: u64,
}

impl Observations {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Self) {
        self.right += other.right;
        self.unanswered += other.unanswered;
        self.doubtful_removals += other.doubtful_removals;
        self.faults.add(&other.faults);
        for (status, count) in &other.errors {
            *self.errors.entry(*status).or_default() += count;
        }
    }

    /// The number of reads that timed out or returned an error.
    pub fn without_value(&self) -> u64 {
        self.unanswered + self.errors.values().sum::<u64>()
    }

    /// All faults in words; `None` if there were none.
    pub fn fault_text(&self) -> Option<String> {
        (!self.faults.counts.is_empty()).then(|| self.faults.sentences().join("; "))
    }

    /// Fails the stage if a read was wrong. It is undecided if too many reads timed out or returned an error.
    pub fn insist(&self, when: &str) -> StageResult {
        if let Some(faults) = self.fault_text() {
            return fail(format!("{when}: {faults}"));
        }
        let without = self.without_value();
        let total = self.right + without;
        if UNANSWERED_SHARE_MAX * (total as f64) < without as f64 {
            let mut ends: Vec<String> =
                self.errors.iter().map(|(status, count)| format!("{count} x {status}")).collect();
            if 0 < self.unanswered {
                ends.push(format!("{} x no answer", self.unanswered));
            }
            let ends = ends.join(", ");
            return Err(Finding::Undecided(format!("{when}: {without} of {total} GETs got {ends}")));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_measure::workload::Fault;

    #[test]
    fn faults_fail_and_silence_is_undecided() {
        let seen = Observations { right: 9, ..Observations::default() };
        assert_eq!(seen.insist("then"), Ok(()));
        let mut stale = seen.clone();
        stale.faults.note(Fault::Stale, 7, || "key 7".to_owned());
        assert!(matches!(stale.insist("then"), Err(Finding::Fail(text)) if text.contains("then: 1 replies")));
        let mut silent = Observations { unanswered: 3, ..seen.clone() };
        assert!(
            matches!(silent.insist("then"), Err(Finding::Undecided(text)) if text.contains("3 x no answer"))
        );
        silent.right = 100;
        assert_eq!(silent.insist("then"), Ok(()));
    }
}
