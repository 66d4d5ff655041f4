//! The results of recent increments and decrements, which a retry gets again. They complement the completion records, which
//! store only a status, and are read only for a request that has one.
//!
//! A session frees a result together with its completion record. Other results expire, and their commands are paced to
//! [`Numbers::review`]'s capacity.
//!
//! Invariant: a result stays at least as long as its completion record, unless the table has overflowed. Age is counted in
//! calls of [`Numbers::age`], so no clock jump shortens it.
//!
//! The retry of a command whose result was dropped learns only that it was applied.

use super::Replica;
use hashbrown::HashTable;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use violet_base::ids::{Form, RequestKey};
use violet_base::peer::Write;
use violet_base::sync::Mutex;
use violet_base::time::Duration;
use violet_store::storage::Budget;
use violet_wire::bulk::item::Item;
use violet_wire::item::number_of;

/// The interval between two calls of [`Numbers::age`].
pub const AGE_EVERY: Duration = Duration::from_secs(1);
/// The memory of a result in a table that is half full.
pub const RESULT_BYTES: usize = 32;
/// Results take half of the unused memory, within these fractions (1/n) of the budget.
const SHARE_MIN: usize = 32;
const SHARE_MAX: usize = 4;
/// The table overflows at all of the unused memory, within these fractions. That takes unequal nodes or a skewed load.
const OVERFLOW_SHARE_MIN: usize = 8;
const OVERFLOW_SHARE_MAX: usize = 3;
/// The overflow limit (1/n of the budget) during log replay, which also finds the results that sessions had freed.
const REPLAY_OVERFLOW_SHARE: usize = 16;
/// An overflow drops at most this fraction of a shard.
const DROPPED_SHARE: usize = 8;
const SHARDS: usize = 64;
/// The number of low bits of a request's hash that strict mode's completion records do not store.
const IGNORED_BITS: u32 = 6;

/// The token of the item that the request with this hash writes. It has 53 bits, which JavaScript and PHP clients keep exact.
#[must_use]
pub fn token_of(request: u64) -> u64 {
    (request >> 11).max(1)
}

/// The 32-bit form of a token, which the meta protocol shows. meta-memcache drops a larger token, and then writes unconditionally.
#[must_use]
pub fn short_token(token: u64) -> u64 {
    (token & u64::from(u32::MAX)).max(token.min(1))
}

/// The results of recent increments and decrements, by request hash.
#[derive(Debug)]
pub struct Numbers {
    shards: Box<[Mutex<Shard>]>,
    /// A result survives this many calls of `age`.
    ages: usize,
    shard_results_max: AtomicUsize,
    budget: Arc<Budget>,
    bytes: AtomicUsize,
    charged_bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct Shard {
    /// Requests and their results. The low 16 bits of a request's hash hold its generation instead.
    results: HashTable<(u64, u64)>,
    /// Results are dropped a generation at a time.
    generation: u16,
    /// The number of results when the current generation began.
    older: usize,
    /// The generations that the recent calls of `age` ended.
    marks: VecDeque<u16>,
}

impl Numbers {
    /// An empty table for this reply window.
    #[must_use]
    pub fn new(budget: Arc<Budget>, window: Duration) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            // Strict mode keeps a completion record for up to 5/4 of the window.
            ages: (window * 5 / 4).div_duration_f64(AGE_EVERY).ceil() as usize + 1,
            shard_results_max: (budget.limit_bytes() / REPLAY_OVERFLOW_SHARE / RESULT_BYTES / SHARDS).into(),
            budget,
            bytes: AtomicUsize::new(0),
            charged_bytes: AtomicUsize::new(0),
        }
    }

    /// Turns overflow off. Strict mode must not lose a result, and paces all writes so that they fit.
    pub fn keep_all(&self) {
        self.shard_results_max.store(usize::MAX, Relaxed);
    }

    /// How long a result is kept if no session frees it.
    #[must_use]
    pub fn lifetime(&self) -> Duration {
        AGE_EVERY * (self.ages as u32 + 1)
    }

    fn shard(&self, request: u64) -> &Mutex<Shard> {
        &self.shards[(request >> IGNORED_BITS) as usize % SHARDS]
    }

    /// Changes a shard, and accounts for its memory.
    fn change(&self, shard: &Mutex<Shard>, change: impl FnOnce(&mut Shard)) {
        let shard = &mut *shard.lock();
        let before = shard.results.allocation_size();
        change(shard);
        if before != shard.results.allocation_size() {
            self.bytes.fetch_add(shard.results.allocation_size().wrapping_sub(before), Relaxed);
        }
    }

    /// Records the result of the request with this hash. It supersedes an earlier one.
    pub fn insert(&self, request: u64, number: u64) {
        let results_max = self.shard_results_max.load(Relaxed);
        self.change(self.shard(request), |shard| shard.insert(request, number, results_max));
    }

    /// The result of the request with this hash.
    #[must_use]
    pub fn get(&self, request: u64) -> Option<u64> {
        let (shard, hash) = (self.shard(request).lock(), hash_of(request));
        shard.results.find(hash, |it| hash_of(it.0) == hash).map(|(_, number)| *number)
    }

    /// Frees the result of a request that will not be retried, if it has one.
    #[inline]
    pub fn remove(&self, request: u64) {
        if self.bytes() != 0 {
            self.remove_from_shard(request);
        }
    }

    #[inline(never)]
    fn remove_from_shard(&self, request: u64) {
        let (mut shard, hash) = (self.shard(request).lock(), hash_of(request));
        if let Ok(entry) = shard.results.find_entry(hash, |it| hash_of(it.0) == hash) {
            entry.remove();
        }
    }

    /// Ages the results and drops the expired ones.
    pub fn age(&self) {
        self.shards.iter().for_each(|shard| self.change(shard, |shard| shard.age(self.ages)));
    }

    /// Settles with the budget, and returns how many results the memory has room for. An excess is not charged: it expires
    /// soon, and would meanwhile block values and completion records.
    pub fn review(&self) -> usize {
        let limit = self.budget.limit_bytes();
        let available = (limit + self.charged_bytes()).saturating_sub(self.budget.used_bytes());
        if self.shard_results_max.load(Relaxed) != usize::MAX {
            let bytes_max = available.clamp(limit / OVERFLOW_SHARE_MIN, limit / OVERFLOW_SHARE_MAX);
            self.shard_results_max.store(bytes_max / RESULT_BYTES / SHARDS, Relaxed);
        }
        let allowed = (available / 2).clamp(limit / SHARE_MIN, limit / SHARE_MAX);
        let bytes = self.bytes().min(allowed);
        let before = self.charged_bytes.swap(bytes, Relaxed);
        self.budget.charge(bytes.saturating_sub(before));
        self.budget.give(before.saturating_sub(bytes));
        allowed / RESULT_BYTES
    }

    /// The memory that the table has allocated.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// The bytes that are charged to the memory budget.
    #[must_use]
    pub fn charged_bytes(&self) -> usize {
        self.charged_bytes.load(Relaxed)
    }
}

