//! Rollbacks by earlier releases, whose coordinators store a new key first and undo it if a replica has no memory.

use super::Coordinator;
use super::write_op::{Ack, WriteOp};
use crate::cluster::Turn;
use crate::requests::shared::pending::Disposition;
use violet_base::ids::{RequestKey, Version};
use violet_base::peer::Write;

impl Coordinator {
    /// Ends a write that this node has resumed, and that its first coordinator has rolled back.
    #[cold]
    pub fn on_undo(&self, turn: &mut Turn<'_>, write: &Write<'_>) {
        let token = self
            .writes
            .find(|op| op.request == write.request && op.version == write.version && op.ack == Ack::Pending);
        if let Some(((), Some(op))) =
            token.and_then(|token| self.update_write(turn, token, |_| (Disposition::Remove, ())))
        {
            self.roll_back(turn, &op);
        }
    }

    /// Supersedes a write with a tombstone that precedes all later writes. This node's frames may have arrived after the undo.
    pub(super) fn roll_back(&self, turn: &mut Turn<'_>, op: &WriteOp) {
        let write = Write {
            version: Version { writer: u64::MAX, ..op.version },
            request: RequestKey(0),
            ..op.tombstone()
        };
        let _ = self.shared.replica.apply(op.partition, &write, true, false);
        for target in &op.targets {
            self.holder.keep_hint(turn, target.member, &write);
        }
        self.reply_out_of_space(turn, op.partition, &op.client, op.request);
    }
}
