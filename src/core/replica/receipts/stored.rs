//! Logs the receipts and lineages, and continues from them after a restart.
//!
//! Invariant: every prefix of the log gives a state that is true of that prefix's records. A note that adds proof may be
//! skipped; one that takes proof away may not.

use super::lineage::Lineage;
use super::loads::Loads;
use super::report::encode;
use super::table::{Receipt, Table};
use super::{CopyId, ReceiptState, Receipts};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use violet_base::peer::PartitionSet;
use violet_store::log::Entry;
use violet_store::storage::annex::Annex;
use violet_store::storage::running_checksum::Checkpoint;
use xxhash_rust::xxh3::xxh3_64;

/// The most lineages in one note, which keeps a log entry far below its size limit.
const LINEAGES_PER_NOTE: usize = 64;

/// The body of an [`Entry::Receipts`], in `postcard`'s encoding. A note that cannot be decoded voids all earlier ones.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Note {
    /// Replaces all receipts. The lineages of all partitions and the checkpoint follow.
    All {
        partitions: u16,
        table: Table,
    },
    Lineages(Vec<(Lineage, Vec<u16>)>),
    Closed {
        closed: Checkpoint,
        untracked_until: Checkpoint,
    },
    Raised(Table),
    /// Partitions that lose values, each with the argument of [`Lineage::note_loss`].
    Lost(Vec<(u16, Option<Checkpoint>)>),
    /// See [`salvage_note`].
    Salvaged,
}

/// The body of the entry that ends a salvaged copy of a log. Its own receipts are void, because they would vouch for lost records.
/// Those of other members still cover its values.
#[must_use]
pub fn salvage_note() -> Vec<u8> {
    encode(&Note::Salvaged, Vec::new())
}

/// The receipts and lineages rebuilt from the log entries replayed so far.
#[derive(Debug, Default)]
pub struct ReplayedReceipts {
    /// `None` before the first [`Note::All`].
    partitions: Option<u16>,
    table: Table,
    lineages: BTreeMap<u16, Arc<Lineage>>,
    loads: BTreeMap<u16, Loads>,
    /// The last process ran a release that logs no loads.
    pub(crate) lacks_loads: bool,
    closed: Checkpoint,
    untracked_until: Checkpoint,
    /// The entries were copied into a new log, so some may be missing, and its length says nothing.
    is_copy: bool,
    /// The last late values of each partition. A note that follows them may have been written without them.
    late: BTreeMap<u16, (Checkpoint, Checkpoint)>,
}

impl ReplayedReceipts {
    /// Applies an entry, if it concerns receipts.
    pub fn learn(&mut self, entry: &Entry<'_>) {
        if let Entry::Receipts { note } = *entry {
            self.loads.extend(Annex::Loads.decode::<Vec<(u16, Loads)>>(entry).unwrap_or_default());
            match postcard::from_bytes(note) {
                Ok(note) => self.apply(note),
                Err(_) => *self = Self::default(),
            }
        } else if let Entry::LateValue { partition, closed, after } = *entry {
            let (closed, oldest) = (Checkpoint(closed), Checkpoint(after));
            self.apply_late(partition);
            let known = self.late.entry(partition).or_insert((closed, oldest));
            *known = (closed, if known.0 == closed { known.1.min(oldest) } else { oldest });
        }
    }

