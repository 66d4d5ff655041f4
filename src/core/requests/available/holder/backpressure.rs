//! Disk backpressure for writes from other members.
//!
//! Coordinators shed client writes when the log buffer is half full. When it is full, a holder silently drops
//! replicated writes, hints and read repairs, and their senders treat it as late. When the disk has recovered, the
//! controller starts the same catch-up as after a pause.
//!
//! Invariant: dropping a write fences its partition, because the write may be acknowledged without this node.

use super::Holder;
use crate::cluster::Turn;
use crate::requests::shared::RequestContext;
use violet_base::metrics::Metric;
use violet_base::peer::Write;

impl Holder {
    /// Whether the caller must drop this write. If so, it has been counted and its partition is fenced.
    #[inline]
    pub(crate) fn sheds(&self, turn: &mut Turn<'_>, write: &Write<'_>) -> bool {
        self.shared.replica.journal.is_saturated() && self.shed_if_new(turn, write)
    }

    #[cold]
    fn shed_if_new(&self, turn: &mut Turn<'_>, write: &Write<'_>) -> bool {
        let RequestContext { replica, states, clock, .. } = &*self.shared;
        let partition = RequestContext::partition_of(turn, &write.key);
        let held = replica.meta(partition, &write.key);
        let changes_nothing = !write.form.is_siblings()
            && held.is_some_and(|held| !held.is_siblings() && write.version <= held.version);
        if changes_nothing {
            return false;
        }
        clock.observe(write.version.time);
        states.on_dropped_write(turn.now, partition);
        turn.outbox.count(Metric::PeerShedDisk);
        true
    }
}
