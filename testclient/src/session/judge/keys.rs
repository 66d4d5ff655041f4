//! Numbered keys whose values follow from number and version.

use violet_client::Key;

use violet_measure::names::KeyNames;
use violet_measure::values::{Contents, Random, Sizes};

/// A set of keys numbered from 0.
#[derive(Clone, Copy, Debug)]
pub struct KeySet {
    /// Generates and verifies the values.
    pub contents: Contents,
    names: KeyNames,
    /// How many keys.
    pub count: u64,
}

impl KeySet {
    /// Creates `count` keys whose names derive from `tag`, and whose values are seeded from `random`.
    pub fn tagged(tag: u32, random: &mut Random, count: u64, sizes: Sizes) -> Self {
        Self { contents: Contents::new(random.next(), sizes), names: KeyNames::tagged(tag), count }
    }

    /// Creates a key set whose tag also comes from `random`. Equal seeds give equal keys, so the servers must not be
    /// shared.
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
