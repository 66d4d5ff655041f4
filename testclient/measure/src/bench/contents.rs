//! Benchmark keys and values, computed from indexes instead of being stored.
//!
//! A key is 32 octal digits that follow from its index, so every protocol can carry it and no table
//! of keys competes with the server for the cache. A value starts with its key's index and a running number
//! of the PUT; behind these eight bytes all values are alike, which makes them cheap to write and to check:
//! a value of another key, another length or with damaged bytes is seen. Deliberately not here: whether a
//! value is the *newest* one; the conformance stages and the fault scenarios judge that.

use crate::values::Random;
use crate::workload::name_suffix;

/// Bytes of every key.
pub const KEY_BYTES: usize = 32;
/// Bytes at the start of a value that differ between keys and PUTs; no value is shorter.
pub const HEAD_BYTES: usize = 8;

/// Set in the index of a key that is never written.
pub const ABSENT: u32 = 1 << 31;
/// Longer than a benchmark, so that no item expires.
const TTL_SECONDS: u32 = 3_600;
/// The shortest value of [`Shape::MixedItems`].
const MIXED_BYTES_MIN: f64 = 100.0;
/// The number of value lengths in [`Shape::MixedItems`].
const LENGTHS: usize = 64;

/// The form of a workload's keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Keys of 32 bytes, and values of one length.
    Plain,
    /// Names of 40 to 60 bytes, with a TTL.
    Items,
    /// Like `Items`, with value lengths that are log-uniform from 100 bytes to the given one. A key keeps its length.
    MixedItems,
}

/// A key, as text.
pub type KeyText = [u8; KEY_BYTES];

/// The keys and values of one workload.
#[derive(Clone, Debug)]
pub struct Contents {
    seed: u64,
    shape: Shape,
    body: Vec<u8>,
    lengths: [usize; LENGTHS],
}

impl Contents {
    /// Values of `value_bytes`, at least [`HEAD_BYTES`], and the keys that belong to `seed`.
    pub fn new(seed: u64, value_bytes: usize) -> Self {
        assert!(HEAD_BYTES <= value_bytes, "the caller chooses from sizes that hold a head");
        Self {
            seed,
            shape: Shape::Plain,
            body: Random::new(seed).bytes(value_bytes),
            lengths: [value_bytes; LENGTHS],
        }
    }

    /// Switches to `shape`, keeping the keys.
    #[must_use]
    pub fn with_shape(mut self, shape: Shape) -> Self {
        if shape == Shape::MixedItems {
            let factor = self.body.len() as f64 / MIXED_BYTES_MIN;
            assert!(1.0 <= factor, "the caller names the longest value");
            let length = |step| MIXED_BYTES_MIN * factor.powf(step as f64 / (LENGTHS - 1) as f64);
            self.lengths = std::array::from_fn(|step| length(step).round() as usize);
        }
        Self { shape, ..self }
    }

    /// The TTL of every write; `None` for plain keys.
    pub fn ttl_seconds(&self) -> Option<u32> {
        (self.shape != Shape::Plain).then_some(TTL_SECONDS)
    }

    /// Whether a read of this key must miss.
    pub fn is_absent(index: u32) -> bool {
        index & ABSENT != 0
    }

