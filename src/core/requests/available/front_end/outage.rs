//! Decides when a cache answers "no such key" without proof, because an outage may keep the key's replicas away for long.
//!
//! A cache may drop any key, so a miss is always a valid result of a read. Conditions and counters still wait.

use super::FrontEnd;
use crate::cluster::Turn;
use crate::replica::state::Network;
use crate::requests::shared::RequestContext;
use violet_base::time::{Duration, Instant};
use violet_wire::Key;

/// The survivors may fence themselves when most members fail and when they return, and serve again within this time.
/// A cache waits that long for a reachable replica, which would otherwise turn all its keys into misses.
const SURVIVORS_SYNC_WITHIN: Duration = Duration::from_secs(4);

impl FrontEnd {
    /// Whether a read misses once the reachable holders have responded without a value.
    #[inline]
    pub(super) fn prefers_miss(&self, turn: &Turn<'_>, partition: u16) -> bool {
        self.shared.replica.eviction.is_configured() && self.is_in_outage(turn, partition)
    }

    /// Whether a read that must touch its item misses at once. Only a current or former replica evaluates a touch, so the hit
    /// of a fallback replica would end in a timeout.
    pub(crate) fn misses_before_touch(&self, turn: &Turn<'_>, key: &Key) -> bool {
        let partition = RequestContext::partition_of(turn, key);
        self.prefers_miss(turn, partition)
            && !(turn.view.replicas_of(partition).iter().copied())
                .chain(turn.view.former_replicas(partition))
                .any(|member| turn.is_available(member))
    }

    /// Whether an outage may keep every replica of the partition from answering for long: one is unavailable, or this
    /// node has lost most members, whose successors answer "unknown" for every key that they lack.
    #[inline(never)]
    fn is_in_outage(&self, turn: &Turn<'_>, partition: u16) -> bool {
        let mut replicas =
            turn.view.replicas_of(partition).iter().chain(turn.view.oldest_replicas(partition));
        let is_available = |member: &u16| turn.is_available(*member);
        if replicas.clone().all(is_available) && self.shared.states.condition().network == Network::Connected
        {
            return false;
        }
        if !replicas.any(is_available) {
            return true;
        }
        let changes = (0..).zip(turn.view.members()).map(|(index, member)| match turn.is_usable(index) {
            true => member.peer.unreachable_at(),
            false => member.peer.heard_at(),
        });
        // A fence clears this node's suspicions, so the failed members look reachable for a moment.
        let since = changes.fold(self.shared.states.fenced_at(), Instant::max);
        SURVIVORS_SYNC_WITHIN <= turn.now.since(since)
    }
}
