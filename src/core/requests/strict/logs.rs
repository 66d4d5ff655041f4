//! What the layout register holds with `backups`: each active member's log, and the dead logs with their partitions. A chain
//! then has one member, its master, or none while it is recovered.
//!
//! Invariant: a partition's data is in its master's live log or in exactly one dead log. Its chain gets a new epoch whenever
//! that, or the member that recovers it, changes.

use super::chains::{Chain, Epoch, Id, Member};
use serde::{Deserialize, Serialize};
use violet_base::sorted::{VecMap, VecSet};
use violet_store::backup::{LogId, SegmentNumber};

/// The last head segment of a log that took writes before its predecessor was closed. No earlier segment can be the head.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Anchor {
    /// The segment's number; 0 if the log has never taken writes.
    pub segment: SegmentNumber,
    /// The backup nodes that store the segment.
    pub backups: Vec<Id>,
}

/// A log whose master has failed, was deactivated or has restarted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DeadLog {
    /// The log's final anchor.
    pub anchor: Anchor,
    /// An operator has accepted that the log is recovered with gaps.
    pub accepts_loss: bool,
    /// The partitions that have no new master yet, by the member that recovers them. No set is empty.
    pub shares: VecMap<Option<Id>, VecSet<u16>>,
}

/// All logs that are needed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Logs {
    /// The log of each active member, with its anchor.
    pub live: VecMap<LogId, Anchor>,
    /// The dead logs that still have partitions to recover.
    pub dead: VecMap<LogId, DeadLog>,
}

/// The part of a change that concerns only logs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogUpdate {
    /// New anchors of live logs.
    pub anchors: VecMap<LogId, Anchor>,
    /// Unassigned partitions, by the member that is to recover them.
    pub assignments: VecMap<Id, Vec<u16>>,
    /// Dead logs whose gaps an operator has accepted.
    pub accepted: VecSet<LogId>,
}

impl DeadLog {
    /// The log's partitions, each with the member that is assigned to recover it, if any.
    pub fn partitions(&self) -> impl Iterator<Item = (u16, Option<Id>)> {
        self.shares.iter().flat_map(|(assignee, share)| share.iter().map(|partition| (*partition, *assignee)))
    }
}

impl Logs {
    /// The live log of a member.
    #[must_use]
    pub fn of(&self, master: Id) -> Option<LogId> {
        self.live
            .range(LogId { master, since: 0 }..)
            .next()
            .map(|(log, _)| *log)
            .filter(|log| log.master == master)
    }

    /// Whether the value with this epoch shows that a log has been recovered.
    #[must_use]
    pub fn is_gone(&self, log: LogId, epoch: Epoch) -> bool {
        log.since <= epoch && !self.live.contains_key(&log) && !self.dead.contains_key(&log)
    }

    /// Whether all live logs belong to `members`, and all partition numbers are below `partitions`.
    pub(super) fn fits(&self, members: &VecMap<Id, Member>, partitions: usize) -> bool {
        self.live.keys().all(|log| members.contains_key(&log.master))
            && self
                .dead
                .values()
                .flat_map(DeadLog::partitions)
                .all(|(partition, _)| usize::from(partition) < partitions)
    }

    /// Whether each partition is either in its master's live log or in exactly one dead log.
    pub(super) fn covers_once(&self, chains: &[Chain]) -> bool {
        let mut counts = vec![0_usize; chains.len()];
        for (partition, _) in self.dead.values().flat_map(DeadLog::partitions) {
            counts[usize::from(partition)] += 1;
        }
        chains.iter().zip(counts).all(|(chain, count)| {
            count == usize::from(chain.members.is_empty())
                && chain.members.iter().all(|id| self.of(*id).is_some())
        })
    }

    /// Ends the logs of the members that are no longer active with the same process, and begins one for each active member
    /// without. A deactivated process may still run, but its log can be fenced at any time, so it starts afresh too.
    pub(super) fn follow_members(
        &mut self,
        [before, now]: [&VecMap<Id, Member>; 2],
        chains: &mut [Chain],
        epoch: Epoch,
    ) {
        let has_ended =
            |id: Id| !now[&id].is_active || now[&id].process.incarnation != before[&id].process.incarnation;
        for (log, anchor) in self.live.extract_if(|log, _| has_ended(log.master)) {
            for dead in self.dead.values_mut() {
                for partition in dead.shares.remove(&Some(log.master)).unwrap_or_default() {
                    chains[usize::from(partition)].epoch = epoch;
                    dead.shares.entry(None).or_default().insert(partition);
                }
            }
            for (partition, chain) in
                (0..).zip(&mut *chains).filter(|(_, chain)| chain.members.contains(&log.master))
            {
                (chain.members, chain.epoch) = (Default::default(), epoch);
                let dead = self
                    .dead
                    .entry(log)
                    .or_insert_with(|| DeadLog { anchor: anchor.clone(), ..DeadLog::default() });
                dead.shares.entry(None).or_default().insert(partition);
            }
        }
        for (&master, _) in now.iter().filter(|(_, member)| member.is_active) {
            if self.of(master).is_none() {
                self.live.insert(LogId { master, since: epoch }, Anchor::default());
            }
        }
    }

    /// Follows a proposal that has ended a partition's epoch: it has a master now, or its assignee has given up.
    pub(super) fn on_proposal(&mut self, partition: u16, has_master: bool) {
        self.reassign(partition, (!has_master).then_some(None));
    }

    /// Moves a partition to another share of its dead log, or out of it.
    fn reassign(&mut self, partition: u16, to: Option<Option<Id>>) {
        self.dead.retain(|_, dead| {
            if let (true, Some(assignee)) =
                (dead.shares.values_mut().any(|share| share.remove(&partition)), to)
            {
                dead.shares.entry(assignee).or_default().insert(partition);
            }
            dead.shares.retain(|_, share| !share.is_empty());
            !dead.shares.is_empty()
        });
    }

    /// Whether a partition waits for a member to recover it.
    fn is_unassigned(&self, partition: u16) -> bool {
        self.dead.values().any(|dead| dead.shares.get(&None).is_some_and(|share| share.contains(&partition)))
    }

    /// Whether the register would take this anchor.
    fn is_newer(&self, log: LogId, anchor: &Anchor) -> bool {
        self.live.get(&log).is_some_and(|old| old.segment < anchor.segment)
    }

    /// Removes the parts of an update that would have no effect.
    pub(super) fn trim(&self, update: &mut LogUpdate) {
        update.anchors.retain(|log, anchor| self.is_newer(*log, anchor));
        update.assignments.retain(|id, partitions| {
            partitions.retain(|partition| self.is_unassigned(*partition));
            self.of(*id).is_some() && !partitions.is_empty()
        });
        update.accepted.retain(|log| self.dead.get(log).is_some_and(|dead| !dead.accepts_loss));
    }

    pub(super) fn apply(&mut self, update: &LogUpdate, chains: &mut [Chain], epoch: Epoch) {
        for (log, anchor) in &update.anchors {
            if self.is_newer(*log, anchor) {
                self.live.insert(*log, anchor.clone());
            }
        }
        for (&id, partitions) in &update.assignments {
            for &partition in partitions {
                if self.of(id).is_some() && self.is_unassigned(partition) {
                    self.reassign(partition, Some(Some(id)));
                    chains[usize::from(partition)].epoch = epoch;
                }
            }
        }
        self.dead.iter_mut().for_each(|(log, dead)| dead.accepts_loss |= update.accepted.contains(log));
    }
}
