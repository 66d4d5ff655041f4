//! The window of unacknowledged bytes that a link has sent by UDP.
//!
//! The echo of a probe acknowledges everything before it, which has then arrived or is lost. So datagrams need no
//! acknowledgements of their own. The window is unlimited until the path loses frames while it has a standing queue; light loss
//! alone is noise, and delay alone is distance. It is then set to what the path has delivered, and grows again from there.
//!
//! Behind a [policer](super::policer) it is a leaky bucket instead: bytes leave the window at the estimated rate.
//!
//! Invariant: the window delays no datagram. It only keeps new writes, retries and hints from starting.

use super::policer::{Policer, Round};
use super::rtt::Rtt;
use crossbeam_utils::CachePadded;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};

/// The smallest window.
pub(super) const WINDOW_BYTES_MIN: u64 = 64 << 10;
/// Once this many bytes are unacknowledged, the next review sends a probe to acknowledge them.
const PROBE_AFTER_BYTES: u64 = WINDOW_BYTES_MIN / 2;
/// How many unanswered probes are remembered. Older ones are forgotten.
const MARKERS_MAX: usize = 64;
/// Loss and delivery rate are measured over at least this time and this many frames.
const ROUND_MIN: Duration = Duration::from_millis(100);
const ROUND_FRAMES_MIN: u64 = 48;
/// A link with a longer gap between two probes had little to send.
const BUSY_GAP_MAX: Duration = Duration::from_millis(400);
/// Behind a policer, the window holds this much transmission time, and at least [`BUCKET_BYTES_MIN`].
const BUCKET_MS: u64 = 100;
const BUCKET_BYTES_MIN: u64 = 4 << 10;
/// The window becomes unlimited when it has not been needed for this long.
const LIMITED_FOR: Duration = Duration::from_secs(3);

/// The UDP send window of one link.
#[derive(Debug, Default)]
pub(super) struct Window {
    sent: CachePadded<AtomicU64>,
    acknowledged: AtomicU64,
    /// The limit on unacknowledged bytes; 0 is unlimited.
    limit: AtomicU64,
    is_policed: AtomicBool,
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
    policer: Policer,
    drained_at: Instant,
}

