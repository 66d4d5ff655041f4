//! Takes each dead log from its inventory to new masters: the leader divides its partitions, each member replays its share into
//! its own log, and claims the partitions in the register once the backups have fsynced them.
//!
//! Invariant: a partition is served only after the register has granted its claim, and a dead log is deleted only after that.
//!
//! Shares are balanced by bytes and by keys. Backups read each segment once, and send each assignee its entries. If an
//! assignee dies, its share is assigned again, and its own log is recovered like any other. A cold start is one
//! recovery of all logs.

use super::asks::Answer;
use super::inventory::SegmentInventory;
use super::replay::{Progress, Replay};
use super::{ControllerState, LogController};
use crate::cluster::{ClusterView, Turn};
use crate::requests::strict::chains::{Chains, Epoch, Id, Proposal};
use crate::requests::strict::logs::{DeadLog, Logs};
use crate::requests::strict::ramcloud::{RamCloud, name_of};
use crate::requests::strict::target::Targets;
use violet_base::events::Level;
use violet_base::metrics::Metric;
use violet_base::sorted::{VecMap, VecSet};
use violet_base::time::{Duration, Instant};
use violet_store::backup::assignment::{Orphan, assign};
use violet_store::backup::proof::Gap;
use violet_store::backup::{LogId, Name};

/// The leader waits this long for the inventories of further dead logs.
const INVENTORY_WAIT: Duration = Duration::from_secs(1);
/// How long another member's replay of a dead log takes priority over this node's re-replication.
const URGENT_FOR: Duration = Duration::from_secs(10);
/// A node that had no memory for a partition takes none for this long.
const NO_SPACE_PAUSE: Duration = Duration::from_secs(5);

/// The state of one dead log on this node.
#[derive(Debug)]
pub(super) struct Dead {
    pub(super) inventory: SegmentInventory,
    noticed_at: Instant,
}

/// Partitions that were replayed, with their epochs.
#[derive(Debug)]
struct RecoveredPartitions {
    partitions: VecMap<u16, Epoch>,
    /// The log offset that must be fsynced before the partitions are claimed; 0 once the claim is proposed.
    offset: u64,
}

/// The controller's state for the recovery of dead logs.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    pub(super) dead: VecMap<LogId, Dead>,
    pub(super) replay: Option<Replay>,
    recovered: Vec<RecoveredPartitions>,
    /// Until when this node takes no partitions, after it ran out of memory for one.
    pub(super) is_full_until: Instant,
}

impl Recovery {
    pub(super) fn is_replaying(&self) -> bool {
        self.replay.is_some() || !self.recovered.is_empty()
    }

    /// Whether this or another member replays a log. One that takes very long must not block re-replication elsewhere.
    pub(super) fn is_urgent(&self, now: Instant, chains: &Chains) -> bool {
        let is_recent = |log| self.dead.get(log).is_some_and(|it| now.since(it.noticed_at) < URGENT_FOR);
        let mut dead = chains.logs.iter().flat_map(|logs| &logs.dead);
        self.is_replaying() || dead.any(|(log, it)| is_recent(log) && it.shares.keys().any(Option::is_some))
    }

    pub(super) fn on_inventory(&mut self, now: Instant, (log, from): (LogId, Id), answer: Answer<'_>) {
        self.dead.entry(log).and_modify(|dead| dead.inventory.on_answer(now, from, answer));
    }

    pub(super) fn on_entries(&mut self, now: Instant, ticket: (u64, Id), answer: Answer<'_>) {
        if let Some(replay) = &mut self.replay {
            replay.on_answer(now, ticket, answer);
        }
    }

    /// The findings of a log, if they allow a replay.
    fn usable(&self, log: LogId, dead: &DeadLog) -> Option<&super::inventory::Findings> {
        self.dead
            .get(&log)?
            .inventory
            .findings
            .as_ref()
            .filter(|it| it.plan.gap.is_none() || dead.accepts_loss)
    }
}

/// Names what a dead log lacks.
pub(super) fn describe_gap(view: &ClusterView, log: LogId, dead: &DeadLog, gap: Gap) -> String {
    let master = name_of(view, log.master);
    match gap {
        Gap::Segment(segment) => format!("the log of {master} lacks {}", Name { log, segment }),
        Gap::Head(segment) => {
            let backups: Vec<String> = dead.anchor.backups.iter().map(|id| name_of(view, *id)).collect();
            let on = if segment == dead.anchor.segment {
                format!(" (written to {})", backups.join(" and "))
            } else {
                String::new()
            };
            format!(
                "the log of {master} lacks an intact copy of its head, {}{on} or later",
                Name { log, segment }
            )
        }
    }
}

