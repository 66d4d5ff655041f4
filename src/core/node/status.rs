//! Gauges and the readiness probe.
//!
//! Invariant: readiness derives from the [state machine](crate::replica::state); only a detached log and an
//! older cluster override it.

pub(super) mod statistics;

use super::Node;
use super::member_reports::Redundancy;
use crate::clock::ClockHealth;
use crate::cluster::MemberState;
use crate::config::{Config, Consistency, Durability, Values, WhenFull};
use crate::peer::progress::Impairment;
use crate::replica::anti_entropy::Backlog;
use crate::replica::state::{FullySynced, Unready};
use crate::requests::InProgress;
use crate::storage::Usage;
use crate::time::Duration;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

/// A member's state as reported to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportedState {
    /// In service.
    Alive,
    /// Handing off its data before it exits.
    Leaving,
    /// Ejected for being slow or impaired.
    Aside,
    /// Has completed a planned leave.
    Left,
    /// Unreachable without having left.
    Down,
}

impl ReportedState {
    /// Each state with its exported label.
    pub const ALL: [(Self, &str); 5] = [
        (Self::Alive, "alive"),
        (Self::Leaving, "leaving"),
        (Self::Aside, "aside"),
        (Self::Left, "left"),
        (Self::Down, "down"),
    ];
}

/// The settings that say what kind of store this node is.
#[derive(Clone, Copy, Debug)]
pub struct Mode {
    consistency: Consistency,
    /// `None` without a data directory.
    durability: Option<Durability>,
    when_full: WhenFull,
    values: Values,
}

impl Mode {
    pub(super) fn of(config: &Config, has_log: bool) -> Self {
        let Config { consistency, durability, when_full, values, .. } = *config;
        Self { consistency, durability: has_log.then_some(durability), when_full, values }
    }

    /// The name and value of each setting, as metrics and statistics have them.
    #[must_use]
    pub fn labels(&self) -> [(&'static str, &'static str); 4] {
        [
            ("consistency", self.consistency.name()),
            ("durability", self.durability.map_or("none", Durability::name)),
            ("when_full", self.when_full.name()),
            ("values", self.values.name()),
        ]
    }
}

/// A member, as this node knows it.
#[derive(Clone, Copy, Debug)]
pub struct KnownMember {
    /// Its advertised address.
    pub address: SocketAddr,
    /// Its state.
    pub doing: ReportedState,
    /// Its typical read latency; zero before the first read.
    pub usual_read: Duration,
}

/// A snapshot of the gauges.
#[derive(Clone, Debug)]
pub struct NodeState {
    /// Memory used by records, hints and the reply cache, and its limit.
    pub memory_bytes: (usize, usize),
    /// The memory in use plus free pages that the engine keeps.
    pub allocated_bytes: usize,
    /// Memory that stored records occupy, and the amount at which new keys are refused.
    pub live_bytes: (usize, usize),
    /// The other members could take over this node's data.
    pub failover_fits: bool,
    /// Partitions with too few copies.
    pub redundancy: Redundancy,
    /// How this node's clock compares with the others.
    pub clock: ClockHealth,
    /// Keys that have a value here.
    pub keys: usize,
    /// Those of them whose value is only on disk.
    pub cold_keys: usize,
    /// Deleted keys that await GC.
    pub tombstones: usize,
    /// The number and bytes of hints.
    pub hints: (usize, usize),
    /// Writes and reads that wait for other members.
    pub in_progress: InProgress,
    /// Partitions that are syncing, and all that are assigned to this node.
    pub syncing: (usize, usize),
    /// Partitions that are stored here but not assigned to this node.
    pub leftovers: usize,
    /// All members, this node included.
    pub members: Vec<KnownMember>,
}

impl Node {
    /// What kind of store this node is.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// The wanted copies of a key in memory, and of a segment on backups.
    #[must_use]
    pub fn copies(&self) -> (usize, usize) {
        (
            self.view.load().changed_replicas().unwrap_or(self.requests.shared.settings.replicas),
            self.backups(),
        )
    }

