//! Pending operations: a lock-striped table by token, with a timer queue per shard.
//!
//! Invariant: an operation changes only under its shard's lock ([`Pending::update`]), and the caller sends afterwards.
//! Concurrent responses are therefore both applied, and a response to a finished operation finds nothing.

use crate::outbox::Outbox;
use ahash::RandomState;
use crossbeam_utils::CachePadded;
use std::collections::{BTreeSet, HashMap};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use violet_base::atomics::store_if_changed;
use violet_base::ids::Token;
use violet_base::sorted::CompactSort;
use violet_base::sync::Mutex;
use violet_base::time::Instant;

const SHARDS: usize = 16;
/// The byte of a token from this bit on may name its shard, counted from 1.
const SHARD_SHIFT: u32 = 56;
/// Limit on timeouts handled per table and tick.
const DUE_MAX: usize = 1_024;

/// Operations of one kind.
#[derive(Debug)]
pub struct Pending<Op> {
    len_max: usize,
    seed: u64,
    /// Built on first use. Every wakeup asks all tables for their deadlines, and most are never used, so those cost no cache line.
    table: OnceLock<Box<Table<Op>>>,
}

#[derive(Debug)]
struct Table<Op> {
    counts: CachePadded<Counts>,
    /// Per shard, the nanoseconds of its earliest deadline, or `u64::MAX`.
    earliest: CachePadded<[AtomicU64; SHARDS]>,
    /// Locked one at a time.
    shards: Vec<CachePadded<Mutex<Shard<Op>>>>,
}

/// The counters that every new operation updates.
#[derive(Debug)]
struct Counts {
    next_token: AtomicU64,
    len: AtomicUsize,
}

#[derive(Debug)]
struct Shard<Op> {
    entries: HashMap<Token, Entry<Op>, RandomState>,
    deadlines: BTreeSet<(Instant, Token)>,
}

/// What happens to an operation after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// Keep it, with the same deadline.
    Keep,
    /// Keep it, with a new deadline.
    WakeAt(Instant),
    /// It is finished.
    Remove,
}

#[derive(Debug)]
struct Entry<Op> {
    deadline: Instant,
    op: Op,
}

impl<Op> Pending<Op> {
    /// An empty table of at most `len_max` operations.
    #[must_use]
    pub fn new(len_max: usize, seed: u64) -> Self {
        Self { len_max, seed, table: OnceLock::new() }
    }

    #[inline]
    fn table(&self) -> &Table<Op> {
        let entries = || HashMap::with_hasher(RandomState::with_seeds(self.seed, 7, 8, 9));
        self.table.get_or_init(|| {
            Box::new(Table {
                counts: Counts { next_token: 1.into(), len: 0.into() }.into(),

                earliest: [const { AtomicU64::new(u64::MAX) }; SHARDS].into(),
                shards: (0..SHARDS)
                    .map(|_| Mutex::new(Shard { entries: entries(), deadlines: BTreeSet::new() }).into())
                    .collect(),
            })
        })
    }

    /// A token for a new operation.
    pub fn token(&self) -> Token {
        self.table().counts.next_token.fetch_add(1, Ordering::Relaxed)
    }

    /// A token for a new operation, in the calling thread's own shard. A job then moves that shard's cache lines
    /// between CPUs once, and not per operation.
    #[inline]
    pub fn token_for(&self, outbox: &Outbox) -> Token {
        self.token() | (outbox.worker().map_or(SHARDS, |worker| 1 + worker % SHARDS) as Token) << SHARD_SHIFT
    }

    /// Operations in progress.
    #[must_use]
    pub fn len(&self) -> usize {
        self.table.get().map_or(0, |table| table.counts.len.load(Ordering::Relaxed))
    }

    /// Counts matching operations by scanning the table.
    pub fn count(&self, predicate: impl Fn(&Op) -> bool) -> usize {
        self.sum(|op| predicate(op).into())
    }

    /// Adds up a number per operation by scanning the table.
    pub fn sum(&self, number: impl Fn(&Op) -> usize) -> usize {
        self.shards()
            .map(|shard| shard.lock().entries.values().map(|entry| number(&entry.op)).sum::<usize>())
            .sum()
    }

