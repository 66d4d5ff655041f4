//! Runs in which one node stays sick. The other profiles check progress only after their faults have ended.
//!
//! Invariant: from a few seconds after the fault, and again after a cold start, every request to a healthy node succeeds
//! without an operator. Only a full node may have writes refused.

use super::Stage;
use crate::checks::history::{Action, OpId, Seen};
use crate::disk::{Harm, Spot};
use crate::faults::features::Features;
use crate::world::client::key_of;
use crate::world::host::DiskState;
use violet_base::config::{Durability, Values};
use violet_base::metrics::Metric;
use violet_base::time::Duration;
use violet_core::node::Impairment;
use violet_link::Rng;
use violet_wire::Status;

/// The longest outage after the fault, and after the cold start.
const OUTAGE_MAX: Duration = Duration::from_secs(5);
const COLD_START_MAX: Duration = Duration::from_secs(10);
/// How long progress is checked each time. This covers `forget-after-ms`.
const CHECKED_FOR: Duration = Duration::from_secs(8);
/// The concurrent requests of a round, and the time that they may take.
const CLIENTS: usize = 8;
const ROUND_MAX: Duration = Duration::from_secs(2);
const ROUND_EVERY: Duration = Duration::from_millis(200);
/// The values that fill a node, and the most rounds of them.
const FILLER_BYTES: usize = 9_000;
const FILL_ROUNDS_MAX: usize = 150;
/// A value of this size travels over TCP.
const LARGE_BYTES: usize = 70_000;

/// What is wrong with the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sickness {
    Disk(DiskState),
    SlowFsync,
    BlockedTcp,
    FullDisk,
    FullMemory,
    /// Its files are damaged while it runs, and again while the cluster is stopped.
    Damaged,
}

impl Sickness {
    /// The sick node of a run, and one of the sicknesses that its features allow.
    pub(super) fn draw(seed: u64, features: &Features, nodes: usize) -> (usize, Self) {
        let mut all =
            vec![Self::Disk(DiskState::Hung), Self::Disk(DiskState::ReadOnly), Self::FullDisk, Self::Damaged];
        all.extend((features.durability == Some(Durability::Sync)).then_some(Self::SlowFsync));
        all.extend(features.has_items().then_some(Self::BlockedTcp));
        all.extend((features.values == Values::Memory && !features.evicts).then_some(Self::FullMemory));
        let mut rng = Rng::of_part(seed, "sickness", 0);
        (rng.index(nodes), all[rng.index(all.len())])
    }

    fn is_full(self) -> bool {
        matches!(self, Self::FullDisk | Self::FullMemory)
    }
}

/// The sick node, and the clients that check the others.
struct Ward {
    node: usize,
    sickness: Sickness,
    clients: [usize; CLIENTS],
}

impl Stage {
    pub(super) fn keep_one_sick(&mut self) {
        // A smaller cluster does not survive a dead node either.
        if self.first < (self.config.backups + 2).max(3) {
            return;
        }
        let (node, sickness) = Sickness::draw(self.world.seed, &self.features, self.first);
        let ward = Ward { node, sickness, clients: [(); CLIENTS].map(|()| self.add_probe_client()) };
        self.settle();
        self.wait_up_to(2);
        match sickness {
            Sickness::Disk(state) => self.world.set_disk(node, state),
            Sickness::SlowFsync => self.world.hosts[node].fsync_delay = Duration::from_secs(1),
            Sickness::BlockedTcp => self.world.block_tcp(node, true),
            Sickness::FullDisk => {
                self.world.hosts[node].fill_disk(true);
                self.world.hosts[node].segments().resize(Some(0));
            }
            Sickness::FullMemory => {}
            Sickness::Damaged => self.damage(node),
        }
        let filler = if sickness.is_full() { self.fill_up(&ward) } else { Vec::new() };
        self.check_progress(&ward, OUTAGE_MAX, "requests succeed while one node is sick");
        // A cold start loses the masters' memory, so a sole backup must be reachable and must have recorded its clean stop.
        let loses_sole_copy = self.config.backups == 1
            && match sickness {
                Sickness::Disk(_) | Sickness::BlockedTcp => true,
                Sickness::Damaged => self.config.durability != Durability::Sync,
                Sickness::SlowFsync | Sickness::FullDisk | Sickness::FullMemory => false,
            };
        if !loses_sole_copy {
            self.start_cold(&ward);
            self.check_progress(&ward, COLD_START_MAX, "a cluster with one sick node starts");
        }
        for keys in filler {
            self.check_round(&ward, &keys, &Action::Remove, "a full node can shrink");
        }
        let host = &mut self.world.hosts[node];
        host.fsync_delay = Duration::ZERO;
        self.world.block_tcp(node, false);
    }

    /// Writes until a key is refused, and returns the keys.
    fn fill_up(&mut self, ward: &Ward) -> Vec<[usize; CLIENTS]> {
        let (mut filler, put) = (Vec::new(), Action::Put { value: vec![b'.'; FILLER_BYTES], version: 0 });
        for _ in 0..FILL_ROUNDS_MAX {
            let keys = self.new_keys();
            filler.push(keys);
            let ops = self.run_round(ward, &keys, &put);
            if ops.iter().any(|op| self.world.history.ops[*op].seen != Seen::Done) {
                break;
            }
        }
        filler
    }

