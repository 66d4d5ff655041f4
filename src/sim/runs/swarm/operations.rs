//! Runs in which an operator acts, one step at a time: on nearly full nodes and with wrong clocks.

use super::{REST_WITHIN, Stage};
use crate::checks::checker::Violation;
use crate::checks::convergence;
use crate::faults::fault_log::Window;
use crate::world::BEGIN;
use crate::world::client::key_of;
use crate::world::host::State;
use violet_base::ids::{Form, RequestKey, Version};
use violet_base::peer::{Write, WriteOutcome};
use violet_base::time::{Duration, Instant};
use violet_wire::{Key, Value};

const STEP: Duration = Duration::from_millis(100);
/// Replicas compare digests every ten seconds, so they know of a difference that is this old.
const DETECTED_WITHIN: Duration = Duration::from_secs(15);
/// A nearly full cluster gets this long to settle. It is allowed not to.
const FULL_WAIT: Duration = Duration::from_secs(20);
const BALLAST_BYTES: usize = 9_000;

impl Stage {
    pub(super) fn fail(&mut self, claim: &'static str, story: String) {
        if self.violations.iter().all(|violation| violation.claim != claim) {
            self.violations.push(Violation { claim, story });
        }
    }

    /// The oracle: if every node reports "settled", every key has its full number of equal copies.
    pub(super) fn check_settled_copies(&mut self) {
        let partitions =
            self.world.history.faults.partitions.iter().map(|it| it.until(it.recovered.min(self.mended_at)));
        let mut heals = partitions.chain([Window { since: self.mended_at, until: self.mended_at }]);
        let is_just_healed =
            heals.any(|it| (it.since..it.extended(DETECTED_WITHIN).until).contains(&self.world.now));
        // In strict mode, a REMOVE on its way down the chain looks like a missing copy.
        if !is_just_healed && !self.is_strict() && convergence::is_calm(&self.world) {
            let missing = convergence::missing_copies(&self.world, DETECTED_WITHIN);
            if !missing.is_empty() {
                self.fail("a settled cluster has all copies", missing.join("\n"));
            }
        }
    }

    fn settles_within(&mut self, limit: Duration) -> bool {
        let deadline = self.world.now + limit;
        while !convergence::is_calm(&self.world) && self.world.now < deadline {
            self.run_attended(STEP);
        }
        self.check_settled_copies();
        convergence::is_calm(&self.world)
    }

    /// Waits until the cluster has settled, which it must.
    pub(super) fn settle(&mut self) -> bool {
        let is_settled = self.settles_within(REST_WITHIN);
        if !is_settled {
            self.fail("the cluster settles after a change", convergence::restless(&self.world).join("\n"));
        }
        is_settled
    }

    pub(super) fn any_living(&mut self) -> usize {
        let living = self.world.living();
        living[self.rng.index(living.len())]
    }

    fn join_spare(&mut self) {
        if let Some(spare) = self.world.hosts.iter().position(|host| host.state == State::Down) {
            let via = self.any_living();
            self.tally.joins += 1;
            self.world.join(spare, via);
        }
    }

    pub(super) fn wait_up_to(&mut self, seconds: u64) {
        self.world.run_for(self.rng.time(Duration::ZERO, Duration::from_secs(seconds)));
    }

    pub(super) fn operate_nearly_full(&mut self, until: Instant) {
        let mut is_settled = self.settle();
        self.run_write_groups();
        let percent = 60 + self.rng.index(31);
        let ballast = self.add_ballast(percent);
        self.world.run_for(Duration::from_secs(1));
        while self.world.now < until {
            let node = self.any_living();
            match self.rng.index(4) {
                _ if !is_settled || self.world.living().len() < (self.config.backups + 2).max(3) => {
                    self.join_spare()
                }
                0 => self.join_spare(),
                1 => {
                    self.tally.crashes += 1;
                    self.world.crash(node);
                }
                2 => {
                    self.world.change_replicas(node, 2 + self.rng.below(3) as u8);
                }
                _ => {
                    self.tally.leaves += u64::from(self.world.leave(node));
                    self.wait_up_to(8);
                    self.world.cancel_leave(node);
                }
            }
            self.world.run_for(Duration::from_secs(2));
            is_settled = self.settles_within(FULL_WAIT);
        }
        let hosts = &self.world.hosts;
        // With backups, a partition that fits nowhere stays in its dead log.
        let mut nodes = hosts
            .iter()
            .filter_map(|host| Some(&host.process.as_ref()?.node))
            .filter(|it| 0 < it.backups.copies());
        let node = nodes.next();
        let is_in_log = |key: &Key| {
            node.is_some_and(|it| {
                it.protocol()
                    .strict_chain(it.view().partition_of(key.as_bytes()))
                    .is_none_or(|it| it.is_empty())
            })
        };
        let is_gone = |key: &&Key| hosts.iter().all(|host| host.version_of(key).is_none()) && !is_in_log(key);
        let lost = ballast.iter().filter(is_gone).count();
        if 0 < lost && !self.has_dropped_records() && !self.has_recovered() {
            self.fail(
                "one failure at a time loses nothing",
                format!("{lost} of {} keys are gone", ballast.len()),
            );
        }
        // With the ballast deleted, the cluster must complete its copies by itself.
        if self.is_strict() {
            self.operator.ballast = ballast;
            return self.run_attended(STEP);
        }
        let deleted = Version { time: self.world.now.as_nanos(), writer: 0 };
        for key in ballast {
            let holders: Vec<usize> = (0..self.world.hosts.len())
                .filter(|node| self.world.hosts[*node].version_of(&key).is_some())
                .collect();
            holders.into_iter().for_each(|node| self.write_directly(node, key, deleted, None));
        }
    }