    /// The lowest value that any operation has, by scanning the table.
    pub fn min<T: Ord>(&self, value: impl Fn(&Op) -> Option<T>) -> Option<T> {
        self.shards()
            .filter_map(|shard| shard.lock().entries.values().filter_map(|entry| value(&entry.op)).min())
            .min()
    }

    /// The lowest token of a matching operation, by scanning the table.
    pub fn find(&self, predicate: impl Fn(&Op) -> bool) -> Option<Token> {
        let lowest = self.shards().filter_map(|shard| {
            shard
                .lock()
                .entries
                .iter()
                .filter(|(_, entry)| predicate(&entry.op))
                .map(|(token, _)| *token)
                .min()
        });
        lowest.min()
    }

    /// Whether this operation is in progress.
    #[must_use]
    pub fn contains(&self, token: Token) -> bool {
        !self.is_empty() && self.shard(token).lock().entries.contains_key(&token)
    }

    /// Whether nothing is in progress.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether no new operation should start.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.len_max <= self.len()
    }

    /// Inserts an operation that times out at `deadline`.
    pub fn insert(&self, token: Token, deadline: Instant, op: Op) {
        let is_new = self.insert_new(token, deadline, op);
        debug_assert!(is_new, "an operation is in the table once");
    }

    /// Inserts an operation unless its token is in use. Returns whether it did.
    pub fn insert_new(&self, token: Token, deadline: Instant, op: Op) -> bool {
        let mut shard = self.shard(token).lock();
        let std::collections::hash_map::Entry::Vacant(place) = shard.entries.entry(token) else {
            return false;
        };
        place.insert(Entry { deadline, op });
        self.table().counts.len.fetch_add(1, Ordering::Relaxed);
        shard.deadlines.insert((deadline, token));
        self.note_earliest(token, &shard);
        true
    }

    /// Changes an operation in place. Returns the result of `change`, and the operation if it was removed. `change`
    /// must not send or lock.
    pub fn update<R>(
        &self,
        token: Token,
        change: impl FnOnce(&mut Op) -> (Disposition, R),
    ) -> Option<(R, Option<Op>)> {
        let mut shard = self.shard(token).lock();
        let entry = shard.entries.get_mut(&token)?;
        let (next, result) = change(&mut entry.op);
        let old_deadline = entry.deadline;
        let removed = match next {
            Disposition::Keep => return Some((result, None)),
            Disposition::WakeAt(deadline) => {
                entry.deadline = deadline;
                None
            }
            Disposition::Remove => {
                self.table().counts.len.fetch_sub(1, Ordering::Relaxed);
                shard.entries.remove(&token).map(|entry| entry.op)
            }
        };
        shard.deadlines.remove(&(old_deadline, token));
        if let Disposition::WakeAt(deadline) = next {
            shard.deadlines.insert((deadline, token));
        }
        self.note_earliest(token, &shard);
        Some((result, removed))
    }

    /// Removes all operations, in token order.
    pub fn drain(&self) -> Vec<Op> {
        let Some(table) = self.table.get() else { return Vec::new() };
        let mut all = Vec::new();
        for (shard, earliest) in table.shards.iter().zip(&*table.earliest) {
            let mut shard = shard.lock();
            self.table().counts.len.fetch_sub(shard.entries.len(), Ordering::Relaxed);
            all.extend(shard.entries.drain().map(|(token, entry)| (token, entry.op)));
            shard.deadlines.clear();
            earliest.store(u64::MAX, Ordering::Relaxed);
        }
        all.compact_sort_by_key(|(token, _)| *token);
        all.into_iter().map(|(_, op)| op).collect()
    }

    /// The token of an expired operation.
    #[must_use]
    pub fn due(&self, now: Instant) -> Option<Token> {
        let earliest = self.earliest();
        if now < earliest {
            return None;
        }
        let tied = self
            .table()
            .shards
            .iter()
            .zip(&*self.table().earliest)
            .filter(|(_, at)| at.load(Ordering::Relaxed) <= earliest.as_nanos());
        let first = tied.filter_map(|(shard, _)| shard.lock().deadlines.first().copied()).min();
        first.filter(|(deadline, _)| *deadline <= now).map(|(_, token)| token)
    }

    /// Handles a bounded number of expired operations.
    pub fn each_due(&self, now: Instant, mut on_timeout: impl FnMut(Token)) {
        for _ in 0..DUE_MAX {
            let Some(token) = self.due(now) else { break };
            on_timeout(token);
        }
    }

    /// The earliest deadline.
    #[must_use]
    pub fn earliest(&self) -> Instant {
        if self.is_empty() {
            return Instant::FAR;
        }
        Instant::from_nanos(
            self.table().earliest.iter().map(|at| at.load(Ordering::Relaxed)).fold(u64::MAX, u64::min),
        )
    }

    fn shards(&self) -> impl Iterator<Item = &CachePadded<Mutex<Shard<Op>>>> {
        self.table.get().into_iter().flat_map(|table| &table.shards)
    }

    fn shard(&self, token: Token) -> &Mutex<Shard<Op>> {
        &self.table().shards[shard_of(token)]
    }

    fn note_earliest(&self, token: Token, shard: &Shard<Op>) {
        let earliest = shard.deadlines.first().map_or(u64::MAX, |(deadline, _)| deadline.as_nanos());
        store_if_changed(&self.table().earliest[shard_of(token)], earliest, Ordering::Relaxed);
    }
}

