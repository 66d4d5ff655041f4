//! Write groups: the writes of one client batch, replicated with one pending entry and one frame per replica and MTU.
//!
//! A group covers only the healthy case; [`super::grouping`] decides what joins one. At the first refusal or timeout it
//! is split into ordinary [`WriteOp`]s, which retransmit, store hints and roll back.
//!
//! Invariant: a group commits only when every replica has applied every write that it was sent.

use super::Coordinator;
use super::replicate::count_write;
use super::write_op::{Ack, Found, Kind, Phase, Route, WriteOp};
use crate::cluster::Turn;
use crate::config::WriteRule;
use crate::ids::{RequestKey, Token, Version};
use crate::metrics::Metric;
use crate::peer::GroupOutcome;
use crate::requests::op::{Client, ReplyRoute, ReplyTo};
use crate::requests::shared::batch::Batch;
use crate::requests::shared::commit::{Committed, Evidence};
use crate::requests::shared::pending::Next;
use crate::requests::shared::progress::Progress;
use crate::requests::shared::targets::{GroupTarget, Target, TargetState};
use crate::time::Instant;
use std::sync::atomic::Ordering;
use violet_client::{Format, Key, MessageId};

/// Writes that are stored here and wait for their other replicas. Masks have a bit per place in the batch.
#[derive(Debug)]
pub(crate) struct WriteGroup {
    pub(super) batch: Token,
    pub(super) received_at: Instant,
    pub(super) sent_at: Instant,
    pub(super) writes: Vec<GroupedWrite>,
    pub(super) targets: Vec<GroupTarget>,
    /// The keys that had a value at any replica.
    pub(super) existed: u64,
    /// In sync mode, the log offset after its writes.
    pub(super) logged_until: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct GroupedWrite {
    pub(super) place: u8,
    pub(super) format: Format,
    pub(super) id: MessageId,
    pub(super) request: RequestKey,
    pub(super) key: Key,
    pub(super) partition: u16,
    pub(super) kind: Kind,
    pub(super) version: Version,
    pub(super) replaced_tombstone: Option<Version>,
}

impl Coordinator {
    /// Registers a group and counts its writes as in flight.
    pub(super) fn insert_group(&self, turn: &Turn<'_>, token: Token, group: WriteGroup) {
        let count =
            |target: &GroupTarget| count_write(turn, target.member, target.waiting.count_ones().into());
        let farthest = group.targets.iter().map(count).max().unwrap_or_default();
        self.grouped_writes.fetch_add(group.writes.len(), Ordering::Relaxed);
        self.groups.insert(token, turn.now + self.ack_timeout() + farthest, group);
    }

    /// Handles a replica's response to one frame of a group.
    pub fn on_group_stored(&self, turn: &mut Turn<'_>, from: u16, token: Token, mut outcome: GroupOutcome) {
        let member = turn.view.member(from);
        if inject!(self.shared.replica, groups_ignore_refusals) {
            outcome.applied |= std::mem::take(&mut outcome.failed);
        }
        let changed = self.groups.update(token, |group| {
            if let Some(target) = group.targets.iter_mut().find(|target| target.member == member.id) {
                member.peer.count_writes(-i64::from((target.waiting & outcome.applied).count_ones()));
                target.waiting &= !outcome.applied;
                group.existed |= outcome.existed;
            }
            let committed = self.shared.commit(
                turn,
                Evidence::Grouped { targets: &group.targets, logged_until: group.logged_until },
            );
            let next = if committed.is_some() || outcome.failed != 0 { Next::Remove } else { Next::Keep };
            (next, (committed, group.sent_at))
        });
        let Some(((committed, sent_at), removed)) = changed else {
            return turn.outbox.count(Metric::PeerUnexpected);
        };
        self.usual_ack.note(turn.now.since(sent_at).saturating_sub(member.peer.round_trip()));
        member.peer.lateness.note(turn.now, false);
        match (removed, committed) {
            (Some(group), Some(committed)) => self.finish_group(turn, &group, committed),
            (Some(group), None) => self.split_group(turn, &group),
            (None, _) => {}
        }
    }

    pub(super) fn on_group_timeout(&self, turn: &mut Turn<'_>, token: Token) {
        if let Some(((), Some(group))) = self.groups.update(token, |_| (Next::Remove, ())) {
            self.split_group(turn, &group);
        }
    }

    fn finish_group(&self, turn: &mut Turn<'_>, group: &WriteGroup, committed: Committed) {
        group.writes.iter().for_each(|write| self.complete_grouped(turn, write.request, &committed));
        self.grouped_writes.fetch_sub(group.writes.len(), Ordering::Relaxed);
        let writes = group.writes.iter().map(|write| (write.place, write.format, write.id));
        self.shared.gather(turn, group.batch, |batch: &mut Batch| batch.acknowledge(committed, writes));
    }

    #[inline]
    pub(super) fn complete_grouped(&self, turn: &Turn<'_>, request: RequestKey, committed: &Committed) {
        self.reply_cache.record_or_count(turn, request, Progress::Done(committed.status()));
        turn.outbox.count(Metric::Answered);
    }

    #[cold]
    fn split_group(&self, turn: &mut Turn<'_>, group: &WriteGroup) {
        turn.outbox.count(Metric::GroupsSplit);
        for target in &group.targets {
            count_write(turn, target.member, -i64::from(target.waiting.count_ones()));
        }
        let tokens: Vec<Token> = group.writes.iter().map(|_| self.writes.token()).collect();
        // Insert all before retransmitting any, so that a write sees later ones of its key as in flight.
        for (write, token) in group.writes.iter().zip(&tokens) {
            self.wait_or_finish(turn, *token, group.op_of(write));
        }
        self.grouped_writes.fetch_sub(group.writes.len(), Ordering::Relaxed);
        tokens.into_iter().for_each(|token| self.write_to_rest(turn, token));
    }
}

impl WriteGroup {
    fn op_of(&self, write: &GroupedWrite) -> WriteOp {
        let is_in = |mask: u64| mask >> write.place & 1 == 1;
        let targets = self.targets.iter().filter(|target| is_in(target.sent)).map(|target| Target {
            member: target.member,
            hint_for: None,
            state: if is_in(target.waiting) { TargetState::Waiting } else { TargetState::Acknowledged },
            sent_at: self.sent_at,
        });
        let route = ReplyRoute::proxied(ReplyTo::BatchSlot { batch: self.batch, place: write.place });
        WriteOp {
            began: self.received_at,
            request: write.request,
            client: Client::of_mutation(route, write.format, write.id),
            key: write.key,
            partition: write.partition,
            version: write.version,
            kind: write.kind,
            rule: WriteRule::AllLive,
            phase: Phase::Writing,
            found: Found::at_coordinator(is_in(self.existed)),
            ack: Ack::Pending,
            route: Route::FanOut,
            restarts: 0,
            waits_for: None,
            replaced_tombstone: write.replaced_tombstone,
            payload: None,
            counted: None,
            transfer_ms: 0,
            targets: targets.collect(),
        }
    }
}
