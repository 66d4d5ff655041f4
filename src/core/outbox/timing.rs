//! Measures latencies without a clock. The core notes when each request began, and the driver supplies the end once the
//! kernel has the replies, so that the time in the outbox and in the commit queue counts.

use super::Outbox;
use violet_base::ids::MemberId;
use violet_base::metrics::Metric;
use violet_base::metrics::times::{Timer, command_of};
use violet_base::time::{Duration, Instant};

/// A client request whose handling began since the outbox was last sent. It packs the receive time in nanoseconds, with
/// the command in place of the lowest two bits.
#[derive(Clone, Copy, Debug)]
pub(super) struct TakenUp(u64);

/// Counts a request of a client; see [`Outbox::take_up`].
#[derive(Debug)]
pub struct Taking<'a> {
    outbox: &'a mut Outbox,
    received_at: Instant,
}

impl Taking<'_> {
    /// Counts the request under its command's metric, and starts timing it.
    #[inline]
    pub fn count(self, command: Metric) {
        self.outbox.count(command);
        let taken_up = self.received_at.as_nanos() & !3 | u64::from(command_of(command) & 3);
        self.outbox.taken_up.push(TakenUp(taken_up));
    }
}

/// Requests that began together and whose replies are about to leave.
#[derive(Clone, Copy, Debug)]
pub struct Timed {
    timer: Timer,
    since: Instant,
    requests: u32,
}

/// A member's frame, which may end the wait of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame {
    pub(crate) from: MemberId,
    pub(crate) received_at: Instant,
    pub(crate) handled_at: Instant,
}

impl Default for Frame {
    fn default() -> Self {
        Self { from: MemberId(0), received_at: Instant::FAR, handled_at: Instant::FAR }
    }
}

impl Outbox {
    /// The frame that the handler of this time works on, if any.
    pub(crate) fn frame_at(&self, now: Instant) -> Option<Frame> {
        Some(self.frame).filter(|frame| frame.handled_at == now)
    }

    /// Starts accounting for a client request that arrived at `received_at`. [`Outbox::end_requests`] records its latency.
    #[inline]
    pub fn take_up(&mut self, received_at: Instant) -> Taking<'_> {
        Taking { outbox: self, received_at }
    }

    /// Whether any request awaits [`Outbox::end_requests`].
    #[inline]
    #[must_use]
    pub fn has_requests(&self) -> bool {
        !self.taken_up.is_empty() || !self.timed.is_empty()
    }

    /// Records the latencies of the handled requests. Every driver calls it once the kernel has their replies, or the
    /// resulting requests to other members.
    pub fn end_requests(&mut self, now: Instant) {
        for TakenUp(request) in &self.taken_up {
            self.sheet.add_time(*request as u8 & 3, now.as_nanos().saturating_sub(*request));
        }
        self.taken_up.clear();
        for &Timed { timer, since, requests } in &self.timed {
            self.sheet.add_samples(timer, now.since(since), requests.into());
        }
        self.timed.clear();
    }

    /// Times a request whose reply this handler sends.
    #[inline]
    pub fn time(&mut self, timer: Timer, since: Instant) {
        match self.timed.last_mut() {
            Some(last) if last.since == since && last.timer == timer => last.requests += 1,
            _ => self.timed.push(Timed { timer, since, requests: 1 }),
        }
    }

    /// Times several requests that began together, and whose replies this handler sends.
    #[inline]
    pub fn time_many(&mut self, timer: Timer, since: Instant, requests: u32) {
        if 0 < requests {
            self.timed.push(Timed { timer, since, requests });
        }
    }

    /// Records a duration that has ended.
    #[inline]
    pub fn record(&self, timer: Timer, duration: Duration) {
        self.sheet.add_samples(timer, duration, 1);
    }

    /// The index of the next timed request, for [`Outbox::take_timed`].
    #[must_use]
    pub fn next_timed(&self) -> usize {
        self.timed.len()
    }

    /// Removes the timed requests from index `first` on, because their replies must wait.
    pub fn take_timed(&mut self, first: usize) -> impl Iterator<Item = Timed> {
        self.timed.drain(first..)
    }

    /// Adds timed requests that [`Outbox::take_timed`] removed from this outbox or another.
    pub fn time_again(&mut self, timed: impl Iterator<Item = Timed>) {
        self.timed.extend(timed);
    }
}
