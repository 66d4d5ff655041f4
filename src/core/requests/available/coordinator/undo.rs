//! Rollback of a new key that a replica has no memory for.
//!
//! A retry can make a second coordinator resume the write. That one treats it as an overwrite, and commits it once the first
//! has confirmed its copy or has been skipped.
//!
//! Invariants: the client gets "out of space" only after every target has confirmed the undo or, after `UNDO_TRIES_MAX`
//! retries, a compensating tombstone has been written. No rollback begins if a second coordinator may commit the write.
//!
//! Nor does one begin if a condition may have failed because of the write.

use super::Coordinator;
use super::replicate::After;
use super::write_op::{Ack, Found, Kind, Phase, WriteOp};
use crate::cluster::Turn;
use crate::ids::{Form, RequestKey, Token, Version};
use crate::metrics::Metric;
use crate::peer::{Message, NOTICES_SINCE, Write};
use crate::replica::state::Skip;
use crate::requests::shared::pending::Next;
use crate::requests::shared::progress::Progress;
use crate::requests::shared::targets::{Target, TargetState};
use violet_client::{Key, Status};

/// Retransmissions of an undo before the client is answered anyway.
pub(super) const UNDO_TRIES_MAX: u8 = 6;

impl Coordinator {
    /// Whether another coordinator may have resumed the write and skipped this node, which was paused or lost a link.
    pub(super) fn may_be_skipped(&self, op: &WriteOp) -> bool {
        let is_lost = |target: &Target| {
            matches!(target.state, TargetState::Skipped(Skip::Unavailable | Skip::Fenced | Skip::Legacy))
        };
        (op.began <= self.shared.states.fenced_at() || op.targets.iter().any(is_lost))
            && !inject!(self.shared.replica, skipped_coordinators_roll_back)
    }

    /// Whether to store and confirm a replicated write. It may be one of this node's own that another coordinator has resumed.
    #[inline]
    pub fn admits_write(&self, turn: &Turn<'_>, write: &Write<'_>) -> bool {
        !self.shared.clock.has_issued(write.version)
            || match self.reply_cache.look_up(turn.now, write.request.into()) {
                None | Some(Progress::Retired) => true,
                Some(Progress::Done(status)) => status != Status::OutOfSpace,
                Some(Progress::Running | Progress::Asking | Progress::Replicated) => {
                    self.forgo_rollback(&write.key, write.version)
                }
            }
    }

    /// Rules out the rollback of a write, so that another coordinator may commit it. Returns `false` if the rollback has begun.
    #[cold]
    pub fn forgo_rollback(&self, key: &Key, version: Version) -> bool {
        if inject!(self.shared.replica, resumed_writes_are_rolled_back) || self.keep_grouped(key, version) {
            return true;
        }
        let Some(token) = self.writes.find(|op| op.version == version && op.key == *key) else {
            return true;
        };
        let changed = self.writes.update(token, |op| {
            if op.kind == Kind::Put {
                op.found = Found::Everywhere;
            }
            (Next::Keep, op.phase == Phase::Writing)
        });
        changed.is_none_or(|(is_writing, _)| is_writing)
    }

    /// Joins the rollback of a write that this node has resumed. Its own frames may have arrived after the sender's undo.
    pub fn on_undo(&self, turn: &mut Turn<'_>, from: u16, write: &Write<'_>, tombstone: Option<Version>) {
        if self.reply_cache.look_up(turn.now, write.request.into()) != Some(Progress::Running)
            || inject!(self.shared.replica, resumed_writes_survive_undo)
        {
            return;
        }
        let Some(token) = self.writes.find(|op| op.version == write.version && op.key == write.key) else {
            return;
        };
        let sender = turn.view.member(from).id;
        let changed = self.update_write(turn, token, |op| {
            if op.phase != Phase::Writing || op.ack != Ack::Pending {
                return (Next::Keep, After::Nothing);
            }
            op.replaced_tombstone = tombstone;
            let next = self.roll_back(turn, op);
            for target in op.targets.iter_mut().filter(|target| target.member == sender) {
                target.state = TargetState::Acknowledged;
            }
            next
        });
        self.follow_up(turn, token, changed);
    }

    pub(super) fn roll_back(&self, turn: &Turn<'_>, op: &mut WriteOp) -> (Next, After) {
        op.phase = Phase::Undoing(0);
        for target in &mut op.targets {
            target.state = TargetState::Waiting;
        }
        let again =
            turn.retry_at(turn.now, self.shared.settings.hint_after, op.targets.iter().map(|one| one.member));
        (Next::WakeAt(again), After::Undo)
    }

    pub(super) fn send_undos(&self, turn: &mut Turn<'_>, token: Token, op: &WriteOp) {
        self.shared.replica.undo(op.partition, &op.key, op.version, op.request, op.replaced_tombstone);
        for target in op.targets.iter().filter(|target| target.state == TargetState::Waiting) {
            let Some(to) = turn.view.index_of(target.member) else { continue };
            let tombstone = op
                .replaced_tombstone
                .filter(|_| self.shared.link.speaks(&turn.view.member(to).peer, NOTICES_SINCE));
            let message =
                Message::Undo { token, key: op.key, version: op.version, request: op.request, tombstone };
            self.shared.send(turn, to, &message);
        }
    }

    /// Handles a holder's confirmation of a rollback.
    pub fn on_undone(&self, turn: &mut Turn<'_>, from: u16, token: Token) {
        let member = turn.view.member(from).id;
        let changed = self.update_write(turn, token, |op| {
            if op.phase == Phase::Writing {
                return (Next::Keep, ());
            }
            for target in op.targets.iter_mut().filter(|target| target.member == member) {
                target.state = TargetState::Acknowledged;
            }
            let over = op.is_complete();
            (if over { Next::Remove } else { Next::Keep }, ())
        });
        match changed {
            Some(((), Some(op))) => self.end_rollback(turn, &op),
            Some(((), None)) => {}
            None => turn.outbox.count(Metric::PeerUnexpected),
        }
    }

    pub(super) fn end_rollback(&self, turn: &mut Turn<'_>, op: &WriteOp) {
        turn.outbox.count(Metric::WritesUndone);
        self.shared.require_log(turn);
        // The refusal must be final: a replica that missed the undo would resume a retry.
        self.reply_out_of_space(turn, op.partition, &op.client, op.request);
    }

    /// Supersedes a refused write with a tombstone that precedes all later writes. Holders that did not confirm the
    /// undo may still have the value, and repair would spread it.
    pub(super) fn supersede_refused(&self, turn: &mut Turn<'_>, op: &WriteOp) {
        let version = Version { writer: u64::MAX, ..op.version };
        let write = Write { key: op.key, version, value: None, form: Form::Plain, request: RequestKey(0) };
        let _ = self.shared.replica.apply(op.partition, &write, true, false);
        for target in op.targets.iter().filter(|target| target.state.is_open()) {
            self.holder.keep_hint(turn, target.member, &write);
        }
    }
}
