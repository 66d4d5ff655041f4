//! A node's memory by owner, for the tools that explain its growth.

use serde_json::Value;
use violet_stats::Stats;

/// The bytes that each of [`MemoryOwners::NAMES`] holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryOwners(pub [u64; 3]);

impl MemoryOwners {
    /// The storage engine, the completion records, and the writes that wait for hinted handoff.
    pub const NAMES: [&str; 3] = ["engine", "reply cache", "hints"];

    /// Takes them from a node's statistics, if those have them.
    #[must_use]
    pub fn of(Stats { memory, .. }: &Stats) -> Option<Self> {
        Some(Self([memory.engine_bytes?, memory.reply_cache_bytes, memory.hint_bytes]))
    }

    /// Like [`Self::of`], from untyped JSON.
    #[must_use]
    pub fn parse(stats: &Value) -> Option<Self> {
        Self::of(&Stats::parse(&stats.to_string())?)
    }

    /// The owner that has grown most since `earlier`, and by how many bytes. `None` if none has grown.
    #[must_use]
    pub fn largest_growth(&self, earlier: &Self) -> Option<(&'static str, u64)> {
        let growth = self.0.iter().zip(earlier.0).map(|(now, before)| now.saturating_sub(before));
        Self::NAMES.into_iter().zip(growth).filter(|(_, bytes)| 0 < *bytes).max_by_key(|(_, bytes)| *bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_that_grew_most_need_not_be_the_largest() {
        let (earlier, now) = (MemoryOwners([900, 10, 5]), MemoryOwners([920, 70, 0]));
        assert_eq!(now.largest_growth(&earlier), Some(("reply cache", 60)));
        assert_eq!(now.largest_growth(&now), None);
    }
}
