//! The results of recent increments and decrements, which a retry gets again. They complement the completion records, which
//! store only a status, and are read only for a request that has one.
//!
//! Invariant: a result stays for longer than its completion record, unless the table has overflowed. Age is counted in
//! calls of [`Numbers::age`], so no clock jump shortens it.

use super::Replica;
use crate::ids::{Form, RequestKey};
use crate::log::Entry;
use crate::peer::Write;
use crate::storage::Budget;
use crate::time::Duration;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use violet_client::members::item::Item;
use violet_client::wire::item::number_of;

/// The interval between two calls of [`Numbers::age`].
pub const AGE_EVERY: Duration = Duration::from_secs(1);
/// Coordinators shed counter commands when the results take this fraction (1/n) of the budget. At twice that, replicas drop
/// the oldest.
const BUDGET_SHARE: usize = 16;
/// A lookup scans one shard.
const SHARDS: usize = 16;
const RESULT_BYTES: usize = size_of::<(u64, u64)>();
/// The low bits of a request's hash, which hold the partition instead.
const PARTITION_MASK: u64 = u16::MAX as u64;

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

/// What identifies a request in [`Numbers::of_partitions`].
#[must_use]
pub fn key_of(partition: u16, request: u64) -> u64 {
    request & !PARTITION_MASK | u64::from(partition)
}

/// The table.
#[derive(Debug)]
pub struct Numbers {
    shards: [Mutex<Shard>; SHARDS],
    generations: usize,
    shard_results_max: usize,
    budget: Arc<Budget>,
    charged_bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct Shard {
    /// Requests and their results, oldest first.
    results: VecDeque<(u64, u64)>,
    /// The results that were ever added, now and at the recent calls of `age`.
    added: usize,
    marks: VecDeque<usize>,
}

impl Numbers {
    /// An empty table for this reply window.
    #[must_use]
    pub fn new(budget: Arc<Budget>, window: Duration) -> Self {
        Self {
            shards: Default::default(),
            // Strict mode keeps a completion record for up to 5/4 of the window.
            generations: (window * 5 / 4).div_duration_f64(AGE_EVERY).ceil() as usize + 1,
            shard_results_max: budget.limit_bytes() / BUDGET_SHARE / RESULT_BYTES / SHARDS,
            budget,
            charged_bytes: AtomicUsize::new(0),
        }
    }

    fn shard(&self, request: u64) -> &Mutex<Shard> {
        &self.shards[(request >> u16::BITS) as usize % SHARDS]
    }

    /// Records the result of the request with this hash. It supersedes an earlier one.
    pub fn insert(&self, partition: u16, request: u64, number: u64) {
        let shard = &mut *self.shard(request).lock();
        if 2 * self.shard_results_max <= shard.results.len() {
            shard.results.pop_front();
        } else if shard.results.len() == shard.results.capacity() {
            shard.results.reserve_exact(shard.results.len() / 4 + 16);
        }
        shard.results.push_back((key_of(partition, request), number));
        shard.added += 1;
    }

    /// The result of the request with this hash.
    #[must_use]
    pub fn get(&self, request: u64) -> Option<u64> {
        let shard = self.shard(request).lock();
        shard
            .results
            .iter()
            .rfind(|(known, _)| (known ^ request) & !PARTITION_MASK == 0)
            .map(|(_, number)| *number)
    }

    /// The results of the partitions that `wanted` accepts, by [`key_of`].
    pub fn of_partitions(&self, wanted: impl Fn(u16) -> bool) -> BTreeMap<u64, u64> {
        let mut found = BTreeMap::new();
        for shard in &self.shards {
            found.extend(shard.lock().results.iter().filter(|(key, _)| wanted(*key as u16)).copied());
        }
        found
    }

    /// Whether the counter command with this hash must be shed.
    #[must_use]
    pub fn is_full(&self, request: u64) -> bool {
        self.shard_results_max <= self.shard(request).lock().results.len()
    }

    /// Drops the oldest generation, and settles with the budget.
    pub fn age(&self) {
        let mut bytes = 0;
        for shard in &self.shards {
            let Shard { results, added, marks } = &mut *shard.lock();
            marks.push_back(*added);
            if self.generations < marks.len() {
                let kept = *added - marks.pop_front().unwrap_or(0);
                results.drain(..results.len().saturating_sub(kept));
                results.shrink_to(2 * results.len());
            }
            bytes += results.capacity() * RESULT_BYTES;
        }
        self.budget.charge(bytes);
        self.budget.give(self.charged_bytes.swap(bytes, Relaxed));
    }
}

/// The result in a write, if its request is the increment or decrement that has produced it.
#[must_use]
pub fn number_in(write: &Write<'_>) -> Option<u64> {
    let item = Item::decode(write.value.filter(|_| write.form == Form::Item)?.bytes)?;
    (item.is_counted && item.token == token_of(write.request.short())).then(|| number_of(item.value))?
}

impl Replica {
    /// Records and logs a result whose write is not in this node's log. `time` is cluster time in nanoseconds.
    pub fn note_number(&self, partition: u16, request: RequestKey, time: u64, number: u64) {
        self.numbers.insert(partition, request.short(), number);
        if let Some(log) = &self.log {
            log.append(&Entry::Number { partition, request, time, number });
        }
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
            .for_each(|(request, it)| numbers.insert(3, request, it));
        (0..6).for_each(|_| numbers.age());
        assert_eq!((numbers.get(1 << 20), numbers.get(3 << 20)), (Some(6), None));
        assert_eq!(
            (numbers.of_partitions(|it| it == 3).len(), numbers.of_partitions(|it| it == 4).len()),
            (2, 0)
        );
        assert!(0 < budget.used_bytes());
        numbers.age();
        assert_eq!((numbers.get(1 << 20), budget.used_bytes()), (None, 0));
    }

    #[test]
    fn a_full_table_sheds_and_then_drops_its_oldest_results() {
        let numbers =
            Numbers::new(Arc::new(Budget::new(10 * BUDGET_SHARE * RESULT_BYTES * SHARDS)), AGE_EVERY);
        for count in 0..21 {
            assert_eq!(numbers.is_full(0), 10 <= count);
            numbers.insert(0, count << 20, count);
        }
        assert_eq!((numbers.get(0), numbers.get(1 << 20)), (None, Some(1)));
    }
}
