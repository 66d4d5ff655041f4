//! A hash index of record addresses whose buckets are single cache lines, so that a lookup can be prefetched.
//!
//! A full bucket overflows by double hashing and counts the entries that passed it, so removal needs no markers.
//! An entry keeps its position until the index is resized, which scan cursors rely on.

use crate::storage::cache_lines::prefetch;

const BUCKET_ENTRIES: usize = 12;
/// The memory per entry just after the index has doubled.
pub(super) const ENTRY_BYTES_MAX: usize = 12;
/// The index shrinks when fewer than one position in this many is used.
const SPARSE: usize = 8;

const _: () = assert!(size_of::<Bucket>() == 64);

/// Maps key hashes to record addresses.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// The number of buckets is zero or a power of two.
    buckets: Box<[Bucket]>,
    len: usize,
}

#[derive(Clone, Copy, Debug, Default)]
#[repr(C, align(64))]
struct Bucket {
    /// A byte of each entry's hash; 0 marks a free position.
    tags: [u8; BUCKET_ENTRIES],
    /// Entries that are stored further along a probe sequence through this bucket.
    overflows: u32,
    heads: [u32; BUCKET_ENTRIES],
}

impl Index {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn held_bytes(&self) -> usize {
        size_of_val(&*self.buckets)
    }

    /// The position and address of the first entry with this hash's tag that `accept` takes.
    #[inline(always)]
    pub(super) fn find(&self, hash: u32, mut accept: impl FnMut(u32) -> bool) -> Option<(usize, u32)> {
        for number in self.probes(hash) {
            let bucket = &self.buckets[number];
            let mut matches = bucket.matches(tag(hash));
            while matches != 0 {
                let entry = matches.trailing_zeros() as usize;
                if accept(bucket.heads[entry]) {
                    return Some((number * BUCKET_ENTRIES + entry, bucket.heads[entry]));
                }
                matches &= matches - 1;
            }
            if bucket.overflows == 0 {
                break;
            }
        }
        None
    }

    #[inline]
    pub(super) fn prefetch(&self, hash: u32) {
        if let Some(number) = self.probes(hash).next() {
            prefetch(&self.buckets[number]);
        }
    }

    /// Adds an entry. The index must not [be full](Self::is_full).
    #[inline]
    pub(super) fn insert(&mut self, hash: u32, head: u32) {
        debug_assert!(!self.is_full(), "a full index takes no entry");
        self.len += 1;
        for number in self.probes(hash) {
            let bucket = &mut self.buckets[number];
            let entry = bucket.matches(0).trailing_zeros() as usize;
            if entry < BUCKET_ENTRIES {
                (bucket.tags[entry], bucket.heads[entry]) = (tag(hash), head);
                return;
            }
            bucket.overflows += 1;
        }
        unreachable!("the index has a free position");
    }

    pub(super) fn set(&mut self, position: usize, head: u32) {
        debug_assert!(
            self.buckets[position / BUCKET_ENTRIES].tags[position % BUCKET_ENTRIES] != 0,
            "only a used position gets another address"
        );
        self.buckets[position / BUCKET_ENTRIES].heads[position % BUCKET_ENTRIES] = head;
    }

    /// Changes the address of a record that moved; `false` if it is not in this index.
    pub(super) fn relocate(&mut self, hash: u32, from: u32, to: u32) -> bool {
        let Some((position, _)) = self.find(hash, |head| head == from) else { return false };
        self.set(position, to);
        true
    }

    pub(super) fn remove(&mut self, hash: u32, position: usize) {
        debug_assert_eq!(
            self.buckets[position / BUCKET_ENTRIES].tags[position % BUCKET_ENTRIES],
            tag(hash),
            "an entry is removed under the hash that it was inserted with"
        );
        for number in self.probes(hash).take_while(|number| *number != position / BUCKET_ENTRIES) {
            self.buckets[number].overflows -= 1;
        }
        self.buckets[position / BUCKET_ENTRIES].tags[position % BUCKET_ENTRIES] = 0;
        self.len -= 1;
    }

