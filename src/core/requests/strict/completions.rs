//! The completion records of one partition (RIFL). They are part of its replicated state: every member records each write
//! that it applies, and a newcomer copies them with the data.
//!
//! Invariant: a record stays for at least the reply window, unless its session frees it. Age is counted in sweeps, so no clock
//! jump shortens it.

use hashbrown::HashTable;
use violet_wire::Status;
use violet_wire::item::CONFLICT;

/// A record survives this many sweeps. Sweeps must be at least the reply window divided by this number apart.
pub const SWEEPS_PER_WINDOW: u32 = 4;

/// A record has 58 bits of the request's hash, 4 of the sweep count and 2 of the status.
const HASH_SHIFT: u32 = 6;
const STATUS_BITS: u32 = 2;
const STAMP_MASK: u64 = 0xf;
const STATUSES: [Status; 4] = [Status::Success, Status::NoSuchKey, Status::OutOfSpace, CONFLICT];

/// The outcomes of recent requests.
#[derive(Debug, Default)]
pub struct Completions {
    records: HashTable<u64>,
    sweeps: u64,
    /// The sweep count at which the last freed record would have expired.
    incomplete_until: u64,
}

/// The two-bit code of a mutation's status.
#[must_use]
pub fn code_of(status: Status) -> u8 {
    STATUSES.iter().position(|known| *known == status).unwrap_or(0) as u8
}

/// The inverse of [`code_of`].
#[must_use]
pub fn status_of(code: u8) -> Option<Status> {
    STATUSES.get(usize::from(code)).copied()
}

/// The request and the status in an item of [`Completions::records`].
#[must_use]
pub fn unpack(record: u64) -> Option<(u64, Status)> {
    Some((record, status_of(record as u8 & ((1 << STATUS_BITS) - 1))?))
}

fn hash_of(record: &u64) -> u64 {
    (record >> HASH_SHIFT).rotate_right(7)
}

impl Completions {
    /// The outcome of the request with this hash.
    #[must_use]
    pub fn get(&self, request: u64) -> Option<Status> {
        let record = self.records.find(hash_of(&request), |record| (record ^ request) >> HASH_SHIFT == 0)?;
        Some(unpack(*record)?.1)
    }

    /// Records an outcome.
    pub fn insert(&mut self, request: u64, status: Status) {
        let stamp = (self.sweeps & STAMP_MASK) << STATUS_BITS;
        let record = request >> HASH_SHIFT << HASH_SHIFT | stamp | u64::from(code_of(status));
        self.records.entry(hash_of(&record), |old| (old ^ record) >> HASH_SHIFT == 0, hash_of).insert(record);
    }

    /// Frees the record of a request that its session has acknowledged.
    pub fn remove(&mut self, request: u64) {
        if let Ok(entry) = self.records.find_entry(hash_of(&request), |it| (it ^ request) >> HASH_SHIFT == 0)
        {
            entry.remove();
        }
        self.mark_incomplete();
    }

    /// Notes that a record of the current reply window was freed, here or on the member that these were copied from.
    pub fn mark_incomplete(&mut self) {
        self.incomplete_until = self.sweeps + u64::from(SWEEPS_PER_WINDOW) + 1;
    }

    /// Whether the records alone, without the sessions, detect every duplicate.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.incomplete_until <= self.sweeps
    }

    /// Ages the records and drops the expired ones.
    pub fn sweep(&mut self) {
        self.sweeps += 1;
        let age = |record: u64| self.sweeps.wrapping_sub(record >> STATUS_BITS) & STAMP_MASK;
        debug_assert!(
            self.records.iter().all(|record| (1..=u64::from(SWEEPS_PER_WINDOW) + 1).contains(&age(*record))),
            "a record is dropped before its stamp wraps"
        );
        self.records.retain(|record| age(*record) <= u64::from(SWEEPS_PER_WINDOW));
        self.records.shrink_to(self.records.len() + self.records.len() / 2, hash_of);
    }

    /// All records, in an order that holds until the next change.
    pub fn records(&self) -> impl Iterator<Item = u64> {
        self.records.iter().copied()
    }

    /// The table's allocated memory.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.records.allocation_size()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_lasts_one_window_whenever_it_is_made() {
        let mut completions = Completions::default();
        for request in (1..40).map(|number| number << 20) {
            completions.insert(request, Status::NoSuchKey);
            (0..SWEEPS_PER_WINDOW).for_each(|_| completions.sweep());
            assert_eq!(completions.get(request), Some(Status::NoSuchKey));
            assert_eq!(completions.get(request + (1 << HASH_SHIFT)), None);
            completions.sweep();
            assert_eq!((completions.get(request), completions.bytes()), (None, 0));
        }
    }
}
