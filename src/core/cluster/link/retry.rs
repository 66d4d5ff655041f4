//! The retry policy of all traffic between members: when to send again, and how much a node may resend.
//!
//! A mechanism decides what to resend, because only it knows whether that is still wanted. The interval is the link's timeout
//! plus a processing time. It then grows with the time already waited, which is exponential backoff without a counter.

use crate::cluster::Turn;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use violet_base::ids::MemberId;
use violet_base::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The time that a member gets to handle a message, unless a setting or an fsync determines it.
pub const PROCESSING_TIME: Duration = Duration::from_millis(50);
/// Replaces [`PROCESSING_TIME`] on a link where packet loss is likelier than a slow member.
pub const RESEND_MARGIN: Duration = Duration::from_millis(5);
/// An interval is at least this fraction (1/n) of the time since the first attempt, so it doubles every three attempts.
const BACKOFF_SHARE: u32 = 4;
/// The limit on backoff, which is also the delay after a network partition heals.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The backoff of a [`Retry`] begins this much later, so that a lossy link gets ten attempts within a second.
const STEADY_FOR: Duration = Duration::from_millis(600);
/// A [`Retry`] that was not consulted for this long belongs to a new request.
const SERIES_GAP: Duration = Duration::from_secs(1);

/// The interval after an attempt at `now`, for a request that was first sent at `since`. It has a jitter of 25% either way.
#[must_use]
pub fn backoff(now: Instant, since: Instant) -> Duration {
    let jitter = xxh3_64_with_seed(&now.as_nanos().to_le_bytes(), since.as_nanos()) as u8;
    (now.since(since) / BACKOFF_SHARE).min(BACKOFF_MAX) * (384 + u32::from(jitter)) / 512
}

impl Turn<'_> {
    /// When to retry a request to `members` that was first sent at `since`. `processing` is the time that they need to
    /// handle it.
    #[must_use]
    pub fn retry_at(
        &self,
        since: Instant,
        processing: Duration,
        members: impl IntoIterator<Item = MemberId>,
    ) -> Instant {
        self.now + (processing + self.timeout(members)).max(backoff(self.now, since))
    }
}

/// The retry timer of a request that is resent until it is answered. A default timer is due at once.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retry {
    since: Option<Instant>,
    due: Instant,
}

impl Retry {
    /// Whether an attempt is due. If so, the caller must make it.
    pub fn take(&mut self, turn: &Turn<'_>, members: impl IntoIterator<Item = MemberId>) -> bool {
        let is_due = self.due <= turn.now;
        if is_due {
            self.advance(turn, PROCESSING_TIME + turn.timeout(members));
        }
        is_due
    }

    /// When the next attempt is due.
    #[must_use]
    pub fn due(&self) -> Instant {
        self.due
    }

    /// The request was answered, so the next one begins with a short interval.
    pub fn end_backoff(&mut self) {
        self.since = None;
    }

    /// Records an attempt, and returns whether it repeats an earlier one.
    fn advance(&mut self, turn: &Turn<'_>, interval_min: Duration) -> bool {
        let earlier = self.since.filter(|_| turn.now.since(self.due) < SERIES_GAP);
        let since = *self.since.insert(earlier.unwrap_or(turn.now));
        self.due = turn.now + interval_min.max(backoff(turn.now, since + STEADY_FOR));
        earlier.is_some()
    }
}

/// A control request that a node may have for every member at once. Each link has a timer for each.
#[derive(Clone, Copy, Debug)]
pub enum Topic {
    /// Asks a member how many hints it has left.
    CatchUp,
    /// Asks which tombstones a member has collected during an outage.
    Return,
    /// Like [`Self::Return`], for the check of a data directory.
    Directory,
    /// Asks for a member's copies of what a damaged log has lost.
    Copies,
    /// Tells a member that it was removed.
    Removal,
    /// Asks for a member's progress in a layout transition.
    Status,
    /// Asks for the digests of a member that has not been answering.
    Compare,
    /// Asks which writes a member has delivered.
    Delivery,
    /// Asks for the running checksums of a member's copies.
    Receipts,
    /// Its retained tombstones.
    Retained,
    /// A partition transfer or listing, after one has failed.
    Transfer,
}

impl Topic {
    const COUNT: usize = Self::Transfer as usize + 1;
}

/// One link's retry timer for each topic, and whether its next attempt has already reserved a token of the budget.
#[derive(Debug, Default)]
pub(super) struct Topics([(Retry, bool); Topic::COUNT]);

impl Topics {
    /// Starts an attempt if one is due and the budget allows it. Returns whether it is a retry, or `None` if there is
    /// no attempt.
    pub(super) fn take(
        &mut self,
        turn: &Turn<'_>,
        topic: Topic,
        interval_min: Duration,
        budget: &Budget,
    ) -> Option<bool> {
        let (retry, is_paid) = &mut self.0[topic as usize];
        if !*is_paid {
            // The RTT estimate may have fallen since the last attempt.
            retry.due = retry.due.min(turn.now + interval_min.max(2 * BACKOFF_MAX));
        }
        if retry.due <= turn.now && !std::mem::replace(is_paid, true) {
            // Requests get their turns in order, so that no member is starved.
            retry.due = budget.reserve(turn.now).unwrap_or(retry.due);
        }
        (retry.due <= turn.now).then(|| {
            *is_paid = false;
            retry.advance(turn, interval_min)
        })
    }

    /// Ends the backoff of a topic.
    pub(super) fn on_answer(&mut self, now: Instant, topic: Topic) {
        let (retry, is_paid) = &mut self.0[topic as usize];
        retry.end_backoff();
        if !*is_paid {
            retry.due = retry.due.min(now + PROCESSING_TIME);
        }
    }

    /// Makes all topics due that do not wait for the budget.
    pub(super) fn reset(&mut self) {
        self.0.iter_mut().filter(|(_, is_paid)| !is_paid).for_each(|(retry, _)| *retry = Retry::default());
    }
}

/// A token bucket that all threads of a node share, stored as the time at which it is full again.
#[derive(Debug)]
pub(super) struct Budget {
    nanos_per_token: u64,
    burst: u64,
    full_at: AtomicU64,
}

impl Budget {
    pub(super) fn new(tokens_per_second: u64, burst: u64) -> Self {
        Self { nanos_per_token: 1_000_000_000 / tokens_per_second, burst, full_at: AtomicU64::new(0) }
    }

    /// Takes tokens unless the bucket is empty, or half empty if the caller must leave a reserve. It may overdraw once.
    pub(super) fn take(&self, now: Instant, tokens: u64, leaves_reserve: bool) -> bool {
        let limit = now.as_nanos() + (self.burst >> u8::from(leaves_reserve)) * self.nanos_per_token;
        let spend = |full_at: u64| {
            (full_at < limit).then(|| full_at.max(now.as_nanos()) + tokens * self.nanos_per_token)
        };
        self.full_at.try_update(Relaxed, Relaxed, spend).is_ok()
    }

    /// Takes the next token. Returns when it may be used, unless that is now.
    fn reserve(&self, now: Instant) -> Option<Instant> {
        let spend = |full_at: u64| full_at.max(now.as_nanos()) + self.nanos_per_token;
        let full_at = spend(self.full_at.update(Relaxed, Relaxed, spend));
        Some(Instant::from_nanos(full_at.saturating_sub(self.burst * self.nanos_per_token)))
            .filter(|at| now < *at)
    }

    /// Adds tokens.
    pub(super) fn earn(&self, tokens: u64) {
        self.full_at
            .update(Relaxed, Relaxed, |full_at| full_at.saturating_sub(tokens * self.nanos_per_token));
    }
}
