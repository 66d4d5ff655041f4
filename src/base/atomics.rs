//! Access to atomics that many threads read.

use std::sync::atomic::{AtomicU64, Ordering};

/// Stores a value unless it is there already. A store would take the cache line from every other core, and a load does not.
#[inline]
pub fn store_if_changed(atomic: &AtomicU64, value: u64, order: Ordering) {
    if atomic.load(Ordering::Relaxed) != value {
        atomic.store(value, order);
    }
}