impl LogController {
    /// Follows the register's dead logs.
    pub(super) fn review_recovery(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        controller: &mut ControllerState,
        chains: &Chains,
    ) {
        let (Some(logs), recovery) = (&chains.logs, &mut controller.recovery) else { return };
        cloud.store.lock().collect(|log| logs.is_gone(log, chains.epoch));
        for (log, dead) in recovery.dead.extract_if(|log, _| !logs.dead.contains_key(log)) {
            let millis = turn.now.since(dead.noticed_at).as_millis();
            let text = format!(
                "backups: all partitions of {} have new masters, after {millis} ms",
                name_of(turn.view, log.master)
            );
            turn.outbox.say(Level::Info, "recovery-done", text);
        }
        if logs.dead.is_empty()
            && let Some(mut cache) = cloud.cache.try_lock()
        {
            cache.clear();
        }
        for (log, dead) in &logs.dead {
            recovery.dead.entry(*log).or_insert_with(|| {
                let text = format!(
                    "backups: recovering {} partitions from the log of {}",
                    dead.partitions().count(),
                    name_of(turn.view, log.master)
                );
                turn.outbox.say(Level::Warn, "recovery-begun", text);
                Dead { inventory: SegmentInventory::default(), noticed_at: turn.now }
            });
        }
        let is_current =
            |partition: &u16, epoch: &mut Epoch| chains.chains[usize::from(*partition)].epoch <= *epoch;
        recovery.recovered.retain_mut(|recovered| {
            recovered.partitions.retain(is_current);
            !recovered.partitions.is_empty()
        });
        recovery.replay.iter_mut().for_each(|replay| replay.partitions.retain(is_current));
        recovery.replay.take_if(|replay| replay.partitions.is_empty());
    }

    /// Advances the inventories, the replay and the claims. Returns whether more work is due within milliseconds.
    pub(super) fn continue_recovery(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        controller: &mut ControllerState,
        chains: &Chains,
    ) -> bool {
        let (Some(logs), Some(own)) = (&chains.logs, controller.upkeep.as_ref().map(|upkeep| upkeep.log))
        else {
            return false;
        };
        if logs.dead.is_empty() || logs.of(self.me) != Some(own) {
            return false;
        }
        let has_news = self.advance_inventories(turn, controller, chains, logs);
        if has_news || controller.reviewed.1 == turn.now {
            self.divide(turn, &controller.recovery, chains, logs);
        }
        if controller.recovery.replay.is_none() {
            controller.recovery.replay = self.begin_replay(turn, cloud, &controller.recovery, chains, logs);
        }
        self.advance_replay(turn, cloud, controller, chains);
        self.propose_recovered(turn, cloud, &mut controller.recovery, own);
        let recovery = &controller.recovery;
        let is_stuck = |(log, dead): (&LogId, &DeadLog)| {
            recovery.usable(*log, dead).is_none()
                && recovery.dead.get(log).is_some_and(|it| !it.inventory.is_busy())
        };
        !logs.dead.iter().all(is_stuck)
    }

    fn advance_inventories(
        &self,
        turn: &mut Turn<'_>,
        ControllerState { recovery, asks, .. }: &mut ControllerState,
        chains: &Chains,
        logs: &Logs,
    ) -> bool {
        let (members, mut has_news): (VecSet<LogId>, _) = (logs.live.keys().copied().collect(), false);
        let is_replaying = recovery.is_replaying();
        let known = turn.view.members().iter().map(|member| member.id.0);
        let inactive: VecSet<Id> = known
            .filter(|id| !chains.is_active(*id) && self.consensus.can_read_from(turn, chains, *id))
            .collect();
        for (log, Dead { inventory, noticed_at }) in &mut recovery.dead {
            let Some(dead) = logs.dead.get(log) else { continue };
            let is_first = inventory.findings.is_none();
            // A complete plan stays valid while others replay. A gap does not: the leader may know a backup that is back.
            if inventory.findings.as_ref().is_none_or(|it| it.plan.gap.is_some())
                || dead.shares.contains_key(&None)
                || (!is_replaying && URGENT_FOR <= turn.now.since(*noticed_at))
            {
                inventory.refresh(turn.now, &members);
            }
            let anchor = if inject!(self.shared.replica, anchors_are_ignored) {
                dead.anchor.segment.min(1)
            } else {
                dead.anchor.segment
            };
            has_news |= inventory.advance(
                turn,
                asks,
                (*log, anchor),
                (&members, &inactive),
                members.len() == chains.members.len(),
            );

            if let Some(plan) =
                inventory.findings.as_ref().map(|it| &it.plan).filter(|plan| is_first && plan.gap.is_none())
            {
                let (master, mib) = (
                    name_of(turn.view, log.master),
                    plan.parts.iter().map(|it| f64::from(it.length)).sum::<f64>() / f64::from(1 << 20),
                );
                let text = format!(
                    "backups: the log of {master} is fenced and complete: {} segments, {mib:.1} MiB",
                    plan.parts.len()
                );
                turn.outbox.say(Level::Info, "recovery-fenced", text);
            }
        }
        has_news
    }

