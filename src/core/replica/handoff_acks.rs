//! Durable handoff acknowledgements. A peer deletes its hint or partition copy when this node acknowledges it.
//!
//! Invariant: an acknowledgement is sent only after the log is fsynced past the data. Otherwise a power failure could
//! erase the new copies after the old one was dropped, and lose old data rather than only recent writes. A node
//! without a log acknowledges immediately.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use violet_base::ids::{MemberId, Version};
use violet_base::peer::{Message, Roots};
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_store::log::Log;
use violet_wire::Key;

/// This many waiting acknowledgements trigger an early fsync, because they may fill a sender's window.
const HURRIED_FROM: usize = 48;
/// How often waiting acknowledgements are checked after an early fsync was requested.
const POLL_EVERY: Duration = Duration::from_millis(2);

/// An acknowledgement that this node has stored handed-off data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoffAck {
    /// This node has the hinted write, or a newer one.
    Hint {
        /// The hint's key.
        key: Key,
        /// The hint's version.
        version: Version,
    },
    /// This node has all of a member's data in some partitions. The bytes are their encoded [`Roots`].
    Partitions(Vec<u8>),
}

impl HandoffAck {
    /// The message that carries this acknowledgement.
    #[must_use]
    pub fn message(&self) -> Message<'_> {
        match self {
            Self::Hint { key, version } => Message::HintStored { key: *key, version: *version },
            Self::Partitions(roots) => Message::Covered { roots: Roots::over(roots) },
        }
    }
}

/// Acknowledgements that wait for an fsync. One that does not fit the queue is dropped, and the peer retries.
#[derive(Debug)]
pub struct HandoffAcks {
    log: Option<Arc<Log>>,
    /// Each acknowledgement with the log offset that must be durable first, and its recipient. A leaf lock.
    waiting: Mutex<VecDeque<(u64, MemberId, HandoffAck)>>,
    /// When to call [`HandoffAcks::hurry`], in nanoseconds.
    due: AtomicU64,
}

impl HandoffAcks {
    /// An empty queue.
    #[must_use]
    pub fn new(log: Option<Arc<Log>>) -> Self {
        Self { log, waiting: Mutex::default(), due: u64::MAX.into() }
    }

    /// Returns the acknowledgement if it can be sent at once. Otherwise queues it, or drops it if `waiting_max` are queued.
    pub fn make(&self, to: MemberId, ack: HandoffAck, waiting_max: usize) -> Option<HandoffAck> {
        let Some(log) = &self.log else { return Some(ack) };
        let end = log.end();
        if end <= log.durable_offset() {
            return Some(ack);
        }
        let mut waiting = self.waiting.lock();
        if waiting.len() < waiting_max {
            waiting.push_back((end, to, ack));
            if waiting.len() == HURRIED_FROM {
                self.due.store(0, Relaxed);
            }
        }
        None
    }

    /// When to call [`HandoffAcks::hurry`] ahead of the next regular tick.
    #[inline]
    pub fn due(&self) -> Instant {
        Instant::from_nanos(self.due.load(Relaxed))
    }

    /// Requests an fsync if many acknowledgements are waiting, and returns whether it did.
    pub fn hurry(&self, now: Instant) -> bool {
        let waiting = self.waiting.lock();
        let log = self.log.as_ref().filter(|log| HURRIED_FROM <= waiting.len() && !log.is_read_only());
        self.due.store(log.map_or(u64::MAX, |_| (now + POLL_EVERY).as_nanos()), Relaxed);
        log.map(|log| log.request_sync()).is_some()
    }

    /// Removes the oldest acknowledgement if its data is fsynced, and returns it with its recipient.
    pub fn take_durable(&self) -> Option<(MemberId, HandoffAck)> {
        let log = self.log.as_ref()?;
        let mut waiting = self.waiting.lock();
        waiting.pop_front_if(|(end, ..)| *end <= log.durable_offset()).map(|(_, to, ack)| (to, ack))
    }
}
