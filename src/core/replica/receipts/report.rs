//! A member's report on some of its copies: IDs, receipts, digests and lineages. It is sent alone or before a bulk response.
//!
//! Invariant: the checkpoint and the receipts are read before that response, and the lineages after it. So the receipts hold
//! for what the response lists, and the lineages for what it carries.

use super::lineage::Lineage;
use super::loads::Loads;
use super::table::Table;
use super::{CopyId, ReceiptState, Receipts};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use violet_base::peer::PartitionSet;
use violet_store::storage::running_checksum::Checkpoint;

/// The first byte of a [`Wrapped`] request.
const WRAPPED: u8 = 41;
/// The room that a page of records must leave for its receipt report.
pub const REPORT_BYTES_MAX: usize = 140 << 10;
/// A report omits further lineages.
const LINEAGE_BYTES_MAX: usize = 40 << 10;
/// Further copies share one bound on their loads, so that the loads take at most 70 KiB of a report.
const LOADS_MAX: usize = 2_048;

/// Selects the parts of a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// Receipts, digests and running checksums, from which the asker can take a receipt.
    Compare,
    /// Lineages, for the records of a transfer.
    Copy,
    /// Receipts, for a listing to prune against.
    Reference,
}

/// A bulk request whose response is to start with a [`ReceiptReport`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Wrapped<'a> {
    /// The parts of the report.
    pub purpose: Purpose,
    /// The partitions that the report describes.
    pub partitions: PartitionSet,
    /// The request itself.
    pub request: &'a [u8],
}

impl<'a> Wrapped<'a> {
    /// The bytes to send.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self, vec![WRAPPED])
    }

    /// Decodes a wrapped request; `None` for any other request.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(&[WRAPPED])?).ok()
    }
}

/// The state of some of a member's copies. To stay short, the fields refer to a partition by its position in `partitions`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReceiptReport {
    #[serde(with = "as_set")]
    partitions: Vec<u16>,
    checkpoint: Checkpoint,
    untracked_until: Checkpoint,
    run: CopyId,
    /// What each copy's ID adds to `run`. Each copy's [`Loads`] follow; the last apply to all
    /// further copies.
    losses: Vec<u64>,
    receipts: Table,
    /// Each copy's digest root, and its running checksum at the checkpoint.
    sums: Vec<(u64, Option<u64>)>,
    lineages: Vec<(Lineage, Vec<u16>)>,
}

impl ReceiptReport {
    /// Splits the response to a [`Wrapped`] request.
    #[must_use]
    pub fn take_from(response: &[u8]) -> Option<(Self, &[u8])> {
        postcard::take_from_bytes(response).ok()
    }

    /// The member's last closed checkpoint.
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        self.checkpoint
    }

    pub(in crate::replica) fn untracked_until(&self) -> Checkpoint {
        self.untracked_until
    }

    fn position(&self, partition: u16) -> Option<u16> {
        self.partitions.binary_search(&partition).ok().map(|at| at as u16)
    }

    /// The ID of a copy.
    #[must_use]
    pub fn copy(&self, partition: u16) -> Option<CopyId> {
        Some(CopyId(self.run.0.wrapping_add(*self.losses.get(usize::from(self.position(partition)?))?)))
    }

    /// A copy's digest root, and its running checksum at the checkpoint.
    #[must_use]
    pub fn sums(&self, partition: u16) -> Option<(u64, Option<u64>)> {
        self.sums.get(usize::from(self.position(partition)?)).copied()
    }

    /// The receipts that a copy holds, including one for itself.
    pub(super) fn receipts(&self, partition: u16) -> impl Iterator<Item = (CopyId, Checkpoint)> {
        let others = self.position(partition).into_iter().flat_map(|at| self.receipts.of(at));
        others.chain(self.copy(partition).map(|copy| (copy, self.checkpoint)))
    }

    pub(super) fn receipts_for(&self, partitions: impl Iterator<Item = u16>) -> Table {
        let pairs: Vec<_> = partitions.filter_map(|it| Some((self.position(it)?, it))).collect();
        self.receipts.renumbered(pairs.iter().copied())
    }

    pub(super) fn lineage(&self, partition: u16) -> Option<&Lineage> {
        let at = self.position(partition)?;
        self.lineages.iter().find(|(_, positions)| positions.binary_search(&at).is_ok()).map(|(it, _)| it)
    }

    /// The loads into a copy; `None` if the member's release does not report them.
    pub(super) fn loads(&self, partition: u16) -> Option<Loads> {
        let (all, _) = self.losses.get(self.partitions.len()..)?.as_chunks();
        all.get(usize::from(self.position(partition)?)).or(all.last()).copied().map(Loads::from_words)
    }

    fn set_loads(&mut self, state: &ReceiptState) {
        let mut all = self.partitions.iter().map(|partition| state.loads[usize::from(*partition)]);
        let mut stated: Vec<Loads> = all.by_ref().take(LOADS_MAX).collect();
        stated.extend(all.reduce(Loads::merged));
        while matches!(stated[..], [.., before, last] if before == last) {
            stated.pop();
        }
        self.losses.truncate(self.partitions.len());
        self.losses.extend(stated.into_iter().flat_map(Loads::to_words));
    }
}