    /// At the leader, assigns the partitions of the logs that can be replayed. They are balanced together, so that after a
    /// restart of all nodes each gets its own partitions back.
    fn divide(&self, turn: &Turn<'_>, recovery: &Recovery, chains: &Chains, logs: &Logs) {
        let is_inventoried = |log: &LogId| {
            recovery.dead.get(log).is_some_and(|it| {
                it.inventory.findings.is_some() || INVENTORY_WAIT <= turn.now.since(it.noticed_at)
            })
        };
        let is_due = logs.dead.values().any(|it| it.shares.contains_key(&None))
            && logs.dead.keys().all(is_inventoried);
        if !is_due || self.consensus.leader() != Some(self.me) {
            return;
        }
        let (targets, mut orphans, mut free_bytes) =
            (Targets::new(turn.view, chains), Vec::new(), VecMap::new());
        for (log, dead, findings) in
            logs.dead.iter().filter_map(|(log, dead)| Some((log, dead, recovery.usable(*log, dead)?)))
        {
            for (&id, &bytes) in findings.free_bytes.iter().filter(|(id, _)| chains.is_active(**id)) {
                // A member offers more for its own log.
                if id == log.master || !free_bytes.contains_key(&id) {
                    free_bytes.insert(id, bytes);
                }
            }
            orphans.extend(dead.partitions().map(|(partition, assignee)| {
                let size = findings.sizes.get(&partition).copied().unwrap_or_default();
                Orphan { partition, size, target: targets.of(partition).first().copied(), assignee }
            }));
        }
        free_bytes.retain(|_, bytes| 0 < *bytes);
        self.consensus.propose_assignments(turn.now, assign(orphans, &free_bytes));
    }

    fn begin_replay(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        recovery: &Recovery,
        chains: &Chains,
        logs: &Logs,
    ) -> Option<Replay> {
        logs.dead.iter().find_map(|(log, dead)| {
            let (share, plan) = (dead.shares.get(&Some(self.me))?, &recovery.usable(*log, dead)?.plan);
            let is_recovered = |partition: u16, epoch: Epoch| {
                recovery.recovered.iter().any(|it| it.partitions.get(&partition) == Some(&epoch))
            };
            let partitions =
                share.iter().map(|partition| (*partition, chains.chains[usize::from(*partition)].epoch));
            let partitions: VecMap<u16, Epoch> = partitions
                .filter(|(partition, epoch)| {
                    !is_recovered(*partition, *epoch) && self.clear_for_replay(turn.now, *partition, *epoch)
                })
                .collect();
            (!partitions.is_empty()).then(|| {
                let text = format!(
                    "backups: replaying {} partitions of {}",
                    partitions.len(),
                    name_of(turn.view, log.master)
                );
                turn.outbox.say(Level::Info, "recovery-reading", text);
                self.new_replay(turn, cloud, (*log, dead, plan), partitions)
            })
        })
    }

    fn advance_replay(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        ControllerState { recovery, asks, .. }: &mut ControllerState,
        chains: &Chains,
    ) {
        let Some(replay) = &mut recovery.replay else { return };
        let progress = self.continue_replay(turn, cloud, replay, (asks, chains));
        let master = name_of(turn.view, replay.log.master);
        if !replay.abandoned.is_empty() {
            let text = format!(
                "backups: no memory for {} partitions of {master}; other members must recover them",
                replay.abandoned.len()
            );
            turn.outbox.say(Level::Warn, "recovery-full", text);
            for (&partition, &epoch) in &replay.abandoned {
                self.wakeups.propose(
                    turn.now,
                    Proposal { partition, epoch, members: Vec::new(), newcomer: None, is_complete: false },
                );
            }
            recovery
                .recovered
                .push(RecoveredPartitions { partitions: std::mem::take(&mut replay.abandoned), offset: 0 });
            recovery.is_full_until = turn.now + NO_SPACE_PAUSE;
        }
        match recovery.replay.take_if(|_| progress != Progress::Running) {
            Some(replay) if progress == Progress::Complete => {
                let mib = replay.replayed_bytes as f64 / f64::from(1 << 20);
                turn.outbox.say(
                    Level::Info,
                    "recovery-replayed",
                    format!("backups: replayed {mib:.1} MiB of the log of {master}"),
                );
                let offset = cloud.log.request_sync();
                recovery.recovered.push(RecoveredPartitions { partitions: replay.partitions, offset });
            }
            Some(replay) => {
                _ = recovery
                    .dead
                    .entry(replay.log)
                    .and_modify(|it| it.inventory = SegmentInventory::default())
            }
            None => {}
        }
    }

    fn propose_recovered(&self, turn: &mut Turn<'_>, cloud: &RamCloud, recovery: &mut Recovery, own: LogId) {
        let durable = cloud.log.durable_offset();
        for recovered in recovery.recovered.iter_mut().filter(|it| (1..=durable).contains(&it.offset)) {
            recovered.offset = 0;
            recovered
                .partitions
                .retain(|partition, epoch| self.slots.lock(*partition).chain.offer(*epoch, 0));
            for (&partition, &epoch) in &recovered.partitions {
                let newcomer = Some((self.me, own.since));
                self.wakeups.propose(
                    turn.now,
                    Proposal { partition, epoch, members: vec![self.me], newcomer, is_complete: true },
                );
            }
            turn.outbox.count_many(Metric::PartitionsRecovered, recovered.partitions.len() as u64);
            let text = format!(
                "backups: {} recovered partitions are fsynced on this node's backups",
                recovered.partitions.len()
            );
            turn.outbox.say(Level::Info, "recovery-durable", text);
        }
    }
}
