//! The receipts of one node: for each of its partitions, a version vector over the copies whose values it has received.
//!
//! Partitions with the same receipt share a row, so the table grows with the processes that have run, and not with the
//! partitions. Invariant: a partition is in at most one row of each copy.

use super::CopyId;
use serde::{Deserialize, Serialize};
use violet_base::peer::PartitionSet;
use violet_base::sorted::{CompactSort, VecMap, VecSet};
use violet_store::storage::running_checksum::Checkpoint;

/// The limits of a table, which must fit into a log entry. Above them the oldest receipts are dropped.
const ROWS_MAX: usize = 512;
const BYTES_MAX: usize = 128 << 10;
/// Expendable receipts get the rows that the others leave, and at least this many.
const EXPENDABLE_ROWS_MIN: usize = 128;
/// The IDs of one process's copies differ by less than this, and those of two processes almost never do.
const LOSSES_MAX: u64 = 1 << 32;

/// This node's copies of some partitions have received every value that another copy had at a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Receipt {
    pub(super) copy: CopyId,
    pub(super) until: Checkpoint,
    pub(super) partitions: PartitionSet,
    /// The receipt covers only a few values that no other does: those of a fallback replica, or of a backup of a directory.
    #[serde(skip)]
    pub(super) is_expendable: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Receipt>", into = "Vec<Receipt>")]
pub(super) struct Table(pub(super) Vec<Receipt>);

/// In the log and on the wire, the expendable rows follow an empty one.
impl From<Table> for Vec<Receipt> {
    fn from(table: Table) -> Self {
        let (mut expendable, mut rows): (Self, Self) = table.0.into_iter().partition(|row| row.is_expendable);
        rows.extend((!expendable.is_empty()).then(Receipt::default));
        rows.append(&mut expendable);
        rows
    }
}

