//! Item mutations at the coordinator. The result of one is replicated like a PUT or REMOVE.
//!
//! A failed condition is a read of the record, so its reply waits until all replicas have that record.
//!
//! Invariant: a condition is evaluated only against a copy that may serve reads.
//!
//! A fallback replica therefore evaluates none: it would take older keys for missing.

use super::Coordinator;
use super::write_op::{Counted, WriteOp};
use crate::cluster::{HolderInfo, Turn};
use crate::requests::available::mutation::Mutation;
use crate::requests::op::Change;
use crate::requests::shared::items::encoded;
use violet_base::peer::Write;
use violet_base::time::Instant;

impl Coordinator {
    /// Whether the result of an item command depends on a record that this node's copy may lack.
    #[inline]
    pub(super) fn cannot_evaluate(&self, turn: &Turn<'_>, mutation: &Mutation<'_>) -> bool {
        let (rules, Mutation { partition, key, change, holders }) = (&self.shared.rules, mutation);
        let is_current = || match change {
            // A holder that was a replica before any change of the layout helps to find the status of a removal.
            Change::Remove => {
                let had_key =
                    |it: &HolderInfo| if turn.view.is_settled() { it.current_replica } else { it.oldest };
                holders.iter().any(|it| it.member != turn.view.me() && had_key(it))
                    || rules.may_evaluate(turn, *partition, key)
                    || !rules.may_be_on_absent(*partition, key)
            }
            _ => rules.may_evaluate(turn, *partition, key),
        };
        change.depends_on_record() && !(is_current() && rules.vouches_for(turn.now, *partition, key))
    }

    /// Keeps what the reply and retransmissions need of the item that a change has stored.
    #[inline(never)]
    pub(super) fn note_item(&self, now: Instant, op: &mut WriteOp, change: &Change<'_>, write: &Write<'_>) {
        let Some(value) = write.value else { return };
        op.payload = self.shared.reply_to_write(now, write.value).as_ref().map(encoded);
        if change.counts() {
            op.counted =
                Some(Box::new(Counted { item: value.bytes.to_vec(), client_version: value.version }));
        }
    }
}
