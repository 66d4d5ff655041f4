//! A min-tree over one timestamp per page of a shard. It finds the pages whose timestamp is at most a given limit.
//!
//! Invariant: each inner node is the minimum of its children. A page beyond the last leaf has the time [`NEVER`].

use super::pool::Pool;
use std::sync::Arc;

/// The time of a page that is never due.
pub(super) const NEVER: u64 = u64::MAX;
/// A node's children fill four cache lines, and the inner nodes add 3% to the leaves.
const FANOUT: usize = 32;
/// The height of the tree. The top level of the largest shard has 128 nodes.
const LEVELS: usize = 4;

/// A min-tree of page timestamps. Its nodes are charged to the budget.
#[derive(Debug)]
pub(super) struct MinTree {
    /// The nodes of each level, leaves first.
    levels: [Vec<u64>; LEVELS],
    pool: Arc<Pool>,
}

impl MinTree {
    pub(super) fn new(pool: Arc<Pool>) -> Self {
        Self { levels: Default::default(), pool }
    }

    #[inline(always)]
    fn time_of(&self, page: u32) -> u64 {
        self.levels[0].get(page as usize).copied().unwrap_or(NEVER)
    }

    /// Sets a page's time, unless it has an earlier one.
    #[inline(always)]
    pub(super) fn lower(&mut self, page: u32, time: u64) {
        if time < self.time_of(page) {
            self.set(page, time);
        }
    }

    #[inline(never)]
    pub(super) fn set(&mut self, page: u32, mut time: u64) {
        if time == self.time_of(page) {
            return;
        }
        let mut index = page as usize;
        if self.levels[0].len() <= index {
            self.grow(index + 1);
        }
        debug_assert!(self.has_minima_above(index), "each inner node is the minimum of its children");
        for level in 0..LEVELS {
            let old = std::mem::replace(&mut self.levels[level][index], time);
            index /= FANOUT;
            let Some(parent) = self.levels.get(level + 1).map(|parents| parents[index]) else { return };
            if parent <= time {
                if parent < old {
                    return;
                }
                time =
                    self.levels[level][index * FANOUT..].iter().take(FANOUT).copied().fold(NEVER, u64::min);
            }
        }
    }

    /// Whether each ancestor of a leaf is the minimum of its children.
    fn has_minima_above(&self, mut index: usize) -> bool {
        (1..LEVELS).all(|level| {
            index /= FANOUT;
            let children = self.levels[level - 1][index * FANOUT..].iter().take(FANOUT);
            children.min() == Some(&self.levels[level][index])
        })
    }

    fn grow(&mut self, mut nodes: usize) {
        let before = self.held_bytes();
        for level in &mut self.levels {
            level.resize(nodes, NEVER);
            nodes = nodes.div_ceil(FANOUT);
        }
        self.pool.budget().charge(self.held_bytes() - before);
    }

    /// The first page from `first` on whose time is at most `limit`.
    pub(super) fn next_due(&self, first: u32, limit: u64) -> Option<u32> {
        self.search(LEVELS - 1, 0..usize::MAX, first as usize, limit.min(NEVER - 1))
    }

    fn search(&self, level: usize, nodes: std::ops::Range<usize>, first: usize, limit: u64) -> Option<u32> {
        let times = &self.levels[level];
        let nodes = nodes.start.max(first / FANOUT.pow(level as u32))..nodes.end.min(times.len());
        nodes.filter(|node| times[*node] <= limit).find_map(|node| match level {
            0 => Some(node as u32),
            _ => self.search(level - 1, node * FANOUT..(node + 1) * FANOUT, first, limit),
        })
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.levels.iter().map(|level| size_of_val(&level[..])).sum()
    }
}

impl Drop for MinTree {
    fn drop(&mut self) {
        self.pool.budget().give(self.held_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Budget, chunks::Chunks};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// Pages that often share a parent, on every level.
    fn page() -> impl Strategy<Value = u32> {
        [0..2_u32, 0..2, 0..2, 0..3]
            .prop_map(|path| path.iter().fold(0, |page, child| page * FANOUT as u32 + child))
    }

    proptest! {
        #[test]
        fn it_finds_what_a_linear_search_finds(
            steps in proptest::collection::vec((page(), prop_oneof![0..9_u64, Just(NEVER)], page(), 0..9_u64), 1..60),
        ) {
            let pool = Pool::new(Chunks::new(Budget::new(0).into(), 0, false), 0);
            let (mut tree, mut model) = (MinTree::new(pool.into()), BTreeMap::new());
            for (page, time, first, limit) in steps {
                tree.set(page, time);
                model.insert(page, time);
                let expected = model.range(first..).find(|(_, time)| **time <= limit).map(|(page, _)| *page);
                prop_assert_eq!(tree.next_due(first, limit), expected);
                prop_assert_eq!(tree.levels[LEVELS - 1].iter().min().or(Some(&NEVER)), model.values().min());
            }
        }
    }
}
