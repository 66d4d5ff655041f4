//! Write coalescing: a run of sets or of increments for one key becomes one request.
//!
//! Separate requests would each wait a round trip, because a retry could reorder them. One request executes at most once, so
//! the run takes effect as a whole or not at all, in every mode. Other verbs are not merged: their results, such as that of a
//! decrement that stops at zero, cannot be derived from the last one.
//!
//! Invariant: each command gets the reply that it would get if the run executed without interruption.

use crate::replica::numbers::token_of;
use crate::requests::shared::items::encoded;
use violet_wire::Value;
use violet_wire::item::{Command, Expiry, Reply, Verb, number_of};
use xxhash_rust::xxh3::xxh3_64;

/// A command whose reply comes from an earlier slot's request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Merged {
    /// The distance in slots from the request that this command was merged into.
    pub(super) offset: usize,
    /// The amount to add, if the command is an increment.
    pub(super) delta: u64,
}

/// The command with the effect of `earlier` followed by `later`, if there is one.
pub(super) fn merge<'a>(earlier: &Command<'_>, later: &Command<'a>) -> Option<Command<'a>> {
    // A missing counter must be created by the first command or by none, and must not expire at once.
    let creates_alike =
        earlier.initial.is_some() == later.initial.is_some() && !matches!(earlier.expiry, Expiry::AtMs(_));
    match (earlier.verb, later.verb) {
        _ if earlier.token != 0 || later.token != 0 => None,
        (Verb::Set, Verb::Set) if later.expiry != Expiry::Keep => Some(*later),
        (Verb::Increment, Verb::Increment) if creates_alike => Some(Command {
            delta: earlier.delta.wrapping_add(later.delta),
            initial: earlier.initial.map(|initial| initial.wrapping_add(later.delta)),
            expiry: earlier.expiry,
            value: Value { bytes: &[], version: earlier.value.version },
            ..*later
        }),
        _ => None,
    }
}

impl Merged {
    /// Derives the reply to the preceding command from this one's. That command's item was overwritten, so it gets a token
    /// that matches no item.
    pub(super) fn reply_before(&self, own_reply: &[u8]) -> Box<[u8]> {
        let Some(reply) = Reply::decode(own_reply) else { return Box::default() };
        let digits = number_of(reply.value.bytes)
            .map(|number| number.wrapping_sub(self.delta).to_string())
            .unwrap_or_default();
        let token = token_of(xxh3_64(&reply.token.to_le_bytes()));
        encoded(&Reply { token, value: Value { bytes: digits.as_bytes(), ..reply.value }, ..reply })
    }
}
