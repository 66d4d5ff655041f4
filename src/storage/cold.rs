//! The reference to a value that is only in the log.
//!
//! Invariant: bytes from the disk are used only if they match the hash that was taken in memory. That covers damage as
//! well as a slot that was reused during the read.

use crate::log::{Entry, Location, ReadSlot};
use violet_client::Key;
use xxhash_rust::xxh3::xxh3_64;

/// Where a value is, and how to recognise it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ColdValue {
    /// The log entry of its record.
    pub entry: Location,
    bytes: u16,
    hash: [u8; 6],
}

impl ColdValue {
    /// The length of the encoding.
    pub(super) const BYTES: usize = 14;

    pub(super) fn of(entry: Location, value: &[u8]) -> Self {
        let hash = *xxh3_64(value).to_le_bytes().first_chunk().expect("it is shorter than a u64");
        Self { entry, bytes: value.len() as u16, hash }
    }

    /// The in-memory encoding, which starts with that of the location.
    pub(super) fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..6].copy_from_slice(&self.entry.to_bytes());
        bytes[6..8].copy_from_slice(&self.bytes.to_le_bytes());
        bytes[8..].copy_from_slice(&self.hash);
        bytes
    }

    pub(super) fn from_bytes([a, b, c, d, e, f, low, high, hash @ ..]: [u8; Self::BYTES]) -> Self {
        Self { entry: Location::from_bytes([a, b, c, d, e, f]), bytes: u16::from_le_bytes([low, high]), hash }
    }

    /// The length of the value.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.into()
    }

    /// The offset of the value in its slot.
    #[must_use]
    pub fn offset(&self, key: &Key) -> usize {
        self.entry.at as usize + Entry::value_offset(key.as_bytes().len())
    }

    /// Whether these are the bytes of the value.
    #[must_use]
    pub fn matches(&self, value: &[u8]) -> bool {
        value.len() == self.bytes() && Self::of(self.entry, value) == *self
    }

    /// Replaces the contents of `value` with what the disk has there; `false` on an I/O error. The caller verifies them.
    pub fn read(&self, key: &Key, read: ReadSlot<'_>, value: &mut Vec<u8>) -> bool {
        value.resize(self.bytes(), 0);
        read(self.entry.slot, self.offset(key), value).is_ok()
    }
}
