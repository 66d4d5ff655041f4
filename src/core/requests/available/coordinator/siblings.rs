//! PutWithContext: a write that updates a dotted version vector set.
//!
//! Routing, deduplication, hints and memory limits are those of a PUT. The whole set is replicated, and holders merge
//! it with theirs. A plain PUT over a set replaces only the siblings that the coordinator knows, and leaves a set.
//!
//! The reply cache stores no context. A retry gets an empty one, so the client must read before it can replace its
//! write.
//!
//! Invariant: the set is updated atomically, so concurrent writes at one coordinator both survive.

use super::write_op::{Found, WriteOp};
use crate::cluster::HolderInfo;
use crate::ids::{Form, Token, Version};
use crate::peer::Write;
use crate::requests::shared::mutation::Change;
use crate::requests::{Coordinator, Turn};
use crate::storage::siblings::{CausalContext, Dot};
use crate::storage::{ColdValue, Existing, Written};
use crate::time::Instant;
use violet_client::{Status, Value};

/// Whether this cluster could have issued the mutation's context, if it has one. `now` is the latest time on any clock.
pub(crate) fn is_acceptable(change: &Change<'_>, now: Instant) -> bool {
    let Change::PutWithContext(context, _) = change else { return true };
    let context = CausalContext::decode(context.as_bytes());
    context.is_some_and(|context| context.is_possible_at(now.as_nanos()))
}

/// The default payload of a success: an empty context for PutWithContext.
pub(crate) fn default_payload(change: &Change<'_>) -> Option<Box<[u8]>> {
    matches!(change, Change::PutWithContext(..)).then(|| reply_of(&CausalContext::default()))
}

fn reply_of(context: &CausalContext) -> Box<[u8]> {
    let mut reply = Vec::new();
    context.encode_reply(&mut reply);
    reply.into()
}

impl Coordinator {
    /// Executes an admitted mutation that leaves a set of siblings.
    pub(crate) fn run_set_write(
        &self,
        turn: &mut Turn<'_>,
        token: Token,
        mut op: WriteOp,
        change: &Change<'_>,
        holders: &[HolderInfo],
    ) -> Result<(), ColdValue> {
        let (context, value) = match *change {
            Change::PutWithContext(context, value) => (CausalContext::decode(context.as_bytes()), value),
            Change::Put(value) => (None, value),
            Change::Remove | Change::Item(_) => return Ok(()),
        };
        let mut set = Vec::new();
        let mut made = None;
        let existed = op.existed();
        let mut update = |existing: Existing| {
            op.found = Found::at_coordinator(existing.meta.is_some_and(|meta| !meta.removed));
            if let Some(meta) = existing.meta {
                self.shared.clock.observe(meta.version.time);
            }
            let version = self.shared.clock.next(turn.now);
            let writer = Dot::writer_after(version.writer, existing.losses);
            let siblings = existing.siblings;
            let (siblings, dot) = match &context {
                Some(context) => {
                    let updated = siblings.update(context, value, writer, version.time)?;
                    (updated.siblings, Some(updated.dot))
                }
                None => (siblings.replaced_by(Version { writer, ..version }, value), None),
            };
            made = Some((version, dot));
            Some((version, siblings))
        };
        let written = self.shared.replica.rewrite(
            op.partition,
            (&op.key, op.request),
            existed,
            &mut update,
            &mut set,
        )?;
        let Some((version, dot)) = made else {
            self.refuse_context(turn, &op);
            return Ok(());
        };
        op.version = version;
        if written == Written::NoSpace {
            self.refuse_space(turn, op.partition, &op.client, op.request);
            return Ok(());
        }
        if let (Some(context), Some(dot)) = (context, dot) {
            op.payload = Some(reply_of(&context.after(dot)));
        }
        let value = Some(Value { bytes: &set, version: 0 });
        let write = Write { key: op.key, version, value, form: Form::Set, request: op.request };
        self.send_writes(turn, token, &mut op, &write, holders);
        self.wait_or_finish(turn, token, op);
        Ok(())
    }

    /// Rejects a context that became invalid after admission, which happens only if the clock stepped back.
    fn refuse_context(&self, turn: &mut Turn<'_>, op: &WriteOp) {
        self.shared.reply_cache.forget(op.request);
        self.shared.answer_status(turn, &op.client, Status::Malformed);
    }
}
