//! Whether all nodes of a local cluster are ready. Invariant: a poll without a reply discards no other node's report.
//!
//! The nodes are polled one at a time, so that polling does not slow the start of a large cluster.

use std::collections::VecDeque;
use std::net::SocketAddr;
use violet_client::{Client, overview};
use violet_stats::Stats;

/// The nodes that have yet to report that they are ready.
pub(super) struct Readiness {
    nodes: usize,
    /// The indexes of the nodes to poll, the next one first.
    pub(super) waiting: VecDeque<usize>,
}

impl Readiness {
    pub(super) fn new(nodes: usize) -> Self {
        Self { nodes, waiting: (0..nodes).collect() }
    }

    /// Takes the result of a node's poll, and returns whether that node is ready.
    pub(super) fn on_poll(&mut self, index: usize, count: Option<Count>) -> bool {
        let is_ready = self.is_ready(count);
        if is_ready {
            self.waiting.retain(|other| *other != index);
        } else if count.is_some() {
            // Its work may yet make the others fall behind, so they are asked again after it.
            self.waiting = (index..self.nodes).chain(0..index).collect();
        }
        is_ready
    }

    pub(super) fn is_ready(&self, count: Option<Count>) -> bool {
        count == Some(Count { members: self.nodes, settled: true })
    }
}

/// What a node says of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Count {
    pub(super) members: usize,
    /// The node has finished syncing and measured its links, or lost partitions wait for an operator.
    pub(super) settled: bool,
}

impl Count {
    /// Polls these nodes, with `None` for each that sends no statistics.
    pub(super) fn poll(client: &mut Client, nodes: &[SocketAddr]) -> Vec<Option<Self>> {
        overview::ask(client, nodes).into_iter().map(|answer| Self::of(&answer?.parse()?)).collect()
    }

    fn of(stats: &Stats) -> Option<Self> {
        let members = usize::try_from(stats.members_alive).ok().filter(|members| 0 < *members)?;
        // Lost partitions wait for `violet-client recover`, which may be the command to run.
        let needs_operator = stats.strict.as_ref().is_some_and(|strict| 0 < strict.lost);
        let settled = needs_operator || (stats.is_settled() && stats.unmeasured_links == 0);
        Some(Self { members, settled })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unready_node_restarts_the_round_and_a_lost_poll_does_not() {
        let mut readiness = Readiness::new(3);
        assert!(readiness.on_poll(0, Some(Count { members: 3, settled: true })));
        assert!(!readiness.on_poll(1, None));
        assert_eq!(readiness.waiting, [1, 2]);
        assert!(!readiness.on_poll(1, Some(Count { members: 3, settled: false })));
        assert_eq!(readiness.waiting, [1, 2, 0]);
    }
}
