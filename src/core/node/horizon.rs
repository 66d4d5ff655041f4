//! How far tombstone GC has come, here and elsewhere. Horizons and versions are cluster times in nanoseconds.

use super::boot::Boot;
use super::foundation::Foundation;
use crate::replica::Replica;
use crate::replica::state::ReplicaStates;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use violet_base::time::{Duration, Instant};

/// How long the GC horizon stays where a returning node was told it is: until its comparisons take over.
const HORIZON_HELD_FOR: Duration = Duration::from_secs(5);

/// How often the GC horizon is computed and hints expire.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// Tracks how far tombstone GC has come.
#[derive(Debug)]
pub(super) struct Horizon {
    states: Arc<ReplicaStates>,
    replica: Arc<Replica>,
    started_at: Instant,
    current: AtomicU64,
    highest: AtomicU64,
    /// The local time at which the horizon was last computed.
    computed_at: AtomicU64,
    /// The local time before which the horizon does not advance.
    held_until: AtomicU64,
    /// The newest tombstone that other members or earlier processes have collected.
    purged_elsewhere: AtomicU64,
    /// `purged_elsewhere` as of this process's join.
    purged_before_join: AtomicU64,
}

impl Horizon {
    pub(super) fn new(base: &Foundation, boot: &Boot) -> Self {
        Self {
            states: Arc::clone(&base.states),
            replica: Arc::clone(&base.replica),
            started_at: base.clock.latest(boot.now),
            current: AtomicU64::new(0),
            highest: AtomicU64::new(0),
            computed_at: boot.now.as_nanos().into(),
            held_until: AtomicU64::new(0),
            purged_elsewhere: AtomicU64::new(0),
            purged_before_join: AtomicU64::new(0),
        }
    }

    /// The cluster time at which this process started.
    pub(super) fn started_at(&self) -> Instant {
        self.started_at
    }

    /// Tombstones before this are eligible for GC.
    pub(super) fn current(&self) -> u64 {
        self.current.load(Relaxed)
    }

    /// The highest horizon so far.
    pub(super) fn highest(&self) -> u64 {
        self.highest.load(Relaxed)
    }

    /// Restores the highest horizon of an earlier process.
    pub(super) fn restore(&self, highest: u64) {
        self.highest.store(highest, Relaxed);
    }

    /// Whether the horizon should be computed again.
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

    /// Keeps the horizon from passing its highest value for [`HORIZON_HELD_FOR`].
    pub(super) fn hold(&self, now: Instant) {
        self.held_until.store((now + HORIZON_HELD_FOR).as_nanos(), Relaxed);
    }

    /// Records the newest tombstone that another member or an earlier process has collected.
    pub(super) fn note_purged_elsewhere(&self, time: u64) {
        let has_joined = self.states.condition().has_joined();
        self.purged_elsewhere.fetch_max(time, Relaxed);
        if !has_joined {
            self.purged_before_join.fetch_max(time, Relaxed);
        }
    }

    /// The newest tombstone that was collected from this node's copies, or from those that it started with.
    pub(super) fn purged_here(&self) -> u64 {
        self.purged_before_join.load(Relaxed).max(self.replica.purged_until())
    }

    /// The newest tombstone known to have been collected in the cluster.
    pub(super) fn purged_until(&self) -> u64 {
        self.purged_elsewhere.load(Relaxed).max(self.replica.purged_until())
    }
}
