//! A hash summary of a partition's records, which two replicas compare to find where they differ.
//!
//! A partition's keys fall into [`LEAVES`] leaves, by the low bits of the hash whose top bits choose the partition. A
//! leaf's sum adds up one number per record, tombstones included: a hash of its key, its version and whether it is a
//! tombstone. The value's bytes are not in it, for a version is given to one write only; but sets of siblings of one
//! version may differ, so theirs are. So the sum can be kept while records come and go, at the price of two short
//! hashes per change, and does not depend on their order.
//!
//! The sum is a wrapping addition, not XOR. With XOR, a record that is counted twice, or two with equal hashes, would
//! cancel out. Also, any 65 records have a subset that cancels, which Gaussian elimination finds. The hash is not
//! cryptographic, so neither method resists a client that picks keys to make sums collide. Such a difference stays
//! undetected until one of the keys is written again.
//!
//! All hashes are xxh3 over little-endian numbers and the same on every machine, because members
//! exchange sums. Not here: which records differ ([`Engine::scan`](super::Engine::scan) tells) and what
//! to do about it.

use super::Meta;
use violet_wire::Key;
use xxhash_rust::xxh3::xxh3_64;

/// The number of hash buckets (leaves) per partition, which are compared separately. A set of leaves fits a `u32`.
pub const LEAVES: usize = 32;

/// The set of all leaves.
pub const ALL_LEAVES: u32 = u32::MAX;

const _: () = assert!(LEAVES == u32::BITS as usize, "a set of leaves is a u32");

/// The leaf of a key.
#[must_use]
#[inline]
pub fn leaf_of(key: &Key) -> usize {
    leaf_of_hash(xxh3_64(key.as_bytes()))
}

fn leaf_of_hash(key_hash: u64) -> usize {
    key_hash as usize % LEAVES
}

/// A partition's digest: the sum of the record hashes in each leaf.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    leaves: [u64; LEAVES],
}

impl Digest {
    /// A digest from its sums, as [`leaves`](Self::leaves) gave them.
    #[must_use]
    pub fn from_leaves(leaves: [u64; LEAVES]) -> Self {
        Self { leaves }
    }

    /// The sum of each leaf.
    #[must_use]
    pub fn leaves(&self) -> &[u64; LEAVES] {
        &self.leaves
    }

    /// Adds a record to the digest, and returns its [hash](hash_of).
    pub fn add(&mut self, key: &Key, meta: &Meta) -> u64 {
        let (leaf, contribution) = contribution(xxh3_64(key.as_bytes()), meta);
        self.leaves[leaf] = self.leaves[leaf].wrapping_add(contribution);
        contribution
    }

    /// Removes a record that was added earlier.
    pub fn subtract(&mut self, key: &Key, meta: &Meta) {
        let (leaf, contribution) = contribution(xxh3_64(key.as_bytes()), meta);
        self.leaves[leaf] = self.leaves[leaf].wrapping_sub(contribution);
    }

    /// Replaces a record that was added earlier, hashing the key only once. Returns the new record's [hash](hash_of).
    #[inline(always)]
    pub fn replace(&mut self, key: &Key, old: &Meta, new: &Meta) -> u64 {
        let key_hash = xxh3_64(key.as_bytes());
        let ((leaf, old), (_, new)) = (contribution(key_hash, old), contribution(key_hash, new));
        self.leaves[leaf] = self.leaves[leaf].wrapping_sub(old).wrapping_add(new);
        new
    }

    /// A hash of all leaves. It is 0 exactly if all leaves are 0, which holds for an empty partition, and for any other
    /// with a probability of at most 2^-64.
    #[must_use]
    #[inline]
    pub fn root(&self) -> u64 {
        if self.leaves == [0; LEAVES] {
            return 0;
        }
        let mut bytes = [0; LEAVES * 8];
        for (part, leaf) in bytes.chunks_exact_mut(8).zip(&self.leaves) {
            part.copy_from_slice(&leaf.to_le_bytes());
        }
        xxh3_64(&bytes).max(1)
    }