    fn apply(&mut self, note: Note) {
        match note {
            Note::All { partitions, table } => {
                if self.partitions.replace(partitions) != Some(partitions) {
                    self.lineages.clear();
                }
                (self.table, self.closed, self.is_copy) = (table, Checkpoint::ZERO, false);
            }
            Note::Salvaged => self.is_copy = true,
            Note::Lineages(groups) => {
                for (lineage, partitions) in groups {
                    let lineage = Arc::new(lineage);
                    self.lineages.extend(partitions.into_iter().map(|it| (it, Arc::clone(&lineage))));
                }
            }
            Note::Closed { closed, untracked_until } => {
                // The lineages were logged when the earlier checkpoints were replaced.
                self.late.retain(|_, (at, _)| closed <= *at);
                (self.closed, self.untracked_until) = (closed, untracked_until);
            }
            Note::Raised(table) => {
                table.0.into_iter().for_each(|row| _ = self.table.raise(row));
                self.untracked_until = self.untracked_until.max(self.table.trim());
            }
            Note::Lost(losses) => {
                self.table.void(&losses.iter().map(|(partition, _)| *partition).collect());
                for (partition, until) in losses {
                    self.lineages
                        .entry(partition)
                        .and_modify(|lineage| Arc::make_mut(lineage).note_loss(until));
                }
            }
        }
    }

    fn apply_late(&mut self, partition: u16) {
        if let Some((lineage, &(closed, oldest))) =
            self.lineages.get_mut(&partition).zip(self.late.get(&partition))
        {
            Arc::make_mut(lineage).note_late(closed, oldest, None);
        }
    }
}

/// The receipt for what a copy had logged up to a page. It covers the values after the last checkpoint in an earlier backup
/// of the directory, for which a process that ends soon afterwards leaves no other proof.
///
/// The page takes the place of the checkpoint, and stays below all real ones. See also [`CopyId::log_end`].
fn log_prefix(copy: CopyId, page: u64) -> (CopyId, Checkpoint) {
    const PAGES_PER_ID: u64 = 1 << 30;
    let id = xxh3_64([copy.0, page / PAGES_PER_ID].map(u64::to_le_bytes).as_flattened());
    (CopyId(id), Checkpoint((page % PAGES_PER_ID) as u32))
}

impl Receipts {
    /// Restores receipts and lineages after a replay. The tuple holds the log's latest time, its number of entries and
    /// the page of its last record. The receipts of a log that has lost entries are discarded. `purged_until` is the
    /// replica's, after the replay.
    pub fn restore_receipts(
        &self,
        mut replayed: ReplayedReceipts,
        (latest, entries, page): (u64, usize, u64),
        is_salvaged: bool,
        purged_until: u64,
    ) {
        let is_salvaged = is_salvaged || replayed.is_copy;
        let end = Checkpoint::before(latest).plus(1).max(replayed.closed);
        let Some(mut state) = self.state_closed_at(end) else { return };

        if replayed.partitions != Some(state.partitions().end) {
            replayed =
                ReplayedReceipts { untracked_until: end, lacks_loads: true, ..ReplayedReceipts::default() };
        }
        state.partitions().for_each(|partition| replayed.apply_late(partition));
        for (partition, loads) in replayed.loads.range(state.partitions()) {
            state.loads[usize::from(*partition)] = *loads;
        }
        if replayed.lacks_loads || is_salvaged {
            // The log does not tell of all loads, so any value may have been loaded after its tombstone was retained.
            let closed = replayed.late.values().map(|(closed, _)| *closed).fold(end, Ord::max);
            state.loads.iter_mut().for_each(|loads| *loads = loads.merged(Loads::unknown(closed)));
        }
        // The last process may have run on after this directory was copied, so its ID proves only the checkpoints that the
        // log has closed. The directory as it is has an ID too, which every process that starts from it derives alike.
        let writer = replayed.lineages.get(&0).map_or(state.run, |lineage| lineage.copy());
        let directory =
            CopyId(xxh3_64([writer.0, latest, entries as u64].map(u64::to_le_bytes).as_flattened()));
        let (run, mut own) = (state.run, Table::default());
        for (&partition, stored) in replayed.lineages.range(state.partitions()) {
            // A fallback replica has no receipts of its own.
            let is_fallback = replayed.table.of(partition).next().is_none();
            own.insert(partition, stored.copy(), replayed.closed, is_fallback);
            let (log, length) = log_prefix(stored.copy(), page);
            own.insert(partition, log, length, true);
            own.insert(partition, log.log_end(), end, true);
            state.change(partition, |lineage| {
                lineage.clone_from(stored);
                lineage.restart(directory, end);
                lineage.restart(run, end);
                if !replayed.is_copy {
                    lineage.add_log_prefix(log, length, end);
                }
            });
        }
        // A replay that is short of memory drops expired items by the local clock, which may be wrong.
        let has_lost_values = is_salvaged || 0 < purged_until;
        if !has_lost_values || inject!(self.journal, losses_keep_receipts) {
            let held: PartitionSet = self.engine.partitions_held().into_iter().collect();
            own.0.push(Receipt {
                copy: directory,
                until: end,
                partitions: held.clone(),
                is_expendable: true,
            });
            // Other members list every partition that has a receipt, so those that this node never had get none.
            let is_unused = |it: &u16| !held.contains(*it) && replayed.table.of(*it).next().is_none();
            own.void(&state.partitions().filter(is_unused).collect());
            state.table = replayed.table;
            own.0.into_iter().for_each(|row| _ = state.table.raise(row));
        }
        state.untracked_until = replayed.untracked_until;
        self.trim(&mut state);
        self.log_state(&mut state);
    }