    /// What follows the key in its name.
    pub fn name_suffix(&self, index: u32) -> &'static [u8] {
        if self.shape == Shape::Plain {
            return &[];
        }
        name_suffix(index.into())
    }

    /// Appends the name of a key.
    pub fn write_name(&self, index: u32, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.key(index));
        out.extend_from_slice(self.name_suffix(index));
    }

    /// The length of a key's values. It does not depend on the seed, so every run has the same hot values.
    pub fn value_bytes_of(&self, index: u32) -> usize {
        self.lengths[Random::new(index.into()).below(LENGTHS)]
    }

    /// Appends a value.
    pub fn write_value(&self, index: u32, put: u32, out: &mut Vec<u8>) {
        out.extend_from_slice(&Self::head(index, put));
        out.extend_from_slice(&self.body[HEAD_BYTES..self.value_bytes_of(index)]);
    }

    /// Bytes of the longest value.
    pub fn value_bytes(&self) -> usize {
        self.body.len()
    }

    /// The key of an index.
    #[inline]
    pub fn key(&self, index: u32) -> KeyText {
        let mut words = Random::new(self.seed.wrapping_add(u64::from(index) << 20));
        let mut key = [0; KEY_BYTES];
        for part in key.chunks_exact_mut(8) {
            part.copy_from_slice(
                &(words.next() & 0x0707_0707_0707_0707 | 0x3030_3030_3030_3030).to_le_bytes(),
            );
        }
        key
    }

    /// The first bytes of a value: its key's index and the PUT's number.
    pub fn head(index: u32, put: u32) -> [u8; HEAD_BYTES] {
        let mut head = [0; HEAD_BYTES];
        head[..4].copy_from_slice(&index.to_le_bytes());
        head[4..].copy_from_slice(&put.to_le_bytes());
        head
    }

    /// A whole value.
    pub fn value(&self, index: u32, put: u32) -> Vec<u8> {
        let mut value = Vec::with_capacity(self.body.len());
        self.write_value(index, put, &mut value);
        value
    }

    /// Whether these bytes are a value of this key, of whatever PUT.
    pub fn is_value(&self, index: u32, bytes: &[u8]) -> bool {
        bytes.len() == self.value_bytes_of(index) && self.fits(index, 0, bytes)
    }

    /// Whether `bytes` match a value of this key at offset `at`, ignoring the PUT number.
    pub fn fits(&self, index: u32, at: usize, bytes: &[u8]) -> bool {
        let Some(expected) = self.body.get(at..at + bytes.len()) else { return false };
        let key_part = index.to_le_bytes();
        let head_left = HEAD_BYTES.saturating_sub(at).min(bytes.len());
        let key_right = bytes.iter().zip(key_part.iter().skip(at)).all(|(byte, key)| byte == key);
        key_right && bytes[head_left..] == expected[head_left..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mixed_items_span_their_ranges() {
        let contents = Contents::new(7, 4_096).with_shape(Shape::MixedItems);
        let names = (0..1_000).map(|index| KEY_BYTES + contents.name_suffix(index).len());
        assert_eq!((names.clone().min(), names.max()), (Some(40), Some(60)));
        let values = (0..1_000).map(|index| contents.value(index, 0).len());
        assert_eq!((values.clone().min(), values.max()), (Some(100), Some(4_096)));
        assert!(contents.is_value(5, &contents.value(5, 1)));
    }

    #[test]
    fn keys_are_text_and_differ() {
        let contents = Contents::new(7, 8);
        let mut keys: Vec<KeyText> = (0..10_000).map(|index| contents.key(index)).collect();
        assert!(keys.iter().flatten().all(u8::is_ascii_hexdigit));
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), 10_000);
        assert_eq!(contents.key(3), Contents::new(7, 100).key(3), "the same whatever the values");
    }

    #[test]
    fn a_value_fits_its_key_whole_and_in_pieces_and_no_other() {
        for value_bytes in [8, 100, 10_000] {
            let contents = Contents::new(7, value_bytes);
            let value = contents.value(258, 9);
            assert!(contents.is_value(258, &value));
            assert!(!contents.is_value(259, &value));
            assert!(!contents.is_value(258, &value[1..]));
            for cut in [1, 3, 4, 7, 8, value_bytes / 2] {
                assert!(contents.fits(258, 0, &value[..cut]));
                assert!(contents.fits(258, cut, &value[cut..]), "{value_bytes} {cut}");
            }
            assert!(!contents.fits(259, 0, &value[..4]));
            assert!(!contents.fits(258, 1, &value), "beyond the end");
            if HEAD_BYTES < value_bytes {
                let mut damaged = value.clone();
                *damaged.last_mut().unwrap() ^= 1;
                assert!(!contents.is_value(258, &damaged));
            }
        }
    }
}
