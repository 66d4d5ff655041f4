//! Log space that a thread takes for a whole batch of writes, so that workers update the log's end once per batch.
//!
//! The first entry takes the space, assuming that the others are as long. What stays unused is a gap in the log offsets, and takes
//! no disk space. The state is thread-local, because entries are appended deep inside the storage engine.
//!
//! Invariant: space is used only before the next merge of the [buffer](super::buffer). No entry therefore gets an offset that
//! the writer has already taken.

use std::cell::Cell;
use std::marker::PhantomData;

/// The most that is reserved beyond the current entry. Unused space counts as backlog until the writer passes it.
pub(super) const AHEAD_BYTES_MAX: u32 = 8 << 10;

thread_local! {
    static CURRENT: Cell<Reserved> = const { Cell::new(Reserved::NONE) };
}

/// While this lives, the entries that its thread appends for storage shards share their log space.
#[derive(Debug)]
#[must_use]
pub struct Reservation(PhantomData<*const ()>);

/// The state of a thread's reservation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reserved {
    /// The address of the buffer, or 0.
    buffer: usize,
    /// The records that the batch is still expected to change.
    records: u32,
    /// The buffer's merge count when `unused_bytes` were taken.
    merges: u64,
    unused_bytes: u32,
    /// The rank of the thread's last entry.
    pub(super) rank: u32,
}

impl Reservation {
    pub(super) fn new(buffer: usize, records: usize) -> Self {
        CURRENT.set(Reserved { buffer, records: records as u32, ..Reserved::NONE });
        Self(PhantomData)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        CURRENT.set(Reserved::NONE);
    }
}

impl Reserved {
    const NONE: Self = Self { buffer: 0, records: 0, merges: 0, unused_bytes: 0, rank: 0 };

    /// This thread's reservation in a buffer.
    #[inline]
    pub(super) fn load(buffer: usize) -> Option<Self> {
        Some(CURRENT.get()).filter(|reserved| reserved.buffer == buffer)
    }

    #[inline]
    pub(super) fn store(self) {
        CURRENT.set(self);
    }

    /// Accounts for an entry. Returns how far the log's end must advance for it, usually 0.
    #[inline]
    pub(super) fn spend(&mut self, merges: u64, bytes: u32, is_record: bool) -> u32 {
        if self.merges != merges {
            (self.merges, self.unused_bytes) = (merges, 0);
        }
        self.records = self.records.saturating_sub(is_record.into());
        if bytes <= self.unused_bytes {
            self.unused_bytes -= bytes;
            return 0;
        }
        let missing = bytes - self.unused_bytes;
        self.unused_bytes = bytes.saturating_mul(self.records).min(AHEAD_BYTES_MAX);
        missing + self.unused_bytes
    }
}
