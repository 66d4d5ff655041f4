//! A priority queue of foca's timers. Invariant: due timers fire in the order that foca requires.

use super::Name;
use foca::Timer;
use std::collections::BTreeMap;
use violet_base::time::Instant;

/// A pending foca timer.
#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) timer: Timer<Name>,
    /// When foca scheduled the timer.
    pub(super) asked_at: Instant,
}

/// The pending timers: at most a few periodic tasks, and one suspicion timer for each probe that failed within the
/// suspicion timeout.
#[derive(Debug, Default)]
pub(super) struct Timers {
    /// Keyed by (deadline, [`order_of`] the timer's kind, insertion number).
    queue: BTreeMap<(Instant, u8, u64), Waiting>,
    made: u64,
}

impl Timers {
    pub(super) fn insert(&mut self, at: Instant, waiting: Waiting) {
        self.made += 1;
        self.queue.insert((at, order_of(&waiting.timer), self.made), waiting);
    }

    /// The earliest deadline; [`Instant::FAR`] if no timer is pending.
    pub(super) fn next_deadline(&self) -> Instant {
        self.queue.first_key_value().map_or(Instant::FAR, |(key, _)| key.0)
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Option<Waiting> {
        Some(self.queue.first_entry().filter(|entry| entry.key().0 <= now)?.remove())
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }
}

/// The rank that foca requires among timers with the same deadline.
fn order_of(timer: &Timer<Name>) -> u8 {
    match timer {
        Timer::SendIndirectProbe { .. } => 0,
        Timer::ProbeRandomMember(_) => 1,
        Timer::ChangeSuspectToDown { .. } => 2,
        Timer::PeriodicAnnounce(_) => 3,
        Timer::PeriodicGossip(_) => 4,
        Timer::RemoveDown(_) => 5,
        Timer::PeriodicAnnounceDown(_) => 6,
    }
}
