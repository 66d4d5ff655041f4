//! Remembers where `load` has brought in old versions. Such a value may have been deleted before, so earlier receipts and retained
//! tombstones must not apply to it.
//!
//! A copy that has missed the delete already has the loaded version, and no transfer tells it of the load. Receipt reports
//! therefore do.
//!
//! Invariant: a copy notes a load before it stores a value from a copy that knows of the load, or takes a receipt for that copy.

use super::{ReceiptReport, ReceiptState, Receipts};
use serde::{Deserialize, Serialize};
use violet_store::log::Entry;
use violet_store::storage::annex::Annex;
use violet_store::storage::running_checksum::Checkpoint;
use violet_wire::Key;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Keeps a log entry far below its limit.
const PARTITIONS_PER_ENTRY: usize = 256;
const BITS_PER_KEY: usize = 4;
/// About 20 keys set this many bits, and 6% of the other keys then pass the filter. A fuller one is emptied for later loads.
const FILTER_BITS_MAX: u32 = u128::BITS / 2;
/// Makes the filter independent of the hash that chooses the partition.
const FILTER_SEED: u64 = 0x6c6f_6164;

/// Bounds on all loads into one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Loads {
    /// The last one ran before the checkpoint that follows this.
    until: Checkpoint,
    /// No loaded version is older.
    oldest: Checkpoint,
    /// Like `until`, for the loads whose keys are unknown.
    any_key_until: Checkpoint,
    /// A Bloom filter of the keys of later loads. Retained tombstones still apply to all other keys.
    keys: u128,
}

impl Loads {
    pub(super) const NONE: Self =
        Self { until: Checkpoint::ZERO, oldest: Checkpoint::MAX, any_key_until: Checkpoint::ZERO, keys: 0 };

    /// A load of one key, or of unknown keys. It runs while `closed` is the last checkpoint, which is less than two behind
    /// cluster time.
    fn now(closed: Checkpoint, oldest: Checkpoint, key: Option<&Key>) -> Self {
        let until = closed.plus(1);
        match key {
            Some(key) => Self { until, oldest, keys: filter_of(key), ..Self::NONE },
            None => Self { until, oldest, any_key_until: until, keys: 0 },
        }
    }

    /// The loads of a release that notes none, and whose last checkpoint was `closed`.
    pub(super) fn unknown(closed: Checkpoint) -> Self {
        Self::now(closed, Checkpoint::MAX, None)
    }

    pub(super) fn merged(self, other: Self) -> Self {
        let (until, oldest) = (self.until.max(other.until), self.oldest.min(other.oldest));
        let any_key_until = self.any_key_until.max(other.any_key_until);
        let later_keys = |loads: Self| if any_key_until < loads.until { loads.keys } else { 0 };
        let keys = later_keys(self) | later_keys(other);
        if keys.count_ones() <= FILTER_BITS_MAX {
            Self { until, oldest, any_key_until, keys }
        } else {
            Self { until, oldest, any_key_until: until, keys: 0 }
        }
    }

    fn may_include(self, key: &Key, since: Checkpoint) -> bool {
        since <= self.any_key_until || (since <= self.until && filter_of(key) & !self.keys == 0)
    }

    /// The form in a report; all 0 for [`Self::NONE`].
    pub(super) fn to_words(self) -> [u64; 4] {
        let times = u64::from(!self.oldest.0) << 32 | u64::from(self.until.0);
        [times, self.any_key_until.0.into(), self.keys as u64, (self.keys >> 64) as u64]
    }

    pub(super) fn from_words([times, any_key_until, low, high]: [u64; 4]) -> Self {
        Self {
            until: Checkpoint(times as u32),
            oldest: Checkpoint(!(times >> 32) as u32),
            any_key_until: Checkpoint(any_key_until as u32),
            keys: u128::from(high) << 64 | u128::from(low),
        }
    }
}

fn filter_of(key: &Key) -> u128 {
    let hash = xxh3_64_with_seed(key.as_bytes(), FILTER_SEED).to_le_bytes();
    hash[..BITS_PER_KEY].iter().fold(0, |filter, byte| filter | 1 << (u32::from(*byte) % u128::BITS))
}

impl ReceiptReport {
    /// Whether a key of the member's copy may have been loaded at this checkpoint or later.
    pub(in crate::replica) fn may_have_loaded_since(
        &self,
        partition: u16,
        key: &Key,
        since: Checkpoint,
    ) -> bool {
        self.loads(partition).is_none_or(|loads| loads.may_include(key, since))
    }
}

