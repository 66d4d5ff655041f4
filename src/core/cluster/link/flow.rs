//! The state of the link to one member, and what it admits.
//!
//! Invariant: admitted work goes first. A new write needs a shorter queue than one that another member has forwarded, and
//! the replication of a stored write is never refused for the length of the queue.

use super::loss::Loss;
use super::payload::SMALL_BYTES_MAX;
use super::retry::{PROCESSING_TIME, Topics};
use super::rtt::Rtt;
use super::stream::Stream;
use super::window::Window;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use violet_base::ids::Generation;
use violet_base::peer::stream::Class;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};

/// The RTT from which a member counts as remote.
pub(super) const FAR_FROM: Duration = Duration::from_millis(2);
/// A constrained link may have this much in flight by UDP, where parity hides packet loss. Further values take the stream.
const DATAGRAM_ALLOWANCE: u64 = 128 << 10;
/// The stream backlog, in transmission time, above which new writes and hints wait.
pub(super) const QUEUE_TIME: Duration = Duration::from_millis(250);
/// The stream backlog, in transmission time, above which forwarded writes and replies are refused.
const ADMITTED_QUEUE_TIME: Duration = Duration::from_secs(1);
/// The bounds on [`ADMITTED_QUEUE_TIME`] in bytes. New writes and hints may queue at most half of the upper bound.
const ADMITTED_QUEUE_BYTES: std::ops::RangeInclusive<usize> = 256 << 10..=6 << 20;
/// A write that has waited this long starts only on an empty queue. In overload, those with the most time left go first.
const WAITED_MAX: Duration = Duration::from_secs(1);
/// A link counts as saturated for this long after it was last full.
const SATURATED_FOR: Duration = Duration::from_secs(2);

/// A write that asks for room on a link.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// Whether the value may need more than one packet.
    pub is_large: bool,
    /// Whether another member has forwarded the write, so that it has crossed a link already.
    pub is_forwarded: bool,
    /// How long its client has waited.
    pub waited: Duration,
}

/// What operators see of a link.
#[derive(Clone, Copy, Debug)]
pub struct LinkStatus {
    /// The smoothed RTT.
    pub rtt: Duration,
    /// The lowest RTT measured so far.
    pub rtt_min: Duration,
    /// The bytes that wait for the stream.
    pub queued_bytes: usize,
    /// The bytes that were sent on the stream and are not acknowledged.
    pub in_flight_bytes: usize,
    /// The measured throughput of the link while it was busy, in bytes per second.
    pub rate: Option<u64>,
    /// For how long clients have offered more than the link carries; `None` if it is not saturated.
    pub saturated_for: Option<Duration>,
}

/// The link to one member.
///
/// The fields that every frame reads come first.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Flow {
    /// Whether the stream's queue has messages, so that the request path rarely needs the lock.
    has_backlog: AtomicBool,
    /// See [`Flow::is_rarely_used`].
    pub(super) is_rarely_used: AtomicBool,
    /// Whether the member is remote, but writes should save packets rather than hops because the [CPU](super::cpu_load)
    /// is busy.
    pub(super) saves_packets: AtomicBool,
    /// A reply was late since the last probe.
    pub(super) had_timeout: AtomicBool,
    /// The link's RTT estimator.
    pub rtt: Rtt,
    pub(super) loss: Loss,
    /// The packets resent since the last review.
    pub(super) resent: AtomicU64,
    /// When a piece of a large message last arrived from the member after waiting in the network.
    delayed_at: AtomicU64,
    pub(super) window: Window,
    /// While this lock is held, only leaf locks of this link may be taken.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) stream: Stream,
    pub(super) topics: Topics,
    /// The member's generation that this state belongs to.
    generation: Generation,
    /// The member was unreachable at the last review.
    pub(super) was_silent: bool,
    /// The total of frames sent by UDP, as of the last review.
    pub(super) reviewed_frames: u64,
    /// A moving average of the rate of frames sent by UDP.
    pub(super) frames_per_second: u64,
    /// When the latest period of saturation began, and when the link was last found full.
    pub(super) saturation: (Instant, Instant),
    /// When the last part of a delayed message arrived from the member, and when that message was queued there.
    receiving: (Instant, Instant),
}

impl State {
    pub(super) fn note_saturated(&mut self, now: Instant) {
        self.saturation = (self.saturated_for(now).map_or(now, |_| self.saturation.0), now);
    }

    fn saturated_for(&self, now: Instant) -> Option<Duration> {
        let (since, last) = self.saturation;
        (last != Instant::ZERO && now.since(last) < SATURATED_FOR).then(|| last.since(since))
    }
}

impl Flow {
    /// Runs `change` on the state, after dropping what was meant for an earlier start of the member.
    pub(super) fn update<T>(
        &self,
        generation: impl FnOnce() -> Generation,
        change: impl FnOnce(&mut State) -> T,
    ) -> T {
        let (state, generation) = (&mut *self.state.lock(), generation());
        let before = std::mem::replace(&mut state.generation, generation);
        if before != generation {
            state.topics.reset();
            state.stream.forgive();
            if before != 0 {
                state.stream.close();
                state.stream.queue.clear();
                self.window.reset();
            }
        }
        let result = change(state);
        self.has_backlog.store(0 < state.stream.queue.bytes(), Relaxed);
        result
    }

