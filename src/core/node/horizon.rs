//! How far tombstone GC has come, here and elsewhere. Horizons and versions are cluster times in nanoseconds.

use crate::time::{Duration, Instant};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// How long the GC horizon stays where a returning node was told it is: until its comparisons take over.
const HORIZON_HELD_FOR: Duration = Duration::from_secs(5);

/// How often the GC horizon is computed and hints expire.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Horizon {
    current: AtomicU64,
    highest: AtomicU64,
    /// The local times of its last computation, and before which it does not advance.
    computed_at: AtomicU64,
    held_until: AtomicU64,
    purged_elsewhere: AtomicU64,
    purged_before_join: AtomicU64,
}

impl Horizon {
    pub(super) fn new(now: Instant) -> Self {
        Self { computed_at: now.as_nanos().into(), ..Self::default() }
    }

    /// Tombstones before this are eligible for GC.
    pub(super) fn current(&self) -> u64 {
        self.current.load(Relaxed)
    }

    /// The largest value that it has had.
    pub(super) fn highest(&self) -> u64 {
        self.highest.load(Relaxed)
    }

    /// Takes that value from an earlier process.
    pub(super) fn restore(&self, highest: u64) {
        self.highest.store(highest, Relaxed);
    }

    /// Whether it should be computed again.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        SWEEP_EVERY <= now.since(Instant::from_nanos(self.computed_at.load(Relaxed)))
    }

    pub(super) fn set(&self, now: Instant, computed: u64) {
        let is_held = now.as_nanos() < self.held_until.load(Relaxed);
        let horizon = if is_held { computed.min(self.highest()) } else { computed };
        self.computed_at.store(now.as_nanos(), Relaxed);
        self.current.store(horizon, Relaxed);
        self.highest.fetch_max(horizon, Relaxed);
    }

    /// Keeps it from advancing for a while.
    pub(super) fn hold(&self, now: Instant) {
        self.held_until.store((now + HORIZON_HELD_FOR).as_nanos(), Relaxed);
    }

    /// The newest tombstone that other members or earlier processes have collected.
    pub(super) fn purged_elsewhere(&self) -> u64 {
        self.purged_elsewhere.load(Relaxed)
    }

    /// The same as of this process's join.
    pub(super) fn purged_before_join(&self) -> u64 {
        self.purged_before_join.load(Relaxed)
    }

    pub(super) fn note_purged_elsewhere(&self, time: u64, has_joined: bool) {
        self.purged_elsewhere.fetch_max(time, Relaxed);
        if !has_joined {
            self.purged_before_join.fetch_max(time, Relaxed);
        }
    }
}
