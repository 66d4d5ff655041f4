//! The window of unacknowledged bytes that a link has sent by UDP.
//!
//! The echo of a probe acknowledges everything before it, which has then arrived or is lost. So datagrams need no
//! acknowledgements of their own. The window is unlimited until the path loses frames while it has a standing queue; loss
//! alone is noise, and delay alone is distance. It is then set to what the path has delivered, and grows again from there.
//!
//! Invariant: the window delays no datagram. It only keeps new writes, retries and hints from starting.

use super::rtt::Rtt;
use crate::sync::Mutex;
use crate::time::{Duration, Instant};
use crossbeam_utils::CachePadded;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The smallest window.
pub(super) const WINDOW_BYTES_MIN: u64 = 64 << 10;
/// A probe follows this many bytes, at the next review.
const PROBE_AFTER_BYTES: u64 = WINDOW_BYTES_MIN / 2;
/// Probes that may be unanswered. Older ones are forgotten.
const MARKERS_MAX: usize = 64;
/// Loss and delivery rate are measured over at least this time and this many frames.
const ROUND_MIN: Duration = Duration::from_millis(100);
const ROUND_FRAMES_MIN: u64 = 48;
/// A link with a longer gap between two probes had little to send.
const BUSY_GAP_MAX: Duration = Duration::from_millis(400);
/// A round that loses more than this fraction (1/n) of its frames is lossy.
const LOSS_SHARE: u64 = 24;
/// The window becomes unlimited when it has not been needed for this long.
const LIMITED_FOR: Duration = Duration::from_secs(3);

/// The datagrams of one link.
#[derive(Debug, Default)]
pub(super) struct Window {
    sent: CachePadded<AtomicU64>,
    acknowledged: AtomicU64,
    /// 0 is unlimited.
    limit: AtomicU64,
    /// A leaf lock.
    probes: Mutex<Probes>,
}

#[derive(Debug, Default)]
struct Probes {
    unanswered: VecDeque<Marker>,
    last: Marker,
    /// The first probe since the link became busy.
    busy_since: Instant,
    /// The probe that began this round, with the receiver's count of frames and the time of its echo.
    round: Option<(Marker, u32, Instant)>,
    congested_at: Instant,
    /// What the last congested round delivered, in bytes per second.
    rate: u64,
}

/// A probe, and what was sent before it.
#[derive(Clone, Copy, Debug, Default)]
struct Marker {
    at: Instant,
    bytes: u64,
    frames: u64,
}

impl Window {
    #[inline]
    pub(super) fn on_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Relaxed);
    }

    pub(super) fn unacknowledged(&self) -> u64 {
        self.sent.load(Relaxed).saturating_sub(self.acknowledged.load(Relaxed))
    }

    #[inline]
    pub(super) fn limit(&self) -> Option<u64> {
        Some(self.limit.load(Relaxed)).filter(|limit| *limit != 0)
    }

    /// The bytes per second that a congested path delivers.
    pub(super) fn rate(&self) -> Option<u64> {
        self.limit().map(|_| self.probes.lock().rate)
    }

    pub(super) fn probed_at(&self) -> Instant {
        self.probes.lock().last.at
    }

    /// Whether many bytes have no probe behind them, or only one that seems lost.
    pub(super) fn needs_probe(&self, now: Instant, timeout: Duration) -> bool {
        PROBE_AFTER_BYTES <= self.unacknowledged() && {
            let last = self.probes.lock().last;
            self.limit().is_some()
                || last.bytes + PROBE_AFTER_BYTES <= self.sent.load(Relaxed)
                || last.at + timeout <= now
        }
    }

    /// Records a probe that follows this many frames.
    pub(super) fn on_probe(&self, now: Instant, frames: u64) {
        let probes = &mut *self.probes.lock();
        if BUSY_GAP_MAX < now.since(probes.last.at) {
            probes.busy_since = now;
        }
        probes.last = Marker { at: now, bytes: self.sent.load(Relaxed), frames };
        probes.unanswered.truncate(MARKERS_MAX - 1);
        probes.unanswered.push_front(probes.last);
    }

    /// Takes the echo of the probe that was sent at `stamp`. A member of an older release reports no `received` frames.
    pub(super) fn on_echo(&self, now: Instant, stamp: Instant, received: Option<u32>, rtt: &Rtt) {
        let probes = &mut *self.probes.lock();
        let Some(place) = probes.unanswered.iter().position(|marker| marker.at == stamp) else { return };
        let marker = probes.unanswered[place];
        probes.unanswered.truncate(place);
        self.acknowledged.fetch_max(marker.bytes, Relaxed);
        let Some(received) = received else { return };
        if let Some((first, before, began)) = probes.round.filter(|(first, ..)| probes.busy_since <= first.at)
        {
            let (frames, took) =
                (marker.frames - first.frames, marker.at.since(first.at).max(now.since(began)));
            if frames < ROUND_FRAMES_MIN || took < ROUND_MIN.max(rtt.path()) {
                return;
            }
            let arrived = u64::from(received.wrapping_sub(before)).min(frames);
            if frames / LOSS_SHARE < frames - arrived && rtt.has_standing_queue() {
                let delivered = (marker.bytes - first.bytes) / frames * arrived;
                (probes.congested_at, probes.rate) = (now, delivered * 1_000 / took.as_millis() as u64);
                // This leaves half of the queue filled.
                let cycle = (rtt.least() + rtt.path()) / 2 + super::REVIEW_EVERY;
                self.limit
                    .store((probes.rate * cycle.as_millis() as u64 / 1_000).max(WINDOW_BYTES_MIN), Relaxed);
            } else if let Some(limit) = self.limit().filter(|limit| *limit <= 4 * self.unacknowledged()) {
                self.limit.store(limit + limit / if rtt.has_standing_queue() { 32 } else { 4 }, Relaxed);
            }
        }
        probes.round = Some((marker, received, now));
    }

    /// Lifts a limit that the link has not reached since `saturated_at`.
    pub(super) fn review(&self, now: Instant, saturated_at: Instant) {
        if self.limit().is_some()
            && LIMITED_FOR <= now.since(saturated_at.max(self.probes.lock().congested_at))
        {
            self.limit.store(0, Relaxed);
        }
    }

    /// Forgets what is in flight to a member that is silent or has restarted.
    pub(super) fn reset(&self) {
        self.acknowledged.store(self.sent.load(Relaxed), Relaxed);
        self.limit.store(0, Relaxed);
        self.probes.lock().round = None;
    }
}