impl From<Vec<Receipt>> for Table {
    fn from(mut rows: Vec<Receipt>) -> Self {
        if let Some(separator) = rows.iter().position(|row| *row == Receipt::default()) {
            rows.remove(separator);
            rows[separator..].iter_mut().for_each(|row| row.is_expendable = true);
        }
        Self(rows)
    }
}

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
            if (row.until, row.is_expendable) == (new.until, new.is_expendable) {
                new.partitions.add_all(&row.partitions);
            }
            row.partitions.remove_all(&new.partitions);
        }
        self.demote_predecessors(&new);
        self.0.retain(|row| !row.partitions.is_empty());
        debug_assert!(
            self.0
                .iter()
                .filter(|row| row.copy == new.copy)
                .all(|row| row.partitions.iter().all(|partition| !new.partitions.contains(partition))),
            "a partition is in at most one row of each copy"
        );
        self.0.push(new);
        true
    }

    /// Makes the receipts for a process's earlier copies expendable. A full node starts a new copy with each refused overwrite.
    fn demote_predecessors(&mut self, new: &Receipt) {
        let precedes = |row: &&mut Receipt| {
            !row.is_expendable && (1..LOSSES_MAX).contains(&new.copy.0.wrapping_sub(row.copy.0))
        };
        let mut demoted = Vec::new();
        for row in self.0.iter_mut().filter(|_| !new.is_expendable).filter(precedes) {
            let mut shared = row.partitions.clone();
            row.partitions.remove_all(&new.partitions);
            shared.remove_all(&row.partitions);
            demoted.push(Receipt { partitions: shared, is_expendable: true, ..*row });
        }
        self.0.append(&mut demoted);
    }

    /// Adds the receipt of a partition that has none for this copy.
    pub(super) fn insert(&mut self, partition: u16, copy: CopyId, until: Checkpoint, is_expendable: bool) {
        match self
            .0
            .iter_mut()
            .find(|row| (row.copy, row.until, row.is_expendable) == (copy, until, is_expendable))
        {
            Some(row) => row.partitions.extend([partition]),
            None => self.0.push(Receipt {
                copy,
                until,
                partitions: [partition].into_iter().collect(),
                is_expendable,
            }),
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

    /// This table's receipts, each capped at `until`. Another copy inherits them once it has all values before `until` from the
    /// table's owner. A receipt that counts the bytes of a log, not checkpoints, cannot be capped. It is left out unless that
    /// log ends by `until`.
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

    /// Enforces the size limits. Returns the checkpoint of the newest non-expendable receipt dropped, or zero.
    pub(super) fn trim(&mut self) -> Checkpoint {
        let (mut bytes, mut rows) =
            (self.0.iter().map(|row| row.partitions.as_bytes().len()).sum::<usize>(), self.0.len());
        if rows <= ROWS_MAX && bytes <= BYTES_MAX {
            return Checkpoint::ZERO;
        }
        // The receipt for a log's length has the age of that for its end, and must not outlast it.
        let ends: VecMap<u64, Checkpoint> =
            self.0.iter().map(|row| (row.copy.log_end().0, row.until)).collect();
        self.0.compact_sort_by_key(|row| {
            (!row.is_expendable, ends.get(&row.copy.0).map_or(row.until, |end| row.until.max(*end)))
        });
        let mut expendable = self.0.iter().filter(|row| row.is_expendable).count();
        let (mut dropped, mut logs) = (Checkpoint::ZERO, VecSet::new());
        self.0.retain(|row| {
            let has_too_many = if row.is_expendable {
                ROWS_MAX < rows && EXPENDABLE_ROWS_MIN < expendable
            } else {
                ROWS_MAX < rows - expendable
            };
            if !has_too_many && bytes <= BYTES_MAX {
                return true;
            }
            (rows, bytes) = (rows - 1, bytes - row.partitions.as_bytes().len());
            if row.is_expendable {
                expendable -= 1;
            } else {
                dropped = dropped.max(row.until);
            }
            logs.insert(row.copy.log_end().0);
            false
        });
        self.0.retain(|row| !logs.contains(&row.copy.0));
        debug_assert!(
            self.0.len() <= ROWS_MAX + EXPENDABLE_ROWS_MIN,
            "a trimmed table is within its row limit"
        );
        debug_assert!(
            self.0.iter().map(|row| row.partitions.as_bytes().len()).sum::<usize>() <= BYTES_MAX,
            "a trimmed table fits into a log entry"
        );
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
            is_expendable: false,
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
    fn expendable_receipts_displace_no_other_even_after_a_restart() {
        for (others, kept) in [(10, ROWS_MAX), (ROWS_MAX, ROWS_MAX + EXPENDABLE_ROWS_MIN)] {
            let row =
                |at: usize| Receipt { is_expendable: others < at, ..receipt(at as u64, at as u32, &[0]) };
            let bytes =
                postcard::to_extend(&Table((1..=1_000).rev().map(row).collect()), Vec::new()).unwrap();
            let mut table: Table = postcard::from_bytes(&bytes).unwrap();
            assert_eq!((table.trim(), table.0.len()), (Checkpoint::ZERO, kept));
            assert!([1, others, 1_000].iter().all(|at| table.0.contains(&row(*at))));
            let in_older_release: Vec<Receipt> = postcard::from_bytes(&bytes).unwrap();
            assert_eq!(Table(in_older_release).of(0).count(), 1_000);
        }
    }

    #[test]
    fn a_replica_that_keeps_losing_values_displaces_no_receipt() {
        let absent = receipt(7 << 40, 1, &[0]);
        let mut table = Table(vec![absent.clone()]);
        for losses in 2..600 {
            table.raise(receipt(losses.into(), losses, &[0]));
            assert_eq!(table.trim(), Checkpoint::ZERO);
        }
        assert!(table.0.contains(&absent));
    }

    #[test]
    fn above_its_limits_a_table_drops_the_oldest_receipts() {
        for (partition, kept) in [(0, ROWS_MAX), (16_383, BYTES_MAX / 2_048)] {
            let mut table = Table((1..=600).rev().map(|at| receipt(at.into(), at, &[partition])).collect());
            assert_eq!((table.trim(), table.0.len()), (Checkpoint(600 - kept as u32), kept));
        }
    }
}
