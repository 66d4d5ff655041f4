//! What a coordinator knows about the other copies of a write. The [commit point](super::commit) decides by it.

use crate::replica::state::Skip;
use violet_base::ids::MemberId;
use violet_base::time::Instant;

/// One holder of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub(crate) member: MemberId,
    /// If the holder is a fallback replica, the replica for which it stores a hint.
    pub(crate) hint_for: Option<MemberId>,
    pub(crate) state: TargetState,
    pub(crate) sent_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TargetState {
    Waiting,
    /// The holder is late and a hint replaces it, but it may still serve reads, so the write is retransmitted.
    Overdue,
    /// The holder has no memory for a new key. It gets the write again as an overwrite, once the others have answered.
    Refused,
    Acknowledged,
    Skipped(Skip),
}

impl TargetState {
    /// Whether an answer is outstanding.
    pub(crate) fn is_open(self) -> bool {
        matches!(self, Self::Waiting | Self::Overdue)
    }

    /// Whether the holder can no longer serve the previous value.
    pub(crate) fn is_settled(self) -> bool {
        matches!(self, Self::Acknowledged | Self::Skipped(_))
    }
}

/// One replica of a write or read group. The masks have a bit per operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupTarget {
    pub(crate) member: MemberId,
    pub(crate) sent: u64,
    pub(crate) waiting: u64,
}
