//! An anti-replay window and a minimum-delay clock filter for one peer's frames. Clocks need not be synchronized.
//!
//! Invariant: no frame is accepted twice, and a stale one only if the sender's clock appears to have frozen.
//!
//! Delay is measured against the sender's fastest frames, and is stale above `stale-after-ms`.

use super::peer::FrameLane;
use violet_base::ids::Generation;
use violet_base::peer::TEST_SEQUENCE_BIT;
use violet_base::peer::stream::STREAM_SEQUENCE_BIT;
use violet_base::time::{Duration, Instant};

/// The size of the anti-replay window in 64-bit words. Frames are reordered by thousands when a sender thread is
/// preempted after numbering some.
const WINDOW_WORDS: usize = 128;
const WINDOW_BITS: u64 = WINDOW_WORDS as u64 * 64;
/// The most sequence numbers that one check for loss examines.
const LOSS_SAMPLE: u64 = 256;
/// How fast the lowest seen delay may rise again: 1 ms per second. Real clocks drift a thousand times
/// slower; a stepped clock is followed within minutes.
const SKEW_RISE_PER_S: i64 = 1_000_000;

/// The interval at which the baseline for detecting a local clock freeze is updated. Frames queued during a freeze arrive in
/// a burst, each only slightly faster than the last, so comparing neighbours would miss it.
const BASELINE_INTERVAL: Duration = Duration::from_secs(1);
/// The least lead over the baseline, in nanoseconds, that suggests a local clock freeze. Less is jitter or drift.
const AHEAD_MIN: i64 = 50_000_000;
/// If all of a peer's frames are stale for this long, its clock is assumed to have frozen.
const STALE_FOR: Duration = Duration::from_secs(1);
/// The consecutive stale frames needed to assume that a peer's clock has frozen. A few may really be delayed.
const STALE_FRAMES_MIN: u32 = 4;

/// The receive state for one peer.
///
/// The large windows come last, so that the fields that every frame needs are adjacent.
#[derive(Debug)]
#[repr(C)]
pub(super) struct Inbound {
    /// Its current generation.
    pub generation: Generation,
    /// Lowest seen difference between our clock and the sender's, delay included, in nanoseconds.
    skew: i64,
    skew_at: Instant,
    /// The baseline: `skew` at the start of this interval, or slightly more; see [`Inbound::advance_baseline`].
    skew_before: i64,
    compared_from: Instant,
    /// The send time of the frame that carried the stored status.
    pub member_status_at: Instant,
    /// The number of peer-lane frames received by UDP, modulo 2^32.
    pub datagram_frames: u32,
    /// The highest generation seen. It exceeds the current one if the peer's clock was set back.
    pub latest: Generation,
    /// The window that deduplicates the peer's tracked messages.
    tracked: Option<Box<Window>>,
    /// The highest sequence numbers of the peer lane at the last two checks for loss; 0 where there was none.
    checked: [u64; 2],
    /// The last sequence number on the TCP stream, which delivers in order.
    stream: u64,
    /// The highest sequence number of a direct test. One that is overtaken says nothing new.
    test: u64,
    /// The current run of stale frames: its start, length and lowest clock difference.
    stale_since: Option<Instant>,
    stale_frames: u32,
    stale_skew: i64,
    peer: Window,
    gossip: Window,
}

/// The timing of an accepted frame.
#[derive(Debug)]
pub(super) struct Age {
    /// Its delay beyond that of the sender's fastest frames.
    pub lag: Duration,
    /// How much earlier than possible it arrived, in nanoseconds; normally 0.
    pub ahead: u64,
    /// Its sender was paused, possibly without noticing.
    pub was_away: bool,
}

impl Default for Inbound {
    fn default() -> Self {
        Self {
            generation: 0,
            latest: 0,
            peer: Window::default(),
            gossip: Window::default(),
            tracked: None,
            checked: [0; 2],
            stream: 0,
            test: 0,
            datagram_frames: 0,
            skew: i64::MAX,
            skew_at: Instant::ZERO,
            skew_before: i64::MAX,
            compared_from: Instant::ZERO,
            stale_since: None,
            stale_frames: 0,
            stale_skew: i64::MAX,
            member_status_at: Instant::ZERO,
        }
    }
}

