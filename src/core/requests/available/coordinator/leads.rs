//! The partitions that this node leads, which means that it may order their writes, and the writes that it has in flight.
//!
//! Invariant: once [`Leads::release`] has reported a partition as drained, no write has or gets a permit for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

/// A flag for each partition. Its reference count tells how many permits there are.
#[derive(Debug)]
pub(super) struct Leads(Box<[Permit]>);

/// The right to order a write, which keeps it until all its holders have answered.
#[derive(Clone, Debug, Default)]
pub(super) struct Permit(Arc<AtomicBool>);

impl Leads {
    pub(super) fn new(partitions: usize) -> Self {
        Self((0..partitions).map(|_| Permit::default()).collect())
    }

    /// A permit, if this node leads the partition.
    #[inline]
    pub(super) fn permit(&self, partition: u16) -> Option<Permit> {
        let permit = self.0[usize::from(partition)].clone();
        // Either this thread sees a concurrent release, or that one sees the permit.
        fence(Ordering::SeqCst);
        permit.0.load(Ordering::Acquire).then_some(permit)
    }

    pub(super) fn has(&self, partition: u16) -> bool {
        self.0[usize::from(partition)].0.load(Ordering::Acquire)
    }

    pub(super) fn acquire(&self, partition: u16) -> &Permit {
        let permit = &self.0[usize::from(partition)];
        permit.0.store(true, Ordering::Release);
        permit
    }

    /// Stops leading a partition. Returns whether its writes have drained.
    pub(super) fn release(&self, partition: u16) -> bool {
        let Permit(flag) = &self.0[usize::from(partition)];
        flag.store(false, Ordering::Release);
        fence(Ordering::SeqCst);
        Arc::strong_count(flag) == 1
    }

    pub(super) fn release_all(&self) {
        self.0.iter().for_each(|Permit(flag)| flag.store(false, Ordering::Release));
    }
}
