//! Parallel log replay into the storage engine.
//!
//! Invariant: each shard replays its entries in log order, so after each batch the engine holds no more than it did.
//! Shards replay in parallel if the shell has threads to spare.

use super::Replica;
use crate::cluster::ClusterView;
use crate::cluster::placement::key_hash;
use crate::ids::Version;
use crate::log::{Entry, ReplayError};
use crate::storage::Record;
use crate::storage::digest::ALL_LEAVES;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;

/// No version is later.
const LATEST: Version = Version { time: u64::MAX, writer: u64::MAX };

/// A fork-join executor supplied by the shell.
#[derive(Clone, Copy, Debug)]
pub struct Hands {
    /// The preferred number of tasks.
    pub count: usize,
    /// Runs all tasks, in parallel or in sequence, and waits for them.
    pub work: fn(usize, &(dyn Fn(usize) + Sync)),
}

impl Hands {
    /// Runs everything on the calling thread.
    pub const ONE: Self = Self { count: 1, work: |_, piece| piece(0) };
}

impl Replica {
    /// Applies entries of the log that is being read.
    ///
    /// # Errors
    /// There is no memory for them.
    pub fn restore(
        &self,
        entries: &[Entry<'_>],
        view: &ClusterView,
        hands: Hands,
    ) -> Result<(), ReplayError> {
        // The number of partitions may have been another one by then: such an entry has its place among those of all partitions.
        let is_for_all = |entry: &Entry<'_>| matches!(*entry, Entry::Forgotten { partitions_log2, .. } if !has_so_many(view, partitions_log2));
        let failure = OnceLock::new();
        for entries in entries.split_inclusive(is_for_all) {
            (hands.work)(hands.count, &|piece| {
                if let Err(why) = self.restore_piece(entries, view, (piece, hands.count)) {
                    failure.get_or_init(|| why);
                }
            });
            if let Some(Entry::Forgotten { partitions_log2, partition }) =
                entries.last().filter(|entry| is_for_all(entry))
            {
                self.restore_forgotten(view, *partitions_log2, *partition);
            }
        }
        if !self.engine.replay_fits() {
            return Err(ReplayError::MemoryLimit);
        }
        failure.into_inner().map_or(Ok(()), Err)
    }

    /// Applies the entries of the shards that belong to this piece.
    fn restore_piece(
        &self,
        entries: &[Entry<'_>],
        view: &ClusterView,
        (piece, pieces): (usize, usize),
    ) -> Result<(), ReplayError> {
        for entry in entries {
            let partition = match *entry {
                Entry::Record { key, .. } | Entry::Gone { key } => view.partition_of(key.as_bytes()),
                Entry::Forgotten { partitions_log2, partition } if has_so_many(view, partitions_log2) => {
                    partition
                }
                Entry::Forgotten { .. } | Entry::Done { .. } | Entry::Cluster { .. } => continue,
            };
            if self.engine.shard_of(partition) % pieces == piece {
                self.restore_one(partition, entry)?;
            }
        }
        Ok(())
    }

    fn restore_one(&self, partition: u16, entry: &Entry<'_>) -> Result<(), ReplayError> {
        match *entry {
            Entry::Record { key, version, value, is_set, request } => {
                let record = Record { version, value, is_set, request };
                if !self.engine.replay(partition, &key, &record) {
                    return Err(ReplayError::Allocation);
                }
            }
            Entry::Gone { key } => self.engine.undo(partition, &key, LATEST),
            Entry::Forgotten { .. } => self.engine.forget_partition(partition),
            Entry::Done { .. } | Entry::Cluster { .. } => {}
        }
        Ok(())
    }

    /// Drops a partition of another partition count. Only the partitions that overlap its hash range are scanned.
    fn restore_forgotten(&self, view: &ClusterView, partitions_log2: u8, partition: u16) {
        let count = u64::from(view.partitions());
        let first = (u64::from(partition) * count) >> partitions_log2;
        let overlapping = (count >> partitions_log2).max(1);
        for held in (first..first + overlapping).map(|held| held as u16) {
            let mut keys = Vec::new();
            self.engine.scan(held, ALL_LEAVES, &mut |key, _| {
                let hash = key_hash(key.as_bytes());
                if hash.unbounded_shr(64 - u32::from(partitions_log2)) == u64::from(partition) {
                    keys.push(*key);
                }
            });
            keys.iter().for_each(|key| self.engine.undo(held, key, LATEST));
        }
    }

    /// Nothing older than this time is taken any more; nothing has to be forgotten.
    pub fn restore_wiped(&self, time: u64) {
        self.wipe_floor.fetch_max(time, Ordering::AcqRel);
    }
}

fn has_so_many(view: &ClusterView, partitions_log2: u8) -> bool {
    view.partitions() == 1 << partitions_log2
}
