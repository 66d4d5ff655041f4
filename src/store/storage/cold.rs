//! The reference to a value that is only in the log.
//!
//! Invariant: bytes from the disk are used only if they match the hash that was taken in memory. That covers damage as
//! well as a slot that was reused during the read.

use crate::log::{Entry, Location, ReadSlot};
use violet_wire::Key;
use xxhash_rust::xxh3::xxh3_64;

/// The fingerprint bits that hold the value's length: enough for the largest item, leaving 43 bits for the hash.
const LENGTH_BITS: u32 = 21;
const _: () = assert!(violet_wire::bulk::item::BYTES_MAX < 1 << LENGTH_BITS);

/// A value's location in the log, and a fingerprint that verifies the bytes read from there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ColdValue {
    /// The log entry of its record.
    pub entry: Location,
    /// The length in the low [`LENGTH_BITS`], and a hash above them.
    fingerprint: [u8; 8],
}

impl ColdValue {
    /// The length of the encoding.
    pub(super) const BYTES: usize = 14;

    pub(super) fn of(entry: Location, value: &[u8]) -> Self {
        Self { entry, fingerprint: (xxh3_64(value) << LENGTH_BITS | value.len() as u64).to_le_bytes() }
    }

    /// The in-memory encoding, which starts with that of the location.
    pub(super) fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..6].copy_from_slice(&self.entry.to_bytes());
        bytes[6..].copy_from_slice(&self.fingerprint);
        bytes
    }

    pub(super) fn from_bytes([a, b, c, d, e, f, fingerprint @ ..]: [u8; Self::BYTES]) -> Self {
        Self { entry: Location::from_bytes([a, b, c, d, e, f]), fingerprint }
    }

    /// The length of the value.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        (u64::from_le_bytes(self.fingerprint) % (1 << LENGTH_BITS)) as usize
    }

    /// The offset of the value in its slot.
    #[must_use]
    pub fn offset(&self, key: &Key) -> usize {
        self.entry.at as usize + Entry::value_offset(key.as_bytes().len())
    }

    /// Whether these are the bytes of the value.
    #[must_use]
    #[inline]
    pub fn matches(&self, value: &[u8]) -> bool {
        value.len() == self.bytes() && Self::of(self.entry, value) == *self
    }

    /// Replaces the contents of `value` with what the disk has there; `false` on an I/O error. The caller verifies them.
    pub fn read(&self, key: &Key, read: ReadSlot<'_>, value: &mut Vec<u8>) -> bool {
        value.resize(self.bytes(), 0);
        read(self.entry.slot, self.offset(key), value).is_ok()
    }
}
