//! Orders operations on the same key, like a fair reader-writer lock per key.
//!
//! Keys are identified by their 64-bit hash. A collision only serializes two unrelated keys.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    locks: HashMap<u64, Lock, BuildHasherDefault<Prehashed>>,
}

#[derive(Debug)]
struct Lock {
    holders: u32,
    is_write: bool,
    /// Slots in submission order, and whether each is a write.
    waiting: VecDeque<(usize, bool)>,
}

impl KeyOrder {
    /// Returns whether the operation may start now. If not, [`Self::release`] yields it later.
    pub(super) fn acquire(&mut self, hash: u64, slot: usize, is_write: bool) -> bool {
        let lock = self.locks.entry(hash).or_insert(Lock { holders: 0, is_write, waiting: VecDeque::new() });
        let is_granted = lock.waiting.is_empty() && lock.try_acquire(is_write);
        if !is_granted {
            lock.waiting.push_back((slot, is_write));
        }
        is_granted
    }

    /// Ends a started operation and yields the slots that may start now.
    pub(super) fn release(&mut self, hash: u64, mut start: impl FnMut(usize)) {
        let Entry::Occupied(mut entry) = self.locks.entry(hash) else { unreachable!("the lock is held") };
        let lock = entry.get_mut();
        lock.holders -= 1;
        while let Some(&(slot, is_write)) = lock.waiting.front()
            && lock.try_acquire(is_write)
        {
            lock.waiting.pop_front();
            start(slot);
        }
        if lock.holders == 0 {
            entry.remove();
        }
    }
}

impl Lock {
    fn try_acquire(&mut self, is_write: bool) -> bool {
        let is_free = self.holders == 0 || !(self.is_write || is_write);
        if is_free {
            (self.holders, self.is_write) = (self.holders + 1, is_write);
        }
        is_free
    }
}

/// Uses a `u64` key as its own hash.
#[derive(Default)]
struct Prehashed(u64);

impl Hasher for Prehashed {
    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are u64");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
