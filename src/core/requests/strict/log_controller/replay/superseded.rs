//! What a newest-first replay remembers about the entries that it has passed, besides the records in the engine.
//!
//! Invariant: memory is taken from the node's budget before it is allocated, and returned when the replay ends.

use ahash::RandomState;
use hashbrown::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use violet_store::storage::Budget;
use violet_wire::Key;

/// An upper bound for the first allocation of a set of keys. Each further one at most doubles it.
const FIRST_SET_BYTES: usize = 256;

/// The part of the memory budget that one replay holds.
#[derive(Debug)]
pub(super) struct Reservation {
    budget: Arc<Budget>,
    bytes: AtomicUsize,
}

impl Reservation {
    pub(super) fn new(budget: Arc<Budget>) -> Self {
        Self { budget, bytes: AtomicUsize::new(0) }
    }

    /// Grows to at most half of the memory that nothing else uses, so that clients can still write.
    pub(super) fn take(&self, bytes: usize) -> bool {
        let is_taken = bytes == 0 || self.budget.take(bytes, self.bytes.load(Relaxed) + bytes);
        if is_taken {
            self.bytes.fetch_add(bytes, Relaxed);
        }
        is_taken
    }

    fn give(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Relaxed);
        self.budget.give(bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.give(*self.bytes.get_mut());
    }
}

/// What the newer entries of one partition have superseded.
#[derive(Debug)]
pub(super) struct Superseded {
    deleted: HashSet<Key, RandomState>,
    /// The partition was dropped, as when it moved away.
    pub(super) all_records: bool,
    /// Its completion records were reset.
    pub(super) all_completions: bool,
}

impl Superseded {
    /// The seed must be unknown to clients, which choose the keys.
    pub(super) fn new(seed: u64) -> Self {
        let deleted = HashSet::with_hasher(RandomState::with_seeds(seed, 1, 2, 3));
        Self { deleted, all_records: false, all_completions: false }
    }

    pub(super) fn is_deleted(&self, key: &Key) -> bool {
        self.all_records || self.deleted.contains(key)
    }

    /// Remembers a deleted key. Returns `false` if there is no memory for it.
    pub(super) fn note_deleted(&mut self, key: Key, memory: &Reservation) -> bool {
        if self.deleted.len() == self.deleted.capacity() {
            // The old and the new table both exist while the set grows.
            let old_bytes = self.deleted.allocation_size();
            let new_bytes_max = (2 * old_bytes).max(FIRST_SET_BYTES);
            if !memory.take(new_bytes_max) {
                return false;
            }
            self.deleted.reserve(1);
            memory.give(old_bytes + new_bytes_max - self.deleted.allocation_size());
        }
        self.deleted.insert(key);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_keys_take_at_most_half_of_the_unused_memory_and_return_it() {
        let key = |number: usize| Key::parse(&number.to_le_bytes()).unwrap();
        let budget = Arc::new(Budget::new(300_000));
        budget.charge(100_000);
        let memory = Reservation::new(Arc::clone(&budget));
        let mut sets: Vec<_> = (0..16).map(Superseded::new).collect();
        let count = (0..10_000).take_while(|it| sets[it % 16].note_deleted(key(*it), &memory)).count();
        assert!((0..=count).all(|it| sets[it % 16].is_deleted(&key(it)) == (it < count)));
        let bytes: usize = sets.iter().map(|it| it.deleted.allocation_size()).sum();
        assert!((80_000..=100_000).contains(&bytes), "{bytes}");
        assert_eq!(budget.used_bytes(), 100_000 + bytes);
        drop(memory);
        assert_eq!(budget.used_bytes(), 100_000);
    }
}