    /// Whether the RTT suggests a WAN path, where packet loss is expected.
    #[must_use]
    #[inline]
    pub fn is_far(&self) -> bool {
        FAR_FROM <= self.rtt.least()
    }

    /// Whether saving a hop is worth extra packets, as with witnesses.
    #[must_use]
    #[inline]
    pub fn saves_hops(&self) -> bool {
        self.is_far() && !self.saves_packets.load(Relaxed)
    }

    /// Whether the link can carry a chained write with a value of this length. Chained writes cannot use the stream.
    #[must_use]
    #[inline]
    pub fn suits_chain(&self, bytes: usize) -> bool {
        !self.is_constrained() || (self.saves_packets.load(Relaxed) && self.has_spare_room(bytes))
    }

    /// Whether the link has recently lost packets without being congested.
    #[must_use]
    #[inline]
    pub fn is_lossy(&self) -> bool {
        self.loss.is_recent() && !self.is_loaded()
    }

    /// Whether the link loses so many packets that the member may have to be ejected.
    #[must_use]
    pub fn has_frequent_loss(&self) -> bool {
        self.loss.is_frequent()
    }

    /// Whether packet loss is the likeliest cause of a missing reply to a small message.
    #[must_use]
    #[inline]
    pub fn expects_loss(&self) -> bool {
        self.is_lossy() || (self.is_far() && !self.is_loaded() && !self.rtt.has_standing_queue())
    }

    /// Whether the link leads to a nearby member of a large cluster, and has too few frames to piggyback
    /// acknowledgements on.
    #[must_use]
    #[inline]
    pub fn is_rarely_used(&self) -> bool {
        self.is_rarely_used.load(Relaxed)
    }

    /// Whether bandwidth may be scarce: the member is remote, or the path is congested.
    #[must_use]
    #[inline]
    pub fn is_constrained(&self) -> bool {
        self.is_far() || self.window.limit().is_some()
    }

    /// Whether the link has a stream backlog or a limited window, and so may refuse writes. A healthy LAN with small
    /// values has neither.
    #[must_use]
    #[inline]
    pub fn is_loaded(&self) -> bool {
        self.has_backlog.load(Relaxed) || self.window.limit().is_some()
    }

    /// How many more bytes a constrained link may send by UDP. Small frames are exempt.
    pub(super) fn datagram_room(&self) -> usize {
        let allowance =
            self.window.limit().map_or(DATAGRAM_ALLOWANCE, |limit| DATAGRAM_ALLOWANCE.min(limit / 2));
        allowance.saturating_sub(self.window.unacknowledged()) as usize
    }

    /// Whether the link can carry an optional copy of a value without delaying other work.
    #[must_use]
    pub fn has_spare_room(&self, bytes: usize) -> bool {
        !self.is_loaded() && (bytes <= SMALL_BYTES_MAX || !self.is_far() || bytes <= self.datagram_room())
    }

    /// Whether the link can carry an optional copy of a large value.
    #[must_use]
    pub fn can_stream(&self) -> bool {
        !self.is_loaded() && !self.state.lock().stream.is_broken()
    }

    /// Whether the stream has nothing queued or in flight.
    #[must_use]
    pub fn is_stream_idle(&self) -> bool {
        !self.state.lock().stream.is_busy()
    }

    /// Whether the datagram window has room. Work that is `admitted` already may exceed it: by a quarter, or far more behind a
    /// policer, where the excess builds no queue.
    #[must_use]
    pub fn window_admits(&self, is_admitted: bool) -> bool {
        self.window.limit().is_none_or(|limit| {
            let excess = if self.window.is_policed() { 3 * limit } else { limit / 4 };
            self.window.unacknowledged() < limit + u64::from(is_admitted) * excess
        })
    }

    /// The queue of one class, in bytes, above which admitted work is refused.
    pub(super) fn admitted_bytes_max(&self, stream: &Stream) -> usize {
        stream
            .bytes_in(ADMITTED_QUEUE_TIME, &self.rtt)
            .clamp(*ADMITTED_QUEUE_BYTES.start(), *ADMITTED_QUEUE_BYTES.end())
    }

    /// The stream backlog of one class, in bytes, above which new writes and hints wait.
    pub(super) fn new_bytes_max(&self, stream: &Stream) -> usize {
        stream.bytes_in(QUEUE_TIME, &self.rtt).min(ADMITTED_QUEUE_BYTES.end() / 2)
    }

