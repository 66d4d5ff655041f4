//! The replica's side of `values=disk`: takes values that were read from the log, and tracks those that could not be.
//!
//! Invariant: an unreadable value keeps its record. It is never reported as missing, and another replica's copy, an
//! overwrite or a delete replaces it.
//!
//! A failed read is damage only if the record still points there; otherwise compaction has reused the slot. The node
//! answers "unknown", so another replica serves the request. If none has the value, a client of this node gets code 4.
//! Another front end treats the node as down, and reports a miss if a majority lacks the key. Transfers of the
//! partition fail until the record is replaced.

use super::Replica;
use std::collections::VecDeque;
use violet_base::sync::Mutex;
use violet_store::log::ReadSlot;
use violet_store::storage::ram::Tiered;
use violet_store::storage::{ColdValue, Record};
use violet_wire::Key;

/// Unreadable values whose repair the next tick requests; compaction finds the others. The responses must fit a receive buffer.
pub const UNREADABLE_MAX: usize = 32;
/// Attempts to read a value that compaction moves or a client overwrites meanwhile.
const ATTEMPTS_MAX: usize = 4;

/// Values whose read failed since the last tick. A leaf lock.
pub(super) type Unreadable = Mutex<VecDeque<(Key, ColdValue)>>;

/// The value exists, but the disk does not return it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IsUnreadable;

impl Replica {
    /// The engine of `values=disk`, if that is the mode.
    #[must_use]
    pub fn tiered(&self) -> Option<&Tiered> {
        self.engine.tiered()
    }

    /// With `values=disk`, the number of records in a partition; otherwise 0.
    pub(super) fn records_in(&self, partition: u16) -> usize {
        self.tiered().map_or(0, |tiered| tiered.records_in(partition))
    }

    /// The key's value, if it is only on disk.
    #[must_use]
    pub fn cold(&self, partition: u16, key: &Key) -> Option<ColdValue> {
        self.tiered()?.cold(partition, key)
    }

    /// Caches the result of reading `cold`, which is `None` after an I/O error.
    pub fn on_read(&self, partition: u16, key: &Key, cold: &ColdValue, bytes: Option<&[u8]>) {
        match bytes.filter(|bytes| cold.matches(bytes) || inject!(self, cold_reads_are_not_verified)) {
            Some(bytes) => {
                self.tiered().into_iter().for_each(|tiered| tiered.install(partition, key, bytes, cold))
            }
            None => self.on_failed_read(partition, key, cold),
        }
    }

    /// Records a failed read, unless the record has moved, which explains it.
    pub fn on_failed_read(&self, partition: u16, key: &Key, cold: &ColdValue) {
        if self.cold(partition, key).as_ref() != Some(cold) || self.is_unreadable(cold) {
            return;
        }
        self.journal.log().into_iter().for_each(|log| log.note_failed_read(cold.entry.slot));
        let mut unreadable = self.unreadable.lock();
        if UNREADABLE_MAX <= unreadable.len() {
            unreadable.pop_front();
        }
        unreadable.push_back((*key, *cold));
    }

    /// Whether a read of this value has just failed.
    #[must_use]
    pub fn is_unreadable(&self, cold: &ColdValue) -> bool {
        self.unreadable.lock().iter().any(|(_, failed)| failed == cold)
    }

    /// Whether further failures would soon displace those that await the next tick.
    #[must_use]
    pub fn has_many_unreadable(&self) -> bool {
        UNREADABLE_MAX / 2 <= self.unreadable.lock().len()
    }

    /// The keys whose read has failed since the last call. Their next read tries the disk again.
    #[must_use]
    pub fn take_unreadable(&self) -> VecDeque<(Key, ColdValue)> {
        std::mem::take(&mut self.unreadable.lock())
    }

    /// [`Replica::read_record`] for threads that may wait for the disk. It bypasses the cache.
    ///
    /// # Errors
    /// [`IsUnreadable`].
    pub fn read_through<'a>(
        &self,
        partition: u16,
        key: &Key,
        read: ReadSlot<'_>,
        bytes: &'a mut Vec<u8>,
    ) -> Result<Option<Record<'a>>, IsUnreadable> {
        for _ in 0..ATTEMPTS_MAX {
            // Taken first: if the value is still cold under the same version afterwards, it is this version's.
            let before = self.meta(partition, key);
            bytes.clear();
            let meta = match self.engine.read(partition, key, bytes) {
                Ok(meta) => meta,
                Err(_) if inject!(self, cold_values_are_not_transferred) => None,
                Err(_) if before != self.meta(partition, key) => continue,
                Err(cold) if cold.read(key, read, bytes) && cold.matches(bytes) => before,
                Err(cold) => {
                    self.on_failed_read(partition, key, &cold);
                    continue;
                }
            };
            return Ok(meta.map(|meta| Record::of(&meta, bytes)));
        }
        Err(IsUnreadable)
    }

    /// Brings the key's value into memory, on a thread that may wait for the disk.
    pub fn load(&self, partition: u16, key: &Key, read: ReadSlot<'_>) {
        if let Some(cold) = self.cold(partition, key) {
            let mut bytes = Vec::new();
            let is_read = cold.read(key, read, &mut bytes);
            self.on_read(partition, key, &cold, is_read.then_some(&bytes));
        }
    }
}
