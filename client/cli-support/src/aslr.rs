//! Starts processes with the same memory addresses, by turning off their address space layout randomization (ASLR).
//!
//! A CPU predicts branches by their addresses. Processes of one program that share a core and their addresses train the
//! predictor for each other, and otherwise evict each other's entries.

#![allow(unsafe_code, reason = "the standard library does not wrap personality")]

use std::marker::PhantomData;

const ADDR_NO_RANDOMIZE: u32 = 0x4_0000;
/// Reads the flags without changing them.
const QUERY: u32 = u32::MAX;

/// While this exists, the programs that this thread starts have no ASLR. This process keeps its own.
#[derive(Debug)]
pub struct SharedAddresses {
    previous: u32,
    /// The flags belong to the thread.
    _not_send: PhantomData<*const ()>,
}

impl SharedAddresses {
    /// `None` if the system refuses, as the seccomp filters of most containers do, or is not Linux.
    #[must_use]
    pub fn begin() -> Option<Self> {
        let previous = set_personality(QUERY)?;
        set_personality(previous | ADDR_NO_RANDOMIZE).map(|_| Self { previous, _not_send: PhantomData })
    }
}

impl Drop for SharedAddresses {
    fn drop(&mut self) {
        set_personality(self.previous);
    }
}

/// Returns the previous flags of this thread.
#[cfg(target_os = "linux")]
fn set_personality(flags: u32) -> Option<u32> {
    unsafe extern "C" {
        /// Takes and returns only integers.
        safe fn personality(persona: std::ffi::c_ulong) -> std::ffi::c_int;
    }
    personality(flags.into()).try_into().ok()
}

#[cfg(not(target_os = "linux"))]
fn set_personality(_: u32) -> Option<u32> {
    None
}
