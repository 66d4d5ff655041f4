//! Network faults, and a monitor that polls the nodes to record the stages of each partition.
//!
//! Invariant: the monitor only reads the nodes, so it does not change the trace.

use super::World;
use crate::faults::fault_log::{Partition, Window};
use crate::world::host::{Host, State};
use crate::world::network::Place;
use std::collections::BTreeSet;
use violet_base::time::{Duration, Instant};
use violet_core::node::Node;

/// The resolution of the recorded stages.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// A silent peer has answered a ping this long after a heal.
const PINGED_WITHIN: Duration = Duration::from_millis(200);
/// A link that loses this many datagrams per million drops whole series of pings, so it counts as cut.
/// See "Timing assumptions" in docs/internals/failure-model.md.
const HEAVY_LOSS: u32 = 700_000;

impl World {
    /// Cuts the links between two groups of nodes, in one direction or both.
    pub fn partition(&mut self, some: &[usize], others: &[usize], both_ways: bool) {
        self.note("partition", some.len() as u64, others.len() as u64);
        let (command, between) = if both_ways { ("partition", '|') } else { ("cut", '>') };
        self.write_down(format!("{command} {}{between}{}", names(some), names(others)));
        let places = |nodes: &[usize]| nodes.iter().map(|node| Place::Node(*node)).collect::<Vec<_>>();
        self.network.cut(&places(some), &places(others), both_ways);
        self.log_partition();
    }

    /// Cuts these links in place of those that are cut. In the fault log, the earlier shape lasts until the heal.
    pub fn reshape_partition(&mut self, some: &[usize], others: &[usize], both_ways: bool) {
        self.write_down("heal".into());
        self.network.links.heal();
        self.partition(some, others, both_ways);
    }

    /// Changes the settings of the links from the senders to the receivers.
    ///
    /// # Errors
    /// If `change` is invalid. The message names the invalid word and what is allowed.
    pub fn change_between(
        &mut self,
        senders: &[usize],
        receivers: &[usize],
        change: &str,
    ) -> Result<(), String> {
        self.write_down(format!("between {}>{}: {change}", names(senders), names(receivers)));
        self.network.change_between(senders, receivers, change)?;
        self.log_partition();
        Ok(())
    }

    /// Ends all partitions.
    pub fn heal(&mut self) {
        self.write_down("heal".into());
        self.network.links.heal();
        self.log_partition();
    }

    /// A firewall drops a machine's TCP traffic, or ends that.
    pub fn block_tcp(&mut self, node: usize, is_blocked: bool) {
        self.hosts[node].is_tcp_blocked = is_blocked;
        let blocks = &mut self.history.faults.tcp_blocks;
        for (_, window) in blocks.iter_mut().filter(|(blocked, _)| *blocked == node) {
            window.until = window.until.min(self.now);
        }
        blocks.extend(is_blocked.then_some((node, Window { since: self.now, until: Instant::FAR })));
    }

    /// Drops datagrams with more than `bytes` of payload from the senders to the receivers.
    pub fn drop_above(&mut self, bytes: usize, senders: &[usize], receivers: &[usize]) {
        self.write_down(format!("drop-above {bytes} {}>{}", names(senders), names(receivers)));
        for &from in senders {
            let links = receivers.iter().map(|to| ((Place::Node(from), Place::Node(*to)), bytes));
            self.network.payload_bytes_max.extend(links);
        }
    }

    /// Ends all size-dependent loss.
    pub fn pass_all_sizes(&mut self) {
        if !std::mem::take(&mut self.network.payload_bytes_max).is_empty() {
            self.write_down("drop-above off".into());
        }
    }

    /// Updates the fault log after a change of the links.
    pub(crate) fn log_partition(&mut self) {
        let nodes = self.hosts.len();
        let links = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        let is_blocked = |&(from, to): &(usize, usize)| {
            let (from, to) = (Place::Node(from), Place::Node(to));
            self.network.is_cut(from, to)
                || (from != to && HEAVY_LOSS <= self.network.settings(from, to).loss.average())
        };
        let blocked: BTreeSet<_> = links.filter(is_blocked).collect();
        let partitions = &mut self.history.faults.partitions;
        if blocked.is_empty() {
            partitions.iter_mut().for_each(|partition| partition.healed = partition.healed.min(self.now));
        } else if partitions.last().is_none_or(|last| last.healed <= self.now || last.blocked != blocked) {
            partitions.push(Partition::new(blocked, self.now));
        }
    }

