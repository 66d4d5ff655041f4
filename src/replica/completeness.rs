//! Known gaps in this node's copies. Anti-entropy records them; health reports, `dump` and returning nodes rely on them.
//!
//! - A copy is *lacking* while another member has records that this node could not copy.
//! - A partition is *orphaned* while all its earlier replicas are down: they may return with data that no live node has.
//! - A copy's *origin* is the cluster time at which its line of descent started from nothing. A copy inherits the origin
//!   of the replicas it was synced from. A key that is absent from it was deleted only if it was written after the origin.

use crate::ids::MemberId;
use crate::peer::PartitionSet;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The gaps of one node. All locks are leaf locks.
#[derive(Debug, Default)]
pub struct Completeness {
    lacking: Mutex<PartitionSet>,
    orphans: Mutex<Orphans>,
    origins: Mutex<BTreeMap<u16, Origin>>,
}

/// Orphaned partitions. They are tracked together, so the state stays small enough to persist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orphans {
    /// The partitions.
    pub partitions: PartitionSet,
    /// Their earlier replicas that have not returned.
    missing: Vec<u64>,
    /// The fewest replicas that one of them had. With fewer missing members than this, each has a replica again.
    replicas_min: usize,
    /// Cluster time of the last addition.
    since: u64,
}

#[derive(Clone, Copy, Debug)]
struct Origin {
    time: u64,
    /// It comes from the data directory, and the copy was not synced since.
    is_restored: bool,
}

impl Completeness {
    /// The lacking copies.
    #[must_use]
    pub fn lacking(&self) -> PartitionSet {
        self.lacking.lock().clone()
    }

    /// Whether this copy is lacking.
    #[must_use]
    pub fn is_lacking(&self, partition: u16) -> bool {
        self.lacking.lock().contains(partition)
    }

    pub(super) fn set_lacking(&self, partitions: PartitionSet) {
        *self.lacking.lock() = partitions;
    }

    /// The orphaned partitions.
    #[must_use]
    pub fn orphans(&self) -> Orphans {
        self.orphans.lock().clone()
    }

    /// Whether this node saw the partition become orphaned.
    #[must_use]
    pub fn is_orphaned(&self, partition: u16) -> bool {
        self.orphans.lock().partitions.contains(partition)
    }

    /// Only these members, which are all down, had the whole partition.
    pub fn add_orphan(&self, partition: u16, replicas: &[MemberId], cluster_time: u64) {
        let mut orphans = self.orphans.lock();
        if orphans.partitions.is_empty() || replicas.len() < orphans.replicas_min {
            orphans.replicas_min = replicas.len();
        }
        orphans.partitions.extend([partition]);
        orphans.missing.extend(replicas.iter().map(|id| id.0));
        orphans.missing.sort_unstable();
        orphans.missing.dedup();
        orphans.since = cluster_time;
    }

    /// Clears the orphans once enough replicas have returned, or if they date from before `expired_before`.
    pub fn review_orphans(&self, returned: &[MemberId], expired_before: u64) {
        let mut orphans = self.orphans.lock();
        orphans.missing.retain(|id| !returned.contains(&MemberId(*id)));
        if orphans.missing.len() < orphans.replicas_min || orphans.since < expired_before {
            *orphans = Orphans::default();
        }
    }

    /// The origin of a copy that was synced at some time.
    #[must_use]
    pub fn origin(&self, partition: u16) -> Option<u64> {
        self.origins.lock().get(&partition).map(|origin| origin.time)
    }

    /// All copies that have an origin and are not lacking, with their origins.
    #[must_use]
    pub fn origins(&self) -> Vec<(u16, u64)> {
        let lacking = self.lacking();
        let origins = self.origins.lock();
        origins
            .iter()
            .map(|(partition, origin)| (*partition, origin.time))
            .filter(|(partition, _)| !lacking.contains(*partition))
            .collect()
    }

    /// A copy was synced. `serving` is the earliest origin among the replicas that serve it; `any` among all, or the present.
    pub(super) fn on_synced(&self, partition: u16, serving: Option<u64>, any: u64) {
        let mut origins = self.origins.lock();
        let time = match (origins.get(&partition), serving) {
            // A backup that is merged into a younger cluster does not close the gap between the two.
            (Some(Origin { is_restored: true, .. }), Some(serving)) => serving,
            (Some(own), _) => own.time.min(any),
            (None, serving) => serving.unwrap_or(any),
        };
        origins.insert(partition, Origin { time, is_restored: false });
    }

    /// Forgets the origins of the other copies.
    pub fn retain_origins(&self, keep: impl Fn(u16) -> bool) {
        self.origins.lock().retain(|partition, _| keep(*partition));
    }

    /// Restores what the previous process persisted.
    pub fn restore(&self, complete: &PartitionSet, time: u64, orphans: Orphans) {
        *self.origins.lock() =
            complete.iter().map(|partition| (partition, Origin { time, is_restored: true })).collect();
        *self.orphans.lock() = orphans;
    }
}
