//! Applies one frame of a [write group](crate::requests::available::coordinator::group), with one response for all its writes.
//!
//! Invariant: each write has the same effect as if it had arrived alone.

use super::Holder;
use crate::cluster::Turn;
use crate::ids::Token;
use crate::peer::{GroupEntry, GroupOutcome, Message, WriteOutcome};
use crate::requests::shared::{PerRequest, Shared};

impl Holder {
    /// Handles [`Message::Writes`].
    pub fn on_writes(&self, turn: &mut Turn<'_>, from: u16, token: Token, encoded: &[u8]) {
        let (mut entries, mut outcome) = (PerRequest::new(), GroupOutcome::default());
        entries.extend(GroupEntry::decode_all(encoded));
        let mut keys = PerRequest::new();
        keys.extend(
            entries.iter().map(|entry| (Shared::partition_of(turn, &entry.write.key), &entry.write.key)),
        );
        self.shared.replica.prefetch(&keys);
        for GroupEntry { place, replaces, session, write } in &entries {
            let stored = (!self.sheds(turn, write))
                .then(|| self.take_write(turn, write, *session, None, *replaces, false));
            if let Some((WriteOutcome::Applied, existed)) = stored {
                outcome.applied |= 1 << place;
                outcome.existed |= u64::from(existed) << place;
            } else {
                outcome.failed |= 1 << place;
            }
        }
        self.shared.send(turn, from, &Message::WritesStored { token, outcome });
    }
}
