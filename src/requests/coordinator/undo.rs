//! Taking back a write that a holder has no memory for.
//!
//! All holders are told to forget it, again and again until they say that they have. The client hears of it then, or after
//! [`UNDO_TRIES_MAX`] times.

use super::replicate::After;
use super::write_op::{Phase, TargetState, WriteOp};
use crate::ids::{RequestKey, Token, Version};
use crate::metrics::Metric;
use crate::peer::{Message, Write};
use crate::requests::shared::pending::Next;
use crate::requests::{Coordinator, Turn};

/// How often an undo is repeated before the client is answered anyway.
pub(super) const UNDO_TRIES_MAX: u8 = 6;

impl Coordinator {
    /// Begins to take a write back.
    pub(super) fn roll_back(&self, turn: &Turn<'_>, op: &mut WriteOp) -> (Next, After) {
        op.phase = Phase::Undoing(0);
        for target in &mut op.targets {
            target.state = TargetState::Waiting;
        }
        let again = self.shared.settings.hint_after + turn.farthest(op.targets.iter().map(|one| one.member));
        (Next::WakeAt(turn.now + again), After::Undo)
    }

    pub(super) fn send_undos(&self, turn: &mut Turn<'_>, token: Token, op: &WriteOp) {
        self.shared.replica.undo(op.partition, &op.key, op.version);
        for target in op.targets.iter().filter(|target| target.state == TargetState::Waiting) {
            let Some(to) = turn.view.index_of(target.member) else { continue };
            let message = Message::Undo { token, key: op.key, version: op.version, request: op.request };
            self.shared.send(turn, to, &message);
        }
    }

    /// A replica has taken a write back.
    pub fn on_undone(&self, turn: &mut Turn<'_>, from: u16, token: Token) {
        let member = turn.view.member(from).id;
        let changed = self.update_write(turn, token, |op| {
            for target in op.targets.iter_mut().filter(|target| target.member == member) {
                target.state = TargetState::Acknowledged;
            }
            let over = op.phase != Phase::Writing && op.is_complete();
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
        self.refuse_space(turn, op.partition, &op.client, op.request);
    }

    /// Some holders have not said that they took a refused write back. They may have it yet, and the others would copy it from
    /// them. So it is followed by a removal that is later than this write, and earlier than all that comes after it.
    pub(super) fn bury_refused(&self, turn: &mut Turn<'_>, op: &WriteOp) {
        let version = Version { writer: u64::MAX, ..op.version };
        let write = Write { key: op.key, version, value: None, is_set: false, request: RequestKey(0) };
        let _ = self.shared.replica.apply(op.partition, &write, true, false);
        for target in op.targets.iter().filter(|target| target.state.is_open()) {
            self.holder.keep_hint(turn, target.member, &write);
        }
    }
}
