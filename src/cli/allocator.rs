//! Has mimalloc return freed memory at once while the node loads its log.
//!
//! By default it returns memory lazily, when a thread allocates at least a second later. The segment buffers of replay
//! would then stay resident while the data fills the memory limit.

#![allow(unsafe_code, reason = "the mimalloc crate does not export its options")]

use std::ffi::{c_int, c_long};

/// `mi_option_purge_delay`, in milliseconds.
const PURGE_DELAY: c_int = 15;

// SAFETY: the signatures are those of mimalloc.h, and both functions only access one word of its option table.
unsafe extern "C" {
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_option_set(option: c_int, value: c_long);
}

/// Runs `work` without the delay.
pub fn purging_at_once<T>(work: impl FnOnce() -> T) -> T {
    let delay = mi_option_get(PURGE_DELAY);
    mi_option_set(PURGE_DELAY, 0);
    let result = work();
    mi_option_set(PURGE_DELAY, delay);
    result
}
