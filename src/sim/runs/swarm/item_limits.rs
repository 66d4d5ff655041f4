//! When the [item load](crate::load::item_load) has no promise of atomicity. It does not track the copies of its keys, so this
//! follows from the faults alone.

use super::Stage;
use crate::faults::fault_log::{OutageKind, Strain, Window};
use std::collections::BTreeSet;
use violet_base::time::Duration;

/// A node that has returned holds its keys again within this time.
const REPAIRED_WITHIN: Duration = Duration::from_secs(10);

impl Stage {
    /// The limits of the guard: a paused VM, separate clusters, and the loss of every copy.
    pub(super) fn limits_of_guard(&self) -> Vec<Window> {
        let faults = &self.world.history.faults;
        let frozen = faults.outages.iter().filter(|it| it.kind == OutageKind::Frozen).map(|it| it.window);
        let ends = faults.lossy_ends.iter().map(|(_, lost)| lost.until);
        let losses = ends.chain(faults.disk_losses.iter().map(|(_, at)| *at)).map(Window::at);
        frozen
            .chain(faults.separate_quorums())
            .chain(losses.filter(|loss| self.may_take_last_copy(*loss)))
            .collect()
    }

    /// Whether all other replicas of a key may have lacked a write when a node lost its data.
    fn may_take_last_copy(&self, loss: Window) -> bool {
        let faults = &self.world.history.faults;
        let is_recent = |fault: Window| fault.extended(REPAIRED_WITHIN).overlaps(loss);
        let outages = faults.outages.iter().map(|it| (it.node, it.window));
        let behind: BTreeSet<usize> = outages
            .filter(|(node, it)| !faults.left.contains(&(*node, it.since)))
            .chain(faults.strained(&[Strain::Suspected, Strain::Short]))
            .filter_map(|(node, window)| is_recent(window).then_some(node))
            .collect();
        let counts = faults.replica_counts.iter().map(|(_, count)| *count);
        counts.fold(self.config.replicas.min(self.first), usize::min) <= behind.len()
            || faults.partitions.iter().any(|it| is_recent(it.until(it.recovered)))
    }

    /// Without the guard, every failover, network partition, unplanned outage or full node counts.
    pub(super) fn limits_without_guard(&self) -> Vec<Window> {
        let faults = &self.world.history.faults;
        let partitions = faults.partitions.iter().map(|it| it.until(it.recovered));
        let outages = faults.outages.iter().filter(|it| it.kind != OutageKind::Paused);
        let unplanned = outages.filter(|it| !faults.planned.contains(&(it.node, it.window.since)));
        faults
            .failovers()
            .map(|(_, window)| window)
            .chain(partitions)
            .chain(unplanned.map(|it| it.window))
            .chain(faults.strained(&[Strain::Short]).map(|(_, window)| window))
            .chain(faults.separate_clusters.iter().copied())
            .collect()
    }
}
