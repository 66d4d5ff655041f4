//! Memory reservation before a write that needs space: a new key, or a larger value.
//!
//! While any holder may be nearly full, the coordinator reserves space on all replicas with a [completion
//! check](super::completion), and refuses the write if one has none. A value that is no larger always fits. If memory
//! runs out too suddenly for this, the full holder drops its old value and the others keep the new one.
//!
//! Invariant: a refused write was never stored.

use super::Coordinator;
use crate::cluster::Turn;
use crate::requests::available::admission::Verdict;
use crate::requests::available::arrival::Arrival;
use crate::requests::op::Change;
use crate::requests::shared::evaluate::Decision;
use crate::requests::shared::store::{Decided, Update};
use violet_base::peer::Room;

/// The maximum overhead of one value in a sibling set.
const SIBLING_OVERHEAD_BYTES: usize = 128;

/// The state of a write's reservation.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reservation {
    NotNeeded,
    /// This node has reserved the space, and no other replica has refused so far.
    Made {
        room: Room,
        is_new_key: bool,
    },
    Refused,
}

impl Reservation {
    /// What the other replicas must reserve.
    pub(super) fn room(self) -> Option<Room> {
        if let Self::Made { room, .. } = self { Some(room) } else { None }
    }
}

impl Coordinator {
    /// Reserves the space for a change on this node, if the verdict calls for that.
    #[inline]
    pub(super) fn reserve(
        &self,
        turn: &Turn<'_>,
        arrival: &Arrival<'_>,
        change: &Change<'_>,
        verdict: Verdict,
    ) -> Reservation {
        match verdict {
            Verdict::Reserve | Verdict::RefuseNewKeys => {
                self.reserve_growth(turn, &self.update_of(arrival.op, change, arrival.request), verdict)
            }
            Verdict::Store | Verdict::Shed | Verdict::RefuseAll => Reservation::NotNeeded,
        }
    }

    #[cold]
    fn reserve_growth(&self, turn: &Turn<'_>, update: &Update<'_>, verdict: Verdict) -> Reservation {
        let held_bytes = match self.shared.replica.read_record(update.partition, update.key, &mut Vec::new())
        {
            Ok(held) => held.and_then(|held| held.value).map(|value| value.bytes.len()),
            Err(cold) => Some(cold.bytes()),
        };
        let grown = self
            .stored_bytes(turn, update, held_bytes.unwrap_or(0))
            .filter(|bytes| held_bytes < Some(*bytes));
        let Some(value_bytes) = grown else { return Reservation::NotNeeded };
        let room = Room {
            key: *update.key,
            value_bytes: u32::try_from(value_bytes).expect("two values are less than 4 GiB"),
        };
        match held_bytes.is_none() {
            true if verdict == Verdict::RefuseNewKeys => Reservation::Refused,
            is_new_key if self.holder.reserve_memory(turn, &room) => Reservation::Made { room, is_new_key },
            _ => Reservation::Refused,
        }
    }

    /// A bound on the length of the value that a change would store now, if it would store one.
    fn stored_bytes(&self, turn: &Turn<'_>, update: &Update<'_>, held_bytes: usize) -> Option<usize> {
        let (mut encoded, given_bytes) =
            (Vec::new(), update.change.value().map_or(0, |value| value.bytes.len()));
        let decision =
            self.shared.decide(turn.now, update, &mut encoded).map(|Decided { decision, .. }| decision);
        match decision {
            Ok(Decision::Store { .. }) => Some(encoded.len().max(given_bytes)),
            Ok(Decision::UpdateSiblings) => Some(held_bytes + given_bytes + SIBLING_OVERHEAD_BYTES),
            // A command on a cold value starts again when that is in memory.
            Ok(Decision::Remove | Decision::Unchanged(_)) | Err(_) => None,
        }
    }
}
