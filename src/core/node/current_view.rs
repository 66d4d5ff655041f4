//! The latest view and tick, by which members are judged outside a [`Turn`](crate::cluster::Turn).

mod local_delay;

use crate::cluster::ClusterView;
use arc_swap::{ArcSwap, Guard};
use local_delay::LocalDelay;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use violet_base::time::{Duration, Instant};

/// The interval of periodic maintenance.
pub(super) const TICK_EVERY: Duration = Duration::from_millis(100);

/// The view that the controller published last, and the timeout after which its members are bypassed.
#[derive(Debug)]
pub struct CurrentView {
    published: ArcSwap<ClusterView>,
    base_timeout: Duration,
    local_delay: LocalDelay,
    /// The time of the last periodic maintenance, in nanoseconds.
    ticked_at: AtomicU64,
}

impl CurrentView {
    pub(super) fn new(view: ClusterView, base_timeout: Duration) -> Self {
        Self {
            published: ArcSwap::from_pointee(view),
            base_timeout,
            local_delay: LocalDelay::default(),
            ticked_at: AtomicU64::new(0),
        }
    }

    #[inline(always)]
    pub(super) fn load(&self) -> Guard<Arc<ClusterView>> {
        self.published.load()
    }

    /// The view, for a caller that keeps it.
    pub(super) fn load_full(&self) -> Arc<ClusterView> {
        self.published.load_full()
    }

    /// Replaces the view, and marks the old one as superseded. Only the controller may call this.
    pub(crate) fn publish(&self, view: ClusterView) {
        self.published.swap(Arc::new(view)).supersede();
    }

    /// The time of the last periodic maintenance, for callers that have no clock.
    #[inline]
    pub(super) fn last_tick(&self) -> Instant {
        Instant::from_nanos(self.ticked_at.load(Ordering::Relaxed))
    }

    pub(super) fn note_tick(&self, now: Instant) {
        self.ticked_at.store(now.as_nanos(), Ordering::Relaxed);
    }

    /// Records how long a datagram has waited on this node.
    #[inline]
    pub(super) fn note_queueing(&self, now: Instant, waited: Duration) {
        self.local_delay.note(now, waited);
    }

    /// How long another member may be silent before it is bypassed.
    #[must_use]
    pub fn suspect_after(&self, now: Instant) -> Duration {
        self.base_timeout + self.local_delay.recent(now)
    }

    /// [`Self::suspect_after`] without the local queueing delay.
    pub(crate) fn base_timeout(&self) -> Duration {
        self.base_timeout
    }

    /// [`ClusterView::is_present`] as of the last tick.
    #[must_use]
    pub fn is_present(&self, view: &ClusterView, member: u16) -> bool {
        let now = self.last_tick();
        view.is_present(member, now, self.suspect_after(now))
    }

    /// [`ClusterView::is_usable`] as of the last tick.
    pub(super) fn is_reachable(&self, view: &ClusterView, member: u16) -> bool {
        let now = self.last_tick();
        view.is_usable(member, now, self.suspect_after(now))
    }
}
