//! The one answer to "is this copy complete?". Misses, conditions, scans, backups, pruning and capacity checks derive from it.
//!
//! Invariant: a gap is recorded before it can be seen, so a reader looks its key up first and takes the status afterwards.

use super::{ReplicaState, Rules};
use crate::cluster::ClusterView;
use crate::replica::proofs::Proof;
use violet_base::ids::MemberId;
use violet_base::peer::scan::Coverage;

/// What this node knows about its copy of one partition.
#[derive(Clone, Copy, Debug)]
pub struct CopyStatus {
    /// Whether the copy receives and serves writes.
    pub state: ReplicaState,
    /// What the copy lacks, apart from the writes that a pending sync will bring. Never [`Coverage::Stale`].
    pub contents: Coverage,
    /// The copy was compared with every other replica since either of them was last absent.
    is_compared: bool,
}

impl CopyStatus {
    /// Which keys the copy has right now.
    #[must_use]
    pub fn coverage(self) -> Coverage {
        if self.state.has_current_records() { self.contents } else { self.contents.max(Coverage::Stale) }
    }

    /// Whether the copy is in sync, and is not known to lack any record.
    #[must_use]
    pub fn is_complete(self) -> bool {
        self.coverage() == Coverage::Complete
    }

    /// Whether the copy is complete, and comparisons with all other replicas have confirmed it.
    #[must_use]
    pub fn is_confirmed(self) -> bool {
        self.is_complete() && self.is_compared
    }

    /// Whether the copy was complete when it was last in sync.
    #[must_use]
    pub fn has_no_gap(self) -> bool {
        self.contents == Coverage::Complete
    }
}

impl Rules {
    /// The status of this node's copy of a partition.
    #[inline]
    #[must_use]
    pub fn status(&self, view: &ClusterView, partition: u16) -> CopyStatus {
        let (completeness, proof) = (&self.replica.completeness, self.replica.proofs.of(partition));
        let is_replica = |member: MemberId| {
            view.is_settled() && view.index_of(member).is_some_and(|it| view.is_replica_of(partition, it))
        };
        let contents = if completeness.is_orphaned(partition) {
            Coverage::Orphaned
        } else if completeness.lacks_from(partition, |source| !is_replica(source)) {
            Coverage::Lacking
        } else if completeness.is_incomplete(partition) || proof.is_gap() {
            Coverage::Partial
        } else {
            Coverage::Complete
        };
        CopyStatus { state: self.state(view, partition), contents, is_compared: proof == Proof::Complete }
    }

    /// See [`CopyStatus::coverage`].
    #[must_use]
    pub fn coverage(&self, view: &ClusterView, partition: u16) -> Coverage {
        let status = self.status(view, partition);
        if inject!(self.replica, scans_trust_syncing_copies) { status.contents } else { status.coverage() }
    }
}
