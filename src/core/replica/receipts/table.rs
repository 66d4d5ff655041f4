//! The receipts of one node: for each of its partitions, a version vector over the copies whose values it has received.
//!
//! Partitions with the same receipt share a row, so the table grows with the processes that have run, and not with the
//! partitions. Invariant: a partition is in at most one row of each copy.

use super::CopyId;
use crate::peer::PartitionSet;
use crate::storage::tally::Checkpoint;
use serde::{Deserialize, Serialize};

/// The limits of a table, which must fit into a log entry. Above them the oldest receipts are dropped.
const ROWS_MAX: usize = 512;
const BYTES_MAX: usize = 128 << 10;

/// This node's copies of some partitions have received every value that another copy had at a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Receipt {
    pub(super) copy: CopyId,
    pub(super) until: Checkpoint,
    pub(super) partitions: PartitionSet,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Table(pub(super) Vec<Receipt>);

impl Table {
    /// Raises the receipts of some partitions. Returns whether any was lower.
    pub(super) fn raise(&mut self, mut new: Receipt) -> bool {
        for row in self.0.iter().filter(|row| row.copy == new.copy && new.until <= row.until) {
            new.partitions.remove_all(&row.partitions);
        }
        if new.partitions.is_empty() {
            return false;
        }
        for row in self.0.iter_mut().filter(|row| row.copy == new.copy) {
            if row.until == new.until {
                new.partitions.add_all(&row.partitions);
            }
            row.partitions.remove_all(&new.partitions);
        }
        self.0.retain(|row| !row.partitions.is_empty());
        self.0.push(new);
        true
    }

    /// Adds the receipt of a partition that has none for this copy.
    pub(super) fn insert(&mut self, partition: u16, copy: CopyId, until: Checkpoint) {
        match self.0.iter_mut().find(|row| (row.copy, row.until) == (copy, until)) {
            Some(row) => row.partitions.extend([partition]),
            None => self.0.push(Receipt { copy, until, partitions: [partition].into_iter().collect() }),
        }
    }

    /// The receipts of one partition.
    pub(super) fn of(&self, partition: u16) -> impl Iterator<Item = (CopyId, Checkpoint)> {
        self.0.iter().filter(move |row| row.partitions.contains(partition)).map(|row| (row.copy, row.until))
    }

    pub(super) fn void(&mut self, partitions: &PartitionSet) {
        self.0.iter_mut().for_each(|row| row.partitions.remove_all(partitions));
        self.0.retain(|row| !row.partitions.is_empty());
    }

    /// What follows for a copy that has the holder's values before a checkpoint. A log's length cannot be lowered to that, so
    /// it is left out unless the log ends before the checkpoint.
    pub(super) fn limited_to(&self, until: Checkpoint) -> impl Iterator<Item = Receipt> {
        self.0.iter().map(move |row| {
            let mut limited = Receipt { until: row.until.min(until), ..row.clone() };
            for end in self.0.iter().filter(|it| it.copy == row.copy.log_end() && until < it.until) {
                limited.partitions.remove_all(&end.partitions);
            }
            limited
        })
    }

    /// The receipts of some partitions under other numbers. Each pair has the old number first.
    pub(super) fn renumbered(&self, pairs: impl Iterator<Item = (u16, u16)>) -> Self {
        let pairs: Vec<_> = pairs.collect();
        let renumber = |row: &Receipt| {
            let kept = pairs.iter().copied().filter(|(old, _)| row.partitions.contains(*old));
            Receipt { partitions: kept.map(|(_, new)| new).collect(), ..*row }
        };
        Self(self.0.iter().map(renumber).filter(|row| !row.partitions.is_empty()).collect())
    }

    /// Enforces the limits, and returns the newest receipt that this drops.
    pub(super) fn trim(&mut self) -> Checkpoint {
        let bytes = |rows: &[Receipt]| rows.iter().map(|row| row.partitions.as_bytes().len()).sum::<usize>();
        let mut dropped = Checkpoint::ZERO;
        while (ROWS_MAX < self.0.len() || BYTES_MAX < bytes(&self.0))
            && let Some(oldest) = (0..self.0.len()).min_by_key(|at| self.0[*at].until)
        {
            dropped = self.0.remove(oldest).until;
        }
        dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receipt(copy: u64, until: u32, partitions: &[u16]) -> Receipt {
        Receipt {
            copy: CopyId(copy),
            until: Checkpoint(until),
            partitions: partitions.iter().copied().collect(),
        }
    }

    #[test]
    fn receipts_only_rise_and_equal_ones_share_a_row() {
        let mut table = Table::default();
        assert!(table.raise(receipt(1, 5, &[0, 9])) && table.raise(receipt(1, 7, &[9])));
        assert!(!table.raise(receipt(1, 6, &[9])));
        assert!(table.raise(receipt(1, 7, &[0])));
        assert_eq!(table.0, [receipt(1, 7, &[0, 9])]);
    }

    #[test]
    fn the_length_of_a_log_is_inherited_only_with_all_its_values() {
        let table = Table(vec![receipt(1, 7, &[0]), receipt(CopyId(1).log_end().0, 100, &[0])]);
        let inherits = |until| table.limited_to(Checkpoint(until)).any(|row| row == table.0[0]);
        assert_eq!([99, 100].map(inherits), [false, true]);
    }

    #[test]
    fn above_its_limits_a_table_drops_the_oldest_receipts() {
        for (partition, kept) in [(0, ROWS_MAX), (16_383, BYTES_MAX / 2_048)] {
            let mut table = Table((1..=600).rev().map(|at| receipt(at.into(), at, &[partition])).collect());
            assert_eq!((table.trim(), table.0.len()), (Checkpoint(600 - kept as u32), kept));
        }
    }
}
