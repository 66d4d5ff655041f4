//! Detects a one-way link: a peer whose frames arrive, but which receives none from this node.
//!
//! Any frame ends a peer's [silence](super::Peer::is_silent), so a deaf peer would stay coordinator. Only replies prove
//! that it receives. Invariant: a peer is deaf only after it kept sending while several pings went unanswered, and it
//! cannot finish a catch-up with this node until it has replied again.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use violet_base::atomics::store_if_changed;
use violet_base::time::{Duration, Instant};

/// Workers share the time of the last reply, so they write it only once in this many nanoseconds.
const REPLY_PRECISION: u64 = 2_000_000;

/// Whether this node's frames reach one peer.
#[derive(Debug, Default)]
pub struct Reachability {
    /// The time of the first request since its last reply, in nanoseconds; 0 if there is none.
    unanswered_since: AtomicU64,
    /// See [`Self::replied_at`].
    replied_at: AtomicU64,
    is_deaf: AtomicBool,
    has_replied: AtomicBool,
}

impl Reachability {
    pub(super) fn on_request(&self, now: Instant) {
        if self.unanswered_since.load(Ordering::Relaxed) == 0 {
            self.unanswered_since.store(now.as_nanos(), Ordering::Relaxed);
        }
    }

    /// The peer's answer to a request has arrived at this time.
    #[inline]
    pub fn on_reply(&self, at: Instant) {
        if self.replied_at.load(Ordering::Relaxed) + REPLY_PRECISION < at.as_nanos() {
            self.replied_at.fetch_max(at.as_nanos(), Ordering::Relaxed);
        }
        if !self.has_replied() {
            self.has_replied.store(true, Ordering::Relaxed);
        }
        self.reset();
    }

    /// When the peer last proved that frames pass in both directions.
    #[must_use]
    pub fn replied_at(&self) -> Instant {
        Instant::from_nanos(self.replied_at.load(Ordering::Relaxed))
    }

    pub(super) fn on_unreachable(&self) {
        self.has_replied.store(false, Ordering::Relaxed);
    }

    /// Whether the peer has answered this process since it was last unreachable.
    #[must_use]
    pub fn has_replied(&self) -> bool {
        self.has_replied.load(Ordering::Relaxed)
    }

    /// Clears the deaf state, as when the peer has restarted or this node has dropped the frames that it had received.
    pub fn reset(&self) {
        store_if_changed(&self.unanswered_since, 0, Ordering::Relaxed);
        if self.is_deaf() {
            self.is_deaf.store(false, Ordering::Relaxed);
        }
    }

    /// Forgets the unanswered requests while pings are withheld, because a missing reply then proves nothing.
    pub(super) fn postpone_verdict(&self) {
        self.unanswered_since.store(0, Ordering::Relaxed);
    }

    /// Whether the peer is bypassed although its frames arrive.
    #[must_use]
    pub fn is_deaf(&self) -> bool {
        self.is_deaf.load(Ordering::Relaxed)
    }

    /// The time since the first request that no reply has followed.
    pub(super) fn unanswered_for(&self, now: Instant) -> Duration {
        match self.unanswered_since.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => now.since(Instant::from_nanos(since)),
        }
    }

    /// Checks whether the peer is deaf, and returns whether it needs a ping. `quiet_for` is the time since its last frame.
    pub fn review(&self, now: Instant, quiet_for: Duration, suspect_after: Duration, rtt: Duration) -> bool {
        if suspect_after + rtt < quiet_for {
            // A paused peer must be usable again with its first frame.
            self.unanswered_since.store(0, Ordering::Relaxed);
            return false;
        }
        let overdue = self.unanswered_for(now).saturating_sub(rtt);
        if suspect_after * 5 / 2 + rtt < overdue {
            self.is_deaf.store(true, Ordering::Relaxed);
        }
        self.is_deaf() || suspect_after / 2 < overdue
    }
}
