//! Runs in which time passes without a member: deletes and TTL churn on full nodes, and items that expire while all nodes are down.

use super::Stage;
use crate::sim::fault_log::Window;
use crate::sim::faults::Fault;
use crate::sim::history::Action;
use crate::sim::world::Stream;
use crate::time::{Duration, Instant};

/// Lasting data fills the nodes to this level once a member is evicted. The churn overfills the rest.
const BALLAST_PERCENT: usize = 80;
/// The rate of the churn, for each copy of the data set that the cluster has room for.
const CHURN_BYTES_PER_SECOND: usize = 100_000;
/// After this long a member is evicted, and the others have agreed on their tombstones.
const LONG_ABSENCE: Duration = Duration::from_secs(35);

/// Clients only read items until this long after a lone node has stopped waiting.
const READS_ONLY: Duration = Duration::from_secs(2);

impl Stage {
    /// One member at a time is paused, partitioned or stopped while keys are deleted and short-lived items fill the memory.
    /// A partitioned one renews some of those keys first, and may restart.
    pub(super) fn delete_under_churn(&mut self, until: Instant) {
        self.run_write_groups();
        let (nodes, replicas) = (self.first, self.config.replicas.min(self.first));
        self.settle();
        self.add_ballast(BALLAST_PERCENT * (nodes - 1).max(replicas) / nodes);
        while self.world.now < until && self.settle() {
            let (keys, absent) = (self.write_cold_keys(), self.any_living());
            let others: Vec<usize> = (0..nodes).filter(|node| *node != absent).collect();
            let (fault, end) = match self.rng.index(5) {
                0 | 1 => (Fault::Pause(absent), Fault::Resume(absent)),
                2 | 3 => (Fault::Split(vec![absent], others.clone(), true), Fault::Heal),
                _ => (Fault::Stop(absent), Fault::Start(absent)),
            };
            let least = if self.rng.index(4) == 0 { Duration::ZERO } else { LONG_ABSENCE };
            let back_at = self.world.now + self.rng.time(least, least + Duration::from_secs(10));
            let bytes_per_second = CHURN_BYTES_PER_SECOND * nodes / replicas;
            self.world.write_stream(Stream {
                until: back_at + Duration::from_secs(3),
                bytes_per_second,
                ttls_s: &[1, 2, 10],
            });
            fault.strike(&mut self.world, &mut self.tally);
            let is_partitioned = end == Fault::Heal && !self.is_strict();
            if is_partitioned {
                self.world.run_for(back_at.since(self.world.now) / 4);
                for &key in keys.iter().step_by(3) {
                    self.send_once(
                        key,
                        Action::Put { value: format!("renewed {key} ").into_bytes(), version: 0 },
                        absent,
                    );
                }
                self.world.run_for(back_at.since(self.world.now) / 10);
            }
            for (&key, via) in keys.iter().step_by(2).zip(others.into_iter().cycle()) {
                self.world.run_for(self.rng.time(Duration::ZERO, back_at.since(self.world.now) / 10));
                self.send_once(key, Action::Remove, via);
            }
            let restarts = is_partitioned && self.rng.index(3) == 0;
            if restarts {
                self.world.stop(absent);
            }
            self.world.run_until(back_at);
            end.strike(&mut self.world, &mut self.tally);
            if restarts {
                self.world.start(absent);
            }
            self.read_back(&keys);
            self.settle();
            self.wait_up_to(6);
            self.read_back(&keys);
        }
    }

    /// All nodes stop for longer than some TTLs. One returns first, often for so long that it stops waiting for the others.
    pub(super) fn restart_after_expiry(&mut self, until: Instant) {
        let barrier = Duration::from_secs(self.config.await_members_s);
        while self.world.now < until && self.settle() {
            self.world.run_for(Duration::from_secs(4));
            let (nodes, early) = (self.world.living(), self.any_living());
            self.tally.crashes += nodes.len() as u64;
            nodes.iter().for_each(|node| self.world.stop(*node));
            self.world.run_for(self.rng.time(Duration::from_secs(1), Duration::from_secs(8)));
            self.world.start(early);
            let since = self.world.now + barrier;
            let longest = Duration::from_secs([2, 12, 12][self.rng.index(3)]);
            let others_at = self.world.now + self.rng.time(longest / 2, longest);
            while self.world.now < others_at {
                // A write would replace an expired item before any read has seen it.
                if let Some(load) = self
                    .world
                    .verbs
                    .as_mut()
                    .filter(|_| self.world.now < until && self.world.now < since + READS_ONLY)
                {
                    load.read_all();
                }
                self.world.run_for(Duration::from_millis(100));
            }
            let was_alone = since <= self.world.now + Duration::from_secs(1);
            nodes.iter().filter(|node| **node != early).for_each(|node| self.world.start(*node));
            self.settle();
            if was_alone {
                self.world.history.faults.separate_clusters.push(Window { since, until: self.world.now });
            }
        }
    }
}
