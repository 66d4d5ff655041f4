//! Room for a larger value, before anything is replaced.
//!
//! A PUT that does not fit leaves the old value where it was. When a holder says that its memory is running out, the
//! coordinator therefore has all holders keep room for a value that is larger than the one it holds, and refuses the
//! PUT when one of them has none. The question travels with the one about repeats (`completion`). A value that is no
//! larger always fits, and while there is memory no holder is asked.
//!
//! A holder that has no room all the same, because memory ran out within moments, forgets its old value; the new one
//! stays with the others.

use crate::cluster::HolderInfo;
use crate::peer::Room;
use crate::requests::shared::mutation::{Change, Mutation};
use crate::requests::{Coordinator, Shared, Turn};

/// What a value takes in a set of siblings beside its own bytes, at most.
const BESIDE_BYTES: usize = 128;

impl Coordinator {
    /// The room that holders have to keep for a mutation, if they have to be asked.
    pub(super) fn room_for(&self, turn: &Turn<'_>, mutation: &Mutation<'_>) -> Option<Room> {
        if !self.shared.is_short(turn, mutation.holders) {
            return None;
        }
        let mut bytes = Vec::new();
        let held = self.shared.replica.read_record(mutation.partition, &mutation.key, &mut bytes)?;
        let held_bytes = held.value?.bytes.len();
        let value_bytes = match mutation.change {
            Change::Remove => return None,
            Change::Put(value) if !held.is_set => value.bytes.len(),
            Change::Put(value) | Change::PutWithContext(_, value) => {
                held_bytes + value.bytes.len() + BESIDE_BYTES
            }
        };
        let value_bytes = u32::try_from(value_bytes).expect("two values are no 4 GiB");
        (held_bytes < value_bytes as usize).then_some(Room { key: mutation.key, value_bytes })
    }
}

impl Shared {
    /// Whether the memory of this node or of another holder is running out.
    pub(crate) fn is_short(&self, turn: &Turn<'_>, holders: &[HolderInfo]) -> bool {
        let is_short = |holder: &HolderInfo| turn.view.member(holder.member).peer.member_status().short;
        !inject!(self.replica, nobody_keeps_room) && (self.replica.is_short() || holders.iter().any(is_short))
    }
}
