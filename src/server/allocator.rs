//! Has mimalloc return freed memory at once while the node loads its log or is near its memory limit.
//!
//! By default it returns memory lazily, a second or more later. That saves page faults, but keeps replay's buffers and
//! outgrown hash tables resident outside the budget.

#![allow(unsafe_code, reason = "the mimalloc crate does not export its options")]

use mimalloc as _;
use std::ffi::{c_int, c_long};
use std::sync::LazyLock;

/// `mi_option_purge_delay`, in milliseconds.
const PURGE_DELAY: c_int = 15;

// SAFETY: the signatures are those of mimalloc.h, and both functions only access one word of its option table.
unsafe extern "C" {
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_option_set(option: c_int, value: c_long);
}

static USUAL_DELAY: LazyLock<c_long> = LazyLock::new(|| mi_option_get(PURGE_DELAY));

/// Switches the delay off, or on again.
pub(super) fn purge_at_once(at_once: bool) {
    let usual = *USUAL_DELAY;
    let delay = if at_once { 0 } else { usual };
    if mi_option_get(PURGE_DELAY) != delay {
        mi_option_set(PURGE_DELAY, delay);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_option_is_the_one_that_defaults_to_a_second() {
        assert_eq!(*super::USUAL_DELAY, 1_000);
    }
}
