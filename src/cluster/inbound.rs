//! The frames of one member as they come in: none is taken twice, and none that was on its way for too long,
//! although nobody knows what its sender's clock says.

use super::peer::FrameLane;
use crate::ids::Generation;
use crate::time::{Duration, Instant};

/// Frames of several threads overtake each other by thousands when a thread that has numbered some loses its core.
const WINDOW_WORDS: usize = 128;
const WINDOW_BITS: u64 = WINDOW_WORDS as u64 * 64;
/// How fast the lowest seen delay may rise again: 1 ms per second. Real clocks drift a thousand times
/// slower; a stepped clock is followed within minutes.
const SKEW_RISE_PER_S: i64 = 1_000_000;

/// Frames can show that this node's own clock stood still only beside the quickest ones of a time as long as this. What waited
/// outside meanwhile comes all at once, each frame a little quicker than the one before.
const COMPARED_FOR: Duration = Duration::from_secs(1);
/// Less than this is what ways and clocks do.
const AHEAD_MIN: i64 = 50_000_000;
/// When a member has sent nothing but stale frames for so long, they are not late: its clock stood still.
const STALE_FOR: Duration = Duration::from_secs(1);
/// And at least so many: a few may have been held up on their way.
const STALE_FRAMES_MIN: u32 = 4;

/// What was seen of a member's frames.
#[derive(Debug)]
pub(super) struct Inbound {
    /// Which start of it is in force.
    pub generation: Generation,
    /// The latest start that was ever heard. It may be from before the one in force: a clock may be set back.
    pub latest: Generation,
    peer: Window,
    gossip: Window,
    /// Lowest seen difference between our clock and the sender's, delay included, in nanoseconds.
    skew: i64,
    skew_at: Instant,
    /// What it was when the current stretch of [`COMPARED_FOR`] began, or a little more: see [`Inbound::compare_anew`].
    skew_before: i64,
    compared_from: Instant,
    /// When the first of the stale frames came behind which there was no other, and the lowest difference of these.
    stale_since: Option<Instant>,
    stale_frames: u32,
    stale_skew: i64,
    /// When the frame was sent that the status is from.
    pub member_status_at: Instant,
}

/// How old a frame is that is taken.
#[derive(Debug)]
pub(super) struct Age {
    /// For how long it was on its way, beyond the quickest frames of its sender.
    pub lag: Duration,
    /// By how much it came earlier than it could have, in nanoseconds; 0 = it did not.
    pub ahead: u64,
    /// Its sender was away, whether it knows or not.
    pub was_away: bool,
}

impl Default for Inbound {
    fn default() -> Self {
        Self {
            generation: 0,
            latest: 0,
            peer: Window::default(),
            gossip: Window::default(),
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

    fn place(sequence: u64) -> (usize, u64) {
        ((sequence / 64) as usize % WINDOW_WORDS, 1 << (sequence % 64))
    }
}

impl Inbound {
    /// Another start of the member is in force.
    pub fn begin(&mut self, generation: Generation) {
        *self = Self { generation, latest: self.latest.max(generation), ..Self::default() };
    }

    /// Whether the number is new on this lane; remembers it.
    pub fn admit(&mut self, lane: FrameLane, sequence: u64) -> bool {
        match lane {
            FrameLane::Peer => self.peer.admit(sequence),
            FrameLane::Gossip => self.gossip.admit(sequence),
        }
    }

    /// How old a frame is, or nothing if it was on its way for longer than `stale_after`. `paused`: the sender says with
    /// it that it stood still, for the first time if `is_news`. Its clock may have, too, and its frames are not late for
    /// that. It may stand still again before it has caught up, and then only their lateness shows it.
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
            if !self.is_held_back(sent_at, received_at) {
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

    /// This node knows now by how much frames came too early, and counts from there.
    pub fn forget_ahead(&mut self) {
        self.skew_before = self.skew;
    }

    /// The sender's clock went on from another time: this difference counts from now on.
    fn follow_clock(&mut self, skew: i64, received_at: Instant) {
        (self.skew, self.skew_at, self.stale_since) = (skew, received_at, None);
    }

    /// How long a frame has been on its way, beyond the quickest frames of that sender; and by how much it was quicker
    /// than those, in nanoseconds.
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
        if COMPARED_FOR <= compared_for {
            self.compare_anew(compared_for);
            self.compared_from = received_at;
        }
        let difference = difference(received_at, sent_at);
        let is_known = self.skew_before != i64::MAX;
        let ahead = if is_known { self.skew_before.saturating_sub(difference) } else { 0 };
        self.skew = self.skew.min(difference);
        let lag = self::difference(now, sent_at).saturating_sub(self.skew);
        (Duration::from_nanos(u64::try_from(lag).unwrap_or(0)), ahead)
    }

    /// Begins another stretch of [`COMPARED_FOR`]. Short gaps add up: others see the sum of them, and take it for lateness.
    fn compare_anew(&mut self, compared_for: Duration) {
        let seconds = i64::try_from(compared_for.as_secs()).unwrap_or(i64::MAX);
        let forgotten = seconds.saturating_mul(SKEW_RISE_PER_S);
        let is_known = self.skew_before != i64::MAX;
        let sum = if is_known { self.skew_before.saturating_sub(forgotten) } else { i64::MIN };
        self.skew_before = self.skew.max(sum);
    }

    /// Whether this stale frame is one of so many that the sender's clock must have stood still.
    fn is_held_back(&mut self, sent_at: Instant, received_at: Instant) -> bool {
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

/// From one moment to another on two clocks, in nanoseconds.
fn difference(at: Instant, sent_at: Instant) -> i64 {
    let difference = i128::from(at.as_nanos()) - i128::from(sent_at.as_nanos());
    difference.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}
