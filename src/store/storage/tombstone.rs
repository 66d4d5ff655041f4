//! The two kinds of tombstone. The kind is part of the version, so it survives the log, transfers and older releases.

use crate::ids::Version;

/// These bits are set in the writer of an expiry tombstone. Other writers are random, so one process in 2^32 has them too.
const EXPIRY_MARK: u64 = u32::MAX as u64;

/// What left a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tombstone {
    /// A client's delete.
    Delete,
    /// The expiry of an item. Every replica that has the item creates it alone, so it needs no GC watermark.
    Expiry,
}

impl Tombstone {
    /// Both kinds, in the order of their discriminants.
    pub const ALL: [Self; 2] = [Self::Delete, Self::Expiry];

    /// The kind of the tombstone with this version.
    #[must_use]
    pub fn of(version: Version) -> Self {
        // The highest writer belongs to the tombstone of a rollback.
        if version.writer & EXPIRY_MARK == EXPIRY_MARK && version.writer != u64::MAX {
            Self::Expiry
        } else {
            Self::Delete
        }
    }
}

/// The version of the tombstone that replaces an expired item. It is older than any write that supersedes the item.
#[must_use]
pub fn expiry_of(item: Version) -> Version {
    Version { writer: item.writer.saturating_add(1) | EXPIRY_MARK, ..item }
}
