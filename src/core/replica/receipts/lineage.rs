//! Which receipts cover the values of one local copy.
//!
//! A receipt names a copy and a checkpoint. It says nothing about a *late* value, which has an older version but arrived after
//! that checkpoint was closed: by a hint, a transfer, a merge or a `load`. The receipts for the copy's *ancestors* count
//! too: those of earlier processes on this directory, and the copy from which it was filled.
//!
//! Invariant: [`Lineage::covered_by`] may return too early a checkpoint, but never too late a one.

use super::CopyId;
use serde::{Deserialize, Serialize};
use violet_store::storage::running_checksum::Checkpoint;

/// The most [`LateValues`] bounds per ancestor. Further ones are merged into wider bounds.
const BOUNDS_MAX: usize = 4;
/// The most ancestors per lineage; a restart adds three. At the limit, one from the middle is dropped.
const ANCESTORS_MAX: usize = 24;

/// A bound on the versions of some late values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct LateValues {
    /// Receipts after this checkpoint cover the late values.
    closed: Checkpoint,
    /// None of the values has a version before this checkpoint.
    oldest: Checkpoint,
    /// The greatest age of any of the values on arrival, in checkpoints.
    age: u32,
}

impl LateValues {
    fn merged(self, other: Self) -> Self {
        Self {
            closed: self.closed.max(other.closed),
            oldest: self.oldest.min(other.oldest),
            age: self.age.max(other.age),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Ancestor {
    copy: CopyId,
    /// The ancestor has had all local values before this checkpoint.
    until: Checkpoint,
    /// Bounds on the values that reached the ancestor late, in the order of their arrival.
    late: Vec<LateValues>,
    /// Set if the ancestor is a log, whose receipts state a length. A receipt for at least this length covers all
    /// values before `until`.
    log_length: Option<Checkpoint>,
}

impl Ancestor {
    fn add_late(&mut self, new: LateValues) {
        if self.late.iter().any(|known| known.merged(new) == *known) {
            return;
        }
        self.late.retain(|known| known.merged(new) != new);
        self.late.insert(self.late.partition_point(|known| *known < new), new);
        let precision_lost = |at: &usize| {
            let (first, second) = (self.late[at - 1], self.late[*at]);
            first.oldest.0.abs_diff(second.oldest.0).min(first.age.max(second.age))
        };
        if BOUNDS_MAX < self.late.len()
            && let Some(at) = (1..self.late.len()).min_by_key(precision_lost)
        {
            let second = self.late.remove(at);
            self.late[at - 1] = self.late[at - 1].merged(second);
        }
    }

    fn covered_by(&self, receipt: Checkpoint) -> Option<Checkpoint> {
        match self.log_length {
            Some(length) => (length <= receipt).then_some(self.until),
            None => Some(self.unchanged_since(receipt).min(self.until)),
        }
    }

    /// The checkpoint below which this ancestor has received no version since `receipt` was closed.
    fn unchanged_since(&self, receipt: Checkpoint) -> Checkpoint {
        let later = self.late.iter().filter(|late| receipt <= late.closed);
        later.map(|late| late.oldest.max(receipt.minus(late.age))).fold(receipt, Ord::min)
    }
}

/// One copy and its ancestors.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Lineage {
    own: Ancestor,
    /// The oldest first.
    ancestors: Vec<Ancestor>,
}

impl Lineage {
    pub(super) fn new(copy: CopyId) -> Self {
        Self {
            own: Ancestor { copy, until: Checkpoint::MAX, late: Vec::new(), log_length: None },
            ancestors: Vec::new(),
        }
    }

    pub(super) fn copy(&self) -> CopyId {
        self.own.copy
    }

    fn all(&self) -> impl Iterator<Item = &Ancestor> {
        self.ancestors.iter().chain([&self.own])
    }

    fn find(&self, copy: CopyId) -> Option<&Ancestor> {
        self.all().find(|ancestor| ancestor.copy == copy)
    }

    pub(super) fn descends_from(&self, other: &Self) -> bool {
        self.find(other.copy()).is_some()
    }

    /// The checkpoint before which the holder of these receipts has had all local values; `None` if none of them applies.
    pub(super) fn covered_by(
        &self,
        receipts: impl Iterator<Item = (CopyId, Checkpoint)>,
    ) -> Option<Checkpoint> {
        receipts.filter_map(|(copy, until)| self.find(copy)?.covered_by(until)).max()
    }

    /// The checkpoint before which no value has arrived since `since` was closed.
    pub(super) fn unchanged_since(&self, since: Checkpoint) -> Checkpoint {
        self.all().map(|it| it.unchanged_since(since)).fold(since, Ord::min)
    }

    /// Records that values with versions from `oldest` on arrive while `closed` is the last checkpoint. `source` is the
    /// lineage of the copy that sent them, if known.
    pub(super) fn note_late(&mut self, closed: Checkpoint, oldest: Checkpoint, source: Option<&Self>) {
        self.own.add_late(LateValues { closed, oldest, age: closed.0.saturating_sub(oldest.0) });
        for ancestor in self.ancestors.iter_mut().filter(|ancestor| oldest < ancestor.until) {
            match source.and_then(|source| source.find(ancestor.copy)).filter(|theirs| oldest < theirs.until)
            {
                Some(theirs) => {
                    ancestor.until = ancestor.until.min(theirs.until);
                    ancestor.log_length = ancestor.log_length.max(theirs.log_length);
                    theirs.late.iter().for_each(|late| ancestor.add_late(*late));
                }
                None => ancestor.until = oldest,
            }
        }
    }

    /// Adds `source` and its ancestors as ancestors, because all local values before `until` come from that copy.
    pub(super) fn inherit(&mut self, source: &Self, until: Checkpoint) {
        for theirs in source.all() {
            if self.find(theirs.copy).is_none() {
                self.add(Ancestor { until: theirs.until.min(until), ..theirs.clone() });
            }
        }
    }

    /// Continues under a new ID after a restart. `until` covers all stored values.
    pub(super) fn restart(&mut self, copy: CopyId, until: Checkpoint) {
        let earlier = std::mem::replace(&mut self.own, Self::new(copy).own);
        self.add(Ancestor { until, ..earlier });
    }

    /// Adds a log as an ancestor: all values before `until` were replayed from it when it had this length.
    pub(super) fn add_log_prefix(&mut self, log: CopyId, length: Checkpoint, until: Checkpoint) {
        self.add(Ancestor { copy: log, until, late: Vec::new(), log_length: Some(length) });
    }

    /// Continues under the next ID after a loss. Receipts for the old one, if there are any, cover the rest up to `until`.
    pub(super) fn note_loss(&mut self, until: Option<Checkpoint>) {
        if let Some(until) = until {
            self.add(Ancestor { until, ..self.own.clone() });
        }
        self.own.copy.0 = self.own.copy.0.wrapping_add(1);
    }

    fn add(&mut self, ancestor: Ancestor) {
        if ANCESTORS_MAX <= self.ancestors.len() {
            self.ancestors.remove(ANCESTORS_MAX / 2);
        }
        self.ancestors.push(ancestor);
    }

    /// Forgets what matters only to receipts before this checkpoint.
    pub(super) fn forget_before(&mut self, checkpoint: Checkpoint) {
        self.ancestors.retain(|ancestor| checkpoint <= ancestor.until);
        if let Some(&LateValues { closed, .. }) = self.own.late.iter().rfind(|late| late.closed < checkpoint)
        {
            self.own.add_late(LateValues { closed, oldest: Checkpoint::ZERO, age: closed.0 });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covered(lineage: &Lineage, copy: u64, until: u32) -> Option<u32> {
        lineage.covered_by([(CopyId(copy), Checkpoint(until))].into_iter()).map(|it| it.0)
    }

    #[test]
    fn only_a_log_that_is_at_least_as_long_covers_a_backup() {
        let mut lineage = Lineage::new(CopyId(1));
        lineage.add_log_prefix(CopyId(2), Checkpoint(7), Checkpoint(100));
        let covered =
            [6, 7, 8].map(|length| lineage.covered_by([(CopyId(2), Checkpoint(length))].into_iter()));
        assert_eq!(covered, [None, Some(Checkpoint(100)), Some(Checkpoint(100))]);
    }

    #[test]
    fn merged_bounds_cover_no_late_value_and_a_steady_delay_costs_only_itself() {
        let mut lineage = Lineage::new(CopyId(1));
        let arrivals: Vec<_> =
            [(100, 0)].into_iter().chain((200..900).map(|at| (at, at - 1 - at % 3))).collect();
        for &(closed, oldest) in &arrivals {
            lineage.note_late(Checkpoint(closed), Checkpoint(oldest), None);
        }
        assert!(lineage.own.late.len() <= BOUNDS_MAX);
        for receipt in 0..1_000 {
            let exact = arrivals
                .iter()
                .filter(|(closed, _)| receipt <= *closed)
                .map(|it| it.1)
                .fold(receipt, u32::min);
            assert!(
                (exact.saturating_sub(3)..=exact).contains(&covered(&lineage, 1, receipt).unwrap()),
                "{receipt}"
            );
        }
    }

    #[test]
    fn many_restarts_keep_the_oldest_and_the_newest_ancestors() {
        let mut lineage = Lineage::new(CopyId(0));
        (1..=100).for_each(|run| lineage.restart(CopyId(run.into()), Checkpoint(10 * run)));
        assert_eq!(lineage.ancestors.len(), ANCESTORS_MAX);
        assert_eq!([0, 50, 99].map(|copy| covered(&lineage, copy, 5_000)), [Some(10), None, Some(1_000)]);
    }

    #[test]
    fn a_value_that_was_late_at_the_source_of_a_transfer_is_late_here() {
        let (mut source, mut lineage) = (Lineage::new(CopyId(1)), Lineage::new(CopyId(2)));
        lineage.inherit(&source, Checkpoint(90));
        lineage.note_late(Checkpoint(90), Checkpoint(10), Some(&source));
        assert_eq!((covered(&lineage, 1, 80), covered(&lineage, 2, 90)), (Some(80), Some(10)));
        source.note_late(Checkpoint(90), Checkpoint(30), None);
        lineage.note_late(Checkpoint(90), Checkpoint(10), Some(&source));
        assert_eq!(covered(&lineage, 1, 80), Some(30));
    }
}
