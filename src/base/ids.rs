//! Identifiers of members, sites, versions and requests. Invariant: those derived by hashing are equal on every
//! machine.

use std::fmt;
use violet_wire::Value;
use violet_wire::bulk::item;
pub use violet_wire::bulk::{Generation, MemberId, Version};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// The name of a site: a failure domain that the operator defines, such as a rack. Empty for a member without a site.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Site {
    /// The name in UTF-8, padded with zeros.
    bytes: [u8; Self::BYTES_MAX],
}

impl Site {
    /// The maximum length of a site name.
    pub const BYTES_MAX: usize = 32;

    /// Parses a site name: up to 32 bytes without whitespace or control characters.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_bad = |character: char| character.is_whitespace() || character.is_control();
        if Self::BYTES_MAX < text.len() || text.contains(is_bad) {
            return None;
        }
        let mut bytes = [0; Self::BYTES_MAX];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        Some(Self { bytes })
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let len = self.bytes.iter().position(|byte| *byte == 0).unwrap_or(Self::BYTES_MAX);
        std::str::from_utf8(&self.bytes[..len]).expect("it was made of a text without zeros")
    }

    /// Whether the name is empty, which means that the member has no site.
    #[must_use]
    pub fn is_none(&self) -> bool {
        self.bytes[0] == 0
    }

    /// A hash of the name, equal on every machine. It is 0 only for the empty name.
    #[must_use]
    pub fn number(&self) -> u64 {
        if self.is_none() { 0 } else { xxh3_64(self.as_str().as_bytes()).max(1) }
    }
}

impl fmt::Debug for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_str())
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The index of a local IP address: the one that a client sent its request to, and thus the source of the reply. The
/// server's I/O layer assigns the indexes, which mean nothing on other nodes. With 0, the route to the client decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct OwnAddress(pub u8);

impl OwnAddress {
    /// The largest index, because an index shares a byte with two flags.
    pub const MAX: u8 = u8::MAX >> 2;
}

/// Identifies a request across its retries: a 128-bit hash of the whole datagram, equal on every machine. The client's
/// ID alone is not enough, because real clients reuse IDs (some have only 16 random bits). Retries are byte-identical.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestKey(pub u128);

impl RequestKey {
    /// The key of a request datagram.
    #[inline]
    #[must_use]
    pub fn of(datagram: &[u8]) -> Self {
        Self(xxh3_128(datagram))
    }

    /// The low 64 bits of the hash, for tables that tolerate collisions.
    #[must_use]
    pub fn short(self) -> u64 {
        self.0 as u64
    }
}

impl fmt::Debug for RequestKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// How the bytes of a value are to be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// The bytes that the client stored. A tombstone has this form too.
    #[default]
    Plain,
    /// An encoded set of siblings, which is merged with other records.
    Set,
    /// An encoded [`Item`](violet_wire::bulk::item::Item).
    Item,
}

impl Form {
    /// The form of a value from a frame or a bulk transfer, which only say whether it is structured: a set or an item.
    #[must_use]
    #[inline]
    pub fn of(is_structured: bool, value: Option<Value<'_>>) -> Self {
        match value {
            _ if !is_structured => Self::Plain,
            Some(value) if item::Item::decode(value.bytes).is_some() => Self::Item,
            Some(_) | None => Self::Set,
        }
    }

    /// Whether it is a set or an item.
    #[must_use]
    #[inline]
    pub fn is_set_or_item(self) -> bool {
        self != Self::Plain
    }

    /// Whether it is a set.
    #[must_use]
    #[inline]
    pub fn is_siblings(self) -> bool {
        self == Self::Set
    }
}

/// Identifies an operation in progress at the node that drives it; unique within that process.
pub type Token = u64;
