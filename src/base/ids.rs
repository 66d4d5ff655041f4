//! Identifiers of members, sites, versions and requests. Invariant: those derived by hashing are equal on every
//! machine.

use std::fmt;
use violet_client::Value;
use violet_client::members::item;
pub use violet_client::members::{Generation, MemberId, Version};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// The name of a site: what fails together, as an operator sees it. Empty for a member that is on none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Site {
    /// Its text, and zeros behind it.
    bytes: [u8; Self::BYTES_MAX],
}

impl Site {
    /// Longest name.
    pub const BYTES_MAX: usize = 32;

    /// Reads a name: up to 32 bytes without blanks and control characters.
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

    /// Whether it is the name of a site.
    #[must_use]
    pub fn is_none(&self) -> bool {
        self.bytes[0] == 0
    }

    /// A number that stands for it, the same on every machine; 0 for none.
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

/// One of this machine's own addresses: where a client asked, and where its reply leaves from. The shell numbers them;
/// 0 is whichever address the way to the client begins at. Only the node that gave the number knows what it means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct OwnAddress(pub u8);

impl OwnAddress {
    /// The largest number: it shares a byte with two flags.
    pub const MAX: u8 = u8::MAX >> 2;
}

/// What makes two datagrams the same request: the client's id *and* all other bytes. Real clients reuse
/// ids (some draw them from 16 bits), and retries of one request are identical to the byte. A hash of
/// 128 bits over the whole datagram, the same on every machine.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestKey(pub u128);

impl RequestKey {
    /// The key of a request datagram.
    #[inline]
    #[must_use]
    pub fn of(datagram: &[u8]) -> Self {
        Self(xxh3_128(datagram))
    }

    /// Half of the hash, for tables that may err.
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
    /// They are what the client stored. A tombstone has this form too.
    #[default]
    Plain,
    /// An encoded set of siblings, which is merged with other records.
    Set,
    /// An encoded [`Item`](violet_client::members::item::Item).
    Item,
}

impl Form {
    /// The form of a value from a frame or a bulk transfer, which only say whether it is structured.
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
    pub fn is_structured(self) -> bool {
        self != Self::Plain
    }

    /// Whether it is a set.
    #[must_use]
    #[inline]
    pub fn is_siblings(self) -> bool {
        self == Self::Set
    }
}

/// An operation in progress at the node that drives it; unique in that process.
pub type Token = u64;
