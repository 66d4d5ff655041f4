//! The table of snapshot pins, shared by the bulk thread, which requests and reads them, and the writer, which grants them.
//!
//! Invariant: while a pin is held, none of its slots is reused. A pin ends when it is released, when it is unused for
//! [`PIN_IDLE_MAX`], or when the disk is full and the writer needs its slots.

use super::{Log, PinnedLog};
use std::sync::Arc;
use violet_base::sorted::VecMap;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_wire::bulk::snapshot::Refusal;

/// The most pins at a time. Each can withhold as many slots as the log had when it was granted.
pub const PINS_MAX: usize = 4;
/// An unused pin expires after this time, in case its client died. It outlasts a client's timeouts for two unresponsive
/// members.
pub const PIN_IDLE_MAX: Duration = Duration::from_secs(30);

/// Pins by ID. A leaf lock.
pub(super) type Pins = Mutex<VecMap<u64, Pin>>;

#[derive(Debug)]
pub(super) struct Pin {
    pub(super) state: State,
    /// Since when the pin is unused. A request clears it and the writer sets it, so that only the writer's clock is used.
    pub(super) idle_since: Option<Instant>,
}

#[derive(Debug)]
pub(super) enum State {
    /// The log is not written up to this offset yet.
    Waiting(u64),
    Held(Arc<PinnedLog>),
    /// The pin was revoked because the disk is full. It is kept until it expires, to tell the client why.
    Yielded,
}

impl Log {
    /// Requests a pin that covers everything appended so far. Repeating the request changes nothing.
    ///
    /// # Errors
    /// The log cannot be written, or [`PINS_MAX`] pins exist.
    pub fn pin(&self, id: u64) -> Result<(), Refusal> {
        let mut pins = self.pins.lock();
        if self.is_read_only() {
            return Err(Refusal::ReadOnly);
        }
        if PINS_MAX <= pins.len() && !pins.contains_key(&id) {
            return Err(Refusal::TooManyPins);
        }
        pins.entry(id).or_insert(Pin { state: State::Waiting(self.end()), idle_since: None });
        debug_assert!(pins.len() <= PINS_MAX, "the number of pins is bounded");
        Ok(())
    }

    /// Renews a pin and returns what it holds; `None` until the writer has granted it.
    ///
    /// # Errors
    /// The pin has ended, or cannot be granted.
    pub fn pinned(&self, id: u64) -> Result<Option<Arc<PinnedLog>>, Refusal> {
        let mut pins = self.pins.lock();
        let pin = pins.get_mut(&id).ok_or(Refusal::UnknownPin)?;
        pin.idle_since = None;
        match &pin.state {
            State::Waiting(_) if self.is_read_only() => Err(Refusal::ReadOnly),
            State::Waiting(_) => Ok(None),
            State::Held(pinned) => Ok(Some(Arc::clone(pinned))),
            State::Yielded => Err(Refusal::DiskFull),
        }
    }

    /// Ends a pin, if it exists.
    pub fn unpin(&self, id: u64) {
        self.pins.lock().remove(&id);
    }
}
