//! Self-fencing: detects that the process was paused (SIGSTOP, a suspended VM, CPU starvation) by gaps in heartbeats.
//!
//! Invariant: every thread checks before it handles anything, and a heartbeat advances past a gap only after the node is
//! fenced. So no thread serves between the end of a pause and the fence.
//!
//! A node learns of a pause in three ways:
//!
//! - SIGSTOP, CPU starvation or a host suspend leaves a gap in a heartbeat on `CLOCK_BOOTTIME`.
//! - With overloaded workers, a ping waits in the receive queue for twice `fence-after-ms`, so its sender may consider
//!   the node deaf.
//! - After a VM was paused with its clocks, peer frames seem to arrive too early.
//!
//! Pending writes continue after the fence, since old versions lose anyway. Sibling sets merge instead, so their
//! coordinator asks the other holders before each update. A handler that has no version yet would get a new one, so
//! fences and heartbeats also expire the turns that they overtake.

use super::timeouts::RETRY_BYPASS_DIVISOR;
use super::{ReplicaStates, SyncReason};
use std::sync::atomic::{AtomicU64, Ordering};
use violet_base::time::{Duration, Instant};

/// Workers share their heartbeat, so they write it only once in this many nanoseconds.
const WORKER_PRECISION: u64 = 1_000_000;

/// The heartbeat times and the fence timeout. They are atomic nanoseconds, because every datagram reads them.
#[derive(Debug)]
pub(super) struct Heartbeats {
    fence_after: AtomicU64,
    controller: AtomicU64,
    workers: AtomicU64,
    /// See [`ReplicaStates::running_since`].
    running_since: AtomicU64,
    /// See [`ReplicaStates::turns_valid_from`].
    turns_valid_from: AtomicU64,
}

impl Heartbeats {
    pub(super) fn new(fence_after: Duration, now: Instant) -> Self {
        let (controller, workers) = (now.as_nanos().into(), now.as_nanos().into());
        Self {
            fence_after: (fence_after.as_nanos() as u64).into(),
            controller,
            workers,
            running_since: now.as_nanos().into(),
            turns_valid_from: AtomicU64::new(0),
        }
    }

    pub(super) fn expire_turns_before(&self, time: Instant) {
        self.turns_valid_from.fetch_max(time.as_nanos(), Ordering::AcqRel);
    }
}

impl ReplicaStates {
    /// The longest pause that does not fence the node.
    #[must_use]
    pub fn fence_after(&self) -> Duration {
        Duration::from_nanos(self.heartbeats.fence_after.load(Ordering::Relaxed))
    }

    /// See [`super::timeouts`].
    pub fn set_fence_after(&self, timeout: Duration) {
        self.heartbeats.fence_after.store(timeout.as_nanos() as u64, Ordering::Relaxed);
    }

    /// The controller's heartbeat. Call [`Self::check_controller`] first.
    pub fn beat(&self, now: Instant) {
        self.renew(&self.heartbeats.controller, now);
    }

    /// The earliest start of a turn that is still valid. An earlier one precedes the last fence, or has lasted so long
    /// that a retry may have bypassed this node.
    #[inline]
    #[must_use]
    pub fn turns_valid_from(&self) -> Instant {
        Instant::from_nanos(self.heartbeats.turns_valid_from.load(Ordering::Acquire))
    }

    /// Expires the turns that began before now.
    pub fn expire_turns(&self, now: Instant) {
        self.heartbeats.expire_turns_before(now);
    }

    /// The end of the last gap in a heartbeat, or the start. What a datagram has waited before then is no queueing delay.
    #[must_use]
    #[inline]
    pub fn running_since(&self) -> Instant {
        Instant::from_nanos(self.heartbeats.running_since.load(Ordering::Relaxed))
    }

    #[inline(never)]
    fn renew(&self, heartbeat: &AtomicU64, now: Instant) {
        self.heartbeats.expire_turns_before(now - self.fence_after() / RETRY_BYPASS_DIVISOR);
        heartbeat.fetch_max(now.as_nanos(), Ordering::Release);
    }

    /// Returns whether this call fenced the node because the controller was paused.
    #[inline]
    pub fn check_controller(&self, now: Instant) -> bool {
        let Heartbeats { fence_after, controller, .. } = &self.heartbeats;
        let last = controller.load(Ordering::Acquire);
        fence_after.load(Ordering::Relaxed) < now.as_nanos().saturating_sub(last)
            && self.end_pause(controller, last, now)
    }

    /// Renews the workers' heartbeat, and returns whether this call fenced the node because they were paused. Peers
    /// skip a node whose workers stall, even if its controller runs.
    #[inline]
    pub fn check_workers(&self, now: Instant) -> bool {
        let Heartbeats { fence_after, workers, .. } = &self.heartbeats;
        let last = workers.load(Ordering::Acquire);
        // A pause of all threads counts once.
        let idle = now.as_nanos().saturating_sub(last.max(self.fenced_at().as_nanos()));
        if fence_after.load(Ordering::Relaxed) < idle {
            return self.end_pause(workers, last, now);
        }
        if WORKER_PRECISION < idle {
            self.renew(workers, now);
        }
        false
    }

    /// Whether [`Self::check_workers`] would find a pause.
    #[inline]
    pub fn are_workers_stalled(&self, now: Instant) -> bool {
        let Heartbeats { fence_after, workers, .. } = &self.heartbeats;
        let last = workers.load(Ordering::Acquire).max(self.fenced_at().as_nanos());
        fence_after.load(Ordering::Relaxed) < now.as_nanos().saturating_sub(last)
    }

    /// A peer's frames show that the local clock was frozen after `heard_at`. Returns whether this call fenced the node;
    /// the frames of further peers show the same pause.
    pub fn on_frozen_clock(&self, now: Instant, heard_at: Instant) -> bool {
        let mut history = self.history.lock();
        let is_new = history.resumed_at <= heard_at;
        if is_new {
            self.guard.suspend(now);
            self.fence_locked(&mut history, now, SyncReason::Pause, heard_at);
        }
        is_new
    }

    #[cold]
    fn end_pause(&self, heartbeat: &AtomicU64, last: u64, now: Instant) -> bool {
        let mut history = self.history.lock();
        let is_first = heartbeat.load(Ordering::Acquire) == last;
        if is_first {
            self.fence_locked(&mut history, now, SyncReason::Pause, Instant::from_nanos(last));
            self.heartbeats.running_since.fetch_max(now.as_nanos(), Ordering::Relaxed);
            heartbeat.store(now.as_nanos(), Ordering::Release);
        }
        is_first
    }
}
