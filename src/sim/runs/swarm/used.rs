//! Runs in which used nodes join: spares that ran as a cluster of their own, and flushed, evicted or were wiped there.
//!
//! Invariant: the cluster's clients do not use a spare before it has joined, and nothing that it has erased exempts a request.

use super::settings::shrink_memory;
use super::{REST_WITHIN, Stage};
use crate::checks::convergence;
use crate::faults::fault_log::Window;
use crate::world::host::Host;
use violet_base::config::{Config, MinorityItems, Switch, Values, WhenFull};
use violet_base::time::{Duration, Instant};
use violet_client::wire;
use violet_wire::{Format, MessageId, Operation, Request};

/// Time for a command to reach the disks of all spares.
const SPREAD: Duration = Duration::from_millis(500);
/// Running spares notice within this time that they have met another cluster.
const NOTICED_WITHIN: Duration = Duration::from_millis(500);
/// This many values of this size overfill the smallest cache.
const OVERFILL: (usize, usize) = (60, 50_000);

/// How the spares lost their first key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Past {
    Flush,
    Eviction,
    Wipeout,
}

impl Stage {
    pub(super) fn join_used_nodes(&mut self, until: Instant) {
        let mut spares: Vec<usize> = (self.first..self.world.hosts.len()).collect();
        while self.world.now < until && !spares.is_empty() && self.settle() {
            let keys = self.write_cold_keys();
            let group = spares.split_off(spares.len().saturating_sub(1 + self.rng.index(3)));
            let restarts = self.config.data.is_some() && self.rng.index(3) != 0;
            // A running node joins only with the cluster's `when-full`.
            let pasts = if restarts || self.features.evicts { 3 } else { 2 };
            let past = [Past::Flush, Past::Wipeout, Past::Eviction][self.rng.index(pasts)];
            self.start_apart(&group, past);
            let name = format!("trial{}", group[0]);
            let read = format!("mg {name}\r\n");
            let stored = self.ask_memcached(group[0], &format!("ms {name} 1\r\nx\r\n"));
            self.erase(&group, past);
            if stored != "HD\r\n" || self.ask_memcached(group[0], &read) != "EN\r\n" {
                self.fail("a spare stores and erases a key", format!("{name} with {past:?} on {group:?}"));
            }
            self.merge(&group, restarts);
            self.read_back(&keys);
            if self.settle() && self.ask_memcached(group[0], &read) == "HD\r\n" {
                self.fail(
                    "what a used node has erased stays erased",
                    format!("{name} after {past:?} on {group:?}"),
                );
            }
        }
    }

    fn start_apart(&mut self, group: &[usize], past: Past) {
        let mut config =
            Config { memcached_flush: Switch::On, merge_clusters: Switch::On, ..self.config.clone() };
        if past == Past::Eviction {
            (config.when_full, config.values) = (WhenFull::Evict, Values::Memory);
            config.minority_items = MinorityItems::Serve;
            shrink_memory(&mut config);
        }
        let seeds: Vec<_> = group.iter().map(|node| self.world.hosts[*node].address).collect();
        for &node in group {
            self.world.hosts[node].set_config(&config);
            self.world.hosts[node].members.clone_from(&seeds);
            self.world.start(node);
        }
        self.holds_within(REST_WITHIN, |it| {
            group.iter().all(|node| it.world.hosts[*node].unready().is_none())
        });
        self.world.run_for(SPREAD);
    }

    fn erase(&mut self, group: &[usize], past: Past) {
        match past {
            Past::Flush => _ = self.ask_memcached(group[0], "flush_all\r\n"),
            Past::Eviction => {
                let ((count, bytes), node) = (OVERFILL, group[0]);
                for number in 0..count {
                    self.ask_memcached(
                        node,
                        &format!("ms fill{node}.{number} {bytes} T3\r\n{}\r\n", "f".repeat(bytes)),
                    );
                }
            }
            Past::Wipeout => {
                let client = self.add_probe_client();
                for &node in group {
                    let (id, mut datagram) =
                        (MessageId(u128::from(self.rng.roll()).to_be_bytes()), Vec::new());
                    let request = Request { format: Format::Protobuf, id, operation: Operation::Wipeout };
                    wire::encode_request(&request, &mut datagram);
                    self.world.send_by_hand(client, 7_000, node, datagram);
                }
            }
        }
        self.world.run_for(SPREAD);
    }

    /// Gives the spares a seed in the cluster, at a restart with their directories or while they run.
    fn merge(&mut self, group: &[usize], restarts: bool) {
        let via = self.any_living();
        self.tally.joins += group.len() as u64;
        group.iter().filter(|_| restarts).for_each(|node| self.world.stop(*node));
        for &node in group {
            if restarts {
                self.world.hosts[node]
                    .set_config(&Config { merge_clusters: Switch::On, ..self.config.clone() });
                self.world.join(node, via);
            } else {
                self.world.add_seed(node, via);
            }
        }
        if !restarts {
            self.note_meeting(group);
        }
        self.holds_within(REST_WITHIN, |stage| convergence::is_calm(&stage.world));
        group.iter().for_each(|node| self.world.hosts[*node].is_foreign = false);
    }

    /// Running spares are a separate cluster from their first contact until the exchange of floors tells them so.
    fn note_meeting(&mut self, group: &[usize]) {
        let mut since = self.world.now;
        let (deadline, has_met) = (since + REST_WITHIN, |host: &Host| group.len() < host.alive().len());
        while self.world.now < deadline && !group.iter().any(|node| has_met(&self.world.hosts[*node])) {
            // Clients route requests to a spare as soon as a member lists it, which can be before it lists that member.
            let hosts = &self.world.hosts;
            let lists_a_spare =
                |host: &Host| group.iter().any(|node| host.alive().contains(&hosts[*node].address));
            if !hosts.iter().any(|host| !host.is_foreign && lists_a_spare(host)) {
                since = self.world.now;
            }
            self.world.run_for(Duration::from_millis(5));
        }
        self.world.run_for(NOTICED_WITHIN);
        self.world.history.faults.separate_clusters.push(Window { since, until: self.world.now });
    }

    fn ask_memcached(&mut self, node: usize, command: &str) -> String {
        let session = self.world.send_memcached(node, command.as_bytes());
        self.holds_within(REST_WITHIN, |stage| stage.world.sessions[session].is_closed);
        String::from_utf8_lossy(&self.world.sessions[session].received).into()
    }
}