    /// The leaves that differ, as a set: bit `n` stands for leaf `n`.
    #[must_use]
    pub fn differing(&self, other: &Self) -> u32 {
        let pairs = self.leaves.iter().zip(&other.leaves).enumerate();
        pairs.filter(|(_, (mine, theirs))| mine != theirs).fold(0, |set, (leaf, _)| set | 1 << leaf)
    }
}

/// What a record adds to its leaf.
#[must_use]
pub fn hash_of(key: &Key, meta: &Meta) -> u64 {
    contribution(xxh3_64(key.as_bytes()), meta).1
}

/// A record's leaf and what it adds to that leaf. The key comes in as its hash, which is needed for the
/// leaf anyway.
#[inline(always)]
fn contribution(key_hash: u64, meta: &Meta) -> (usize, u64) {
    let hash =
        if meta.is_siblings() { hash_record(key_hash, *meta) } else { hash_plain_record(key_hash, meta) };
    (leaf_of_hash(key_hash), hash)
}

/// [`hash_record`] of a value or tombstone: XXH3 for exactly 25 bytes, in registers. Hashing a buffer would load words
/// that straddle the stores just made, which defeats store forwarding.
#[inline(always)]
fn hash_plain_record(key_hash: u64, meta: &Meta) -> u64 {
    const SECRET: [u64; 4] =
        [0xbe4b_a423_396c_feb8, 0x1cad_21f7_2c81_017c, 0xdb97_9083_e96d_d4de, 0x1f67_b3b7_a4a4_4072];
    const LENGTH_TERM: u64 = 0x9e37_79b1_85eb_ca87_u64.wrapping_mul(25);
    const AVALANCHE: u64 = 0x1656_6791_9e37_79f9;
    let fold = |left: u64, right: u64| {
        let product = u128::from(left) * u128::from(right);
        product as u64 ^ (product >> 64) as u64
    };
    let (time, writer, removed) = (meta.version.time, meta.version.writer, u64::from(meta.removed));
    let first = fold(key_hash ^ SECRET[0], time ^ SECRET[1]);
    let last = fold((time >> 8 | writer << 56) ^ SECRET[2], (writer >> 8 | removed << 56) ^ SECRET[3]);
    let sum = LENGTH_TERM.wrapping_add(first).wrapping_add(last);
    let mixed = (sum ^ sum >> 37).wrapping_mul(AVALANCHE);
    mixed ^ mixed >> 32
}

