//! The kinds of tombstone. An expiry is part of the version, so it survives the log, transfers and older releases. The other
//! distinctions exist only in memory, and a copied or replayed delete starts as [`Tombstone::Delete`].

use violet_base::ids::Version;

/// The kind of a tombstone, which decides when it may be collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tombstone {
    /// A client's delete.
    Delete,
    /// The delete of a key that was created after the absent members had left, so that it never reached them.
    Transient,
    /// A delete that no member needs any more.
    Acknowledged,
    /// The expiry of an item. Every replica that has the item creates it alone, so it needs no GC watermark.
    Expiry,
}

impl Tombstone {
    /// All kinds, in the order of their discriminants.
    pub const ALL: [Self; 4] = [Self::Delete, Self::Transient, Self::Acknowledged, Self::Expiry];
    /// The kinds of tombstone that deletes leave.
    pub const OF_DELETES: [Self; 3] = [Self::Acknowledged, Self::Transient, Self::Delete];

    /// The kind with which a tombstone of this version starts.
    #[must_use]
    pub fn of(version: Version) -> Self {
        if version.is_expiry() { Self::Expiry } else { Self::Delete }
    }
}
