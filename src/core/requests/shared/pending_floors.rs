//! Orders a command that builds on a stored value, such as an increment, before a `flush_all` that is about to erase that value.
//!
//! A flush erases by version time, and its floor is chosen before it is in force. Meanwhile such a command would carry the old value
//! over the floor. So it gets a version just below the floor.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst, fence};
use violet_base::clock::HybridClock;
use violet_base::ids::{Token, Version};
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};

/// A flush is dropped after this long.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The versions below a floor that one key can take. A key with more writes between two rounds keeps its value.
const RESERVED_NANOS: u64 = 1 << 16;
/// The most flushes that are tracked. Further ones add nothing, because the earlier ones erase the same values.
const ROUNDS_MAX: usize = 64;

/// The least floors of the flushes whose first round this node has seen.
#[derive(Debug, Default)]
pub(crate) struct PendingFloors {
    /// The highest floor in `rounds`, which lets most writes skip the lock.
    highest: AtomicU64,
    /// Each flush's token and lowest possible floor, in ascending order of floors. A leaf lock.
    rounds: Mutex<Vec<(Token, u64)>>,
}

fn is_recent(floor: u64, time: u64) -> bool {
    time.saturating_sub(floor) < FLUSH_TIMEOUT.as_nanos() as u64
}

impl PendingFloors {
    /// Reserves versions for a flush, once. Its final floor must be at least the clock's time afterwards.
    pub(crate) fn open(&self, now: Instant, token: Token, clock: &HybridClock) {
        let rounds = &mut *self.rounds.lock();
        // A write either has its version by now, or waits for the lock.
        self.highest.store(u64::MAX, SeqCst);
        fence(SeqCst);
        let time = clock.last().max(clock.latest(now).as_nanos());
        rounds.retain(|(_, floor)| is_recent(*floor, time));
        if rounds.len() < ROUNDS_MAX && rounds.iter().all(|(known, _)| *known != token) {
            clock.observe(time + RESERVED_NANOS);
            rounds.push((token, time + RESERVED_NANOS));
        }
        self.highest.store(rounds.last().map_or(0, |(_, floor)| *floor), SeqCst);
    }

    /// The version of a value that is derived from the `held` one, in place of `next`. A delayed flush has the floor `due_at`.
    #[inline]
    pub(crate) fn limit(&self, held: Version, next: Version, due_at: u64) -> Version {
        let is_crossed =
            |floor: &u64| held.time < *floor && *floor < next.time && is_recent(*floor, next.time);
        fence(SeqCst);
        let floor = Some(due_at).filter(is_crossed).or_else(|| {
            let rounds = (held.time < self.highest.load(SeqCst)).then(|| self.rounds.lock())?;
            rounds.iter().map(|(_, floor)| *floor).find(is_crossed)
        });
        floor.map_or(next, |floor| Version { time: (held.time + 1).max(floor - RESERVED_NANOS), ..next })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_nanos(1_800_000_000_000_000_000);

    #[test]
    fn beyond_the_limits_a_write_follows_the_flush() {
        let (floors, clock) = (PendingFloors::default(), HybridClock::new(1, Duration::from_secs(1)));
        (0..=ROUNDS_MAX as u64).for_each(|token| floors.open(NOW, token, &clock));
        let rounds = floors.rounds.lock().clone();
        assert_eq!(rounds.len(), ROUNDS_MAX);
        let at = |time| Version { time, ..Version::default() };
        let (last, next) = (rounds[ROUNDS_MAX - 1].1, at(clock.last() + 1));
        assert!(floors.limit(at(1), next, 0).time <= rounds[0].1);
        let held = (0..RESERVED_NANOS).fold(at(last - RESERVED_NANOS), |held, _| floors.limit(held, next, 0));
        assert_eq!((held, floors.limit(held, next, 0)), (at(last), next));
    }
}
