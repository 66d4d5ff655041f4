//! The size of one background step of expiry, a flush or tombstone GC.
//!
//! All replicas of a key take such a step at the same time, so no other can answer meanwhile.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A step ends after this many records of one kind: a few milliseconds.
pub const RECORDS_MAX: usize = 16_384;
/// Replaces [`RECORDS_MAX`] while clients are active.
pub const RECORDS_MAX_BESIDE_CLIENTS: usize = 4_096;

/// Keeps the steps short while clients are active.
#[derive(Debug, Default)]
pub struct Steps {
    has_clients: AtomicBool,
}

impl Steps {
    /// Records whether clients are active.
    pub fn note_clients(&self, has_clients: bool) {
        self.has_clients.store(has_clients, Relaxed);
    }

    /// Whether clients are active.
    #[must_use]
    pub fn has_clients(&self) -> bool {
        self.has_clients.load(Relaxed)
    }

    /// The limit of the next step.
    pub(super) fn records_max(&self) -> usize {
        if self.has_clients() { RECORDS_MAX_BESIDE_CLIENTS } else { RECORDS_MAX }
    }
}