/// A sliding window over sequence numbers (RFC 4303, section 3.4.3).
#[derive(Debug)]
#[repr(C)]
struct Window {
    highest: u64,
    seen: [u64; WINDOW_WORDS],
}

impl Default for Window {
    fn default() -> Self {
        Self { highest: 0, seen: [0; WINDOW_WORDS] }
    }
}

impl Window {
    /// A window that admits only higher numbers.
    fn after(highest: u64) -> Self {
        Self { highest, seen: [u64::MAX; WINDOW_WORDS] }
    }

    /// Whether the number is new; remembers it.
    fn admit(&mut self, sequence: u64) -> bool {
        if self.highest < sequence {
            let skipped = (sequence - self.highest).min(WINDOW_BITS);
            for number in sequence + 1 - skipped..=sequence {
                let (word, bit) = Self::place(number);
                self.seen[word] &= !bit;
            }
            self.highest = sequence;
        } else if WINDOW_BITS <= self.highest - sequence {
            return false;
        }
        let (word, bit) = Self::place(sequence);
        let new = self.seen[word] & bit == 0;
        self.seen[word] |= bit;
        new
    }

    fn lacks(&self, sequence: u64) -> bool {
        let (word, bit) = Self::place(sequence);
        self.highest - sequence < WINDOW_BITS && self.seen[word] & bit == 0
    }

    fn place(sequence: u64) -> (usize, u64) {
        ((sequence / 64) as usize % WINDOW_WORDS, 1 << (sequence % 64))
    }
}

/// The part of an [`Inbound`] that keeps earlier frames from being accepted again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Watermarks {
    generation: Generation,
    latest: Generation,
    peer: u64,
    gossip: u64,
    stream: u64,
    test: u64,
}

impl From<Watermarks> for Inbound {
    fn from(Watermarks { generation, latest, peer, gossip, stream, test }: Watermarks) -> Self {
        Self {
            generation,
            latest,
            peer: Window::after(peer),
            gossip: Window::after(gossip),
            stream,
            test,
            ..Self::default()
        }
    }
}

impl Inbound {
    pub fn watermarks(&self) -> Watermarks {
        let Self { generation, latest, stream, test, .. } = *self;
        Watermarks { generation, latest, peer: self.peer.highest, gossip: self.gossip.highest, stream, test }
    }

    /// Resets the state for another generation.
    pub fn begin(&mut self, generation: Generation) {
        *self = Self { generation, latest: self.latest.max(generation), ..Self::default() };
    }

    /// Whether the number is new on this lane; remembers it.
    pub fn admit(&mut self, lane: FrameLane, sequence: u64) -> bool {
        match lane {
            FrameLane::Peer if sequence & (STREAM_SEQUENCE_BIT | TEST_SEQUENCE_BIT) != 0 => {
                let last =
                    if sequence & STREAM_SEQUENCE_BIT != 0 { &mut self.stream } else { &mut self.test };
                std::mem::replace(last, sequence.max(*last)) < sequence
            }
            FrameLane::Peer => {
                let is_new = self.peer.admit(sequence);
                self.datagram_frames = self.datagram_frames.wrapping_add(is_new.into());
                is_new
            }
            FrameLane::Gossip => self.gossip.admit(sequence),
        }
    }

    /// The highest peer-lane sequence number received by UDP, which is a lower bound on the frames sent.
    pub fn highest_sequence(&self) -> u64 {
        self.peer.highest
    }

    /// Whether this is the first copy of a tracked message.
    pub fn admit_tracked(&mut self, number: u64) -> bool {
        self.tracked.get_or_insert_default().admit(number)
    }

    /// Whether a frame that was overtaken before the previous call is still missing. The frames of an outage do not count.
    pub fn check_loss(&mut self, is_outage: bool) -> bool {
        let [from, until] = self.checked;
        self.checked = if is_outage { [0; 2] } else { [until, self.peer.highest] };
        !is_outage
            && from != 0
            && (from.max(until.saturating_sub(LOSS_SAMPLE))..until).any(|it| self.peer.lacks(it))
    }