#[inline(never)]
fn hash_record(key_hash: u64, meta: Meta) -> u64 {
    let mut input = [0; 33];
    input[..8].copy_from_slice(&key_hash.to_le_bytes());
    input[8..16].copy_from_slice(&meta.version.time.to_le_bytes());
    input[16..24].copy_from_slice(&meta.version.writer.to_le_bytes());
    input[24] = u8::from(meta.removed);
    let mut length = 25;
    if meta.is_siblings() {
        input[25..].copy_from_slice(&meta.contents.to_le_bytes());
        length = input.len();
    }
    xxh3_64(&input[..length])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use violet_base::ids::Version;

    fn key(number: u32) -> Key {
        Key::parse(&number.to_le_bytes()).expect("four bytes are a key")
    }

    fn meta(time: u64, removed: bool) -> Meta {
        Meta { removed, ..Meta::of_tombstone(Version { time, writer: 9 }) }
    }

    fn digest_of(records: &[(u32, u64, bool)]) -> Digest {
        let mut digest = Digest::default();
        for (number, time, removed) in records {
            digest.add(&key(*number), &meta(*time, *removed));
        }
        digest
    }

    #[test]
    fn the_root_is_zero_exactly_when_nothing_is_held() {
        let mut digest = Digest::default();
        assert_eq!(digest.root(), 0);
        digest.add(&key(1), &meta(1, false));
        assert_ne!(digest.root(), 0);
        digest.subtract(&key(1), &meta(1, false));
        assert_eq!((digest.root(), digest), (0, Digest::default()));
    }

    #[test]
    fn key_time_writer_and_kind_all_count() {
        let digest = digest_of(&[(1, 5, false)]);
        assert_ne!(digest, digest_of(&[(2, 5, false)]));
        assert_ne!(digest, digest_of(&[(1, 6, false)]));
        assert_ne!(digest, digest_of(&[(1, 5, true)]));
        let mut other = Digest::default();
        other.add(&key(1), &Meta { version: Version { time: 5, writer: 10 }, ..meta(5, false) });
        assert_ne!(digest, other);
    }

    #[test]
    fn sets_of_one_version_differ_by_what_they_hold() {
        use violet_base::ids::Form;
        let of_contents = |contents| {
            let mut digest = Digest::default();
            digest.add(
                &key(1),
                &Meta {
                    contents,
                    form: if contents == 0 { Form::Plain } else { Form::Set },
                    ..meta(5, false)
                },
            );
            digest
        };
        assert_eq!(of_contents(0), digest_of(&[(1, 5, false)]));
        assert_ne!(of_contents(0), of_contents(1));
        assert_ne!(of_contents(2), of_contents(1));
    }

    #[test]
    fn what_is_there_twice_does_not_cancel() {
        let once = digest_of(&[(1, 5, false)]);
        let twice = digest_of(&[(1, 5, false), (1, 5, false)]);
        assert_ne!(twice.root(), 0);
        assert_eq!(twice.differing(&once), 1 << leaf_of(&key(1)));
        assert_eq!(twice.differing(&Digest::default()), 1 << leaf_of(&key(1)));
    }

    #[test]
    fn each_leaf_is_told_apart() {
        let keys_of = |leaf: usize| (0u32..).filter(move |number| leaf_of(&key(*number)) == leaf);
        for leaf in 0..LEAVES {
            let number = keys_of(leaf).next().expect("every leaf has keys");
            assert_eq!(digest_of(&[(number, 1, false)]).differing(&Digest::default()), 1 << leaf);
        }
    }

    /// Two versions that sum up differently must not meet in one cluster: these values are for ever.
    #[test]
    fn sums_never_change() {
        let abc = Key::parse(b"abc").expect("a key");
        let mut digest = Digest::default();
        digest.add(&abc, &Meta { client_version: 3, ..Meta::of_tombstone(Version { time: 1, writer: 2 }) });
        assert_eq!(leaf_of(&abc), 0x10);
        assert_eq!(digest.leaves()[0x10], 10_465_074_153_839_769_745);
        assert_eq!(digest.root(), 7_676_069_551_249_958_847);
    }

    proptest! {
        #[test]
        fn the_specialized_hash_is_xxh3(key_hash: u64, time: u64, writer: u64, removed: bool) {
            let meta = Meta { version: Version { time, writer }, ..meta(0, removed) };
            prop_assert_eq!(hash_plain_record(key_hash, &meta), hash_record(key_hash, meta));
        }

        #[test]
        fn the_order_does_not_matter_and_every_change_shows(
            records in proptest::collection::btree_map(0u32..1_000, (1u64..100, any::<bool>()), 1..60),
            without in any::<proptest::sample::Index>(),
        ) {
            let flat = |(number, (time, removed))| (number, time, removed);
            let records: Vec<(u32, u64, bool)> = records.into_iter().map(flat).collect();
            let digest = digest_of(&records);
            let mut reversed = records.clone();
            reversed.reverse();
            prop_assert_eq!(digest, digest_of(&reversed));
            prop_assert_eq!(digest, Digest::from_leaves(*digest.leaves()));
            let (number, _, _) = reversed.remove(without.index(records.len()));
            let less = digest_of(&reversed);
            prop_assert_eq!(digest.differing(&less), 1 << leaf_of(&key(number)));
            prop_assert!(digest.root() != less.root());
        }
    }
}
