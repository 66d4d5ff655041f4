//! Scans of a partition, whole or page by page.
//!
//! A cursor is a bucket number of the partition's index plus a stamp that changes with every rehash. A page therefore
//! costs time in proportion to its own size, whatever the size of the partition.

use super::{BLOCK_BYTES, Partition, Shard, entry_of};
use crate::storage::digest::{ALL_LEAVES, leaf_of};
use crate::storage::{Cursor, Meta, Scan, Visitor};
use violet_client::Key;

/// Index buckets visited before the shard's lock is released.
const BUCKETS_PER_PAGE: usize = 2_048;
/// Bytes of records that log compaction copies before the lock is released.
const COMPACTED_BYTES_PER_PAGE: usize = 64 << 10;

impl Shard {
    /// Visits the records of some leaves.
    pub(in super::super) fn scan(&self, slot: usize, leaves: u32, visit: &mut dyn FnMut(&Key, &Meta)) {
        for head in self.partitions.get(slot).into_iter().flat_map(Partition::heads) {
            let key = self.blocks.key(head);
            if is_in(leaves, &key) {
                visit(&key, &self.blocks.header(head).meta());
            }
        }
    }

    /// See [`Engine::scan_page`](crate::storage::Engine::scan_page).
    pub(in super::super) fn scan_page(&self, slot: usize, scan: Scan, visit: Visitor<'_>) -> Option<Cursor> {
        let mut value = Vec::new();
        self.walk(slot, scan.cursor, |head| {
            let key = self.blocks.key(head);
            if !is_in(scan.leaves, &key) {
                return true;
            }
            let header = self.blocks.header(head);
            if scan.with_values {
                value.clear();
                self.blocks.read(head, &header, &mut value);
            }
            visit(&key, &header.meta(), &value)
        })
    }

    /// See [`Engine::compact`](crate::storage::Engine::compact).
    pub(in super::super) fn compact(&mut self, slot: usize, epoch: u64, cursor: Cursor) -> Option<Cursor> {
        let log = self.log.as_ref()?;
        let (mut heads, mut page_bytes) = (Vec::new(), 0);
        let next = self.walk(slot, cursor, |head| {
            let header = self.blocks.header(head);
            if header.is_of(epoch) {
                heads.push(head);
                page_bytes += header.blocks() * BLOCK_BYTES;
            }
            page_bytes < COMPACTED_BYTES_PER_PAGE
        });
        let mut value = Vec::new();
        for head in heads {
            let header = self.blocks.header(head);
            value.clear();
            let entry = entry_of(&self.blocks.key(head), &self.record(head, &header, &mut value));
            self.blocks.set_header(head, &header.in_epoch(log.append(&entry)));
        }
        next
    }

    /// Passes the first block of each record to `visit` until that returns `false` or the page ends.
    pub(super) fn walk(
        &self,
        slot: usize,
        cursor: Cursor,
        mut visit: impl FnMut(u32) -> bool,
    ) -> Option<Cursor> {
        let partition = self.partitions.get(slot)?;
        let stamp = u64::from(self.cursor_salt.wrapping_add(partition.rehashes()));
        let first = if cursor.0 >> 32 == stamp { cursor.0 as u32 as usize } else { 0 };
        let mut continues = true;
        for (bucket, head) in partition.buckets_from(first) {
            if (head.is_some() && !continues) || bucket == first + BUCKETS_PER_PAGE {
                return Some(Cursor(stamp << 32 | bucket as u64));
            }
            if let Some(head) = head {
                continues = visit(head);
            }
        }
        None
    }
}

fn is_in(leaves: u32, key: &Key) -> bool {
    leaves == ALL_LEAVES || leaves >> leaf_of(key) & 1 == 1
}