    pub(super) fn monitor_partitions(&mut self) {
        if self.now.since(self.monitored_at) < POLL_EVERY {
            return;
        }
        let previous = std::mem::replace(&mut self.monitored_at, self.now);
        self.monitor_separate_clusters(previous);
        self.monitor_strains(previous, POLL_EVERY);
        self.monitor_relayed_cuts(previous);
        let mut partitions = std::mem::take(&mut self.history.faults.partitions);
        for partition in partitions.iter_mut().filter(|partition| partition.recovered == Instant::FAR) {
            if partition.reconnected == Instant::FAR {
                let links = || partition.blocked.iter().flat_map(|&(a, b)| [(a, b), (b, a)]);
                if partition.removed == Instant::FAR && links().any(|(a, b)| self.has_removed(a, b)) {
                    partition.removed = previous;
                }
                if PINGED_WITHIN <= self.now.since(partition.healed)
                    && !links().any(|(a, b)| self.suspects(a, b))
                {
                    partition.reconnected = self.now;
                }
            } else if self.has_recovered(partition) {
                partition.recovered = self.now;
            }
        }
        self.history.faults.partitions = partitions;
    }

    /// A node that starts without data while all members that it knows are unavailable founds a cluster of its own.
    fn monitor_separate_clusters(&mut self, previous: Instant) {
        let faults = &self.history.faults;
        let nodes = || {
            self.hosts
                .iter()
                .filter(|host| !host.is_foreign)
                .filter_map(|host| Some((host, &host.process.as_ref()?.node)))
        };
        let is_open = faults.separate_clusters.last().is_some_and(|window| window.until == Instant::FAR);
        let joined = || nodes().filter(|(_, node)| node.states().condition().has_joined());
        let is_unknown = |node: &Node, peer: &Node| {
            let view = node.view();
            view.index_of(peer.me()).is_none_or(|index| view.member(index).peer.heard_at() == Instant::ZERO)
        };
        let running = || {
            joined().filter(|(host, node)| host.state == State::Up && node.states().condition().is_serving())
        };
        let sources = || {
            nodes().filter(|(host, node)| {
                host.state == State::Up
                    && (node.states().condition().is_serving() || 0 < node.replica().usage().keys)
            })
        };
        let are_separate = faults.has_absences()
            && running().any(|(_, node)| {
                !node.replica().journal.keeps_data()
                    && sources().any(|(_, peer)| peer.me() != node.me() && is_unknown(node, peer))
            });
        let has_merged = is_open && !are_separate && nodes().all(|(_, node)| node.view().is_settled());
        let windows = &mut self.history.faults.separate_clusters;
        match windows.last_mut() {
            Some(window) if has_merged => window.until = self.now,
            _ if are_separate && !is_open => windows.push(Window { since: previous, until: Instant::FAR }),
            _ => {}
        }
    }

    /// Whether all hints are delivered and, after a removal from the layout, the nodes have settled on a common layout.
    fn has_recovered(&self, partition: &Partition) -> bool {
        let living = || self.hosts.iter().filter(|host| host.state != State::Down);
        let has_hints = |host: &Host| living().any(|peer| 0 < host.hints_for(peer.id));
        let mut processes = living().filter_map(|host| host.process.as_ref());
        let has_merged = processes.all(|process| process.node.view().is_settled())
            && !partition.blocked.iter().any(|&(a, b)| self.has_removed(a, b) || self.has_removed(b, a));
        // A restart loses the hints, so anti-entropy delivers their writes.
        let awaits_repair = |node: &Node| {
            partition.since < node.states().restored_until() && !node.states().condition().has_been_in_sync()
        };
        !living().any(has_hints)
            && !living().filter_map(|host| host.process.as_ref()).any(|process| awaits_repair(&process.node))
            && (partition.removed == Instant::FAR || has_merged)
    }

    fn has_removed(&self, node: usize, peer: usize) -> bool {
        let (host, peer) = (&self.hosts[node], &self.hosts[peer]);
        let has_joined = |host: &Host| host.cluster_time(self.now).is_some();
        let view = host.process.as_ref().map(|process| process.node.view());
        has_joined(host)
            && has_joined(peer)
            && !peer.is_leaving()
            && view.is_some_and(|view| !view.is_placed(peer.id))
    }

    fn suspects(&self, node: usize, peer: usize) -> bool {
        let (host, peer) = (&self.hosts[node], &self.hosts[peer]);
        host.state == State::Up && peer.state == State::Up && !host.alive().contains(&peer.address)
    }
}

fn names(nodes: &[usize]) -> String {
    nodes.iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(" ")
}
