//! Anti-replay windows (RFC 6479), one per cookie in use, in a set-associative table with LRU eviction.
//!
//! Invariant: a counter is accepted at most once per cookie, also after its window was evicted. A set remembers the newest
//! cookie that it evicted, and accepts no unknown cookie that is as old. A window may hold an encrypted [`Session`], which
//! is therefore never opened twice.

use super::encrypted::Session;
use violet_base::sync::Mutex;
use violet_base::time::Instant;

const SETS: usize = 256;
/// Windows per set. A client whose window is evicted needs one RTT for a new cookie.
const WAYS: usize = 16;
/// The 64-bit words of a window's bitmap. Workers and the network may reorder datagrams by up to 64 × (this − 1).
const WORDS: usize = 16;
/// The low bits of its cookie's time identify a window. They repeat after 78 hours, long after the cookie has expired.
const ID_BITS: u32 = 48;

/// The verdict on a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Freshness {
    New,
    Seen,
    /// The counter is behind the window, or the window was evicted.
    Unknown,
}

#[derive(Debug)]
struct Window {
    issued_at: Instant,
    used_at: Instant,
    /// The highest counter divided by 64.
    top: u32,
    seen: [u64; WORDS],
    session: Option<Box<Session>>,
}

#[derive(Debug, Default)]
struct Set {
    windows: Vec<Window>,
    evicted_until: Instant,
}

/// The anti-replay windows of the cookies in use. The sets are leaf locks.
#[derive(Debug)]
pub(super) struct ReplayWindows(Vec<Mutex<Set>>);

impl Default for ReplayWindows {
    fn default() -> Self {
        Self((0..SETS).map(|_| Mutex::default()).collect())
    }
}

impl ReplayWindows {
    /// Records a counter of the cookie that was issued at this time.
    pub(super) fn check(&self, now: Instant, issued_at: Instant, counter: u32) -> Freshness {
        let mut set = self.set(id_of(issued_at)).lock();
        set.window(now, issued_at).map_or(Freshness::Unknown, |window| window.check(counter))
    }

    /// Like [`Self::check`] for an authentic encrypted request. A cookie belongs to the first session that uses it.
    pub(super) fn check_in_session(
        &self,
        now: Instant,
        issued_at: Instant,
        counter: u32,
        session: &Session,
    ) -> Freshness {
        let mut set = self.set(id_of(issued_at)).lock();
        let Some(window) = set.window(now, issued_at) else { return Freshness::Unknown };
        let owner = window.session.get_or_insert_with(|| Box::new(*session));
        if owner.is_same(session) { window.check(counter) } else { Freshness::Unknown }
    }

    /// Reads or updates the session of the newest window with this ID.
    pub(super) fn with_session<T>(&self, id: u64, then: impl FnOnce(&mut Session) -> T) -> Option<T> {
        let mut set = self.set(id).lock();
        let windows = set.windows.iter_mut().filter(|window| id_of(window.issued_at) == id);
        windows.max_by_key(|window| window.issued_at)?.session.as_deref_mut().map(then)
    }

    fn set(&self, id: u64) -> &Mutex<Set> {
        &self.0[(id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize % SETS]
    }
}

/// The ID of the window of the cookie that was issued at this time.
pub(super) fn id_of(issued_at: Instant) -> u64 {
    issued_at.as_nanos() % (1 << ID_BITS)
}

impl Set {
    fn window(&mut self, now: Instant, issued_at: Instant) -> Option<&mut Window> {
        if let Some(index) = self.windows.iter().position(|window| window.issued_at == issued_at) {
            self.windows[index].used_at = now;
            return Some(&mut self.windows[index]);
        }
        if issued_at <= self.evicted_until {
            return None;
        }
        if self.windows.len() == WAYS {
            let idlest = (0..WAYS).min_by_key(|index| self.windows[*index].used_at)?;
            self.evicted_until = self.evicted_until.max(self.windows.swap_remove(idlest).issued_at);
        }
        self.windows.push(Window { issued_at, used_at: now, top: 0, seen: [0; WORDS], session: None });
        self.windows.last_mut()
    }
}

impl Window {
    fn check(&mut self, counter: u32) -> Freshness {
        let (word, bit) = (counter / u64::BITS, 1 << (counter % u64::BITS));
        if word + WORDS as u32 <= self.top {
            return Freshness::Unknown;
        }
        for cleared in (self.top + 1..=word).take(WORDS) {
            self.seen[cleared as usize % WORDS] = 0;
        }
        self.top = self.top.max(word);
        let seen = &mut self.seen[word as usize % WORDS];
        if std::mem::replace(seen, *seen | bit) & bit == 0 { Freshness::New } else { Freshness::Seen }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn at(nanos: usize) -> Instant {
        Instant::from_nanos(nanos as u64)
    }

    proptest! {
        #[test]
        fn a_counter_is_new_once_if_it_is_within_the_window(
            counters in prop::collection::vec(prop_oneof![20 => 0..1_500_u32, 1 => any::<u32>()], 0..300)
        ) {
            let (windows, mut accepted) = (ReplayWindows::default(), BTreeSet::new());
            for counter in counters {
                let behind = accepted.last().map_or(0, |top: &u32| top.saturating_sub(counter));
                match windows.check(at(1), at(1), counter) {
                    Freshness::New => prop_assert!(accepted.insert(counter)),
                    Freshness::Seen => prop_assert!(accepted.contains(&counter)),
                    Freshness::Unknown => prop_assert!(64 * (WORDS as u32 - 1) < behind),
                }
            }
        }
    }

    #[test]
    fn evicted_cookies_stay_unusable_and_active_ones_stay_usable() {
        let (windows, count) = (ReplayWindows::default(), 3 * SETS * WAYS);
        for cookie in 2..count {
            assert_eq!(windows.check(at(cookie), at(cookie), 1), Freshness::New);
            assert_eq!(windows.check(at(cookie), at(1), cookie as u32), Freshness::New);
        }
        assert!((2..count).all(|cookie| windows.check(at(count), at(cookie), 1) != Freshness::New));
        assert!(windows.0.iter().all(|set| set.lock().windows.len() <= WAYS));
    }
}
