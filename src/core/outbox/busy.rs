//! Publishes since when a thread has been inside a handler, so that others notice if it stalls there.
//!
//! The time is on the thread's own sheet of counters, so a handler writes no shared cache line for it.

use super::Outbox;
use std::ops::{Deref, DerefMut};
use violet_base::time::Instant;

/// The outbox of a running handler. The handler ends when this is dropped, also by a panic.
pub(crate) struct Busy<'a>(&'a mut Outbox);

impl Outbox {
    /// Begins a handler.
    #[inline]
    pub(crate) fn busy(&mut self, now: Instant) -> Busy<'_> {
        self.sheet.set_busy_since(Some(now));
        Busy(self)
    }
}

impl Drop for Busy<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.sheet.set_busy_since(None);
    }
}

impl Deref for Busy<'_> {
    type Target = Outbox;

    #[inline]
    fn deref(&self) -> &Outbox {
        self.0
    }
}

impl DerefMut for Busy<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Outbox {
        self.0
    }
}
