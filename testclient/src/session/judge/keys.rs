//! Numbered keys whose values follow from number and version.

use violet_client::Key;

use crate::names::KeyNames;
use crate::values::{Contents, Random, Sizes};

/// A set of them.
#[derive(Clone, Copy, Debug)]
pub struct KeySet {
    /// The values.
    pub contents: Contents,
    names: KeyNames,
    /// How many keys.
    pub count: u64,
}

impl KeySet {
    /// `count` keys, told from those of other sets by this tag, and their values as these draws decide.
    pub fn tagged(tag: u32, random: &mut Random, count: u64, sizes: Sizes) -> Self {
        Self { contents: Contents::new(random.next(), sizes), names: KeyNames::tagged(tag), count }
    }

    /// The same, for servers that nobody else asks: the draws decide the names, too.
    pub fn drawn(random: &mut Random, count: u64, sizes: Sizes) -> Self {
        Self::tagged(random.next() as u32, random, count, sizes)
    }

    /// All keys.
    pub fn all(self) -> impl Iterator<Item = Key> {
        (0..self.count).map(move |number| self.key(number))
    }

    /// The key of a number.
    pub fn key(&self, number: u64) -> Key {
        self.names.key(number)
    }
}
