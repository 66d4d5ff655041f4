//! The node-wide allowance for the buffers that threads keep between jobs, which saves an allocation for each large value.
//!
//! Invariant: beyond [`KEPT_BYTES_PER_THREAD`] each, all threads together keep at most [`KEPT_BYTES_SHARED`].

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use violet_core::node::memory::{KEPT_BYTES_PER_THREAD, KEPT_BYTES_SHARED};

/// The largest lease of one thread.
const LEASE_BYTES_MAX: usize = KEPT_BYTES_SHARED / 2;

/// The sum of a node's leases.
#[derive(Clone, Default)]
pub(crate) struct Allowance(Arc<AtomicUsize>);

/// One thread's part of the allowance.
pub(crate) struct Lease {
    allowance: Allowance,
    bytes: usize,
}

impl Lease {
    pub(crate) fn new(allowance: Allowance) -> Self {
        Self { allowance, bytes: 0 }
    }

    pub(crate) fn is_held(&self) -> bool {
        0 < self.bytes
    }

    /// Grows or shrinks to cover buffers of this size. Returns `false`, and stays unchanged, if the allowance is too small.
    #[inline]
    pub(crate) fn cover(&mut self, kept_bytes: usize) -> bool {
        let wanted = kept_bytes.saturating_sub(KEPT_BYTES_PER_THREAD);
        wanted == self.bytes || self.resize(wanted)
    }

    #[cold]
    fn resize(&mut self, wanted: usize) -> bool {
        let with_wanted =
            |sum: usize| Some(sum - self.bytes + wanted).filter(|sum| *sum <= KEPT_BYTES_SHARED);
        let fits =
            wanted <= LEASE_BYTES_MAX && self.allowance.0.try_update(Relaxed, Relaxed, with_wanted).is_ok();
        if fits {
            self.bytes = wanted;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_share_one_allowance_beyond_their_own_bytes() {
        let allowance = Allowance::default();
        let [mut first, mut second, mut third] = [(); 3].map(|()| Lease::new(allowance.clone()));
        let most = KEPT_BYTES_PER_THREAD + LEASE_BYTES_MAX;
        assert!(!first.cover(most + 1) && first.cover(most) && second.cover(most));
        assert!(!third.cover(KEPT_BYTES_PER_THREAD + 1) && third.cover(KEPT_BYTES_PER_THREAD));
        assert!(first.cover(0) && !first.is_held() && third.cover(most));
    }
}
