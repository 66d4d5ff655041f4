//! Rollback of a new key that a replica has no memory for.
//!
//! Invariant: the client gets "out of space" only after every target has confirmed the undo or, after `UNDO_TRIES_MAX`
//! retries, a compensating tombstone has been written.

use super::replicate::After;
use super::write_op::{Phase, TargetState, WriteOp};
use crate::ids::{Form, RequestKey, Token, Version};
use crate::metrics::Metric;
use crate::peer::{Message, NOTICES_SINCE, Write};
use crate::requests::shared::pending::Next;
use crate::requests::{Coordinator, Turn};

/// Retransmissions of an undo before the client is answered anyway.
pub(super) const UNDO_TRIES_MAX: u8 = 6;

impl Coordinator {
    pub(super) fn roll_back(&self, turn: &Turn<'_>, op: &mut WriteOp) -> (Next, After) {
        op.phase = Phase::Undoing(0);
        for target in &mut op.targets {
            target.state = TargetState::Waiting;
        }
        let again = self.shared.settings.hint_after + turn.farthest(op.targets.iter().map(|one| one.member));
        (Next::WakeAt(turn.now + again), After::Undo)
    }

    pub(super) fn send_undos(&self, turn: &mut Turn<'_>, token: Token, op: &WriteOp) {
        self.shared.replica.undo(op.partition, &op.key, op.version, op.replaced_tombstone);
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
