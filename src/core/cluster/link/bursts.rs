//! Turns UDP GSO off where a driver or path loses bursts without an error. See "Self-tests" in docs/internals/networking.md.
//!
//! `members` sends probes, and `clients` watches retries. Invariant: each blames GSO only if single datagrams arrive where bursts
//! have not. A wrong verdict costs only speed, and expires.

mod clients;
mod members;

use super::Link;
use crate::cluster::Turn;
use crate::outbox::Outbox;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use violet_base::events::Level;
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};

/// How long GSO stays off when bursts are first found to be lost. Each recurrence doubles the time, up to [`OFF_FOR_MAX`].
const OFF_FOR_MIN: Duration = Duration::from_secs(10 * 60);
const OFF_FOR_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// A node's state for detecting lost GSO bursts.
#[derive(Debug, Default)]
pub(super) struct Bursts {
    /// Whether the driver uses GSO and it has not been turned off.
    are_on: AtomicBool,
    /// Whether GSO is turned off because bursts were lost.
    are_lost: AtomicBool,
    /// A leaf lock.
    verdict: Mutex<Verdict>,
    pub(super) members: members::Probing,
    clients: clients::Retries,
}

#[derive(Debug, Default)]
struct Verdict {
    at: Instant,
    holds_for: Duration,
}

impl Verdict {
    fn renew(&mut self, now: Instant) -> Duration {
        (self.at, self.holds_for) = (now, (2 * self.holds_for).clamp(OFF_FOR_MIN, OFF_FOR_MAX));
        self.holds_for
    }

    fn has_expired(&self, now: Instant) -> bool {
        self.holds_for <= now.since(self.at)
    }
}

impl Link {
    /// Enables the detection of lost bursts. A driver that uses GSO calls this once.
    pub fn watch_bursts(&self) {
        self.set_loses_bursts(false);
    }

    /// Whether this node has turned GSO off.
    #[must_use]
    #[inline]
    pub fn loses_bursts(&self) -> bool {
        self.common.bursts.are_lost.load(Relaxed)
    }

    fn set_loses_bursts(&self, are_lost: bool) {
        self.common.bursts.are_on.store(!are_lost, Relaxed);
        self.common.bursts.are_lost.store(are_lost, Relaxed);
    }

    /// Decides which datagrams of a sealed outbox may leave in bursts.
    #[inline]
    pub(crate) fn check_bursts(&self, now: impl FnOnce() -> Instant, outbox: &mut Outbox) {
        if 1 < outbox.sends().len() || self.common.bursts.clients.awaits_retry() {
            if self.common.bursts.are_on.load(Relaxed) {
                self.watch_plain_replies(now(), outbox);
            } else if self.loses_bursts() {
                outbox.send_singly(0);
            }
        }
    }

    /// Advances the burst tests, and turns GSO off or on again. Call it before [`Link::review`], which clears the
    /// timeout flags.
    pub fn review_bursts(&self, turn: &mut Turn<'_>) {
        let bursts = &self.common.bursts;
        if self.loses_bursts() && bursts.verdict.lock().has_expired(turn.now) {
            self.set_loses_bursts(false);
            turn.outbox.say(Level::Info, "bursts", "trying UDP GSO again".into());
        }
        if !bursts.are_on.load(Relaxed) {
            return;
        }
        let Some(to) = self.probe_bursts(turn).or_else(|| bursts.clients.review(turn.now)) else { return };
        self.set_loses_bursts(true);
        bursts.members.reset();
        bursts.clients.reset();
        let minutes = bursts.verdict.lock().renew(turn.now).as_secs() / 60;
        let text = format!(
            "UDP GSO bursts to {to} are lost while single datagrams arrive; GSO is off for {minutes} minutes \
             (send-segments=off keeps it off)"
        );
        turn.outbox.say(Level::Warn, "bursts", text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdicts_last_longer_up_to_a_day() {
        let (mut verdict, now) = (Verdict::default(), Instant::ZERO);
        let minutes = [(); 10].map(|()| verdict.renew(now).as_secs() / 60);
        assert_eq!(minutes, [10, 20, 40, 80, 160, 320, 640, 1_280, 1_440, 1_440]);
        assert!(!verdict.has_expired(now + OFF_FOR_MAX / 2) && verdict.has_expired(now + OFF_FOR_MAX));
    }
}
