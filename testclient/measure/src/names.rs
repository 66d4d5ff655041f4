//! The names of numbered keys.
//!
//! A key consists of a four-byte number, a four-byte tag for its key set, and filler up to its length. Concurrent runs
//! against the same servers must not write each other's keys, even with the same seed, so the tag also depends on a
//! random [`Mark`] per run. Values depend only on the seed. Deliberately not here: the order and choice of keys.

use std::hash::{BuildHasher, RandomState};

use serde::{Deserialize, Serialize};
use violet_client::Key;

use crate::values::Random;

/// The shortest key: its number and its set's tag.
pub const KEY_BYTES_MIN: usize = 8;
/// Longest key in bytes, that of the protocol.
pub const KEY_BYTES_MAX: usize = 32;

/// A per-run nonce that keeps the keys of different runs apart, even with equal seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark(u64);

impl Mark {
    /// Draws the nonce for a new run.
    pub fn fresh() -> Self {
        Self(RandomState::new().hash_one(std::process::id()))
    }

    /// A random generator for key names, seeded by both `seed` and this run's nonce.
    pub fn random(self, seed: u64) -> Random {
        Random::new(Random::new(seed).next() ^ self.0)
    }
}

/// The names of one set of keys.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct KeyNames {
    tag: u32,
    bytes: usize,
}

impl KeyNames {
    /// The names of a set of a run; sets of different seeds have different keys. `bytes` is the length of each.
    ///
    /// # Panics
    /// If `bytes` is not 8 to 32. Settings are validated earlier.
    pub fn new(mark: Mark, set_seed: u64, bytes: usize) -> Self {
        assert!((KEY_BYTES_MIN..=KEY_BYTES_MAX).contains(&bytes), "keys of {bytes} bytes");
        Self { bytes, ..Self::tagged(mark.random(set_seed).next() as u32) }
    }

    /// Eight-byte keys for a set whose unique tag the caller chooses.
    pub fn tagged(tag: u32) -> Self {
        Self { tag, bytes: KEY_BYTES_MIN }
    }

    /// The key for the low 32 bits of `number`.
    pub fn key(&self, number: u64) -> Key {
        let mut bytes = [0; KEY_BYTES_MAX];
        bytes[..4].copy_from_slice(&(number as u32).to_le_bytes());
        bytes[4..KEY_BYTES_MIN].copy_from_slice(&self.tag.to_le_bytes());
        if KEY_BYTES_MIN < self.bytes {
            let mut random = Random::new(number << 32 | u64::from(self.tag));
            for word in bytes[KEY_BYTES_MIN..].chunks_mut(size_of::<u64>()) {
                word.copy_from_slice(&random.next().to_le_bytes());
            }
            // Raw keys are zero-padded and protobuf keys are not, so the last byte must not be zero.
            bytes[self.bytes - 1] |= 1;
        }
        Key::parse(&bytes[..self.bytes]).expect("8 to 32 bytes are a legal key")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn runs_and_sets_have_keys_of_their_own_also_with_the_same_seed() {
        for bytes in [8, 9, 20, 32] {
            let mut seen = BTreeSet::new();
            let mark = Mark::fresh();
            for names in [
                KeyNames::new(mark, 1, bytes),
                KeyNames::new(mark, 2, bytes),
                KeyNames::new(Mark::fresh(), 1, bytes),
            ] {
                for number in [0, 1, 1 << 20] {
                    let key = names.key(number);
                    assert_eq!(key.as_bytes().len(), bytes);
                    assert_eq!(key, names.key(number));
                    assert!(seen.insert(key.as_bytes().to_vec()));
                }
            }
        }
    }
}
