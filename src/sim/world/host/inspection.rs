//! What the simulator sees of a node without asking it: what it holds, and what it counts.

use super::Host;
use std::net::SocketAddr;
use violet_base::config::Config;
use violet_base::ids::{MemberId, Version};
use violet_base::metrics::Group;
use violet_base::time::Instant;
use violet_core::node::Admission;
use violet_core::requests::strict::status::StrictStatus;
use violet_wire::Key;

/// The loss ledger and the status of one process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Requests that entered.
    pub entered: u64,
    /// Requests that were answered or forwarded.
    pub settled: u64,
    /// Requests that were dropped, summed over all reasons.
    pub lost: u64,
    /// Requests that are still unanswered.
    pub in_progress: u64,
    /// Members that it takes to be alive.
    pub members_alive: usize,
    /// It is fenced.
    pub catching_up: bool,
    /// Hints that it keeps.
    pub hints: usize,
    /// Partitions that are not compared, not handed over or being copied, and an unsettled layout.
    pub unsettled: u64,
}

impl Host {
    /// The settings of its next process.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.plan.config
    }

    /// What this machine holds under a key, if anything: the version, and the value unless removed.
    #[must_use]
    pub fn record(&self, key: &Key) -> Option<(Version, Option<Vec<u8>>)> {
        let node = &self.process.as_ref()?.node;
        let partition = node.view().partition_of(key.as_bytes());
        let mut value = Vec::new();
        let meta = node.replica().read(partition, key, &mut value).unwrap_or_else(|cold| {
            cold.read(key, &mut |slot, at, bytes| self.disk.read_at(slot, at, bytes), &mut value);
            node.replica().meta(partition, key)
        })?;
        Some((meta.version, (!meta.removed).then_some(value)))
    }

    /// Whether the record of a key in its memory contains these bytes, as a set does each of its siblings.
    #[must_use]
    pub fn has_in_record(&self, key: &Key, bytes: &[u8]) -> bool {
        let Some(process) = &self.process else { return false };
        let (partition, mut stored) = (process.node.view().partition_of(key.as_bytes()), Vec::new());
        process.node.replica().read_stored(partition, key, &mut stored).is_ok()
            && stored.windows(bytes.len()).any(|it| it == bytes)
    }

    /// The version that this machine holds under a key, as a value or as a tombstone. Without a process it is what
    /// its disk has.
    #[must_use]
    pub fn version_of(&self, key: &Key) -> Option<Version> {
        let Some(process) = &self.process else { return self.kept.get(key).copied() };
        let node = &process.node;
        let partition = node.view().partition_of(key.as_bytes());
        let held = node.replica().meta(partition, key).map(|meta| meta.version);
        // A write that it is a witness of counts, too: it passes that on if no other node does.
        let witnessed = node.replica().witnesses.of_key(key).last().map(|witnessed| witnessed.version);
        held.max(witnessed)
    }

    /// The version time up to which its process has wiped all records; zero without a process.
    #[must_use]
    pub fn wiped_at(&self) -> u64 {
        self.process.as_ref().map_or(0, |process| process.node.replica().wiped_at())
    }

    /// Its cluster time, once its process has joined.
    #[must_use]
    pub fn cluster_time(&self, now: Instant) -> Option<Instant> {
        let node = &self.process.as_ref()?.node;
        node.states().condition().has_joined().then(|| node.clock().latest(self.local(now)))
    }

    /// Its live bytes as a percentage of its capacity.
    #[must_use]
    pub fn fill_percent(&self) -> usize {
        let replica = self.process.as_ref().map(|process| process.node.replica());
        replica.map_or(0, |replica| 100 * replica.usage().live_bytes / replica.capacity_bytes())
    }

    /// Whether its process is leaving the cluster.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.node.planner.is_leaving())
    }

    /// It is a current or former replica of a key, and is neither syncing nor ejected.
    #[must_use]
    pub fn serves(&self, key: &Key) -> bool {
        self.process.as_ref().is_some_and(|process| {
            let view = process.node.view();
            let partition = view.partition_of(key.as_bytes());
            view.is_replica_of(partition, view.me()) && process.node.states().is_current(partition)
        })
    }

    /// Its process has joined, and is neither fenced nor ejected.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.node.states().condition().is_serving())
    }

    /// Whether it reaches a quorum, and has yet to answer items again.
    #[must_use]
    pub fn is_rejoining(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|it| it.node.states().guard.standing(|it| it.is_catching_up && it.refusal.is_none()))
    }

    /// Why it is not ready, as `/readyz` says.
    #[must_use]
    pub fn unready(&self) -> Option<String> {
        self.process.as_ref().map_or(Some("not running".into()), |process| process.node.status.unready())
    }

    /// The status of its process, if that is strict.
    #[must_use]
    pub fn strict_status(&self) -> Option<StrictStatus> {
        self.process.as_ref()?.node.status.strict_status()
    }

    /// Whether its process has been admitted: it has heard from other members, or is meant to run alone.
    #[must_use]
    pub fn is_taken_in(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.node.status.admission() == Admission::Admitted)
    }

    /// The key's preference list as this machine sees it, and how many of it are replicas; the first
    /// coordinates.
    #[must_use]
    pub fn preference_list(&self, key: &Key) -> (Vec<SocketAddr>, usize) {
        let Some(process) = &self.process else { return (Vec::new(), 0) };
        let view = process.node.view();
        let partition = view.partition_of(key.as_bytes());
        let (replicas, fallbacks) = (view.replicas_of(partition), view.fallbacks(partition));
        let list = replicas.iter().chain(fallbacks).map(|index| view.member(*index).address);
        (list.collect(), replicas.len())
    }

    /// The members that are alive, as this machine sees it.
    #[must_use]
    pub fn alive(&self) -> Vec<SocketAddr> {
        let Some(process) = &self.process else { return Vec::new() };
        let view = process.node.view();
        let alive =
            view.members().iter().filter(|member| member.state == violet_core::cluster::MemberState::Alive);
        alive.map(|member| member.address).collect()
    }

    /// How many hints it keeps for a machine.
    #[must_use]
    pub fn hints_for(&self, recipient: MemberId) -> usize {
        let process = self.process.as_ref();
        process.map_or(0, |process| process.node.replica().hints.count_for(recipient))
    }

    /// The loss ledger and the status of its process, if it has one.
    #[must_use]
    pub fn report(&self) -> Option<Report> {
        let process = self.process.as_ref()?;
        let node = &process.node;
        Some(Report {
            entered: process.metrics.group_total(Group::Entered),
            settled: process.metrics.group_total(Group::Settled),
            lost: process.metrics.group_total(Group::Lost),
            in_progress: node.status.unanswered() as u64,
            members_alive: node.view().alive_count(),
            catching_up: node.status.is_catching_up(),
            hints: node.replica().hints.usage().0,
            unsettled: node.status.unsettled() as u64,
        })
    }
}

impl Report {
    /// Whether every request that entered is accounted for.
    #[must_use]
    pub fn adds_up(&self) -> bool {
        self.entered == self.settled + self.lost + self.in_progress
    }
}