    /// Each position from `first` on, with its address if it is used.
    pub(super) fn positions_from(&self, first: usize) -> impl Iterator<Item = (usize, Option<u32>)> {
        (first..self.positions()).map(|position| {
            let (bucket, entry) = (&self.buckets[position / BUCKET_ENTRIES], position % BUCKET_ENTRIES);
            (position, (bucket.tags[entry] != 0).then_some(bucket.heads[entry]))
        })
    }

    pub(super) fn heads(&self) -> impl Iterator<Item = u32> {
        let entries = self.buckets.iter().flat_map(|bucket| bucket.tags.iter().zip(&bucket.heads));
        entries.filter(|(tag, _)| **tag != 0).map(|(_, head)| *head)
    }

    /// Whether the load factor has reached 7/8.
    pub(super) fn is_full(&self) -> bool {
        7 * self.positions() <= 8 * self.len
    }

    pub(super) fn is_sparse(&self) -> bool {
        SPARSE * self.len < self.positions() && 1 < self.buckets.len()
    }

    /// An empty index that this many entries fill at most half.
    pub(super) fn sized_for(entries: usize) -> Self {
        let buckets = (2 * entries).div_ceil(BUCKET_ENTRIES).next_power_of_two();
        Self::of_bytes(buckets * size_of::<Bucket>())
    }

    /// The size of the smallest index that holds this many entries; a power of two.
    pub(super) fn bytes_for(entries: usize) -> usize {
        (8 * entries).div_ceil(7 * BUCKET_ENTRIES).next_power_of_two() * size_of::<Bucket>()
    }

    /// An empty index of this size, which must be a power of two.
    pub(super) fn of_bytes(bytes: usize) -> Self {
        debug_assert!(bytes.is_power_of_two(), "probe sequences need a power of two to visit every bucket");
        Self { buckets: vec![Bucket::default(); bytes / size_of::<Bucket>()].into(), len: 0 }
    }

    fn positions(&self) -> usize {
        self.buckets.len() * BUCKET_ENTRIES
    }

    /// The probe sequence for a hash. It visits every bucket once, because the step is odd.
    #[inline(always)]
    fn probes(&self, hash: u32) -> impl Iterator<Item = usize> + use<> {
        let (count, step) = (self.buckets.len(), 2 * usize::from(tag(hash)) + 1);
        (0..count).map(move |probe| (hash as usize).wrapping_add(probe.wrapping_mul(step)) & (count - 1))
    }
}

impl Bucket {
    /// One bit per entry that has this tag, compared eight bytes at a time.
    #[inline(always)]
    fn matches(&self, tag: u8) -> u32 {
        const LOW_BITS: u64 = u64::from_le_bytes([0x7f; 8]);
        /// Multiplying by this collects the top bit of each byte in the top byte.
        const GATHER: u64 = 0x0002_0408_1020_4081;
        let from = |at: usize| {
            let word = u64::from_le_bytes(*self.tags[at..].first_chunk().expect("8 tags follow"));
            let difference = word ^ (u64::from(tag) * (u64::MAX / 255));
            let zeros = !(((difference & LOW_BITS) + LOW_BITS) | difference | LOW_BITS);
            ((zeros.wrapping_mul(GATHER) >> 56) as u32) << at
        };
        from(0) | from(BUCKET_ENTRIES - 8)
    }
}

fn tag(hash: u32) -> u8 {
    ((hash >> 24) as u8).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colliding_entries_stay_reachable_and_leave_no_overflow_counts() {
        let mut index = Index::sized_for(48);
        (0..84).for_each(|head| index.insert(head % 2, head));
        assert!(index.is_full());
        for head in 0..84 {
            let (position, _) = index.find(head % 2, |other| other == head).expect("it was inserted");
            index.remove(head % 2, position);
            assert_eq!(index.find(head % 2, |other| other == head), None);
        }
        assert!(index.buckets.iter().all(|bucket| bucket.overflows == 0));
    }
}
