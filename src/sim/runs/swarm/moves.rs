//! Runs in which nodes change their addresses and are cloned, replaced and forgotten, one step at a time.
//!
//! Invariant: after each step every node lists exactly the running members, and a move leaves the layout unchanged.

use super::Stage;
use crate::faults::revive;
use crate::world::host::{Host, State};
use violet_base::ids::MemberId;
use violet_base::limits::Limits;
use violet_base::sorted::CompactSort;
use violet_base::time::{Duration, Instant};

const STEP: Duration = Duration::from_millis(20);
/// A node that returns with its data is ready within this time.
const READY_WITHIN: Duration = Duration::from_secs(5);
/// Gossip declares a dead member down, and a duplicate exits, within this time.
const DETECTED_WITHIN: Duration = Duration::from_secs(15);

impl Stage {
    pub(super) fn change_addresses(&mut self, until: Instant) {
        while self.world.now < until && self.settle() && self.violations.is_empty() {
            // A node persists its identity within `flush-ms`.
            self.world.run_for(Duration::from_millis(500));
            let (layout, node) = (self.layout(), self.any_living());
            let spare = self.world.hosts.iter().position(|host| host.state == State::Down);
            match (self.rng.index(6), spare) {
                (0, Some(spare)) => self.start_clone(node, spare),
                (1, Some(spare)) => self.reuse_address(node, spare),
                (2, _) if (self.config.backups + 1).max(3) < self.world.living().len() => {
                    self.forget_dead(node)
                }
                (kind, _) => {
                    if kind % 2 == 0 {
                        self.move_in_turn()
                    } else {
                        self.move_all()
                    }
                    if self.layout() != layout {
                        self.fail("a move leaves the layout unchanged", format!("it was {layout:x}"));
                    }
                }
            }
            self.settle();
            self.check_rosters();
        }
    }

    fn layout(&self) -> u64 {
        let mut processes = self.world.hosts.iter().filter_map(|host| host.process.as_ref());
        processes.next().map_or(0, |process| process.node.view().layout())
    }

    pub(super) fn holds_within(&mut self, limit: Duration, holds: impl Fn(&mut Self) -> bool) -> bool {
        let deadline = self.world.now + limit;
        while !holds(self) {
            if deadline <= self.world.now {
                return false;
            }
            self.run_attended(STEP);
        }
        true
    }

    fn await_ready(&mut self, nodes: &[usize]) {
        let unready = |stage: &Self| -> Vec<String> {
            nodes
                .iter()
                .filter_map(|node| Some(format!("n{node}: {}", stage.world.hosts[*node].unready()?)))
                .collect()
        };
        // With the tiny limit of some seeds, a node confirms only a few hints for each retry of their sender.
        let is_throttled = self.world.hosts[0].limits.claims_waiting < Limits::DEFAULT.claims_waiting;
        if !self.holds_within(if is_throttled { 3 * READY_WITHIN } else { READY_WITHIN }, |stage| {
            unready(stage).is_empty()
        }) {
            self.fail("a moved node is soon ready", unready(self).join("\n"));
        }
    }

    /// A rolling restart that waits only for readiness.
    fn move_in_turn(&mut self) {
        for node in self.world.living() {
            self.tally.crashes += 1;
            self.stop_if_needed(node);
            self.world.move_to_new_address(node);
            self.wait_up_to(2);
            revive(&mut self.world, node);
            self.await_ready(&[node]);
        }
    }

    /// All nodes restart, on new addresses or on each other's.
    fn move_all(&mut self) {
        let nodes = self.world.living();
        self.tally.crashes += nodes.len() as u64;
        nodes.iter().for_each(|node| self.stop_if_needed(*node));
        nodes.iter().for_each(|node| self.world.crash(*node));
        for &node in &nodes {
            match nodes[self.rng.index(nodes.len())] {
                other if self.rng.chance(500_000) => self.world.swap_addresses(node, other),
                _ => self.world.move_to_new_address(node),
            }
        }
        let seeds: Vec<_> = nodes.iter().map(|node| self.world.hosts[*node].address).collect();
        for &node in &nodes {
            self.world.hosts[node].members.clone_from(&seeds);
            self.world.run_for(self.rng.time(Duration::ZERO, 10 * STEP));
            self.world.start(node);
        }
        self.await_ready(&nodes);
    }

    /// A copy of a running member starts, in half of the cases behind a network partition that hides the member.
    fn start_clone(&mut self, node: usize, spare: usize) {
        let living = self.world.living();
        self.world.clone_disk(node, spare);
        // Without a member as its seed, the copy would refuse to start.
        let seeds = Vec::from_iter(living.iter().map(|member| self.world.hosts[*member].address));
        self.world.hosts[spare].members.extend(seeds);
        if self.rng.chance(500_000) {
            self.world.partition(&[spare], &living, true);
        }
        self.world.start(spare);
        self.wait_up_to(2);
        self.world.heal();
        if !self.holds_within(DETECTED_WITHIN, |stage| stage.world.living() == living) {
            self.fail(
                "a clone is refused",
                format!("n{spare} is a copy of n{node}; running: {:?}", self.world.living()),
            );
        }
        self.retire(spare);
    }

    /// A member moves, and a new node takes its address.
    fn reuse_address(&mut self, node: usize, spare: usize) {
        let via = *self.world.living().iter().find(|other| **other != node).expect("there are three or more");
        self.tally.joins += 1;
        self.world.swap_addresses(node, spare);
        revive(&mut self.world, node);
        self.await_ready(&[node]);
        self.world.join(spare, via);
        if !self.holds_within(DETECTED_WITHIN, |stage| stage.world.hosts[spare].unready().is_none()) {
            self.fail("a new node on a reused address joins", self.world.hosts[spare].news.join("\n"));
        }
    }

    fn forget_dead(&mut self, node: usize) {
        self.tally.crashes += 1;
        self.world.crash(node);
        // The operator of a strict cluster must not restart it.
        self.world.hosts[node].is_gone |= self.is_strict();
        let via = self.any_living();
        if !self.holds_within(DETECTED_WITHIN, |stage| stage.world.forget(node, via)) {
            self.fail("a dead member can be forgotten", format!("n{via} refuses to forget n{node}"));
        }
        self.settle();
        self.retire(node);
    }

    /// Makes a machine a spare again.
    fn retire(&mut self, node: usize) {
        self.world.lose_disk(node, true);
        let host = &mut self.world.hosts[node];
        (host.is_gone, host.id) = (true, MemberId::PROGRAM);
    }

    fn check_rosters(&mut self) {
        let wrong = |stage: &Self| {
            let running = || stage.world.hosts.iter().filter(|host| host.process.is_some());
            let mut expected: Vec<_> = running().map(|host| (host.id, host.address)).collect();
            expected.compact_sort();
            let listed = |host: &Host| -> Vec<_> {
                let view = host.process.as_ref().map(|process| process.node.view());
                view.iter()
                    .flat_map(|view| view.members())
                    .map(|member| (member.id, member.address))
                    .collect()
            };
            let host = running().find(|host| listed(host) != expected)?;
            Some(format!("{} lists {:?}; running: {expected:?}", host.address, listed(host)))
        };
        if !self.holds_within(DETECTED_WITHIN, |stage| wrong(stage).is_none()) {
            self.fail("no ghost member", wrong(self).unwrap_or_default());
        }
    }
}