impl ReceiptState {
    /// Whether a member knows of all loads into a partition that this node does. Otherwise its lineage claims too much.
    pub(super) fn shares_loads_with(&self, theirs: &ReceiptReport, partition: u16) -> bool {
        let own = self.loads[usize::from(partition)];
        own.oldest == Checkpoint::MAX
            || theirs.loads(partition).is_some_and(|known| known.merged(own) == known)
    }
}

impl Receipts {
    /// Notes that a value of this version time is loaded at the cluster time `now`, also if this node turns out to have it already.
    pub(in crate::replica) fn expect_load(&self, partition: u16, key: &Key, time: u64, now: u64) {
        let Some(mut state) = self.state().filter(|state| state.partitions().contains(&partition)) else {
            return;
        };
        // After a start, the last closed checkpoint is as old as the log.
        let due = Checkpoint::before(now).minus(1);
        let (closed, oldest) = (state.closed.max(due), Checkpoint::before(time));
        if oldest < closed {
            // A large load would otherwise fill and log the filter again at every checkpoint.
            let is_large = closed <= state.loads[usize::from(partition)].any_key_until;
            let key = Some(key).filter(|_| !is_large);
            self.note_loads(&mut state, [(partition, Loads::now(closed, oldest, key))].into_iter());
        }
    }

    /// Notes the loads of a member from which old values of these partitions arrive. Without a report,
    /// any of its values may have been loaded.
    pub(super) fn inherit_loads(
        &self,
        state: &mut ReceiptState,
        source: Option<&ReceiptReport>,
        partitions: impl Iterator<Item = u16>,
    ) {
        let unknown = Loads::unknown(state.closed);
        self.note_loads(
            state,
            partitions.map(|it| (it, source.and_then(|source| source.loads(it)).unwrap_or(unknown))),
        );
    }

    /// Treats the local values that a new load may have repeated as if they arrived now.
    pub(super) fn note_loads(&self, state: &mut ReceiptState, loads: impl Iterator<Item = (u16, Loads)>) {
        let (closed, mut changed, mut new_lineages) = (state.closed, Vec::new(), Vec::new());
        for (partition, new) in loads {
            let known = &mut state.loads[usize::from(partition)];
            let merged = known.merged(new);
            let is_new = std::mem::replace(known, merged) != merged;
            if !is_new {
                continue;
            }
            changed.push(partition);
            if new.oldest < closed {
                state.needed = state.needed.max(closed.plus(1));
                let differs = state.change(partition, |it| it.note_late(closed, merged.oldest, None));
                new_lineages.extend(differs.then_some(partition));
            }
        }
        self.log_lineages(state, &new_lineages);
        self.log_loads(state, changed.into_iter());
    }

    pub(super) fn log_loads(&self, state: &ReceiptState, partitions: impl Iterator<Item = u16>) {
        let loads = partitions.map(|partition| (partition, state.loads[usize::from(partition)]));
        let loads: Vec<_> = loads.filter(|(_, loads)| *loads != Loads::NONE).collect();
        for chunk in loads.chunks(PARTITIONS_PER_ENTRY) {
            self.journal.note(&Entry::Receipts { note: &Annex::Loads.encode(&chunk) });
        }
    }

    /// Whether a key may have been loaded at this checkpoint or later.
    pub(in crate::replica) fn may_have_loaded_since(
        &self,
        partition: u16,
        key: &Key,
        since: Checkpoint,
    ) -> bool {
        self.state().is_none_or(|state| state.loads[usize::from(partition)].may_include(key, since))
    }

    /// A copy's running checksum, offset by a hash of the copy and its loads. The engine does not count a loaded value that
    /// it already has.
    /// Without the offset, a member that has pruned the original would go on taking receipts by running checksum.
    pub(super) fn checksum_with_loads(
        &self,
        state: &ReceiptState,
        partition: u16,
        at: Checkpoint,
    ) -> Option<u64> {
        let (checksum, loads) =
            (self.engine.checksum(partition).at(at)?, state.loads[usize::from(partition)]);
        if loads.oldest == Checkpoint::MAX || inject!(self.journal, equal_tallies_prove_receipts) {
            return Some(checksum);
        }
        Some(checksum.wrapping_add(xxh3_64_with_seed(
            loads.to_words().map(u64::to_le_bytes).as_flattened(),
            state.lineage(partition).copy().0,
        )))
    }
}
