//! Prunes the partitions in which another member's pull has found deleted values.
//!
//! A node can miss a tombstone without any outage, for example while only its link to the coordinator is cut. The other replicas
//! do not copy such values back, so this check holds nothing up.

use super::Reconciler;
use super::prune::Prune;
use crate::cluster::Turn;
use violet_base::ids::MemberId;
use violet_base::peer::PartitionSet;
use violet_base::sorted::VecMap;

#[derive(Debug, Default)]
pub(super) struct Reported {
    /// The reports that wait for the next prune.
    waiting: VecMap<MemberId, PartitionSet>,
    pub(super) prune: Option<Prune>,
}

impl Reconciler {
    /// Handles a [`Notice::Outdated`](violet_base::peer::notice::Notice::Outdated).
    pub fn on_outdated(&self, from: MemberId, partitions: &PartitionSet) {
        self.state.lock().reported.waiting.entry(from).or_default().add_all(partitions);
    }

    /// Advances the prune by a bounded amount of work.
    pub fn check_reports(&self, turn: &mut Turn<'_>) {
        let (local, Reported { waiting, prune }) = (&self.local, &mut self.state.lock().reported);
        if prune.is_none() {
            for (member, partitions) in std::mem::take(waiting) {
                prune.get_or_insert_default().add(local, turn, member, &partitions, None);
            }
        }
        if let Some(ended) = prune.take_if(|prune| prune.advance(local, turn)) {
            ended.log_missed_tombstones(turn);
        }
    }
}
