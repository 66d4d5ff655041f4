//! The physical address of a log entry, through which `values=disk` finds a value again.

use super::format::BATCH_HEAD_BYTES;
use super::{Entry, SEGMENT_BYTES};

/// Entries are aligned to this many bytes.
const UNIT_BYTES: u64 = 8;
const SLOT_UNITS: u64 = SEGMENT_BYTES as u64 / UNIT_BYTES;

/// Where an entry starts. It is valid until compaction frees the slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// The slot's number.
    pub slot: u32,
    /// The offset in the slot.
    pub at: u32,
}

impl Location {
    /// The length of the encoding, which covers a log of 2 PiB.
    pub const BYTES: usize = 6;

    /// Where an unreadable value points once its segment is gone. No such slot exists, so every read fails.
    pub const LOST: Self = Self { slot: (1 << 28) - 1, at: 0 };

    /// The in-memory encoding.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let units = u64::from(self.slot) * SLOT_UNITS + u64::from(self.at) / UNIT_BYTES;
        *units.to_le_bytes().first_chunk().expect("it is shorter than a u64")
    }

    /// The inverse of [`Location::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        let mut units = [0; 8];
        units[..Self::BYTES].copy_from_slice(&bytes);
        let units = u64::from_le_bytes(units);
        Self { slot: (units / SLOT_UNITS) as u32, at: (units % SLOT_UNITS * UNIT_BYTES) as u32 }
    }
}

/// The entries of a batch that this process has just written at `start`.
pub fn entries_of(
    start: Location,
    batch: &[u8],
    entry_bytes: usize,
) -> impl Iterator<Item = (Location, Entry<'_>)> {
    let end = BATCH_HEAD_BYTES + entry_bytes;
    let mut rest = &batch[BATCH_HEAD_BYTES..end];
    std::iter::from_fn(move || {
        let at = start.at + (end - rest.len()) as u32;
        Some((Location { at, ..start }, Entry::decode(&mut rest).ok()??))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_survives_its_encoding() {
        for (slot, at) in [(0, 0), (1, 8), ((1 << 28) - 1, SEGMENT_BYTES as u32 - 8)] {
            let location = Location { slot, at };
            assert_eq!(Location::from_bytes(location.to_bytes()), location);
        }
    }
}
