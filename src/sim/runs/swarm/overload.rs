//! The profiles in which bandwidth or CPU is scarce, and the check that every run ends with.
//!
//! The scarcity stays when the trouble ends. A metastable failure would otherwise end with it.

use super::Stage;
use crate::checks::history::{Action, Seen};
use crate::checks::idle::await_idle;
use crate::faults::profile::FaultProfile;
use crate::load::flood::{Flood, find_stuck_key};
use violet_base::time::{Duration, Instant};
use violet_store::log::Geometry;
use violet_wire::Status;

/// The claim of [`Stage::check_idle`].
pub const RETURNS_TO_IDLE: &str = "traffic returns to its idle rate";
const TAKES_WRITES: &str = "after faults end, every key takes a write";
/// With more keys, a sample of this size is written. It covers each partition several times.
const WRITTEN_KEYS_MAX: usize = 512;
/// In `crowded`, the CPU time of one datagram between every pair of nodes.
const ROUND_COST: Duration = Duration::from_millis(16);
const DATAGRAM_COST_MAX: Duration = Duration::from_micros(150);

impl Stage {
    /// Offers two to four times what the links carry.
    pub(super) fn flood_links(&mut self, until: Instant) {
        let value_bytes = match [8_000, 30_000, 100_000, 400_000, 1 << 20][self.rng.index(5)] {
            _ if 0 < self.config.backups || self.world.history.is_memory_short => 8_000,
            bytes if self.config.data.is_some() && self.world.hosts[0].geometry() == Geometry::SMALL => {
                bytes.min(100_000)
            }
            bytes => bytes,
        };
        let link_bytes = self.world.network.links.base().rate.unwrap_or_default() as usize / 8;
        // A value crosses about three links.
        let capacity = link_bytes * self.first * (self.first - 1) / 3;
        let (flood, nodes) = (
            Flood { value_bytes, bytes_per_second: capacity * (2 + self.rng.index(3)) },
            self.world.living(),
        );
        flood.run(&mut self.world, &nodes, until);
    }

    /// Puts all nodes on two cores, and pauses them together.
    pub(super) fn crowd_and_pause(&mut self, until: Instant) {
        self.world.share_cpu(2, (ROUND_COST / (self.first * self.first) as u32).min(DATAGRAM_COST_MAX));
        loop {
            let pauses_at =
                self.world.now + self.rng.time(Duration::from_millis(200), Duration::from_secs(4));
            if until <= pauses_at {
                return;
            }
            self.world.run_until(pauses_at);
            (0..self.first).for_each(|node| self.world.pause(node));
            self.world.run_for(self.rng.time(Duration::from_millis(400), Duration::from_secs(2)));
            (0..self.first).for_each(|node| self.world.resume(node));
        }
    }

    /// Checks that the nodes have stopped sending each other more than an idle cluster does.
    pub(super) fn check_idle(&mut self) {
        if let Err(story) = await_idle(&mut self.world) {
            self.fail(RETURNS_TO_IDLE, story);
        }
    }

    /// Writes every key once more.
    pub(super) fn check_writable(&mut self) {
        let (nodes, client, keys) =
            (self.world.living(), self.add_probe_client(), self.world.history.keys.len());
        for key in (0..keys).step_by(keys.div_ceil(WRITTEN_KEYS_MAX).max(1)) {
            let (action, known) = (
                Action::Put { value: format!("last {key} ").into_bytes(), version: 0 },
                self.violations.len(),
            );
            let op = self.ask(client, key, action, nodes[key % nodes.len()]);
            if self.world.history.is_memory_short
                && self.world.history.ops[op].seen == Seen::Refused(Status::OutOfSpace)
            {
                self.violations.truncate(known);
            }
            if let Some(violation) = self.violations.get_mut(known) {
                return violation.claim = TAKES_WRITES;
            }
        }
        if self.profile == FaultProfile::Congested
            && let Some(story) = find_stuck_key(&mut self.world)
        {
            self.fail(TAKES_WRITES, story);
        }
    }
}
