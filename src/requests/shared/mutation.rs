//! What a request changes, and the holders of its key: front end and coordinator decide by them which member orders it.

use crate::cluster::HolderInfo;
use crate::requests::Turn;
use violet_client::wire::Context;
use violet_client::{Key, Operation, Value};

/// What a mutation does, and which members answer for its key now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mutation<'a> {
    pub(crate) partition: u16,
    pub(crate) key: Key,
    pub(crate) change: Change<'a>,
    pub(crate) holders: &'a [HolderInfo],
}

impl Mutation<'_> {
    /// A member's place among the holders.
    pub(crate) fn place_of(&self, member: u16) -> Option<usize> {
        self.holders.iter().position(|holder| holder.member == member)
    }

    /// The holder at a place, unless it is this node.
    pub(crate) fn other_at(&self, place: usize, me: u16) -> Option<u16> {
        self.holders.get(place).map(|holder| holder.member).filter(|member| *member != me)
    }

    /// The place of the holder that coordinates: the first one that takes requests and uses the layout in force here.
    /// One that does not, a newcomer most likely, does not know all holders yet. For a request that `is_repeated` it
    /// must not have been silent for a third of the usual time.
    pub(crate) fn leading_place(&self, turn: &Turn<'_>, is_repeated: bool) -> usize {
        let may_lead = |holder: &HolderInfo| {
            let peer = &turn.view.member(holder.member).peer;
            let status = peer.member_status();
            let takes_part = status.joined && status.layout == turn.view.layout();
            let is_silent = || is_repeated && peer.is_silent(turn.now, turn.suspect_after / 3);
            holder.member == turn.view.me() || (takes_part && !is_silent())
        };
        self.holders.iter().position(may_lead).unwrap_or(0)
    }
}

/// What a mutation does to its key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change<'a> {
    /// A value replaces all that is there.
    Put(Value<'a>),
    /// A value replaces what its writer has seen.
    PutWithContext(Context<'a>, Value<'a>),
    /// Nothing is left.
    Remove,
}

impl<'a> Change<'a> {
    /// The change that a request asks for, and of which key.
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
            Self::Remove => None,
        }
    }

    pub(crate) fn is_removal(&self) -> bool {
        matches!(self, Self::Remove)
    }
}

/// Sum of the names of these holders: the same for two members that see the same ones.
pub(crate) fn sum_of(turn: &Turn<'_>, holders: &[HolderInfo]) -> u64 {
    holders.iter().fold(0, |sum, holder| sum.wrapping_add(turn.view.member(holder.member).id.0))
}
