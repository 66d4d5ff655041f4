//! Passes fault events to the live view as they happen.
//!
//! The fault injection thread appends each action as it begins, and the thread that displays the load reads the log.
//! The outcomes are recorded in the result's events after the load.

use std::sync::{Arc, Mutex, PoisonError};

/// The events of one `faults` step, in order. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct EventLog(Arc<Mutex<Vec<String>>>);

impl EventLog {
    /// Appends an event.
    pub fn tell(&self, text: String) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(text);
    }

    /// A copy of all events so far.
    pub fn all(&self) -> Vec<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
