//! Memory reservation before an overwrite with a larger value.
//!
//! While any holder is low on memory, the coordinator reserves space on all replicas with a [completion
//! check](super::completion), and refuses the PUT if one has none. A value that is no larger always fits. If memory
//! runs out too suddenly for this, the full holder drops its old value and the others keep the new one.
//!
//! Invariant: a refused PUT leaves the old value in place.

use super::Coordinator;
use crate::cluster::Turn;
use crate::peer::Room;
use crate::requests::available::mutation::Mutation;
use crate::requests::op::{Change, Extension};
use violet_client::members::item;
use violet_client::wire::item::Verb;

/// The maximum overhead of one value in a sibling set.
const SIBLING_OVERHEAD_BYTES: usize = 128;

impl Coordinator {
    /// The reservation that a mutation needs, if any.
    pub(super) fn room_for(&self, turn: &Turn<'_>, mutation: &Mutation<'_>) -> Option<Room> {
        if !self.shared.is_short(turn, mutation.holders) {
            return None;
        }
        let mut bytes = Vec::new();
        let (held_bytes, is_set) =
            match self.shared.replica.read_record(mutation.partition, &mutation.key, &mut bytes) {
                Ok(held) => (held?.value?.bytes.len(), held?.form.is_set()),
                Err(cold) => (cold.bytes(), false),
            };
        let value_bytes = match mutation.change {
            Change::Remove => return None,
            Change::Item(command) => {
                let verb = Extension::split(command).map_or(command.verb, |(inner, _)| inner.verb);
                let kept = if matches!(verb, Verb::Append | Verb::Prepend) { held_bytes } else { 0 };
                kept + item::HEAD_BYTES + command.name.len() + command.value.bytes.len()
            }
            Change::Put(value) if !is_set => value.bytes.len(),
            Change::Put(value) | Change::PutWithContext { value, .. } => {
                held_bytes + value.bytes.len() + SIBLING_OVERHEAD_BYTES
            }
        };
        let value_bytes = u32::try_from(value_bytes).expect("two values are no 4 GiB");
        (held_bytes < value_bytes as usize).then_some(Room { key: mutation.key, value_bytes })
    }
}
