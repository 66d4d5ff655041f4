//! A set of partitions as a bitmap.

use serde::{Deserialize, Serialize};

/// One bit per partition, lowest first, without trailing zero bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSet(Vec<u8>);

impl PartitionSet {
    /// The set with this bitmap.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.to_vec())
    }

    /// The bitmap.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Whether it has no partition.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it has this partition.
    #[inline]
    #[must_use]
    pub fn contains(&self, partition: u16) -> bool {
        self.0.get(usize::from(partition / 8)).is_some_and(|byte| byte >> (partition % 8) & 1 == 1)
    }

    /// Adds the partitions of another set.
    pub fn add_all(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own |= other);
    }

    /// Removes the partitions of another set.
    pub fn remove_all(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own &= !other);
        self.0.truncate(self.0.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
    }

    /// The partitions that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let mut only_here = self.clone();
        only_here.remove_all(other);
        let mut both = self.clone();
        both.remove_all(&only_here);
        both
    }

    /// Its partitions in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        // In a large cluster most bytes are zero.
        let used = (0..1 << 13).zip(&self.0).filter(|(_, byte)| **byte != 0);
        used.flat_map(|(at, byte): (u16, _)| {
            (0..8).filter(move |bit: &u16| byte >> bit & 1 == 1).map(move |bit| at * 8 + bit)
        })
    }
}

impl Extend<u16> for PartitionSet {
    fn extend<I: IntoIterator<Item = u16>>(&mut self, partitions: I) {
        for partition in partitions {
            let byte = usize::from(partition / 8);
            self.0.resize(self.0.len().max(byte + 1), 0);
            self.0[byte] |= 1 << (partition % 8);
        }
    }
}

impl FromIterator<u16> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = u16>>(partitions: I) -> Self {
        let mut set = Self::default();
        set.extend(partitions);
        set
    }
}
