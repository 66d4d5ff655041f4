//! One node's state in the chain of one partition (van Renesse and Schneider 2004). It makes every safety decision of
//! the data path and knows no storage, network or time, so the model checker runs it as it is.
//!
//! ```text
//!   head:      Open ──freeze──► Frozen ──seal──► Sealed ──new epoch──► Open
//!                ▲────thaw────────┘
//!   newcomer:  Open (copies) ──offer──► Offered ──new epoch──► Open (member, if its head's proposal was granted)
//!                ▲───────withdraw─────────┘
//! ```
//!
//! Invariant: the writes that a member has applied are a prefix of its predecessor's, and it keeps each of them until the
//! tail has confirmed it.

use super::chains::{Chain, Epoch, Id, Ids};
use std::collections::VecDeque;

/// Numbers the writes of a partition. It continues across epochs.
pub type Sequence = u64;
/// Numbers the freezes of a head, so that a newcomer cannot join with the copy of an earlier one.
pub type FreezeId = u64;

/// A partition whose copy is offered, with the epoch and the freeze of that copy.
pub type Offer = (u16, Epoch, FreezeId);

/// The progress of a chain's growth or reordering.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Phase {
    /// No change of the chain is in progress.
    #[default]
    Open,
    /// The head orders no writes, so that the chain drains and a newcomer catches up.
    Frozen(FreezeId),
    /// The head has proposed the next chain, which may go on without any of the current members. It also stops reads.
    Sealed,
    /// This node has a copy and may become a member without notice, so it must not change the copy.
    Offered,
}

/// What to do with a write from the predecessor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The write is the next in sequence, and should be applied.
    Next,
    /// The write was already applied. The sender lacks the confirmation.
    Duplicate,
    /// An earlier write is missing.
    Early,
    /// The write belongs to another epoch, or this node has no predecessor in the chain.
    Foreign,
}

/// The state of one partition, with unconfirmed writes of type `W`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ChainState<W> {
    epoch: Epoch,
    members: Ids,
    needs_two: bool,
    /// This process's index in `members`.
    place: Option<usize>,
    phase: Phase,
    applied: Sequence,
    /// The applied writes that the tail has not confirmed yet, oldest first.
    unconfirmed: VecDeque<W>,
}

impl<W> Default for ChainState<W> {
    fn default() -> Self {
        let (members, unconfirmed) = (Ids::new(), VecDeque::new());
        Self { epoch: 0, members, needs_two: false, place: None, phase: Phase::Open, applied: 0, unconfirmed }
    }
}

impl<W> ChainState<W> {
    /// Moves to a later epoch. `me` is set if the register lists this process. Returns the writes that it no longer keeps;
    /// they are committed if it is now the tail.
    pub fn install(&mut self, chain: &Chain, me: Option<Id>) -> VecDeque<W> {
        if chain.epoch == self.epoch {
            return VecDeque::new();
        }
        (self.epoch, self.needs_two, self.phase) = (chain.epoch, chain.needs_two, Phase::Open);
        self.members.clone_from(&chain.members);
        self.place = chain.members.iter().position(|member| Some(*member) == me);
        if self.successor().is_some() { VecDeque::new() } else { std::mem::take(&mut self.unconfirmed) }
    }

    /// Continues the numbering of the previous process.
    pub fn resume_after(&mut self, applied: Sequence) {
        debug_assert!(self.is_drained(), "unconfirmed writes keep their numbers");
        self.applied = applied;
    }

    /// The chain's epoch; 0 before the first.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The chain, from head to tail.
    #[must_use]
    pub fn members(&self) -> &[Id] {
        &self.members
    }

    /// This process's index in the chain.
    #[must_use]
    pub fn place(&self) -> Option<usize> {
        self.place
    }

    /// The progress of the chain's growth or reordering at this node.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Whether this process orders the writes.
    #[must_use]
    pub fn is_head(&self) -> bool {
        self.place == Some(0)
    }

    /// Whether this process commits the writes.
    #[must_use]
    pub fn is_tail(&self) -> bool {
        self.place.is_some_and(|place| place + 1 == self.members.len())
    }

    /// The next member.
    #[must_use]
    pub fn successor(&self) -> Option<Id> {
        self.members.get(self.place? + 1).copied()
    }

    /// The members before this one.
    #[must_use]
    pub fn upstream(&self) -> &[Id] {
        &self.members[..self.place.unwrap_or(0)]
    }

    /// Whether the chain is long enough to acknowledge writes.
    #[must_use]
    pub fn has_copies(&self) -> bool {
        usize::from(self.needs_two) < self.members.len()
    }