/// The send time of a probe, and the totals of bytes and frames sent before it.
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

    pub(super) fn is_policed(&self) -> bool {
        self.is_policed.load(Relaxed)
    }

    /// The bytes per second that a congested path delivers.
    pub(super) fn rate(&self) -> Option<u64> {
        self.limit().map(|_| self.probes.lock().rate)
    }

    pub(super) fn probed_at(&self) -> Instant {
        self.probes.lock().last.at
    }

    /// Whether the window needs a probe: many bytes are unacknowledged, and the window is limited or the last probe is
    /// far behind or seems lost. A policed link needs one per round.
    pub(super) fn needs_probe(&self, now: Instant, timeout: Duration) -> bool {
        if self.is_policed() {
            return self.probed_at() + ROUND_MIN <= now;
        }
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

    /// Takes the echo of the probe that was sent at `stamp`.
    pub(super) fn on_echo(&self, now: Instant, stamp: Instant, received: u32, rtt: &Rtt) {
        let probes = &mut *self.probes.lock();
        let Some(place) = probes.unanswered.iter().position(|marker| marker.at == stamp) else { return };
        let marker = probes.unanswered[place];
        probes.unanswered.truncate(place);
        if !self.is_policed() {
            self.acknowledged.fetch_max(marker.bytes, Relaxed);
        }
        if let Some((first, before, began)) = probes.round.filter(|(first, ..)| probes.busy_since <= first.at)
        {
            let (frames, took) =
                (marker.frames - first.frames, marker.at.since(first.at).max(now.since(began)));
            if frames < ROUND_FRAMES_MIN || took < ROUND_MIN.max(rtt.path()) {
                return;
            }
            let arrived = u64::from(received.wrapping_sub(before)).min(frames);
            let round =
                Round { frames, arrived, bytes: marker.bytes - first.bytes, millis: took.as_millis() as u64 };
            self.end_round(now, probes, round, rtt);
        }
        probes.round = Some((marker, received, now));
    }

    fn end_round(&self, now: Instant, probes: &mut Probes, round: Round, rtt: &Rtt) {
        if round.is_lossy() && rtt.has_standing_queue() {
            self.forget_policer(probes);
            (probes.congested_at, probes.rate) = (now, round.delivery_rate());
            // A window of this duration leaves the path's queue half full.
            let cycle = (rtt.least() + rtt.path()) / 2 + super::REVIEW_EVERY;
            return self
                .limit
                .store((probes.rate * cycle.as_millis() as u64 / 1_000).max(WINDOW_BYTES_MIN), Relaxed);
        }
        let reached = self.limit().filter(|limit| *limit <= 4 * self.unacknowledged());
        probes.policer.on_round(now, round, reached.is_some());
        if let Some(rate) = probes.policer.rate {
            self.police(now, probes, rate);
        } else if self.is_policed() {
            self.lift(probes);
        } else if let Some(limit) = reached {
            self.limit.store(limit + limit / if rtt.has_standing_queue() { 32 } else { 4 }, Relaxed);
        }
    }

    /// Handles the member's report of heavy loss, during which `arrival_rate` frames per second reach it.
    pub(super) fn on_heavy_loss(&self, now: Instant, arrival_rate: u64, frames_sent: u64) {
        let probes = &mut *self.probes.lock();
        if now.since(probes.congested_at) < LIMITED_FOR / 3 {
            // The last limit has yet to take effect, or a queue that has just drained explains the loss.
            return;
        }
        let mut markers = probes.unanswered.iter().copied().chain(probes.round.map(|(first, ..)| first));
        // Without enough recent frames to compute their mean length, wait for the next report.
        let Some(from) = markers.find(|it| it.frames + ROUND_FRAMES_MIN / 2 <= frames_sent) else { return };
        let frame_bytes = (self.sent.load(Relaxed) - from.bytes) / (frames_sent - from.frames);
        probes.policer.on_heavy_loss(now, arrival_rate * frame_bytes);
        if let Some(rate) = probes.policer.rate {
            self.police(now, probes, rate);
        }
    }

    fn police(&self, now: Instant, probes: &mut Probes, rate: u64) {
        let limit = (rate * BUCKET_MS / 1_000).max(BUCKET_BYTES_MIN);
        if !self.is_policed.swap(true, Relaxed) {
            // The policer's own bucket is empty now.
            self.acknowledged.store(self.sent.load(Relaxed).saturating_sub(limit), Relaxed);
            (probes.congested_at, probes.drained_at, probes.round) = (now, now, None);
        }
        probes.rate = rate;
        self.limit.store(limit, Relaxed);
    }

    fn forget_policer(&self, probes: &mut Probes) {
        probes.policer.rate = None;
        self.is_policed.store(false, Relaxed);
    }

    fn lift(&self, probes: &mut Probes) {
        self.forget_policer(probes);
        self.limit.store(0, Relaxed);
    }

    /// Drains the bucket, and lifts a limit that the link has not reached since `saturated_at`.
    pub(super) fn review(&self, now: Instant, saturated_at: Instant) {
        let Some(limit) = self.limit() else { return };
        let probes = &mut *self.probes.lock();
        if LIMITED_FOR <= now.since(saturated_at.max(probes.congested_at)) {
            self.lift(probes);
        } else if self.is_policed() {
            let drained = probes.rate
                * now.since(std::mem::replace(&mut probes.drained_at, now)).as_millis() as u64
                / 1_000;
            // Reads bypass the window, and must not build up a debt that blocks writes long after.
            let left = self.unacknowledged().min(8 * limit + WINDOW_BYTES_MIN).saturating_sub(drained);
            self.acknowledged.store(self.sent.load(Relaxed) - left, Relaxed);
        }
    }

    /// Forgets what is in flight to a member that is silent or has restarted.
    pub(super) fn reset(&self) {
        self.acknowledged.store(self.sent.load(Relaxed), Relaxed);
        let probes = &mut *self.probes.lock();
        self.lift(probes);
        probes.round = None;
    }
}
