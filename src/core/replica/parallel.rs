//! Applies the pages of transfers and recoveries on several cores. The driver owns the threads.
//!
//! Invariant: the jobs of one call share no partition, and all have ended when it returns. So the controller's other work never
//! sees a page half applied.

use super::Replica;
use std::sync::Arc;

/// Fewer bytes than this are applied inline, which is faster than waking another thread.
pub(crate) const LONG_PAGE_BYTES: usize = 32 << 10;
/// The bounds on the transfers from one nearby source. While some pages are applied, the others are in flight.
const TRANSFERS: std::ops::RangeInclusive<usize> = 4..=8;

/// The work on some partitions.
pub type Job<'a> = Box<dyn FnOnce() + Send + 'a>;

/// Threads for fork-join parallelism.
pub trait CopyThreads: Send + Sync + std::fmt::Debug {
    /// How many jobs run at once.
    fn count(&self) -> usize;
    /// Runs the jobs in any order, and waits for them.
    fn run(&self, jobs: Vec<Job<'_>>);
}

impl Replica {
    /// Sets the threads that run jobs; without them the caller's thread does. Only the first call has an effect.
    pub fn set_copy_threads(&self, threads: Arc<dyn CopyThreads>) {
        self.copy_threads.get_or_init(|| threads);
    }

    /// Runs jobs and waits for them. They use the copy threads only if `bytes`, their pages' total size, makes that worthwhile.
    pub(crate) fn run_in_parallel(&self, bytes: usize, jobs: Vec<Job<'_>>) {
        match self.copy_threads.get().filter(|_| LONG_PAGE_BYTES <= bytes) {
            Some(threads) => threads.run(jobs),
            None => jobs.into_iter().for_each(|job| job()),
        }
    }

    /// How many transfers with long pages keep the threads and a nearby source busy.
    pub(crate) fn parallel_transfers(&self) -> usize {
        self.copy_threads
            .get()
            .map_or(0, |threads| threads.count())
            .clamp(*TRANSFERS.start(), *TRANSFERS.end())
    }

    /// The engine's lock that covers a partition.
    pub(crate) fn shard_of(&self, partition: u16) -> usize {
        self.engine.shard_of(partition)
    }
}
