//! The [`Log`] of a master, whose entries go to backups and not to a [`Writer`](super::Writer). "Written" then means that all
//! backups have buffered them, and "durable" that they have fsynced them.

use super::format::BATCH_HEAD_BYTES;
use super::{Entry, Geometry, Log, Pressure};
use bytes::Bytes;
use std::sync::atomic::Ordering;

impl Log {
    /// An empty log that takes appends at once. The geometry limits its batches.
    #[must_use]
    pub fn remote(geometry: Geometry, limit_bytes: usize, partitions_log2: u8) -> Self {
        let log = Self::with_geometry(geometry, limit_bytes, partitions_log2);
        log.open(1, 0, 0);
        log
    }

    /// The oldest entries that were not taken yet, and the offset after them.
    pub fn take_entries(&self) -> Option<(Bytes, u64)> {
        self.buffer.take(false).map(|batch| (Bytes::from(batch.bytes).slice(BATCH_HEAD_BYTES..), batch.end))
    }

    /// The length of the longest prefix of whole entries within `bytes_max`. The first entry is included even if it is
    /// longer.
    #[must_use]
    pub fn whole_entries(entries: &[u8], bytes_max: usize) -> usize {
        let mut length = if entries.len() <= bytes_max { entries.len() } else { 0 };
        while let Some(next) =
            Entry::encoded_bytes(&entries[length..]).filter(|next| length == 0 || length + next <= bytes_max)
        {
            length += next;
        }
        length
    }

    /// Drops the entries so far, because their log has ended.
    pub fn discard(&self) {
        let mut end = self.end();
        while let Some((_, taken)) = self.take_entries() {
            end = end.max(taken);
        }
        self.note_replicated(end);
    }

    /// Records that all backups have buffered the entries up to this offset.
    pub fn note_replicated(&self, offset: u64) {
        self.written.fetch_max(offset, Ordering::Release);
    }

    /// Records that all backups have fsynced the entries up to this offset.
    pub fn note_fsynced(&self, offset: u64) {
        self.note_durable(offset);
    }

    /// Records whether writes must wait until cleaning has freed space on the backups.
    pub fn note_throttled(&self, is_throttled: bool) {
        self.note_space(false, false, if is_throttled { Pressure::ClientWrites } else { Pressure::None });
    }

    /// Records whether the backups have no space at all, which makes the log [read-only](Log::is_read_only).
    pub fn note_exhausted(&self, is_exhausted: bool) {
        self.is_blocked.store(is_exhausted, Ordering::Relaxed);
    }

    /// The offset that [`Log::request_sync`] has last asked for.
    #[must_use]
    pub fn urgent_offset(&self) -> u64 {
        self.urgent.load(Ordering::Relaxed)
    }

    /// The epoch of new entries.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.buffer.change_epoch(|epoch| epoch)
    }
}
