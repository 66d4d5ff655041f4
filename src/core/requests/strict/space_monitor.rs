//! Tracks this node's own memory and disk pressure, for the [admission control](super::space) of its chains' heads.

use super::chains::Chains;
use super::detector::Pressure;
use super::handles::Handles;
use super::pacing::Pacing;
use super::published::Published;
use super::ramcloud::RamCloud;
use super::space::Space;
use super::wakeups::Wakeups;
use crate::requests::shared::RequestContext;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use violet_base::peer::Write;
use violet_base::time::Instant;
use violet_store::log::Entry;

/// A node that was full takes new keys again after this many bytes were freed.
const FREED_BYTES_MIN: usize = 64 << 10;

/// Decides whether this node is short of memory or disk.
#[derive(Debug)]
pub struct SpaceMonitor {
    shared: Arc<RequestContext>,
    space: Arc<Space>,
    pacing: Arc<Pacing>,
    ramcloud: Option<Arc<RamCloud>>,
    published: Arc<Published>,
    wakeups: Arc<Wakeups>,
}

impl SpaceMonitor {
    pub(super) fn new(base: &Handles, published: &Arc<Published>, wakeups: &Arc<Wakeups>) -> Self {
        Self {
            shared: Arc::clone(&base.shared),
            space: Arc::clone(&base.space),
            pacing: Arc::clone(&base.pacing),
            ramcloud: base.ramcloud.clone(),
            published: Arc::clone(published),
            wakeups: Arc::clone(wakeups),
        }
    }

    /// This node's pressure, for a heartbeat.
    pub(super) fn pressure(&self, now: Instant) -> Pressure {
        let is_short = self.shared.replica.is_short_of_memory();
        self.space.is_short.store(is_short, Relaxed);
        if !is_short && !self.shared.replica.journal.is_disk_full() {
            self.space.overdrawn_bytes.store(0, Relaxed);
        }
        let overloaded_until =
            self.pacing.poll_overload(now).inspect(|until| self.wakeups.wake_register(*until));
        let is_full = self.is_full() || self.ramcloud.as_deref().is_some_and(|cloud| cloud.refuses_growth());
        Pressure { is_short, is_full, is_overloaded: overloaded_until.is_some() }
    }

    /// Sends a heartbeat at once if the last write has made this node nearly full.
    #[inline]
    pub(super) fn note_growth(&self, now: Instant) {
        if !self.space.is_short.load(Relaxed) && self.shared.replica.is_short_of_memory() {
            self.wakeups.wake_register(now);
        }
    }

    /// Records that a write did not fit without the reserve.
    pub(super) fn note_full(&self, now: Instant) {
        if self.space.full_at_bytes.load(Relaxed) == 0 {
            self.space.full_at_bytes.store(self.shared.replica.usage().live_bytes.max(1), Relaxed);
            self.wakeups.wake_register(now);
        }
    }

    /// Whether a copied record may use the reserve, and if so counts it. The members that stayed in a full chain have taken
    /// the writes in flight from their reserves, so one that returns needs as much.
    #[cold]
    pub(super) fn may_overdraw(&self, partition: u16, write: &Write<'_>) -> bool {
        let bytes =
            Entry::record_bytes(write.key.as_bytes().len(), write.value.map_or(0, |it| it.bytes.len()));
        let is_short_of_members = |chains: &Arc<Chains>| {
            let chain = &chains.chains[usize::from(partition)];
            !chain.former.is_empty() || chain.members.len() < self.shared.settings.replicas
        };
        self.published.load_chains().as_ref().is_some_and(is_short_of_members)
            && self.space.overdrawn_bytes.fetch_add(bytes, Relaxed) < self.space.buffered_bytes_max
    }

    /// Whether heads must refuse new keys and larger values for this node's sake.
    pub(super) fn is_full(&self) -> bool {
        let (replica, full_at) = (&self.shared.replica, self.space.full_at_bytes.load(Relaxed));
        let is_full = full_at != 0
            && replica.is_short_of_memory()
            && full_at < replica.usage().live_bytes + FREED_BYTES_MIN;
        if !is_full {
            let _ = self.space.full_at_bytes.compare_exchange(full_at, 0, Relaxed, Relaxed);
        }
        is_full || replica.journal.is_disk_full()
    }
}
