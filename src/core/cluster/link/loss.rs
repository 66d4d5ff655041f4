//! Whether a link has lost packets recently, in either direction. Only then are extra acknowledgements worth their cost.
//!
//! The receiver finds gaps in the sequence numbers, and tells the sender.

use super::Link;
use crate::cluster::{Peer, Turn};
use crate::peer::{Message, TRACKING_SINCE};
use crate::time::{Duration, Instant};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A loss is forgotten after this time, or when so many further frames were sent.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);
const REMEMBERED_FRAMES: u64 = 4_096;
/// The shortest interval between reports to the sender. It also ends with a quarter of those frames.
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// An event in the traffic of a link.
#[derive(Debug, Default)]
struct Mark {
    /// In nanoseconds; 0 if there was none.
    at: AtomicU64,
    frames: AtomicU64,
}

impl Mark {
    fn set(&self, now: Instant, peer: &Peer) {
        self.frames.store(peer.frames_sent(), Relaxed);
        self.at.store(now.as_nanos(), Relaxed);
    }

    fn is_older(&self, now: Instant, peer: &Peer, time: Duration, frames: u64) -> bool {
        time <= now.since(Instant::from_nanos(self.at.load(Relaxed)))
            || self.frames.load(Relaxed) + frames <= peer.frames_sent()
    }
}

/// The latest packet loss of one link.
#[derive(Debug, Default)]
pub(super) struct Loss {
    seen: Mark,
    reported: Mark,
}

impl Loss {
    #[inline]
    pub(super) fn is_recent(&self) -> bool {
        self.seen.at.load(Relaxed) != 0
    }
}

impl Link {
    /// Handles [`Message::FramesLost`].
    pub fn on_frames_lost(&self, now: Instant, peer: &Peer) {
        peer.flow.loss.seen.set(now, peer);
    }

    pub(super) fn review_loss(&self, turn: &mut Turn<'_>, index: u16, is_outage: bool) {
        let (now, peer) = (turn.now, &*turn.view.member(index).peer);
        let loss @ Loss { seen, reported } = &peer.flow.loss;
        if peer.check_loss(is_outage) {
            seen.set(now, peer);
            if self.speaks(peer, TRACKING_SINCE)
                && reported.is_older(now, peer, REPORT_EVERY, REMEMBERED_FRAMES / 4)
            {
                reported.set(now, peer);
                self.send(now, turn.view, index, &Message::FramesLost, turn.outbox);
            }
        } else if loss.is_recent() && seen.is_older(now, peer, REMEMBERED_FOR, REMEMBERED_FRAMES) {
            seen.at.store(0, Relaxed);
        }
    }
}