    /// Appends the whole state, before compaction frees its entries.
    pub fn persist_receipts(&self) {
        if let Some(mut state) = self.state_closed_at(Checkpoint::ZERO) {
            self.log_state(&mut state);
        }
    }

    fn log_state(&self, state: &mut ReceiptState) {
        self.log_note(&Note::All { partitions: state.partitions().end, table: state.table.clone() });
        state.logged = Some(state.closed);
        self.log_lineages(state, &state.partitions().collect::<Vec<_>>());
        self.log_loads(state, state.partitions());
        self.log_note(&Note::Closed { closed: state.closed, untracked_until: state.untracked_until });
    }

    /// Logs the closed checkpoint if it covers more than the last one did.
    pub(super) fn log_checkpoint(&self, state: &mut ReceiptState) {
        match state.logged {
            _ if !self.journal.admits_bookkeeping() => {}
            None => self.log_state(state),
            Some(logged) if logged < state.needed.min(state.closed) => {
                state.logged = Some(state.closed);
                self.log_note(&Note::Closed { closed: state.closed, untracked_until: state.untracked_until });
            }
            Some(_) => {}
        }
    }

    pub(super) fn log_lineages(&self, state: &mut ReceiptState, partitions: &[u16]) {
        if partitions.is_empty() || !self.journal.keeps_data() {
            return;
        }
        if state.logged.is_none() && self.journal.admits_bookkeeping() {
            return self.log_state(state);
        }
        for groups in state.group_lineages(partitions.iter().map(|it| (*it, *it))).chunks(LINEAGES_PER_NOTE) {
            self.log_note(&Note::Lineages(groups.to_vec()));
        }
    }

    /// Logs a note that adds proof. If the log is crowded, the whole state is logged later.
    pub(super) fn log_if_room(&self, state: &mut ReceiptState, note: &Note) {
        state.logged.take_if(|_| !self.journal.admits_bookkeeping());
        if state.logged.is_some() {
            self.log_note(note);
        }
    }

    /// Logs state in an annex.
    pub(crate) fn log_annex(&self, annex: Annex, state: &impl Serialize) {
        if self.journal.keeps_data() {
            self.journal.note(&Entry::Receipts { note: &annex.encode(state) });
        }
    }

    pub(super) fn log_note(&self, note: &Note) {
        if self.journal.keeps_data() {
            self.journal.note(&Entry::Receipts { note: &encode(note, Vec::new()) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_annex_reads_as_a_note_that_changes_nothing() {
        for note in Annex::ALL.map(|annex| annex.encode(&"state")) {
            assert!(matches!(postcard::from_bytes(&note), Ok(Note::Raised(table)) if table.0.is_empty()));
        }
    }
}
