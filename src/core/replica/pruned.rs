//! The one way to prune a record, so that the simulator can check each one.
//!
//! Invariant: a server never calls [`Replica::watch_pruning`], so it keeps no list of pruned records.

use super::Replica;
use std::sync::OnceLock;
use violet_base::ids::Version;
use violet_base::sync::Mutex;
use violet_store::storage::Meta;
use violet_wire::Key;

/// The records that were pruned since the watcher last took them.
pub(super) type Pruned = OnceLock<Mutex<Vec<(Key, Meta)>>>;

impl Replica {
    /// Drops a record that was replaced or removed on other members, unless it is newer than `version`. Hints stay.
    pub fn prune_record(&self, partition: u16, key: &Key, version: Version) {
        if let Some(pruned) = self.pruned.get()
            && let Some(meta) = self.engine.meta(partition, key).filter(|meta| meta.version <= version)
        {
            pruned.lock().push((*key, meta));
        }
        self.engine.undo(partition, key, version);
    }

    /// Lists every pruned record from now on. The caller must [take](Self::take_pruned) them after each handler.
    pub fn watch_pruning(&self) {
        self.pruned.get_or_init(Mutex::default);
    }

    /// The records that were pruned since the last call.
    #[must_use]
    pub fn take_pruned(&self) -> Vec<(Key, Meta)> {
        self.pruned.get().map(|pruned| std::mem::take(&mut *pruned.lock())).unwrap_or_default()
    }
}
