//! PutWithContext: a write that updates a dotted version vector set.
//!
//! Routing, deduplication, hints and memory limits are those of a PUT. The whole set is replicated, and holders merge
//! it with theirs. A plain PUT over a set replaces only the siblings that the coordinator knows, and leaves a set.
//!
//! The reply cache stores no context. A retry gets an empty one, so the client must read before it can replace its
//! write.
//!
//! Invariant: the set is updated atomically, so concurrent writes at one coordinator both survive.

use crate::requests::op::Change;
use violet_base::time::Instant;
use violet_store::storage::siblings::{CausalContext, Dot};

/// Whether this cluster could have issued the mutation's context, if it has one. `now` is the latest time on any clock.
pub(crate) fn is_acceptable(change: &Change<'_>, now: Instant) -> bool {
    let Change::PutWithContext { context, .. } = change else { return true };
    let context = CausalContext::decode(context);
    context.is_some_and(|context| context.is_possible_at(now.as_nanos()))
}

/// The value of the reply to a change that has added the sibling `dot`.
pub(super) fn payload(change: &Change<'_>, dot: Dot) -> Option<Box<[u8]>> {
    let Change::PutWithContext { context, .. } = change else { return None };
    Some(reply_of(&CausalContext::decode(context)?.after(dot)))
}

/// The value of the reply to a retry: an empty causal context, because the reply cache stores none.
pub(super) fn retry_payload() -> Box<[u8]> {
    reply_of(&CausalContext::default())
}

fn reply_of(context: &CausalContext) -> Box<[u8]> {
    let mut reply = Vec::new();
    context.encode_reply(&mut reply);
    reply.into()
}
