//! The heartbeats of a process that replays its log. They keep it in the layout; see [`super::loading`] for the receiver.
//!
//! A heartbeat is a signed greeting, not a gossip frame, so the member stays down and gets no requests. Invariant: only replay
//! progress produces one, so a stalled process is as silent as a dead one.
//!
//! The greeting has a `heartbeat`  line.

use super::id_negotiation::ASKS_PER_ROUND_MAX;
use crate::node::Boot;
use crate::node::metadata::persisted_state::PersistedState;
use std::net::SocketAddr;
use violet_base::config::Config;
use violet_base::ids::MemberId;
use violet_base::peer::greeting::{ClusterConfig, Greeting};
use violet_base::sorted::VecSet;
use violet_base::time::{Duration, Instant};

/// A quarter of the lowest `forget-after-ms`, so that a lost heartbeat causes no removal.
const HEARTBEAT_EVERY: Duration = Duration::from_millis(250);

/// The sender of one process's heartbeats.
#[derive(Debug)]
pub struct Heartbeat {
    cluster_config: ClusterConfig,
    /// The last heartbeat sent.
    greeting: Greeting,
    recalled: Vec<SocketAddr>,
    /// The recalled members and the seeds.
    targets: Vec<SocketAddr>,
    next_target: usize,
    due_at: Instant,
}

impl Heartbeat {
    /// For a process that has yet to find its identity in the log, which takes a read of every slot. Until then heartbeats go
    /// to the seeds, name no cluster, and identify the member by `node-id` or by its address.
    #[must_use]
    pub fn new(config: &Config, boot: &Boot, now: Instant) -> Self {
        let address = config.address();
        let id = config.node_id.get().map_or(MemberId::of(address), MemberId::named);
        let mut heartbeat = Self {
            cluster_config: boot
                .cluster_config
                .clone()
                .separated(config.separate_cluster.get().unwrap_or_default()),
            greeting: Greeting { id, ..Greeting::new(address, boot.generation()) },
            recalled: Vec::new(),
            targets: Vec::new(),
            next_target: 0,
            due_at: now + HEARTBEAT_EVERY,
        };
        heartbeat.update_seeds(&boot.members);
        heartbeat
    }

    /// Applies the outcome of the ID negotiation. Heartbeats end if the directory makes the process a member of no cluster.
    pub fn identify(&mut self, config: &Config, boot: &Boot, stored: &PersistedState) {
        let is_member = stored.cluster != 0 && !boot.identity.is_split_off;
        self.due_at = if is_member { Instant::ZERO } else { Instant::FAR };
        self.cluster_config = boot.cluster_config.clone();
        (self.greeting.id, self.greeting.report.cluster) = (boot.id(config), stored.cluster);
        self.recalled = stored.members().iter().map(|name| name.address).collect();
        self.update_seeds(&boot.members);
    }

    /// Takes the addresses that the seed list resolves to now.
    pub fn update_seeds(&mut self, seeds: &[SocketAddr]) {
        let all: VecSet<SocketAddr> = self.recalled.iter().chain(seeds).copied().collect();
        self.targets = all.into_iter().filter(|target| *target != self.greeting.address).collect();
    }

    /// Call it whenever the replay has advanced. Appends a heartbeat for each of the next targets, if one is due.
    pub fn on_progress(&mut self, now: Instant, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        if now < self.due_at {
            return;
        }
        self.due_at = now + HEARTBEAT_EVERY;
        self.greeting.report.heartbeat += 1;
        let mut datagram = Vec::new();
        self.greeting.seal(&self.cluster_config, &mut datagram);
        for _ in 0..self.targets.len().min(ASKS_PER_ROUND_MAX) {
            self.next_target = (self.next_target + 1) % self.targets.len();
            sends.push((self.targets[self.next_target], datagram.clone()));
        }
    }
}