    /// Whether this process may order a new write.
    #[must_use]
    pub fn may_order(&self) -> bool {
        self.is_head() && self.phase == Phase::Open && self.has_copies()
    }

    /// Classifies a write from the predecessor.
    #[must_use]
    pub fn arrival(&self, epoch: Epoch, sequence: Sequence) -> Arrival {
        if epoch != self.epoch || self.place.is_none_or(|place| place == 0) {
            Arrival::Foreign
        } else if sequence <= self.applied {
            Arrival::Duplicate
        } else if sequence == self.applied + 1 {
            Arrival::Next
        } else {
            Arrival::Early
        }
    }

    /// Records that the next write was applied, and returns its number. Every member but the tail keeps it.
    pub fn push(&mut self, write: impl FnOnce() -> W) -> Sequence {
        if !self.is_tail() {
            self.unconfirmed.push_back(write());
        }
        debug_assert!(!self.is_tail() || self.is_drained(), "the tail keeps no unconfirmed write");
        self.applied += 1;
        self.applied
    }

    /// The last write that was applied here.
    #[must_use]
    pub fn applied(&self) -> Sequence {
        self.applied
    }

    /// The last write that is known to be committed.
    #[must_use]
    pub fn confirmed(&self) -> Sequence {
        self.applied - self.unconfirmed.len() as u64
    }

    /// The writes after [`ChainState::confirmed`].
    #[must_use]
    pub fn unconfirmed(&self) -> &VecDeque<W> {
        &self.unconfirmed
    }

    /// Takes a confirmation from downstream, and returns the writes that it commits.
    pub fn confirm(&mut self, epoch: Epoch, sequence: Sequence) -> impl Iterator<Item = W> {
        let count =
            if epoch == self.epoch { sequence.min(self.applied).saturating_sub(self.confirmed()) } else { 0 };
        self.unconfirmed.drain(..count as usize)
    }

    /// Whether this member confirms to a read that the epoch has not ended. A read needs that from every member.
    #[must_use]
    pub fn validates(&self, epoch: Epoch) -> bool {
        epoch == self.epoch && self.place.is_some() && self.phase != Phase::Sealed
    }

    /// Whether everything that this member has applied is committed, so that it may answer a read.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    /// Stops new writes at the head. Returns whether it did.
    pub fn freeze(&mut self, epoch: Epoch, id: FreezeId) -> bool {
        let may = epoch == self.epoch && self.is_head() && self.phase == Phase::Open;
        self.step(may, Phase::Frozen(id))
    }

    /// Resumes writes, unless the chain is sealed. Returns whether it did.
    pub fn thaw(&mut self) -> bool {
        self.step(matches!(self.phase, Phase::Frozen(_)), Phase::Open)
    }

    /// Ends the epoch at the head, if this freeze has lasted and drained the chain. The caller must then propose a chain.
    pub fn seal(&mut self, epoch: Epoch, id: FreezeId) -> bool {
        self.step(epoch == self.epoch && self.phase == Phase::Frozen(id) && self.is_drained(), Phase::Sealed)
    }

    /// Whether an offer for this freeze can never be proposed, as far as the head of its epoch can tell.
    #[must_use]
    pub fn has_abandoned(&self, epoch: Epoch, id: FreezeId) -> bool {
        epoch == self.epoch
            && self.is_head()
            && self.phase != Phase::Sealed
            && self.phase != Phase::Frozen(id)
    }

    /// Whether the local copy may be overwritten or dropped. The register must list this process, too: a predecessor may have
    /// made an offer.
    #[must_use]
    pub fn is_spare(&self, epoch: Epoch) -> bool {
        epoch == self.epoch && self.place.is_none() && self.phase == Phase::Open
    }

    /// Records that the local copy equals that of a frozen head, which has applied this many writes.
    pub fn offer(&mut self, epoch: Epoch, applied: Sequence) -> bool {
        let is_spare = self.is_spare(epoch);
        if is_spare {
            self.applied = applied;
        }
        self.step(is_spare, Phase::Offered)
    }

    /// Takes back the offer that the head [has abandoned](ChainState::has_abandoned).
    pub fn withdraw(&mut self, epoch: Epoch) {
        self.step(epoch == self.epoch && self.phase == Phase::Offered, Phase::Open);
    }

    fn step(&mut self, may: bool, phase: Phase) -> bool {
        if may {
            debug_assert!(self.phase != Phase::Sealed, "a seal ends only with its epoch");
            debug_assert!(
                self.is_head() || !matches!(phase, Phase::Frozen(_) | Phase::Sealed),
                "only the head freezes or seals"
            );
            debug_assert!(
                self.place.is_none() || phase != Phase::Offered,
                "a member does not offer its copy"
            );
            self.phase = phase;
        }
        may
    }
}