    fn damage(&mut self, node: usize) {
        let harm = Harm::ALL[self.rng.index(Harm::ALL.len())];
        self.world.harm_log(node, harm, Spot::Seeded(self.rng.roll()));
        // With one backup a segment has no other copy.
        if 1 < self.config.backups {
            self.world.hosts[node].segments().rot(1 < self.config.backups, &mut self.rng);
        }
    }

    fn start_cold(&mut self, ward: &Ward) {
        let mut nodes = self.world.living();
        self.tally.crashes += nodes.len() as u64;
        if self.config.durability == Durability::Sync {
            self.world.cut_power(&nodes);
        } else {
            nodes.iter().for_each(|node| self.world.stop(*node));
        }
        if ward.sickness == Sickness::Damaged {
            self.damage(ward.node);
        }
        while !nodes.is_empty() {
            self.world.run_for(self.rng.time(Duration::from_millis(1), Duration::from_millis(300)));
            self.world.start(nodes.swap_remove(self.rng.index(nodes.len())));
        }
    }

    /// Writes throughout the allowed outage, and then requires writes, reads and deletes to succeed.
    fn check_progress(&mut self, ward: &Ward, outage: Duration, claim: &'static str) {
        let (from, put) = (self.world.now + outage, Action::Put { value: Vec::new(), version: 0 });
        if ward.sickness == Sickness::BlockedTcp {
            self.write_large_values(ward);
        }
        while self.world.now < from {
            let (client, [key]) = (self.add_probe_client(), self.new_keys());
            self.send_to_healthy(ward, client, key, &put);
            self.world.run_for(ROUND_EVERY);
        }
        while self.world.now < from + CHECKED_FOR && self.violations.is_empty() {
            let keys: [usize; CLIENTS] = self.new_keys();
            for action in [&put, &Action::Get, &Action::Remove] {
                self.check_round(ward, &keys, action, claim);
                self.world.run_for(ROUND_EVERY);
            }
        }
        self.check_withdrawals(ward);
    }

    fn check_withdrawals(&mut self, ward: &Ward) {
        for number in self.world.living() {
            let host = &self.world.hosts[number];
            let Some(process) = host.process.as_ref().filter(|_| host.has_withdrawn()) else { continue };
            let (cause, times) = (process.node.watchdog.impairment(), process.metrics.total(Metric::Ejected));
            let is_merely_full = ward.sickness.is_full() && cause != Some(Impairment::ReadOnly);
            if number != ward.node || is_merely_full || 1 < times {
                let story =
                    format!("n{}: {:?}\nn{number}: {cause:?}, {times} times", ward.node, ward.sickness);
                self.fail("only a stalled node withdraws, and only once", story);
            }
        }
    }

    fn write_large_values(&mut self, ward: &Ward) {
        for number in 0..CLIENTS {
            let request = format!("set large{number} 0 0 {LARGE_BYTES}\r\n{}\r\n", "x".repeat(LARGE_BYTES));
            let via = self.any_healthy(ward);
            self.world.send_memcached(via, request.as_bytes());
        }
    }

    fn check_round(&mut self, ward: &Ward, keys: &[usize], action: &Action, claim: &'static str) {
        for id in self.run_round(ward, keys, action) {
            let op = &self.world.history.ops[id];
            let is_served = match op.seen {
                Seen::Done | Seen::Found(_) | Seen::Missing => true,
                Seen::Refused(Status::OutOfSpace) => {
                    ward.sickness.is_full() && matches!(action, Action::Put { .. })
                }
                Seen::Refused(_) | Seen::Nothing | Seen::Invented(_) => false,
            };
            let took = op.returned.unwrap_or(self.world.now).since(op.invoked);
            if !is_served || ROUND_MAX < took {
                let Ward { node, sickness, .. } = ward;
                let unready: Vec<_> = self.world.hosts.iter().map(|host| host.unready()).collect();
                let request =
                    format!("{action:?} via n{} at {:?}: {:?} after {took:?}", op.asked, op.invoked, op.seen);
                self.fail(claim, format!("n{node}: {sickness:?}\n{request}\nunready: {unready:?}"));
            }
        }
    }

    /// Sends one request for each key, and waits until all have ended.
    fn run_round(&mut self, ward: &Ward, keys: &[usize], action: &Action) -> Vec<OpId> {
        let requests = ward.clients.iter().zip(keys);
        let ops = requests.map(|(client, key)| self.send_to_healthy(ward, *client, *key, action)).collect();
        while !ward.clients.iter().all(|client| self.world.clients[*client].is_idle()) {
            self.world.run_for(Duration::from_millis(5));
        }
        ops
    }

    fn send_to_healthy(&mut self, ward: &Ward, client: usize, key: usize, action: &Action) -> OpId {
        let (via, mut action, world) = (self.any_healthy(ward), action.clone(), &mut self.world);
        if let Action::Put { value, .. } = &mut action {
            value.splice(0..0, format!("sick {key} ").into_bytes());
        }
        let op = world.clients[client].begin(world.now, key, action, via, &mut world.history);
        world.poke(client);
        op
    }

    fn any_healthy(&mut self, ward: &Ward) -> usize {
        (ward.node + 1 + self.rng.index(self.first - 1)) % self.first
    }

    fn new_keys<const COUNT: usize>(&mut self) -> [usize; COUNT] {
        let history = &mut self.world.history;
        [(); COUNT].map(|()| history.key(key_of(&format!("sick{}", history.keys.len()))))
    }
}
