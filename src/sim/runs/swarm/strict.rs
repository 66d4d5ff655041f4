//! What a run with `consistency=strict` adds: an operator who recovers lost chains and voters, and claims about availability.
//!
//! Invariant: the operator accepts a loss only after all members that can run have been in contact for some seconds.
//!
//! In half of the seeds, further faults are timed to hit layout changes. Clients send no WIPEOUT, and `upgrades` has no
//! older releases. Snapshots begin only while the cluster is settled. Beside linearizability,
//! a run must meet these requirements:
//!
//! - Replication: an acknowledged PUT is on two nodes. This is checked if it was sent once and overlaps no other
//!   mutation or crash.
//! - Availability: `calm` and `skewed` answer every request. Other runs answer at least half of those that are 3 s
//!   clear of any fault, including overload, size-dependent loss, bad disks and full nodes.
//! - Convergence: every node has a voter majority, chains equal the placement, replicas are identical, and final reads
//!   are answered.
//! - Durability: a run with `sync` needs no recovery unless a disk was lost, damaged, restored or replaced, or a member
//!   was forgotten. `rolling` never needs one, nor do pauses and network partitions alone with `backups`.

use super::Stage;
use crate::checks::checker::{self, Findings};
use crate::checks::history::{Op, Seen};
use crate::faults;
use crate::faults::fault_log::{Strain, Window};
use crate::faults::profile::FaultProfile;
use crate::world::host::State;
use violet_base::config::Durability;
use violet_base::time::{Duration, Instant};
use violet_core::requests::strict::status::StrictStatus;
use violet_wire::Key;

/// The operator acts when the cluster has been stuck for this long.
const PATIENCE: Duration = Duration::from_secs(5);
/// An unfinished recovery is requested again after this long.
const REPEAT_EVERY: Duration = Duration::from_secs(1);
/// Requests are answered again this long after a fault has ended.
const AVAILABLE_WITHIN: Duration = Duration::from_secs(3);
/// Fewer requests say nothing about availability.
const SAMPLE_MIN: usize = 20;

/// The state of the simulated operator.
#[derive(Debug, Default)]
pub(super) struct Operator {
    stuck_since: Option<Instant>,
    /// The node through which a recovery is under way.
    via: Option<usize>,
    /// When a recovery was last requested.
    requested_at: Instant,
    recoveries: usize,
    /// Deleted ballast, which a copy in flight or a restarted node can bring back.
    pub(super) ballast: Vec<Key>,
}

impl Stage {
    pub(super) fn is_strict(&self) -> bool {
        self.world.history.is_strict
    }

    /// Whether an operator has accepted a loss.
    pub(super) fn has_recovered(&self) -> bool {
        0 < self.operator.recoveries
    }

    /// Lets time pass while the operator of a strict cluster watches.
    pub(super) fn run_attended(&mut self, time: Duration) {
        const STEP: Duration = Duration::from_millis(100);
        let until = self.world.now + time;
        while self.is_strict() && self.world.now < until {
            self.world.run_until(until.min(self.world.now + STEP));
            self.drop_ballast();
            self.attend();
        }
        if !self.is_strict() {
            self.world.run_until(until);
        }
    }

    /// Under buffered durability only a clean stop keeps a node's place in its chains.
    pub(super) fn stop_if_needed(&mut self, node: usize) {
        if self.is_strict() && self.config.durability != Durability::Sync {
            self.world.stop(node);
        }
    }

    fn drop_ballast(&self) {
        for node in self.world.hosts.iter().filter_map(|host| Some(&host.process.as_ref()?.node)) {
            for key in &self.operator.ballast {
                let partition = node.view().partition_of(key.as_bytes());
                if let Some(meta) = node.replica().meta(partition, key) {
                    node.replica().forget_record(partition, key, meta.version);
                }
            }
        }
    }

    fn attend(&mut self) {
        let now = self.world.now;
        if let Some(via) = self.operator.via {
            return self.continue_recovery(via);
        }
        self.operator.stuck_since = self.is_stuck().then(|| self.operator.stuck_since.unwrap_or(now));
        if self.operator.stuck_since.is_none_or(|since| now.since(since) < PATIENCE + 10 * self.round_trip) {
            return;
        }
        let hosts = &self.world.hosts;
        let is_stopped =
            |node: &usize| !hosts[*node].has_process() && 0 < hosts[*node].boots && !hosts[*node].is_gone;
        if let Some(stopped) = (0..hosts.len()).find(is_stopped) {
            self.operator.stuck_since = None;
            return faults::revive(&mut self.world, stopped);
        }
        self.begin_recovery();
    }