    /// Gives write groups some time before memory is short. They form only after the first reply window.
    fn run_write_groups(&mut self) {
        let has_room = self.world.hosts[0].process.as_ref().is_some_and(|it| !it.node.replica().is_short());
        if has_room && self.features.entry.has_batches() && !self.features.evicts && !self.is_strict() {
            self.world.run_for(2 * Duration::from_millis(self.config.reply_window_ms));
        }
    }

    /// Writes old records directly to their replicas until one node is this full, or a flush drops them.
    fn add_ballast(&mut self, percent: usize) -> Vec<Key> {
        let mut keys = Vec::new();
        let version = Version { time: (BEGIN - DETECTED_WITHIN).as_nanos(), writer: 0 };
        while self.world.hosts.iter().all(|host| host.fill_percent() < percent) && !self.has_dropped_records()
        {
            let key = key_of(&format!("ballast{}", keys.len()));
            let (list, replicas) = self.world.hosts[0].preference_list(&key);
            for node in
                (0..self.first).filter(|node| list[..replicas].contains(&self.world.hosts[*node].address))
            {
                self.write_directly(
                    node,
                    key,
                    version,
                    Some(Value { bytes: &[0; BALLAST_BYTES], version: 0 }),
                );
            }
            keys.push(key);
            if self.config.data.is_some() {
                // The log buffer has to drain.
                self.world.run_for(STEP / 10);
            }
        }
        keys
    }

    /// Whether the cluster has flushed or evicted, which takes the ballast first.
    pub(super) fn has_dropped_records(&self) -> bool {
        0 < self.world.history.floors.at(self.world.now)
    }

    fn write_directly(&self, node: usize, key: Key, version: Version, value: Option<Value<'_>>) {
        let Some(node) = self.world.hosts[node].process.as_ref().map(|process| &process.node) else { return };
        let write = Write { key, version, value, form: Form::Plain, request: RequestKey(0) };
        assert_eq!(
            node.replica().replace(node.view().partition_of(key.as_bytes()), &write),
            WriteOutcome::Applied
        );
    }

    pub(super) fn restart_with_wrong_clocks(&mut self, until: Instant) {
        const MINUTE: i64 = 60_000_000_000;
        let mut allowed_ahead = Duration::from_millis(self.config.max_clock_offset_ms);
        while self.world.now < until && self.settle() {
            let error = [2, 60, 24 * 60, 10 * 365 * 24 * 60][self.rng.index(4)]
                * MINUTE
                * [1, 1, -1][self.rng.index(3)];
            let nodes = if self.rng.chance(250_000) { self.world.living() } else { vec![self.any_living()] };
            if nodes.len() == self.first {
                allowed_ahead += Duration::from_nanos(error.max(0).unsigned_abs());
            }
            for shift in [error, -error] {
                self.tally.crashes += nodes.len() as u64;
                nodes.iter().for_each(|node| self.world.crash(*node));
                nodes.iter().for_each(|node| self.world.shift_clock(*node, shift));
                nodes.iter().for_each(|node| self.world.start(*node));
                self.settle();
                self.wait_up_to(8);
            }
            let ahead = convergence::cluster_time(&self.world.hosts, self.world.now).since(self.world.now);
            if allowed_ahead < ahead {
                self.fail("one wrong clock does not move cluster time", format!("it is {ahead:?} ahead"));
            }
        }
    }
}
