//! When members were absent or recovering, and how many replicas a key had then.
//!
//! Where the manual says "until the nodes have recovered", a fixed time applies.

use super::Exceptions;
use crate::faults::fault_log::{OutageKind, Window};
use std::collections::BTreeSet;
use violet_base::time::{Duration, Instant};

/// After a fault has ended, the nodes have delivered their hints and merged their layouts within this time.
pub(super) const RECOVERED_WITHIN: Duration = Duration::from_secs(10);

impl Exceptions<'_> {
    /// The lowest replica count during a window. A count applies until the change to the next one has settled.
    pub(super) fn replicas(&self, window: Window) -> usize {
        let (mut lowest, mut current) = (self.nodes, self.config.replicas);
        for &(at, next) in self.faults.replica_counts.iter().filter(|(at, _)| *at <= window.until) {
            if window.since <= self.with_recovery(Window::at(at)).until {
                lowest = lowest.min(current);
            }
            current = next;
        }
        lowest.min(current)
    }

    /// When which node's disk was lost or replaced. A member that is merely forgotten keeps its disk.
    pub(super) fn disk_losses(&self) -> impl Iterator<Item = (usize, Instant)> {
        self.faults.disk_losses.iter().copied().filter(|it| !self.faults.forgotten.contains(it))
    }

    pub(super) fn is_disturbed(&self, window: Window) -> bool {
        self.absences().chain(self.membership_changes()).any(|it| self.with_recovery(it).overlaps(window))
    }

    /// Whether a network partition, or the recovery from one, overlaps a window. Relayed cuts do not count.
    pub(super) fn is_partitioned(&self, window: Window) -> bool {
        !self.faults.is_relayed(window) && self.partitions().any(|it| self.with_recovery(it).overlaps(window))
    }

    /// The members that were stopped, paused or withdrawn, or had only just returned.
    pub(super) fn nodes_out(&self, window: Window) -> BTreeSet<usize> {
        let out = self.outages().filter(|(_, it)| it.extended(RECOVERED_WITHIN).overlaps(window));
        out.map(|(node, _)| node).collect()
    }

    /// For each node, the members that it may have been without.
    pub(super) fn nodes_unreachable(&self, window: Window) -> impl Iterator<Item = BTreeSet<usize>> {
        let partitions = move || {
            self.faults
                .partitions
                .iter()
                .filter(move |it| it.until(it.healed).extended(RECOVERED_WITHIN).overlaps(window))
        };
        (0..self.nodes).map(move |node| {
            let separated = (0..self.nodes).filter(|peer| partitions().any(|it| it.separates(node, *peer)));
            separated.chain(self.nodes_out(window)).collect()
        })
    }

    /// A fault and the recovery from it, which a further fault in that time holds up.
    pub(super) fn with_recovery(&self, fault: Window) -> Window {
        let mut window = fault.extended(RECOVERED_WITHIN);
        while let Some(further) = self
            .absences()
            .map(|it| it.extended(RECOVERED_WITHIN))
            .find(|it| it.since <= window.until && window.until < it.until)
        {
            window.until = further.until;
        }
        window
    }

    /// An outage, extended back over the network partitions that already separated its node when it began.
    pub(super) fn with_earlier_partitions(&self, node: usize, outage: Window) -> Window {
        let separating =
            self.faults.partitions.iter().filter(|it| (0..self.nodes).any(|peer| it.separates(node, peer)));
        let earlier =
            separating.map(|it| it.until(it.healed)).filter(|it| it.overlaps(Window::at(outage.since)));
        Window { since: earlier.map(|it| it.since).fold(outage.since, Instant::min), ..outage }
    }

    pub(super) fn absences(&self) -> impl Iterator<Item = Window> {
        self.outages().map(|(_, window)| window).chain(self.partitions())
    }

    /// A node withdraws when its TCP traffic is blocked. One that has left is not absent.
    pub(super) fn outages(&self) -> impl Iterator<Item = (usize, Window)> {
        let injected = self.faults.outages.iter().filter(|it| it.kind != OutageKind::Impaired);
        let windows = injected.map(|it| (it.node, it.window));
        windows
            .filter(|(node, it)| !self.faults.left.contains(&(*node, it.since)))
            .chain(self.faults.tcp_blocks.iter().copied())
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = Window> {
        self.faults.partitions.iter().map(|it| it.until(it.healed))
    }

    pub(super) fn membership_changes(&self) -> impl Iterator<Item = Window> {
        let new_counts = self.faults.replica_counts.iter().map(|(at, _)| at);
        self.faults.membership_changes.iter().chain(new_counts).copied().map(Window::at)
    }
}
