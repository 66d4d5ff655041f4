//! Remembers which recent tombstones replaced a value.
//!
//! A coordinator without the key takes a REMOVE's status from the replicas. Its retransmission must get the right answer
//! even if the tombstone has already arrived, in an earlier copy, as a hint or by anti-entropy.

use std::sync::atomic::{AtomicU64, Ordering};
use violet_base::ids::Version;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A direct-mapped cache of version hashes. After a collision the tombstone counts as having replaced nothing.
#[derive(Debug)]
pub(super) struct Removals(Box<[AtomicU64; 4_096]>);

impl Default for Removals {
    fn default() -> Self {
        Self(Box::new([const { AtomicU64::new(0) }; _]))
    }
}

impl Removals {
    /// Whether this tombstone replaces a value now or did so earlier.
    pub(super) fn note(&self, tombstone: Version, replaces_now: bool) -> bool {
        let hash = xxh3_64_with_seed(&tombstone.time.to_le_bytes(), tombstone.writer);
        let slot = &self.0[hash as usize % self.0.len()];
        if replaces_now {
            slot.store(hash, Ordering::Relaxed);
        }
        replaces_now || slot.load(Ordering::Relaxed) == hash
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_removals_replace_older_ones() {
        let removals = Removals::default();
        let note = |time, replaces_now| removals.note(Version { time, writer: 1 }, replaces_now);
        assert!((0..50_000).all(|time| !note(time, false) && note(time, true) && note(time, false)));
        assert!((4_090..=4_096).contains(&(0..50_000).filter(|time| note(*time, false)).count()));
    }
}
