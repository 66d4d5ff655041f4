//! One partition's share of a shard: its index, its digest and its tombstones.
//!
//! A shard has a slot for every partition that it might hold, so an empty one must be small. Its index allocates
//! nothing then. The digest is there only beside records, and the index of tombstones only beside tombstones. A slot is
//! one line of the processor's cache, which a lookup needs anyway; a write needs one more, of the digest.

use super::blocks::{BLOCK_BYTES, Blocks, Header};
use super::tombstone_index::{Entry, TombstoneIndex};
use crate::storage::PartitionSize;
use crate::storage::digest::Digest;
use ahash::RandomState;
use hashbrown::HashTable;
use violet_client::Key;

/// Places of an index per record from which it is made smaller, and what it is then made for.
const SPARSE: usize = 8;
const SPARSE_AFTER: usize = 2;

const _: () = assert!(size_of::<Partition>() == 64, "a slot is one line of the cache");

/// A partition's slot.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct Partition {
    /// First blocks of its records.
    index: HashTable<u32>,
    /// All owners hold what was written up to this time.
    agreed: u64,
    /// There if and only if there are records.
    digest: Option<Box<Digest>>,
    /// There if and only if there are tombstones.
    tombstones: Option<Box<TombstoneIndex>>,
    /// Blocks that its records occupy.
    blocks: u32,
    /// Changes whenever records may have moved to other buckets of the index.
    rehashes: u32,
}

impl Partition {
    pub(super) fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    pub(super) fn digest(&self) -> Digest {
        self.digest.as_deref().copied().unwrap_or_default()
    }

    /// The first block of a key's record.
    pub(super) fn find(&self, hash: u64, key: &Key, blocks: &Blocks) -> Option<u32> {
        self.index.find(hash, |block| blocks.key_bytes(*block) == key.as_bytes()).copied()
    }

    /// The first blocks of all records.
    pub(super) fn heads(&self) -> impl Iterator<Item = u32> {
        self.index.iter().copied()
    }

    /// The index from this bucket on: each bucket's number and the first block of its record, if it has one.
    pub(super) fn buckets_from(&self, first: usize) -> impl Iterator<Item = (usize, Option<u32>)> {
        (first..self.index.num_buckets()).map(|bucket| (bucket, self.index.get_bucket(bucket).copied()))
    }

    /// Bucket numbers stay valid while this does not change.
    pub(super) fn rehashes(&self) -> u32 {
        self.rehashes
    }

    pub(super) fn size(&self) -> PartitionSize {
        PartitionSize {
            records: self.index.len(),
            live_bytes: self.blocks as usize * BLOCK_BYTES + self.held_bytes(),
        }
    }

    /// Takes note of a record that was written at `head`, where no record was.
    pub(super) fn insert(&mut self, hash: u64, head: u32, blocks: &Blocks, hasher: &RandomState) {
        let hash_of = |block: &u32| hasher.hash_one(blocks.key_bytes(*block));
        self.rehashes = self.rehashes.wrapping_add(u32::from(self.index.len() == self.index.capacity()));
        self.index.insert_unique(hash, head, hash_of);
        self.count_in(head, &blocks.key(head), &blocks.header(head));
    }

    /// Takes note that the record at `head` was written over `old`, a record of the same key.
    pub(super) fn replace(&mut self, head: u32, key: &Key, old: &Header, new: &Header) {
        self.count_out(key, old);
        self.count_in(head, key, new);
    }

    /// [`Self::replace`] of one value by another, which changes neither index.
    pub(super) fn overwrite(&mut self, key: &Key, old: &Header, new: &Header) {
        self.digest.as_mut().expect("a digest is there beside records").replace(
            key,
            &old.meta(),
            &new.meta(),
        );
        self.blocks = self.blocks + new.blocks() as u32 - old.blocks() as u32;
    }

    /// Takes note that the record at `head` is about to go.
    pub(super) fn remove(&mut self, hash: u64, head: u32, blocks: &Blocks) {
        let entry = self.index.find_entry(hash, |block| *block == head).expect("the record is indexed");
        entry.remove();
        self.count_out(&blocks.key(head), &blocks.header(head));
    }

    fn count_in(&mut self, head: u32, key: &Key, new: &Header) {
        self.digest.get_or_insert_default().add(key, &new.meta());
        self.blocks += new.blocks() as u32;
        if new.removed {
            let entry = Entry { time: new.version.time, block: head };
            self.tombstones.get_or_insert_default().add(entry);
        }
    }

    fn count_out(&mut self, key: &Key, old: &Header) {
        self.digest.as_mut().expect("a digest is there beside records").subtract(key, &old.meta());
        self.blocks -= old.blocks() as u32;
        if old.removed {
            self.tombstones.as_mut().expect("the index is there beside tombstones").count_out();
        }
    }

    /// Empties the partition and returns the first blocks of what was in it.
    pub(super) fn take(&mut self) -> HashTable<u32> {
        std::mem::replace(self, Self { rehashes: self.rehashes, ..Self::default() }).index
    }

    /// All owners hold what was written up to this time.
    pub(super) fn agree(&mut self, up_to: u64) {
        self.agreed = self.agreed.max(up_to);
    }

    /// The time of the oldest tombstone, if all owners hold it.
    pub(super) fn due_from(&self) -> Option<u64> {
        self.tombstones.as_ref()?.oldest().filter(|time| *time <= self.agreed)
    }

    /// Takes the oldest entry out of the index if all owners hold its tombstone and it is older than `older_than`. The
    /// tombstone itself is returned, as its hash and block, unless the entry is void.
    pub(super) fn take_oldest_tombstone(
        &mut self,
        older_than: u64,
        blocks: &Blocks,
        hasher: &RandomState,
    ) -> Option<Option<(u64, u32)>> {
        self.due_from().filter(|time| *time < older_than)?;
        let entry = self.tombstones.as_mut()?.pop()?;
        let hash = hasher.hash_one(blocks.key_bytes(entry.block));
        Some((!is_void(&entry, &self.index, hash, blocks)).then_some((hash, entry.block)))
    }

    /// Gives back what is not needed any more.
    pub(super) fn shrink(&mut self, blocks: &Blocks, hasher: &RandomState) {
        let hash_of = |block: &u32| hasher.hash_one(blocks.key_bytes(*block));
        if self.index.is_empty() {
            self.index = HashTable::new();
            self.digest = None;
        } else if SPARSE * self.index.len() < self.index.num_buckets() {
            self.rehashes = self.rehashes.wrapping_add(1);
            self.index.shrink_to(SPARSE_AFTER * self.index.len(), hash_of);
        }
        if self.tombstones.as_ref().is_some_and(|tombstones| tombstones.len() == 0) {
            self.tombstones = None;
        }
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.shrink(|entry| is_void(entry, &self.index, hash_of(&entry.block), blocks));
        }
    }

    /// Bytes beyond the slot itself.
    pub(super) fn held_bytes(&self) -> usize {
        let digest = self.digest.as_ref().map_or(0, |_| size_of::<Digest>());
        let tombstones = self.tombstones.as_ref().map_or(0, |tombstones| tombstones.held_bytes());
        self.index.allocation_size() + digest + tombstones
    }
}

/// Whether the tombstone is gone; `hash` is that of the key in its block. The block may have become part of
/// another record: then its bytes are not those of a header, but no entry of the index leads to it either.
fn is_void(entry: &Entry, index: &HashTable<u32>, hash: u64, blocks: &Blocks) -> bool {
    index.find(hash, |block| *block == entry.block).is_none() || {
        let header = blocks.header(entry.block);
        !header.removed || header.version.time != entry.time
    }
}
