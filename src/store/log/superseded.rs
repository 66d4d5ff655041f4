//! Finds the records of a log that later entries replace.
//!
//! Replay passes through the node's former states, which may be larger than its last one: after deletes, or after
//! `values=disk`. Replay that skips these records needs only the memory of the last state.

use super::{Damage, Entry, Log, ReplayError, Slots, load};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The approximate memory per key during the search.
const KEY_BYTES: usize = 48;

/// A bitmap over a log's entries, in order, that marks the records that later entries replace.
#[derive(Clone, Debug, Default)]
pub struct Superseded {
    bits: Vec<u64>,
}

impl Superseded {
    /// Reads a log and finds its superseded records.
    ///
    /// # Errors
    /// [`Damage`], also if its keys alone need more than `memory_bytes`.
    pub fn find(slots: &mut dyn Slots, memory_bytes: usize) -> Result<Self, Damage> {
        // Ordered by the placement hash, so that a partition is a range. The second hash rules out collisions.
        let mut last: BTreeMap<(u64, u64), usize> = BTreeMap::new();
        let hashes = |key: &[u8]| (xxh3_64(key), xxh3_64_with_seed(key, 1));
        let (mut found, mut numbers) = (Self::default(), 0..);
        load(slots, &Log::new(0, 0), &mut |entries| {
            for (entry, number) in entries.iter().zip(&mut numbers) {
                match *entry {
                    Entry::Record { key, .. } => found.extend(last.insert(hashes(key.as_bytes()), number)),
                    Entry::Gone { key } => found.extend(last.remove(&hashes(key.as_bytes()))),
                    Entry::Forgotten { partitions_log2, partition } => {
                        let first = u64::from(partition).unbounded_shl(64 - u32::from(partitions_log2));
                        let range = (first, 0)..=(first | u64::MAX >> partitions_log2, u64::MAX);
                        found.extend(last.extract_if(range, |_, _| true).map(|(_, number)| number));
                    }
                    Entry::Done { .. }
                    | Entry::Cluster { .. }
                    | Entry::Strict { .. }
                    | Entry::Floor { .. }
                    | Entry::Unreplicated { .. }
                    | Entry::Receipts { .. }
                    | Entry::LateValue { .. }
                    | Entry::StrictNote { .. }
                    | Entry::Number { .. } => {}
                }
            }
            if last.len() <= memory_bytes / KEY_BYTES { Ok(()) } else { Err(ReplayError::MemoryLimit) }
        })?;
        Ok(found)
    }

    fn extend(&mut self, numbers: impl IntoIterator<Item = usize>) {
        for number in numbers {
            self.bits.resize(self.bits.len().max(number / 64 + 1), 0);
            self.bits[number / 64] |= 1 << (number % 64);
        }
    }

    /// Whether the entry with this number is a record that a later entry replaces.
    #[must_use]
    #[inline]
    pub fn contains(&self, number: usize) -> bool {
        self.bits.get(number / 64).is_some_and(|bits| bits >> (number % 64) & 1 == 1)
    }

    /// Whether no record is superseded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bits.is_empty()
    }
}
