//! For each partition, whether this copy is known to have every value that its other replicas have.
//!
//! A copy that is in sync can still lack a value that it had no room for, or that a wipeout has erased. Any thread records such
//! a gap, and [anti-entropy](super::anti_entropy) closes it.
//!
//! Invariant: a gap is recorded before it can be seen, so a reader must look its key up first and check the proof afterwards.

use crossbeam_utils::atomic::AtomicCell;

/// What is known about one copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Proof {
    /// The copy has a gap that anti-entropy has not seen yet.
    NewGap,
    /// The copy has a gap, which anti-entropy is closing.
    Gap,
    /// The copy has no known gap, but some replica was not compared with it since either of them was last absent.
    #[default]
    Uncompared,
    /// The copy has every value of the other replicas.
    Complete,
}

impl Proof {
    /// Whether the copy has a gap.
    #[must_use]
    #[inline]
    pub fn is_gap(self) -> bool {
        matches!(self, Self::NewGap | Self::Gap)
    }
}

/// The proofs of one node. The default tracks no partition.
#[derive(Debug, Default)]
pub struct Proofs(Box<[AtomicCell<Proof>]>);

impl Proofs {
    /// The state of a starting node.
    #[must_use]
    pub fn new(partitions: u16) -> Self {
        Self((0..partitions).map(|_| AtomicCell::default()).collect())
    }

    /// What is known about the copy of one partition.
    #[must_use]
    #[inline]
    pub fn of(&self, partition: u16) -> Proof {
        self.0.get(usize::from(partition)).map_or(Proof::Uncompared, AtomicCell::load)
    }

    /// The partitions with a gap.
    pub fn gaps(&self) -> impl Iterator<Item = u16> {
        (0..self.0.len() as u16).filter(|partition| self.of(*partition).is_gap())
    }

    #[cold]
    pub(crate) fn note_gap(&self, partition: u16) {
        self.0.get(usize::from(partition)).inspect(|proof| proof.store(Proof::NewGap));
    }

    pub(crate) fn note_gaps_in_all(&self) {
        self.0.iter().for_each(|proof| proof.store(Proof::NewGap));
    }

    /// Compare-and-swap of a partition's proof. Returns whether it was `from`.
    pub(super) fn change(&self, partition: u16, from: Proof, to: Proof) -> bool {
        self.0.get(usize::from(partition)).is_some_and(|proof| proof.compare_exchange(from, to).is_ok())
    }
}