    /// Whether all processes see each other, and still lack a voter majority or a chain.
    fn is_stuck(&self) -> bool {
        let (statuses, living) = (self.world.strict_statuses(), self.world.living());
        let is_in_contact = |node: &usize| {
            let (host, alive) = (&self.world.hosts[*node], self.world.hosts[*node].alive());
            host.state == State::Up
                && living.iter().all(|peer| alive.contains(&self.world.hosts[*peer].address))
        };
        let with_quorum = || statuses.iter().filter(|(_, status)| status.has_quorum);
        // A chain may also wait for a member that was replaced.
        let are_all_started =
            self.world.hosts.iter().all(|it| it.has_process() || it.boots == 0 || it.is_gone);
        let needs_operator = |it: &StrictStatus| 0 < it.lost || (0 < it.unavailable && are_all_started);
        (with_quorum().count() == 0 || with_quorum().any(|(_, status)| needs_operator(status)))
            && living.iter().all(is_in_contact)
    }

    fn begin_recovery(&mut self) {
        let statuses = self.world.strict_statuses();
        let newest = statuses.iter().max_by_key(|(_, it)| (it.has_quorum, it.recoveries, it.epoch));
        let Some((via, status)) = newest else { return };
        let Some(plan) = self.world.recover(*via, false).ok().filter(|plan| !plan.is_empty()) else { return };
        let story = format!("n{via}: {status:?}\n{plan:?}");
        if self.profile == FaultProfile::Rolling {
            self.fail("one failure at a time loses nothing", story);
        } else if self.config.durability == Durability::Sync && !self.world.history.faults.has_lost_state {
            self.fail("sync needs no recovery while all disks are intact", story);
        } else if 0 < self.config.backups
            && self.tally.crashes + self.tally.power_cuts + self.tally.disks_lost == 0
        {
            self.fail("pauses and network partitions need no recovery", story);
        }
        self.operator.recoveries += 1;
        (self.operator.via, self.operator.stuck_since) = (Some(*via), None);
        self.continue_recovery(*via);
    }

    fn continue_recovery(&mut self, via: usize) {
        let is_due = REPEAT_EVERY <= self.world.now.since(self.operator.requested_at);
        match self.world.recover(via, false) {
            Ok(plan) if plan.is_empty() => self.operator.via = None,
            Err(_) if !self.world.hosts[via].has_process() => self.operator.via = None,
            Ok(_) if is_due && self.world.recover(via, true).is_ok() => {
                self.operator.requested_at = self.world.now
            }
            Ok(_) | Err(_) => {}
        }
    }

    pub(super) fn check_strictly(&mut self) -> Findings {
        self.check_availability();
        let copies_min = self.config.replicas.min(self.first).min(2);
        let findings = checker::strict::check(&self.world.history, &self.world.hosts, copies_min);
        Findings { recoveries: Some(self.operator.recoveries), ..findings }
    }

    /// A cluster that answers nothing is linearizable. So requests between faults must be answered: all of them in a run
    /// without faults or packet loss, and otherwise most.
    fn check_availability(&mut self) {
        use FaultProfile::{Calm, Skewed};
        let history = &self.world.history;
        let outages = history.faults.outages.iter().map(|outage| outage.window);
        let partitions = history.faults.partitions.iter().map(|it| it.until(it.reconnected));
        let until_recovery = Window { since: Instant::ZERO, until: self.operator.requested_at };
        let strains = history.faults.strained(&[Strain::Short, Strain::Slow]).map(|(_, window)| window);
        let faults: Vec<Window> = outages.chain(partitions).chain(strains).chain([until_recovery]).collect();
        let is_undisturbed =
            |op: &&Op| !faults.iter().any(|it| it.extended(AVAILABLE_WITHIN).overlaps(op.window()));
        for (kind, is_mutation) in [("reads", false), ("writes", true)] {
            let ops = self.world.history.ops.iter().take(self.probes_from);
            let ops = ops.filter(|op| self.world.clients[op.client].gets_every_reply());
            let ops: Vec<&Op> =
                ops.filter(|op| op.is_mutation() == is_mutation).filter(is_undisturbed).collect();
            let (count, failed) = (
                ops.len(),
                ops.iter().filter(|op| matches!(op.seen, Seen::Nothing | Seen::Refused(_))).count(),
            );
            let allowed = if matches!(self.profile, Calm | Skewed) { 0 } else { SAMPLE_MIN.max(count / 2) };
            if allowed < failed {
                self.fail(
                    "a healthy cluster answers",
                    format!("{failed} of {count} {kind} between faults failed"),
                );
            }
        }
    }
}