#[inline]
fn shard_of(token: Token) -> usize {
    match (token >> SHARD_SHIFT) as usize {
        named @ 1..=SHARDS => named - 1,
        _ => token as usize % SHARDS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_operations_of_one_worker_share_a_shard() {
        let pending = Pending::<()>::new(16, 1);
        let outbox = Outbox::new(violet_base::metrics::Metrics::default().sheet()).of_worker(SHARDS + 3);
        let tokens = [(); 2].map(|()| pending.token_for(&outbox));
        assert!(tokens[0] < tokens[1]);
        assert_eq!(tokens.map(shard_of), [3, 3]);
    }

    #[test]
    fn operations_come_due_in_the_order_of_their_deadlines() {
        let at = Instant::from_nanos;
        let pending = Pending::new(2, 1);
        let (a, b) = (pending.token(), pending.token());
        pending.insert(a, at(20), 'a');
        pending.insert(b, at(10), 'b');
        assert!(pending.is_full());
        assert_eq!((pending.earliest(), pending.due(at(9)), pending.due(at(25))), (at(10), None, Some(b)));
        assert_eq!(pending.update(b, |_| (Disposition::Remove, ())), Some(((), Some('b'))));
        assert_eq!(pending.update(b, |_| (Disposition::Remove, ())), None);
        assert_eq!((pending.due(at(25)), pending.len()), (Some(a), 1));
        let swap = |op: &mut char| (Disposition::WakeAt(at(30)), std::mem::replace(op, 'x'));
        assert_eq!(pending.update(a, swap), Some(('a', None)));
        assert_eq!((pending.due(at(29)), pending.due(at(30))), (None, Some(a)));
        assert_eq!(pending.update(a, |_| (Disposition::Remove, ())), Some(((), Some('x'))));
        assert_eq!((pending.earliest(), pending.is_empty()), (Instant::FAR, true));
        (0..40).for_each(|number| pending.insert(pending.token(), at(50 - number), number as u8 as char));
        let drained: String = pending.drain().into_iter().collect();
        assert_eq!(drained, (0..40u8).map(char::from).collect::<String>());
        assert_eq!((pending.earliest(), pending.is_empty()), (Instant::FAR, true));
    }

    #[test]
    fn excess_timeouts_wait_for_the_next_tick() {
        let pending = Pending::new(2 * DUE_MAX, 1);
        (0..DUE_MAX + 5).for_each(|_| pending.insert(pending.token(), Instant::ZERO, ()));
        for left in [(5, Instant::ZERO), (0, Instant::FAR)] {
            pending
                .each_due(Instant::ZERO, |token| _ = pending.update(token, |()| (Disposition::Remove, ())));
            assert_eq!((pending.len(), pending.earliest()), left);
        }
    }
}
