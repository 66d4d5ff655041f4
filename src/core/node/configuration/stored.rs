//! What the item guard keeps in the log, at the end of the [cluster state](crate::node::metadata::persisted_state).
//!
//! Invariant: a node keeps its life only together with its votes, and its current copies only if every write that it has
//! acknowledged was fsynced.

use super::hold::HOLD_FOR;
use super::leases::Grants;
use super::message::Doubts;
use super::value::{Configuration, Id, Life};
use super::{Configurator, State, Step, speaks_configuration};
use crate::cluster::paxos::Acceptor;
use crate::node::metadata::persisted_state::PersistedState;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use violet_base::ids::MemberId;
use violet_base::peer::PartitionSet;
use violet_base::sorted::VecSet;
use violet_base::time::Instant;

/// It is encoded with `postcard`: fields can only be appended.
#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    life: Life,
    void_until: u64,
    value: Option<Configuration>,
    acceptor: Acceptor<Configuration>,
    /// The number of partitions, and the current copies.
    current: (u16, PartitionSet),
    listed: Option<VecSet<Id>>,
    doubts: Doubts,
    has_timed_items: bool,
    is_held: bool,
}

impl Configurator {
    /// Continues from the log of the previous process, which had these other members in its layouts. Without its state,
    /// the log comes from another cluster.
    pub(crate) fn recall(
        &self,
        now: Instant,
        persisted: Option<&PersistedState>,
        members: &VecSet<MemberId>,
    ) {
        let (state, members) = (&mut *self.state.lock(), members.iter().map(|id| id.0));
        let persisted = persisted.filter(|it| it.cluster != 0 && self.is_used);
        let stored = persisted.and_then(|it| postcard::from_bytes::<Stored>(&it.configuration).ok());
        match (persisted, stored.filter(|_| speaks_configuration(self.link.key().newest()))) {
            (None, _) => {}
            (_, Some(stored)) => self.restore(now, state, stored),
            (Some(persisted), None) => {
                (state.void_until, state.founding.has_timed_items) = (persisted.until.as_nanos(), true);
                state.founding.listed = Some(members.clone().chain([self.me]).collect());
            }
        }
        if state.founding.has_timed_items {
            members.for_each(|id| _ = state.founding.doubts.entry(id).or_default());
            state.founding.doubts_layout = true;
        }
        self.metadata.note_configuration(self.encode(state), false);
    }

    fn restore(&self, now: Instant, state: &mut State, stored: Stored) {
        let Stored { life, void_until, value, acceptor, current, listed, doubts, has_timed_items, is_held } =
            stored;
        state.held_until = (is_held && self.is_on).then_some(now + HOLD_FOR);
        (state.void_until, state.value) = (void_until, value.map(Arc::new));
        (state.founding.listed, state.founding.doubts) = (listed, doubts);
        state.founding.has_timed_items = has_timed_items;
        (state.grants, state.adopted_at) = (Grants::unknown_until(now), now);
        // A log that has lost entries may have lost votes and writes.
        if !self.replica.completeness.is_salvaged() {
            state.voting.accepted_at = acceptor.has_accepted().then_some(now);
            (state.life, state.acceptor) = (life, acceptor);
            if current.0 == self.view.load().partitions() {
                state.copies.current = current.1;
            }
        }
    }

    fn encode(&self, state: &State) -> Vec<u8> {
        if !self.is_used || !speaks_configuration(self.link.key().newest()) {
            return Vec::new();
        }
        let is_sync = self.replica.journal.commit_queue().is_some();
        let current = if is_sync { state.copies.current.clone() } else { PartitionSet::default() };
        let stored = Stored {
            life: state.life,
            void_until: state.void_until,
            value: state.value.as_deref().cloned(),
            acceptor: state.acceptor.clone(),
            current: (self.view.load().partitions(), current),
            listed: state.founding.listed.clone(),
            doubts: state.founding.doubts.clone(),
            has_timed_items: state.founding.has_timed_items,
            is_held: state.held_until.is_some(),
        };
        postcard::to_extend(&stored, Vec::new()).expect("a vector takes any length")
    }
}

impl Step<'_, '_> {
    /// Appends the state to the log, if it has changed.
    pub(super) fn store(&mut self) {
        (self.state.must_store, self.state.stored_current) = (false, self.state.copies.current.clone());
        if self.node.replica.journal.keeps_data() {
            self.node.metadata.note_configuration(self.node.encode(self.state), true);
        }
    }
}