    /// Whether a write may start. `has_memory` is false while the queues of all links together are nearly full.
    pub(super) fn admits(&self, now: Instant, demand: Demand, has_memory: bool) -> bool {
        let state = &mut *self.state.lock();
        let admits = if demand.is_large && !state.stream.is_broken() {
            let bytes_max = match demand.is_forwarded {
                _ if !has_memory => 0,
                true => self.admitted_bytes_max(&state.stream),
                false => {
                    let left = WAITED_MAX.saturating_sub(demand.waited);
                    self.new_bytes_max(&state.stream) / WAITED_MAX.as_millis() as usize
                        * left.as_millis() as usize
                }
            };
            state.stream.queue.bytes_of(Class::Write) <= bytes_max
                && (!self.window.is_policed() || self.window_admits(demand.is_forwarded))
        } else {
            self.window_admits(demand.is_forwarded)
        };
        if !admits {
            state.note_saturated(now);
        }
        admits
    }

    /// The time after which a message with a value of this length, or its reply, is probably lost. It includes the queue.
    #[must_use]
    #[inline]
    pub fn timeout(&self, bytes: usize) -> Duration {
        if bytes <= SMALL_BYTES_MAX {
            self.rtt.timeout()
        } else {
            self.rtt.timeout() + self.transfer_time(bytes)
        }
    }

    /// How long the stream needs to transmit its backlog and `bytes` more.
    #[must_use]
    pub fn transfer_time(&self, bytes: usize) -> Duration {
        let stream = &self.state.lock().stream;
        stream.time_for(stream.queue.bytes() + bytes, &self.rtt)
    }

    /// Records that a reply is late, so that the RTT is measured again.
    pub fn note_timeout(&self) {
        self.had_timeout.store(true, Relaxed);
    }

    /// Records the arrival of a part of an incomplete or delayed message. `queued_at` is when the member queued it, in
    /// local time.
    pub fn note_receiving(&self, now: Instant, queued_at: Instant) {
        self.state.lock().receiving = (now, queued_at);
    }

    /// Records that a piece of a large message took `late_by` longer to arrive than the member's fastest frames.
    #[inline]
    pub fn note_piece(&self, now: Instant, late_by: Duration) {
        if PROCESSING_TIME <= late_by {
            self.delayed_at.store(now.as_nanos(), Relaxed);
        }
    }

    /// Whether the link has recently lost packets, for any reason.
    #[must_use]
    pub fn has_recent_loss(&self) -> bool {
        self.loss.is_recent()
    }

    /// When the member's own traffic was last seen to delay its frames.
    #[must_use]
    pub fn delayed_at(&self) -> Instant {
        Instant::from_nanos(self.delayed_at.load(Relaxed))
    }

    /// Whether the link is constrained and busy, which may be why clients wait for buffers. If so, it counts as saturated.
    pub fn explains_backlog(&self, now: Instant) -> bool {
        self.is_constrained() && {
            let state = &mut *self.state.lock();
            let is_busy = state.stream.is_busy() && !state.was_silent;
            if is_busy {
                state.note_saturated(now);
            }
            is_busy || state.saturated_for(now).is_some()
        }
    }

    /// Whether the reply to a request sent at `asked_at` may still be on the member's stream: parts are arriving that
    /// were queued no later than that reply would be.
    #[must_use]
    pub fn may_be_replying(&self, now: Instant, asked_at: Instant) -> bool {
        let ((received_at, queued_at), slack) =
            (self.state.lock().receiving, 2 * self.rtt.timeout() + PROCESSING_TIME);
        received_at != Instant::ZERO && now.since(received_at) < slack && queued_at <= asked_at + slack
    }

    /// Whether the link's rate is limited because of a [policer](super::policer).
    #[must_use]
    pub fn is_policed(&self) -> bool {
        self.window.is_policed()
    }

    /// Whether frames to the member wait in a queue, here or in the network, or packet loss has limited the window.
    #[must_use]
    pub fn has_queue(&self) -> bool {
        self.is_loaded() || self.rtt.has_standing_queue()
    }

    /// Whether this node's own traffic may be why replies are late.
    #[must_use]
    pub fn explains_lateness(&self, now: Instant) -> bool {
        self.window.is_policed() || self.is_saturated(now)
    }

    /// Whether clients offer more traffic than the link carries.
    #[must_use]
    pub fn is_saturated(&self, now: Instant) -> bool {
        self.state.lock().saturated_for(now).is_some()
    }

    /// How many concurrent partition transfers, each with one request in flight, keep the link busy. A link that
    /// clients saturate still allows one. A nearby member gets as many as the caller can apply in `parallel`.
    #[must_use]
    pub fn transfers_max(&self, now: Instant, parallel: usize) -> usize {
        const RTT_PER_TRANSFER_MS: usize = 8;
        let wanted = parallel.max(1 + self.rtt.least().as_millis() as usize / RTT_PER_TRANSFER_MS);
        if self.is_saturated(now) { 1 } else { wanted.min(super::TRANSFERS_MAX) }
    }

    /// The link's current measurements, for operators.
    #[must_use]
    pub fn status(&self, now: Instant) -> LinkStatus {
        let state = self.state.lock();
        LinkStatus {
            rtt: self.rtt.smoothed(),
            rtt_min: self.rtt.lowest(),
            queued_bytes: state.stream.queue.bytes(),
            in_flight_bytes: state.stream.in_flight_bytes,
            rate: state.stream.measured_rate(&self.rtt).max(self.window.rate()),
            saturated_for: state.saturated_for(now),
        }
    }
}
