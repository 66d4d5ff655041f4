//! Counts samples in a call tree of fixed size, 1.5 MiB. [`Tree::add`] runs in the signal handler, so it must not
//! allocate, wait or panic.
//!
//! Stacks share the nodes of their common callers. Once the tree is full, a sample with a new frame counts for its
//! innermost known caller, so a long profile loses detail but keeps its proportions.

/// The most nodes in the call tree. A one-minute profile of a busy server needs a fraction of this.
pub(super) const NODES_MAX: usize = 1 << 16;
/// Distinct thread names. A node has at most 256 workers.
const THREADS_MAX: usize = 512;
/// The size of the hash table. At most half of it is used, so probing is short and always ends.
const SLOTS: usize = 2 * NODES_MAX;
/// An empty slot, and the parent of a thread.
pub(super) const NONE: u32 = u32::MAX;

/// A thread's name as the kernel stores it, padded with zeros.
pub(super) type ThreadName = [u8; 16];

/// A thread or a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Node {
    /// The index of an earlier node, or [`NONE`].
    pub(super) parent: u32,
    /// An address, or for a thread the index of its name.
    pub(super) key: u64,
    /// Samples that ended here.
    pub(super) samples: u32,
}

#[derive(Debug)]
pub(super) struct Tree {
    /// Neither `nodes` nor `threads` ever outgrows its initial capacity.
    nodes: Vec<Node>,
    threads: Vec<ThreadName>,
    /// A hash table of node indexes by parent and key, with linear probing.
    slots: Vec<u32>,
}

impl Tree {
    pub(super) fn new() -> Self {
        let (nodes, threads) = (Vec::with_capacity(NODES_MAX), Vec::with_capacity(THREADS_MAX));
        Self { nodes, threads, slots: vec![NONE; SLOTS] }
    }

    pub(super) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub(super) fn threads(&self) -> &[ThreadName] {
        &self.threads
    }

    /// Counts one sample. The innermost address comes first.
    pub(super) fn add(&mut self, thread: ThreadName, addresses: &[u64]) {
        let Some(mut at) = self.thread(thread).and_then(|name| self.child(NONE, name as u64)) else { return };
        for address in addresses.iter().rev() {
            let Some(child) = self.child(at, *address) else { break };
            at = child;
        }
        let samples = &mut self.nodes[at as usize].samples;
        *samples = samples.saturating_add(1);
    }

    fn thread(&mut self, name: ThreadName) -> Option<usize> {
        let known = self.threads.iter().position(|known| *known == name);
        if known.is_some() || self.threads.len() == THREADS_MAX {
            return known;
        }
        self.threads.push(name);
        Some(self.threads.len() - 1)
    }

    /// Finds or adds a node; `None` if it is new and the tree is full.
    fn child(&mut self, parent: u32, key: u64) -> Option<u32> {
        // Fibonacci hashing.
        let hash = (key ^ u64::from(parent).rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut slot = (hash >> (u64::BITS - SLOTS.ilog2())) as usize;
        while let Some(node) = self.nodes.get(self.slots[slot] as usize) {
            if (node.parent, node.key) == (parent, key) {
                return Some(self.slots[slot]);
            }
            slot = (slot + 1) % SLOTS;
        }
        if self.nodes.len() == NODES_MAX {
            return None;
        }
        self.slots[slot] = self.nodes.len() as u32;
        self.nodes.push(Node { parent, key, samples: 0 });
        Some(self.slots[slot])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_tree_counts_new_frames_for_their_caller_and_does_not_grow() {
        let mut tree = Tree::new();
        let capacity = tree.nodes.capacity();
        (0..NODES_MAX as u64 + 10).for_each(|address| tree.add([1; 16], &[address, 7]));
        tree.add([1; 16], &[0, 7]);
        let first: Vec<_> =
            tree.nodes[..3].iter().map(|node| (node.parent, node.key, node.samples)).collect();
        assert_eq!(first, [(NONE, 0, 0), (0, 7, 12), (1, 0, 2)]);
        assert_eq!((tree.nodes.len(), tree.nodes.capacity()), (NODES_MAX, capacity));
    }

    #[test]
    fn threads_beyond_the_limit_are_left_out() {
        let mut tree = Tree::new();
        (0..=THREADS_MAX as u128).for_each(|name| tree.add(name.to_ne_bytes(), &[]));
        assert_eq!((tree.threads.len(), tree.nodes.len()), (THREADS_MAX, THREADS_MAX));
    }
}
