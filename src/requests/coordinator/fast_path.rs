//! The coordinator's part of a [witnessed write](crate::requests::front_end::fast_path).

use crate::cluster::HolderInfo;
use crate::ids::MemberId;
use crate::peer::{FastPath, Message};
use crate::requests::shared::mutation::sum_of;
use crate::requests::{Coordinator, Turn};
use crate::storage::Meta;
use crate::time::Instant;

impl Coordinator {
    /// Whether a write can have the version that its front end chose: nothing here is newer, all holders of the key
    /// know of the write and have room for it, and the clocks are not so far apart that what is done by age would be
    /// done wrongly.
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
            && is_newest
            && fast_path.holders == sum_of(turn, holders)
            && !self.shared.is_short(turn, holders)
    }

    /// A write is ordered here, and stays: its client may be told before the other holders have it from here.
    pub(super) fn promise(&self, turn: &mut Turn<'_>, front_end: Option<MemberId>, fast_path: &FastPath) {
        if let Some(front_end) = front_end.and_then(|member| turn.view.index_of(member)) {
            let message = Message::Witnessed { token: fast_path.token };
            self.shared.send(turn, front_end, &message);
        }
    }
}
