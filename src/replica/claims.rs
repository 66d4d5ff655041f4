//! What this node tells others that it has, so that they may forget it: said only when it is safe here.
//!
//! A partition moves, its new owners say that they hold it, and the old one drops it. If the power failed a moment later,
//! the copies of the new owners would be gone from their memory, and the old one's disk would say "dropped": lost would
//! be old data, not the last moments. So these words wait for the disk. A node that keeps nothing on a disk says them at
//! once.

use crate::ids::{MemberId, Version};
use crate::log::Log;
use crate::peer::{Message, Roots};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use violet_client::Key;

/// That this node has something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// A hint, or something newer.
    Hint {
        /// Its key.
        key: Key,
        /// Its version.
        version: Version,
    },
    /// All that a member held in some partitions, as [`Roots`] has them.
    Partitions(Vec<u8>),
}

impl Claim {
    /// How a member is told.
    #[must_use]
    pub fn message(&self) -> Message<'_> {
        match self {
            Self::Hint { key, version } => Message::HintStored { key: *key, version: *version },
            Self::Partitions(roots) => Message::Covered { roots: Roots::over(roots) },
        }
    }
}

/// Claims that wait for the disk. What does not fit is asked again by whoever wants to know.
#[derive(Debug)]
pub struct Claims {
    log: Option<Arc<Log>>,
    /// For whom, and which place of the log has to be safe. A leaf lock.
    waiting: Mutex<VecDeque<(u64, MemberId, Claim)>>,
}

impl Claims {
    /// None yet.
    #[must_use]
    pub fn new(log: Option<Arc<Log>>) -> Self {
        Self { log, waiting: Mutex::default() }
    }

    /// Returns the claim if it can be made at once, and keeps it otherwise.
    pub fn make(&self, to: MemberId, claim: Claim, waiting_max: usize) -> Option<Claim> {
        let Some(log) = &self.log else { return Some(claim) };
        let end = log.end();
        if end <= log.durable_offset() {
            return Some(claim);
        }
        let mut waiting = self.waiting.lock();
        if waiting.len() < waiting_max {
            waiting.push_back((end, to, claim));
        }
        None
    }

    /// The next one that can be made by now.
    pub fn take_durable(&self) -> Option<(MemberId, Claim)> {
        let log = self.log.as_ref()?;
        let mut waiting = self.waiting.lock();
        waiting.pop_front_if(|(end, ..)| *end <= log.durable_offset()).map(|(_, to, claim)| (to, claim))
    }
}
