//! A global allocator that measures peak heap use per thread, so that tests can run in parallel.
#![allow(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    static LIVE_BYTES: Cell<usize> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Runs a function and returns its result and the most heap that it held at once.
pub fn peak_bytes<R>(run: impl FnOnce() -> R) -> (R, usize) {
    LIVE_BYTES.set(0);
    PEAK_BYTES.set(0);
    (run(), PEAK_BYTES.get())
}

/// Runs a function whose memory has a limit of its own, which the caller checks.
pub fn uncounted<R>(run: impl FnOnce() -> R) -> R {
    let (live, peak, result) = (LIVE_BYTES.get(), PEAK_BYTES.get(), run());
    LIVE_BYTES.set(live);
    PEAK_BYTES.set(peak);
    result
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: `System` manages all memory, and the counters neither allocate nor panic.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        LIVE_BYTES.set(LIVE_BYTES.get().saturating_add(layout.size()));
        PEAK_BYTES.set(PEAK_BYTES.get().max(LIVE_BYTES.get()));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        LIVE_BYTES.set(LIVE_BYTES.get().saturating_sub(layout.size()));
        // SAFETY: `System` allocated the pointer with this layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}
