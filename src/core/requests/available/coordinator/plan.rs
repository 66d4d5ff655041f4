//! Turns the decision about a change into what the coordinator stores and replicates.
//!
//! A REMOVE of an absent key normally writes a tombstone too;
//! [`needs_tombstone`](crate::replica::state::Rules::needs_tombstone) has the exceptions. If the coordinator has no
//! record, the status depends on whether another holder had a value.
//!
//! Invariant: a reply that reveals a record waits until every replica has that record.
//!
//! A REMOVE of an absent key writes no tombstone if the cluster has one member, memory is low, the disk is full, or the
//! node is over its tombstone budget. The budget is waived while a recently heard member is unreachable.

use super::Coordinator;
use super::leadership::Permit;
use super::write_op::{Found, Kind, WriteOp};
use crate::cluster::{HolderInfo, Turn};
use crate::requests::available::mutation::Mutation;
use crate::requests::shared::evaluate::Decision;
use crate::requests::shared::store::Versioning;
use violet_base::ids::Version;
use violet_base::metrics::Metric;
use violet_base::peer::FastPath;
use violet_base::time::{Duration, Instant};
use violet_store::storage::Meta;
use violet_wire::Status;

/// A record of this age has reached every serving replica, even under load.
pub(super) const REMOVAL_KNOWN_AFTER: Duration = Duration::from_secs(5);

/// What a mutation does, given the key's current record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Plan {
    /// Store it and replicate it.
    Store(Versioning),
    /// Store nothing here, and have the other holders remove what they have.
    AskHolders,
    /// Replicate the existing record.
    RepeatRecord,
    /// Every replica has the existing record already.
    Nothing,
    /// There is no space.
    Refuse,
}

impl Coordinator {
    /// Chooses the plan for a decision, under the engine's lock of the key. Only the REMOVE of an absent key arrives as
    /// `Unchanged`.
    #[inline]
    pub(super) fn plan(
        &self,
        turn: &Turn<'_>,
        holders: &[HolderInfo],
        fast_path: Option<&FastPath>,
        decision: Decision,
        held: Option<&Meta>,
        op: &mut WriteOp,
    ) -> Plan {
        let is_absent = matches!(decision, Decision::Unchanged(_));
        if is_absent && let Some(plan) = self.plan_tombstone(turn, holders, held, op) {
            return plan;
        }
        if self.shared.replica.journal.is_read_only() {
            turn.outbox.count(Metric::RefusedReadOnly);
            return Plan::Refuse;
        }
        op.found = Found::at_coordinator(held.is_some_and(|meta| !meta.removed));
        op.had_tombstone |= held.is_some_and(|meta| meta.removed);
        match decision {
            Decision::Unchanged(_) if holders.iter().any(|holder| holder.current_replica) => {
                (op.kind, op.version) = (Kind::RemoveIfPresent, self.shared.clock.next(turn.now));
                return Plan::AskHolders;
            }
            // With no replica reachable the key is assumed to exist.
            Decision::Unchanged(_) | Decision::Remove => {
                (op.kind, op.found) = (Kind::Remove, Found::Everywhere)
            }
            Decision::Store { .. } if let Some(fast_path) = fast_path => {
                // Later writes must supersede what the witnesses hold, even if this version is not used.
                self.shared.clock.observe(fast_path.version.time);
                if self.takes_version(turn, fast_path, held.copied(), holders)
                    && !self.shared.replica.witnesses.is_declined(turn.now, op.request)
                {
                    return Plan::Store(Versioning::Given(fast_path.version));
                }
            }
            Decision::Store { .. } | Decision::UpdateSiblings => {}
        }
        Plan::Store(Versioning::Next)
    }

    /// The plan for the REMOVE of an absent key that needs or has a tombstone.
    fn plan_tombstone(
        &self,
        turn: &Turn<'_>,
        holders: &[HolderInfo],
        tombstone: Option<&Meta>,
        op: &mut WriteOp,
    ) -> Option<Plan> {
        if self.shared.rules.needs_tombstone(turn, self.shared.is_short(turn, holders)) {
            op.kind = if tombstone.is_some() { Kind::RemoveAgain } else { Kind::RemoveAbsent };
            // With no replica reachable the key is assumed to exist.
            op.found = Found::at_coordinator(!holders.iter().any(|holder| holder.current_replica));
            return Some(Plan::Store(Versioning::Next));
        }
        self.shared.replica.note_skipped_tombstone(self.shared.clock.latest(turn.now).as_nanos());
        (op.kind, op.version) = (Kind::RemoveAgain, tombstone?.version);
        Some(self.plan_unchanged(turn.now, op))
    }

    /// The plan for an item command whose condition has failed against the record with version `seen`.
    pub(super) fn plan_failure(&self, now: Instant, status: Status, seen: Version, op: &mut WriteOp) -> Plan {
        op.kind = Kind::of_failure(status);
        op.version = seen;
        let plan = self.plan_unchanged(now, op);
        // Otherwise overlapping failures on one key would keep each other replicating it.
        if let (Plan::RepeatRecord, Some(permit)) = (plan, &mut op.permit) {
            self.leaderships.downgrade(op.partition, permit);
        }
        plan
    }

    /// The plan for a mutation whose reply depends on the existing record, which has the operation's version.
    fn plan_unchanged(&self, now: Instant, op: &WriteOp) -> Plan {
        match self.is_replicated(now, op.version, op.permit.as_ref()) {
            true => Plan::Nothing,
            false => Plan::RepeatRecord,
        }
    }

    /// Whether every serving replica has a record: it is old, or this node has ordered its write, which has returned its permit.
    pub(super) fn is_replicated(&self, now: Instant, version: Version, permit: Option<&Permit>) -> bool {
        let clock = &self.shared.clock;
        // A write that outlasts the guard returns its permit unfinished.
        let has_finished = |permit: &Permit| {
            permit.is_sole(now) && self.shared.states.guard.has_held_since(now, now - REMOVAL_KNOWN_AFTER)
        };
        REMOVAL_KNOWN_AFTER < clock.latest(now).since(Instant::from_nanos(version.time))
            || (clock.has_ordered(version) && permit.is_some_and(has_finished))
    }

    /// Whether a tombstone here may be left from an earlier outage, so that the replicas must decide a REMOVE's status.
    pub(super) fn may_have_stale_tombstone(&self, turn: &Turn<'_>, mutation: &Mutation<'_>) -> bool {
        !self.shared.rules.state(turn.view, mutation.partition).has_current_records()
            && mutation.holders.iter().any(|holder| holder.current_replica && holder.member != turn.view.me())
            && !self.is_writing(&mutation.key)
    }
}
