//! A decoded mutation, and coordinator selection from the preference list.
//!
//! Invariant: front ends and coordinators select by the same rule, `Mutation::leading_place`.

use super::items::is_conditional;
use crate::cluster::HolderInfo;
use crate::replica::state::timeouts::RETRY_BYPASS_DIVISOR;
use crate::requests::Turn;
use violet_client::wire::Context;
use violet_client::wire::item::{self, Command, Verb};
use violet_client::{Key, Operation, Request, Value};

/// A change to a key, with the key's current holders.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mutation<'a> {
    pub(crate) partition: u16,
    pub(crate) key: Key,
    pub(crate) change: Change<'a>,
    pub(crate) holders: &'a [HolderInfo],
}

impl Mutation<'_> {
    /// A member's index among the holders.
    pub(crate) fn place_of(&self, member: u16) -> Option<usize> {
        self.holders.iter().position(|holder| holder.member == member)
    }

    /// The holder at an index, unless it is this node.
    pub(crate) fn other_at(&self, place: usize, me: u16) -> Option<u16> {
        self.holders.get(place).map(|holder| holder.member).filter(|member| *member != me)
    }

    /// The index of the coordinator: the first holder that has joined and uses this node's layout. Any other may not
    /// know all holders yet. A retry also bypasses holders that have been silent for a third of `suspect_after`.
    pub(crate) fn leading_place(&self, turn: &Turn<'_>, is_repeated: bool) -> usize {
        let may_lead = |member| {
            let peer = &turn.view.member(member).peer;
            let status = peer.member_status();
            let is_silent =
                || is_repeated && peer.is_silent(turn.now, turn.suspect_after / RETRY_BYPASS_DIVISOR);
            status.joined && status.layout == turn.view.layout() && !is_silent()
        };
        self.holders.iter().position(|it| it.member == turn.view.me() || may_lead(it.member)).unwrap_or(0)
    }
}

/// What a mutation does to its key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change<'a> {
    /// Replaces all values.
    Put(Value<'a>),
    /// Replaces the values that its causal context covers.
    PutWithContext(Context<'a>, Value<'a>),
    Remove,
    /// Stores what the command evaluates to.
    Item(&'a Command<'a>),
}

impl<'a> Change<'a> {
    /// The key and change of a request, if it is a mutation. An item command is decoded into `slot`.
    #[inline]
    pub(crate) fn decode<'d: 'a>(
        request: &Request<'d>,
        datagram: &'d [u8],
        slot: &'a mut Option<Command<'d>>,
    ) -> Option<(Key, Self)> {
        if !matches!(request.operation, Operation::Unknown(item::COMMAND)) {
            return Self::of(&request.operation);
        }
        let (key, command) =
            Command::decode(request.format, datagram).ok().filter(|(_, it)| it.verb != Verb::Get)?;
        Some((key, Self::of_item(slot.insert(command))))
    }

    /// The change of an item mutation.
    pub(crate) fn of_item(command: &'a Command<'a>) -> Self {
        if command.verb == Verb::Remove && !is_conditional(command) {
            Self::Remove
        } else {
            Self::Item(command)
        }
    }

    /// The key and change of an operation, if it is a mutation other than an item command.
    pub(crate) fn of(operation: &Operation<'a>) -> Option<(Key, Self)> {
        match *operation {
            Operation::Put { key, value } => Some((key, Self::Put(value))),
            Operation::PutWithContext { key, context, value } => {
                Some((key, Self::PutWithContext(context, value)))
            }
            Operation::Remove { key } => Some((key, Self::Remove)),
            _ => None,
        }
    }

    pub(crate) fn value(&self) -> Option<Value<'a>> {
        match *self {
            Self::Put(value) | Self::PutWithContext(_, value) => Some(value),
            Self::Remove | Self::Item(_) => None,
        }
    }

    pub(crate) fn is_removal(&self) -> bool {
        matches!(self, Self::Remove)
    }
}

/// An order-independent checksum, with which two members compare their sets of holders.
pub(crate) fn sum_of(turn: &Turn<'_>, holders: &[HolderInfo]) -> u64 {
    holders.iter().fold(0, |sum, holder| sum.wrapping_add(turn.view.member(holder.member).id.0))
}
