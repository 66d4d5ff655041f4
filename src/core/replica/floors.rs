//! Scopes the [eviction floor](super::eviction) to the clusters that raised it.
//!
//! A node keeps one floor for each cluster whose records it may hold: its own, and those that have merged with it. This set of
//! clusters is its *scope*. A flush or eviction raises all of them, members merge them by their maximum, and the lowest one is in
//! force. The floor of another cluster therefore hides nothing here, and a member that missed a flush still learns of it after a
//! merge.
//!
//! Invariant: adding a cluster is the only way in which the floor falls, and the records that it hid are dropped first.

use serde::{Deserialize, Serialize};
use violet_base::sorted::VecMap;

/// The clusters that a node tells apart, so that the floors fit into one datagram. Those with the highest IDs are forgotten, and
/// their records come under the floors of the others.
const CLUSTERS_MAX: usize = 48;

/// The floor of each cluster, by cluster ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floors(VecMap<u64, u64>);

impl FromIterator<(u64, u64)> for Floors {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(pairs: I) -> Self {
        let mut floors = VecMap::new();
        for (cluster, floor) in pairs {
            let known = floors.entry(cluster).or_default();
            *known = floor.max(*known);
        }
        Self(floors.into_iter().take(CLUSTERS_MAX).collect())
    }
}

impl Floors {
    /// The clusters and their floors.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().map(|(cluster, floor)| (*cluster, *floor))
    }

    /// Whether the node belongs to no cluster yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The floor of one cluster.
    #[must_use]
    pub fn of(&self, cluster: u64) -> Option<u64> {
        self.0.get(&cluster).copied()
    }

    /// The floor that is in force.
    #[must_use]
    pub fn lowest(&self) -> Option<u64> {
        self.0.values().copied().min()
    }

    /// Whether both name the same clusters.
    #[must_use]
    pub fn has_scope_of(&self, other: &Self) -> bool {
        self.0.keys().eq(other.0.keys())
    }

    /// Whether both belong to clusters, but have none in common.
    #[must_use]
    pub fn is_foreign_to(&self, other: &Self) -> bool {
        !self.is_empty() && !other.is_empty() && other.iter().all(|(cluster, _)| self.of(cluster).is_none())
    }

    /// The floors of the clusters of both.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        self.iter().chain(other.iter()).collect()
    }

    pub(super) fn raise_all(&mut self, floor: u64) {
        self.0.values_mut().for_each(|known| *known = floor.max(*known));
    }

    /// Takes the higher floors of the clusters that both name.
    pub(super) fn raise_shared(&mut self, other: &Self) {
        self.0.iter_mut().for_each(|(cluster, known)| *known = other.of(*cluster).unwrap_or(0).max(*known));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn above_the_limit_both_sides_reach_one_scope_and_the_foreign_floor_stays_out_of_force() {
        let many: Floors = (1..=CLUSTERS_MAX as u64).map(|cluster| (cluster, 5)).collect();
        for cluster in [0, u64::MAX] {
            let spare = Floors::from_iter([(cluster, 99)]);
            let merged = many.union(&spare);
            assert_eq!((merged.iter().count(), merged.lowest()), (CLUSTERS_MAX, Some(5)));
            assert_eq!(merged, spare.union(&many));
        }
    }
}
