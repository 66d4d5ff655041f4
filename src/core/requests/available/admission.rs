//! Admission control for single, grouped and sole-replica writes, by the space that their holders have.
//!
//! Invariant: a write is refused only before it is stored. A replica that then cannot take it becomes incomplete.

use crate::cluster::{HolderInfo, Turn};
use crate::requests::shared::RequestContext;
use violet_base::time::Duration;

/// A replica that had no memory is not offered new keys for this long.
const SPACE_PAUSE: Duration = Duration::from_millis(200);
/// How long a member's report of ample space is trusted. It cannot use up that space sooner.
const STATUS_VALID_FOR: Duration = Duration::from_secs(2);

/// What must happen to a write before it is stored, from the best case to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Store,
    /// A holder may be nearly full, so a write that needs space must [reserve](super::coordinator::room) it.
    Reserve,
    /// A holder has recently run out of space. A new key is refused at once, and a larger value must reserve its space.
    RefuseNewKeys,
    /// This node's disk is behind.
    Shed,
    /// This node's disk is read-only.
    RefuseAll,
}

impl RequestContext {
    /// The verdict for a write that goes to this node and to `others`.
    #[inline]
    pub(super) fn admission(&self, turn: &Turn<'_>, others: impl IntoIterator<Item = u16>) -> Verdict {
        if self.replica.journal.is_read_only() {
            return Verdict::RefuseAll;
        }
        if self.replica.journal.is_behind() {
            return Verdict::Shed;
        }
        let mut is_short = self.replica.is_short();
        for other in others {
            let peer = &turn.view.member(other).peer;
            if peer.refused_space_within(turn.now, SPACE_PAUSE) {
                return Verdict::RefuseNewKeys;
            }
            is_short |= peer.may_be_short(turn.now, STATUS_VALID_FOR);
        }
        if is_short && !inject!(self.replica, memory_is_not_reserved) {
            Verdict::Reserve
        } else {
            Verdict::Store
        }
    }

    /// Whether this node or any holder is known to be nearly full.
    pub(super) fn is_short(&self, turn: &Turn<'_>, holders: &[HolderInfo]) -> bool {
        let is_short = |holder: &HolderInfo| turn.view.member(holder.member).peer.member_status().short;
        !inject!(self.replica, memory_is_not_reserved)
            && (self.replica.is_short() || holders.iter().any(is_short))
    }
}