    /// The age of a frame, or `None` if it was delayed beyond `stale_after`.
    ///
    /// `paused` means that the frame advertises a pause, and `is_news` that it is the first to do so. The sender's clock may
    /// have frozen too, so the offset is reset. A second pause during its catch-up shows only as another late frame.
    pub fn age(
        &mut self,
        sent_at: Instant,
        received_at: Instant,
        now: Instant,
        stale_after: Duration,
        paused: bool,
        is_news: bool,
    ) -> Option<Age> {
        let (mut lag, ahead) = self.lag(sent_at, received_at, now);
        let is_late = stale_after < lag;
        if !is_late {
            self.stale_since = None;
        }
        if paused && (is_news || is_late) {
            self.follow_clock(difference(received_at, sent_at), received_at);
            lag = now.since(received_at);
        } else if is_late {
            if !self.implies_frozen_clock(sent_at, received_at) {
                return None;
            }
            self.follow_clock(self.stale_skew, received_at);
        }
        let ahead = if AHEAD_MIN < ahead { ahead.unsigned_abs() } else { 0 };
        Some(Age { lag, ahead, was_away: is_late })
    }

    /// The sender's clock minus the local one, in nanoseconds; too low by the one-way delay.
    pub fn clock_offset(&self) -> Option<i64> {
        (self.skew != i64::MAX).then(|| self.skew.saturating_neg())
    }

    /// Resets the baseline after a local clock freeze was handled.
    pub fn forget_ahead(&mut self) {
        self.skew_before = self.skew;
    }

    /// Adopts a new offset after a step of the sender's clock.
    fn follow_clock(&mut self, skew: i64, received_at: Instant) {
        (self.skew, self.skew_at, self.stale_since) = (skew, received_at, None);
    }

    /// A frame's delay beyond the fastest frames, and its lead over the baseline in nanoseconds.
    fn lag(&mut self, sent_at: Instant, received_at: Instant, now: Instant) -> (Duration, i64) {
        if self.skew != i64::MAX {
            let seconds = received_at.since(self.skew_at).as_secs() as i64;
            if 0 < seconds {
                self.skew = self.skew.saturating_add(seconds * SKEW_RISE_PER_S);
                self.skew_at = received_at;
            }
        } else {
            self.skew_at = received_at;
        }
        let compared_for = received_at.since(self.compared_from);
        if BASELINE_INTERVAL <= compared_for {
            self.advance_baseline(compared_for);
            self.compared_from = received_at;
        }
        let difference = difference(received_at, sent_at);
        let is_known = self.skew_before != i64::MAX;
        let ahead = if is_known { self.skew_before.saturating_sub(difference) } else { 0 };
        self.skew = self.skew.min(difference);
        let lag = self::difference(now, sent_at).saturating_sub(self.skew);
        (Duration::from_nanos(u64::try_from(lag).unwrap_or(0)), ahead)
    }

    /// Starts the next [`BASELINE_INTERVAL`] interval. Short freezes accumulate, because peers see their sum as delay.
    fn advance_baseline(&mut self, compared_for: Duration) {
        let seconds = i64::try_from(compared_for.as_secs()).unwrap_or(i64::MAX);
        let forgotten = seconds.saturating_mul(SKEW_RISE_PER_S);
        let is_known = self.skew_before != i64::MAX;
        let sum = if is_known { self.skew_before.saturating_sub(forgotten) } else { i64::MIN };
        self.skew_before = self.skew.max(sum);
    }

    /// Records a stale frame. Returns whether the run is long enough to imply that the sender's clock froze.
    fn implies_frozen_clock(&mut self, sent_at: Instant, received_at: Instant) -> bool {
        let difference = difference(received_at, sent_at);
        let Some(since) = self.stale_since else {
            (self.stale_since, self.stale_skew, self.stale_frames) = (Some(received_at), difference, 1);
            return false;
        };
        self.stale_frames += 1;
        self.stale_skew = self.stale_skew.min(difference);
        STALE_FOR <= received_at.since(since) && STALE_FRAMES_MIN <= self.stale_frames
    }
}

/// The signed difference between readings of two clocks, in nanoseconds.
fn difference(at: Instant, sent_at: Instant) -> i64 {
    let difference = i128::from(at.as_nanos()) - i128::from(sent_at.as_nanos());
    difference.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}
