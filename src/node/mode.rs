//! The calls that depend on the consistency mode.

use super::Node;
use crate::requests::strict::status::{Recovery, StrictStatus};

impl Node {
    /// The state of strict mode; `None` in the default mode.
    #[must_use]
    pub fn strict_status(&self) -> Option<StrictStatus> {
        None
    }

    /// Plans the recovery from a lost voter majority or lost chains, and starts it if the loss is accepted. It is complete
    /// when a later plan is empty.
    ///
    /// # Errors
    /// Why this node cannot do that now.
    pub fn recover(&self, _accepts_loss: bool) -> Result<Recovery, &'static str> {
        Err("recover needs consistency=strict")
    }
}
