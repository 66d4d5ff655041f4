//! Orders operations on the same key, like a fair reader-writer lock per key.
//!
//! Keys are identified by their 64-bit hash; a collision only serializes two unrelated keys. The table is
//! chained through 16-bit indices so that it stays in the CPU cache: a `HashMap` took a fifth of the client's time.

/// The end of a list.
const NONE: u16 = u16::MAX;
/// Nearly all buckets are empty, which keeps the branches predictable.
const BUCKETS_PER_SLOT: usize = 8;

#[derive(Debug)]
pub(super) struct KeyOrder {
    /// The first lock of each chain.
    buckets: Vec<u16>,
    locks: Vec<Lock>,
    free_locks: Vec<u16>,
    /// Indexed by slot.
    waiters: Vec<Waiter>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lock {
    hash: u64,
    next: u16,
    holders: u16,
    is_write: bool,
    /// The waiting slots, in submission order.
    first_waiter: u16,
    last_waiter: u16,
}

#[derive(Clone, Copy, Debug, Default)]
struct Waiter {
    next: u16,
    is_write: bool,
}

impl KeyOrder {
    pub(super) fn new(slots: usize) -> Self {
        Self {
            buckets: vec![NONE; (slots * BUCKETS_PER_SLOT).next_power_of_two()],
            locks: vec![Lock::default(); slots],
            free_locks: (0..slots as u16).collect(),
            waiters: vec![Waiter::default(); slots],
        }
    }

    /// Returns whether the operation may start now. If not, [`Self::release`] yields it later.
    #[inline]
    pub(super) fn acquire(&mut self, hash: u64, slot: usize, is_write: bool) -> bool {
        let (previous, found) = self.find(hash);
        if found == NONE {
            let new = self.free_locks.pop().expect("there is a lock per slot");
            self.locks[usize::from(new)] =
                Lock { hash, next: NONE, holders: 1, is_write, first_waiter: NONE, last_waiter: NONE };
            self.link(hash, previous, new);
            return true;
        }
        let lock = &mut self.locks[usize::from(found)];
        if lock.first_waiter != NONE {
            self.waiters[usize::from(lock.last_waiter)].next = slot as u16;
        } else if lock.try_acquire(is_write) {
            return true;
        } else {
            lock.first_waiter = slot as u16;
        }
        lock.last_waiter = slot as u16;
        self.waiters[slot] = Waiter { next: NONE, is_write };
        false
    }

    /// Ends a started operation and yields the slots that may start now.
    #[inline]
    pub(super) fn release(&mut self, hash: u64, mut start: impl FnMut(usize)) {
        let (previous, found) = self.find(hash);
        let lock = &mut self.locks[usize::from(found)];
        lock.holders -= 1;
        while let Some(waiter) = self.waiters.get(usize::from(lock.first_waiter))
            && lock.try_acquire(waiter.is_write)
        {
            start(std::mem::replace(&mut lock.first_waiter, waiter.next).into());
        }
        if lock.holders == 0 {
            let next = lock.next;
            self.link(hash, previous, next);
            self.free_locks.push(found);
        }
    }

    /// Returns the predecessor in the chain and the key's lock. Either can be [`NONE`].
    fn find(&self, hash: u64) -> (u16, u16) {
        let (mut previous, mut current) = (NONE, self.buckets[self.bucket(hash)]);
        while let Some(lock) = self.locks.get(usize::from(current))
            && lock.hash != hash
        {
            (previous, current) = (current, lock.next);
        }
        (previous, current)
    }

    fn link(&mut self, hash: u64, previous: u16, next: u16) {
        let bucket = self.bucket(hash);
        match self.locks.get_mut(usize::from(previous)) {
            Some(lock) => lock.next = next,
            None => self.buckets[bucket] = next,
        }
    }

    fn bucket(&self, hash: u64) -> usize {
        hash as usize & (self.buckets.len() - 1)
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
