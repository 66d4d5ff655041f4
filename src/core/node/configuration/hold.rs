//! Holds items back on a node that has started empty, until a [former cluster](crate::control::former_cluster) would have called.
//!
//! Invariant: during a hold, the node answers no item and votes on no founding. So a node that gets a configuration
//! needs no hold, unless it was called.

use super::{Configurator, Step};
use violet_base::time::{Duration, Instant};

/// A cluster dials a dead member's address about once a second.
pub(super) const HOLD_FOR: Duration = Duration::from_secs(2);
/// Frames for an earlier process extend the hold up to this long after the start. They may be replayed.
const EXTENDED_UNTIL: Duration = Duration::from_secs(10);

impl Configurator {
    /// Begins the hold of a process without stored state.
    pub(crate) fn hold(&self, now: Instant) {
        self.set_hold(Some(now + HOLD_FOR));
    }

    /// Holds items back until [`Self::end_hold`], and for [`HOLD_FOR`] after a restart.
    pub(crate) fn hold_indefinitely(&self) {
        self.set_hold(Some(Instant::FAR));
    }

    pub(crate) fn end_hold(&self) {
        self.set_hold(None);
    }

    fn set_hold(&self, until: Option<Instant>) {
        let state = &mut *self.state.lock();
        if self.is_on && std::mem::replace(&mut state.held_until, until) != until {
            state.must_store = true;
        }
    }

    /// Whether no item can have been answered under the guard so far.
    pub(crate) fn is_held(&self) -> bool {
        self.state.lock().held_until.is_some()
    }

    /// Whether the guard applies to this node's answers.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    /// A stranger has sent a frame to an earlier process at this address. Its cluster dials only after it has marked that process down.
    pub(in crate::node) fn extend_hold(&self, now: Instant) {
        let extended = (now + HOLD_FOR).min(self.states.started_at() + EXTENDED_UNTIL);
        self.state.lock().held_until.iter_mut().for_each(|until| *until = extended.max(*until));
    }
}

impl Step<'_, '_> {
    /// Ends a hold that is over, or that is not needed because other members decide who answers items.
    pub(super) fn review_hold(&mut self, has_members: bool) {
        let is_over = |until: &mut Instant| *until <= self.turn.now || (has_members && *until < Instant::FAR);
        self.state.must_store |= self.state.held_until.take_if(is_over).is_some();
    }
}
