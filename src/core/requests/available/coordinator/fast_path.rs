//! The coordinator's part of a CURP [witnessed write](crate::requests::available::front_end::fast_path).
//!
//! Invariant: it confirms only a write that it has stored under the front end's version.

use super::Coordinator;
use crate::cluster::{HolderInfo, Turn};
use crate::ids::MemberId;
use crate::peer::{FastPath, Message};
use crate::requests::available::mutation::sum_of;
use crate::storage::Meta;
use crate::time::Instant;

impl Coordinator {
    /// Whether the front end's version is usable: nothing here is newer, both nodes see the same holders, none is low
    /// on memory, and clock skew is too small to upset age-based decisions.
    pub(super) fn takes_version(
        &self,
        turn: &Turn<'_>,
        fast_path: &FastPath,
        held: Option<Meta>,
        holders: &[HolderInfo],
    ) -> bool {
        let at = Instant::from_nanos(fast_path.version.time);
        let now = self.shared.clock.latest(turn.now);
        let is_near = at.since(now).max(now.since(at)) < self.shared.settings.patience;
        let is_newest = held.is_none_or(|held| held.version < fast_path.version)
            && self.shared.replica.wiped_at() < fast_path.version.time;
        is_near
            && !self.shared.is_sync()
            && is_newest
            && fast_path.holders == sum_of(turn, holders)
            && !self.shared.is_short(turn, holders)
    }

    /// Confirms the write to the front end, which may then acknowledge it before replication completes.
    pub(super) fn promise(&self, turn: &mut Turn<'_>, front_end: Option<MemberId>, fast_path: &FastPath) {
        if let Some(front_end) = front_end.and_then(|member| turn.view.index_of(member)) {
            let message = Message::Witnessed { token: fast_path.token };
            self.shared.send(turn, front_end, &message);
        }
    }
}