impl ReceiptState {
    /// The distinct lineages of some partitions. Each pair has a partition and the number under which it is listed.
    pub(super) fn group_lineages(&self, pairs: impl Iterator<Item = (u16, u16)>) -> Vec<(Lineage, Vec<u16>)> {
        let mut groups: BTreeMap<&Lineage, Vec<u16>> = BTreeMap::new();
        pairs.for_each(|(partition, number)| groups.entry(self.lineage(partition)).or_default().push(number));
        groups.into_iter().map(|(lineage, numbers)| (lineage.clone(), numbers)).collect()
    }
}

impl Receipts {
    /// A report without lineages; `None` if a partition does not exist.
    pub(in crate::replica) fn report(&self, set: &PartitionSet, purpose: Purpose) -> Option<ReceiptReport> {
        let (mut state, partitions) = (self.state()?, set.iter().collect::<Vec<_>>());
        partitions.iter().all(|partition| state.partitions().contains(partition)).then_some(())?;
        state.published.add_all(set);
        let sums_of = |partition: &u16| {
            // A value that arrives in between must be in the root if it is in the running checksum.
            let checksum = self.checksum_with_loads(&state, *partition, state.closed);
            (self.engine.digest(*partition).root(), checksum)
        };
        let with_receipts = partitions.iter().copied().zip(0..).take_while(|_| purpose != Purpose::Copy);
        let mut report = ReceiptReport {
            checkpoint: state.closed,
            untracked_until: state.untracked_until,
            run: state.run,
            losses: partitions
                .iter()
                .map(|it| state.lineage(*it).copy().0.wrapping_sub(state.run.0))
                .collect(),
            receipts: state.table.renumbered(with_receipts),
            sums: partitions.iter().filter(|_| purpose == Purpose::Compare).map(sums_of).collect(),
            lineages: Vec::new(),
            partitions,
        };
        report.set_loads(&state);
        Some(report)
    }

    /// Appends a report and the response that `answer` appends. A copy that has a loss meanwhile is stated under its new ID
    /// and without receipts.
    pub fn answer_wrapped(
        &self,
        wrapped: &Wrapped<'_>,
        out: &mut Vec<u8>,
        answer: impl FnOnce(&mut Vec<u8>) -> bool,
    ) -> bool {
        let start = out.len();
        let Some(mut report) = self.report(&wrapped.partitions, wrapped.purpose) else { return false };
        let Some(state) = answer(out).then(|| self.state_closed_at(Checkpoint::ZERO)).flatten() else {
            return false;
        };
        for (at, partition) in report.partitions.iter().enumerate() {
            let losses = state.lineage(*partition).copy().0.wrapping_sub(state.run.0);
            if std::mem::replace(&mut report.losses[at], losses) != losses {
                // The response may predate the new copy, or a part of it.
                report.receipts.void(&[at as u16].into_iter().collect());
                report.checkpoint = Checkpoint::ZERO;
            }
        }
        if wrapped.purpose == Purpose::Copy && report.checkpoint != Checkpoint::ZERO {
            let mut bytes = 0;
            report.lineages = state.group_lineages(report.partitions.iter().copied().zip(0..));
            report.lineages.retain(|group| {
                bytes += encode(group, Vec::new()).len();
                bytes <= LINEAGE_BYTES_MAX
            });
        }
        report.set_loads(&state);
        drop(state);
        out.splice(start..start, encode(&report, Vec::new()));
        true
    }
}

pub(super) fn encode(value: &impl Serialize, out: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(value, out).expect("a vector takes any length")
}

/// Encodes ascending partitions as a bitmap.
mod as_set {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use violet_base::peer::PartitionSet;

    pub(super) fn serialize<S: Serializer>(partitions: &[u16], serializer: S) -> Result<S::Ok, S::Error> {
        partitions.iter().copied().collect::<PartitionSet>().serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u16>, D::Error> {
        PartitionSet::deserialize(deserializer).map(|set| set.iter().collect())
    }
}