impl Shard {
    fn insert(&mut self, request: u64, number: u64, results_max: usize) {
        if results_max <= self.results.len() {
            let ages = self.results.iter().map(|it| self.generation.wrapping_sub(it.0 as u16));
            self.drop_from_age(ages.max().unwrap_or(0));
            self.begin_generation();
        } else if self.older + results_max / DROPPED_SHARE <= self.results.len() {
            self.begin_generation();
        }
        let (hash, key) = (hash_of(request), request >> u16::BITS << u16::BITS | u64::from(self.generation));
        self.results.entry(hash, |it| hash_of(it.0) == hash, |it| hash_of(it.0)).insert((key, number));
    }

    fn age(&mut self, ages: usize) {
        self.marks.push_back(self.generation);
        if ages < self.marks.len()
            && let Some(expired) = self.marks.pop_front()
        {
            self.drop_from_age(self.generation.wrapping_sub(expired));
        }
        self.results.shrink_to(self.results.len() + self.results.len() / 4, |it| hash_of(it.0));
        self.begin_generation();
    }

    fn begin_generation(&mut self) {
        (self.generation, self.older) = (self.generation.wrapping_add(1), self.results.len());
    }

    fn drop_from_age(&mut self, age: u16) {
        self.results.retain(|it| self.generation.wrapping_sub(it.0 as u16) < age);
    }
}

/// The high 48 bits of a request's hash, placed at both ends, where the table reads them.
fn hash_of(request: u64) -> u64 {
    (request >> u16::BITS).rotate_right(7)
}

/// The counter value in a write, if the write's own request is the increment or decrement that produced it.
#[must_use]
pub fn number_in(write: &Write<'_>) -> Option<u64> {
    let item = Item::decode(write.value.filter(|_| write.form == Form::Item)?.bytes)?;
    (item.is_counted && item.token == token_of(write.request.short())).then(|| number_of(item.value))?
}

impl Replica {
    /// Records and logs a result whose write is not in this node's log. `time` is cluster time in nanoseconds.
    pub fn note_number(&self, partition: u16, request: RequestKey, time: u64, number: u64) {
        self.numbers.insert(request.short(), number);
        self.journal.log_number(partition, request, time, number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_outlive_the_window_and_return_their_memory() {
        let budget = Arc::new(Budget::new(1 << 20));
        let numbers = Numbers::new(Arc::clone(&budget), Duration::from_secs(4));
        [(1 << 20, 5), (1 << 20, 6), (2 << 20, 7)]
            .into_iter()
            .for_each(|(request, it)| numbers.insert(request, it));
        (0..6).for_each(|_| numbers.age());
        assert_eq!((numbers.get(1 << 20), numbers.get(3 << 20)), (Some(6), None));
        numbers.remove(2 << 20);
        numbers.review();
        assert!(numbers.get(2 << 20).is_none() && 0 < budget.used_bytes());
        numbers.age();
        numbers.review();
        assert_eq!((numbers.get(1 << 20), budget.used_bytes()), (None, 0));
    }

    #[test]
    fn a_full_table_drops_its_oldest_results() {
        let fill = |numbers: &Numbers| {
            numbers.budget.charge(numbers.budget.limit_bytes());
            numbers.review();
        };
        let stages: [(fn(&Numbers), _); 4] =
            [(|_| {}, 24), (fill, 48), (|numbers| _ = numbers.review(), 128), (Numbers::keep_all, 1_000)];
        for (prepare, limit) in stages {
            let numbers = Numbers::new(Arc::new(Budget::new(384 * RESULT_BYTES * SHARDS)), AGE_EVERY);
            prepare(&numbers);
            (0..1_000).for_each(|count| numbers.insert(count << 20, count));
            let is_kept = |count: &u64| numbers.get(count << 20) == Some(*count);
            assert!((0..1_000).filter(is_kept).count() <= limit);
            assert!(limit - limit / DROPPED_SHARE <= (0..1_000).rev().take_while(is_kept).count());
        }
    }

    #[test]
    fn the_capacity_follows_the_unused_memory() {
        let budget = Arc::new(Budget::new(320 * RESULT_BYTES));
        let numbers = Numbers::new(Arc::clone(&budget), AGE_EVERY);
        let capacities = [0, 220, 100].map(|more| {
            budget.charge(more * RESULT_BYTES);
            numbers.review()
        });
        assert_eq!(capacities, [80, 50, 10]);
    }
}