    /// Samples the gauges.
    #[must_use]
    pub fn state(&self) -> NodeState {
        let (usage, backlog, view) = (self.replica.usage(), self.backlog(), self.view.load());
        let member = |index: u16| {
            let member = view.member(index);
            let said = if index == view.me() {
                self.states.condition().member_status()
            } else {
                member.peer.member_status()
            };
            let doing = match member.state {
                MemberState::Down(_) if member.has_left() => ReportedState::Left,
                MemberState::Down(_) => ReportedState::Down,
                MemberState::Alive if said.ejected => ReportedState::Aside,
                MemberState::Alive if said.leaving => ReportedState::Leaving,
                MemberState::Alive => ReportedState::Alive,
            };
            KnownMember { address: member.address, doing, usual_read: member.peer.usual_read.get() }
        };
        NodeState {
            memory_bytes: (self.used_bytes(&usage), self.budget.limit_bytes()),
            allocated_bytes: self.budget.used_bytes(),
            live_bytes: (usage.live_bytes, self.reachable_capacity_bytes(&usage)),
            failover_fits: self.failover_fits.load(Ordering::Relaxed),
            redundancy: self.redundancy(),
            clock: self.clock().health(),
            keys: usage.keys,
            cold_keys: usage.cold_keys,
            tombstones: usage.tombstones,
            hints: self.replica.hints.usage(),
            in_progress: self.requests.in_progress(),
            syncing: (backlog.syncing, backlog.owned),
            leftovers: backlog.leftovers,
            members: (0..view.members().len() as u16).map(member).collect(),
        }
    }

    /// Why this node is not ready, for `/readyz`.
    #[must_use]
    pub fn unready(&self) -> Option<String> {
        self.note_synced();
        self.last_unready()
    }

    /// The same as of the last tick.
    pub(super) fn last_unready(&self) -> Option<String> {
        let (condition, impairment) = (self.states.condition(), self.impairment());
        let is_out = condition.is_ejected() || impairment == Some(Impairment::OlderCluster);
        let reason = match condition.unready() {
            Some(Unready::Left) => "left the cluster",
            _ if self.link.member_status().stopping => "shutting down",
            Some(Unready::Leaving) if self.replica.is_standing_by() => {
                "standing by: not enough disk space to join"
            }
            Some(Unready::Leaving) => "leaving: handing off data to the other members",
            _ if self.replica.log_state().is_some_and(|log| log.is_detached) => {
                return Some("read-only: its data directory or a slot is missing or was replaced".into());
            }
            _ if is_out && impairment.is_some() => "out of service",
            Some(Unready::Refused) => "refused by the cluster; see this node's log for the reason",
            Some(Unready::Bootstrapping) => "waiting for a running cluster or bootstrap-expect nodes",
            Some(Unready::AwaitingMembers) => "waiting for members that may have newer data",
            Some(Unready::Discovering) => "joining: discovering members",
            Some(Unready::Ejected) => "standing aside: peers report this node as slow",
            Some(Unready::CatchingUp) => "catching up: fetching missed writes",
            Some(Unready::Syncing) => match self.syncing() {
                Backlog { syncing: 0, .. } => "joining: no partitions assigned yet",
                Backlog { syncing, owned, .. } => {
                    &format!("catching up: {syncing} of {owned} partitions remaining")
                }
            },
            None if self.lacks_backups() => "too few members are up to back up its log",
            None => return None,
        };
        let is_syncing = matches!(condition.unready(), Some(Unready::CatchingUp | Unready::Syncing));
        Some(match (impairment, is_syncing.then(|| self.sync_obstacle()).flatten()) {
            (Some(cause), _) => format!("{reason}: {}", cause.text()),
            (None, Some(obstacle)) => format!("{reason}; {obstacle}"),
            (None, None) => reason.to_owned(),
        })
    }

    /// What keeps a sync from ending, if that needs an operator.
    fn sync_obstacle(&self) -> Option<String> {
        match self.strict_status() {
            Some(status) if 0 < status.lost => {
                Some(format!("{} partitions are lost until `violet-client recover`", status.lost))
            }
            Some(status) if 0 < status.epoch && !status.has_quorum => Some(
                "no voter majority is reachable: start the voters, or run `violet-client recover`".into(),
            ),
            Some(_) | None => self.tcp_warning(),
        }
    }

    /// Whether three quarters of the budget are allocated.
    #[must_use]
    pub fn is_near_memory_limit(&self) -> bool {
        self.budget.limit_bytes() / 4 * 3 <= self.budget.used_bytes()
    }

    /// Memory in use by records, hints and the reply cache.
    pub(super) fn used_bytes(&self, usage: &Usage) -> usize {
        (self.budget.used_bytes() + usage.resident_bytes).saturating_sub(usage.held_bytes)
    }

    /// Reports to the state machine when all partitions are in sync. Called every tick, because that may not last.
    pub(super) fn note_synced(&self) {
        let round = self.states.round();
        if self.states.condition().fully_synced != FullySynced::SinceFence
            && self.view.load().is_placed(self.me)
            && self.syncing().syncing == 0
        {
            self.states.on_all_synced(round);
        }
    }
}
