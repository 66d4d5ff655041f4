//! The storage engine's memory, mapped in fixed-size chunks.
//!
//! A chunk is an anonymous mapping, backed by huge pages where the kernel has them, because page walks otherwise
//! dominate the cost of a lookup. It bypasses the allocator: with huge pages, that would round every thread's small
//! heap up by megabytes, and it would retain the memory that a WIPEOUT frees.

use super::Budget;
use memmap2::MmapMut;
use std::io;
use std::sync::Arc;

/// The size of a chunk: one huge page on x86-64 and most other architectures.
pub const CHUNK_BYTES: usize = 2 * 1024 * 1024;

/// Memory counts as short when less than this fraction (1/n) of the chunks is free, or fewer than two chunks are.
const SHORT_SHARE: usize = 16;

/// Maps chunks and charges them to the memory budget.
#[derive(Debug)]
pub struct Chunks {
    budget: Arc<Budget>,
    /// The bytes that chunks must leave to the budget's other users.
    leave_bytes: usize,
    #[cfg_attr(not(target_os = "linux"), expect(dead_code))]
    huge_pages: bool,
}

impl Chunks {
    /// Chunks may take all of `budget` but `leave_bytes`. Without `huge_pages` a chunk takes only the
    /// memory that was written to.
    #[must_use]
    pub fn new(budget: Arc<Budget>, leave_bytes: usize, huge_pages: bool) -> Self {
        Self { budget, leave_bytes, huge_pages }
    }

    /// The budget to which chunks are charged.
    #[must_use]
    pub fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    /// The maximum number of chunks that the budget allows.
    #[must_use]
    pub fn count_max(&self) -> usize {
        self.budget.limit_bytes().saturating_sub(self.leave_bytes) / CHUNK_BYTES
    }

    /// The bytes that chunks could take if they now took `held_bytes`, given what others use.
    #[must_use]
    pub fn room_bytes(&self, held_bytes: usize) -> usize {
        let others = self.budget.used_bytes().saturating_sub(held_bytes);
        self.budget.limit_bytes().saturating_sub(others.max(self.leave_bytes))
    }

    /// Whether less than half of `leave_bytes` is still free for the budget's other users.
    #[must_use]
    pub fn crowd_others(&self) -> bool {
        self.budget.limit_bytes() < self.budget.used_bytes() + self.leave_bytes / 2
    }

    /// Whether free chunks would still be scarce after `returned` chunks went back to the budget.
    #[must_use]
    pub fn are_short(&self, returned: usize) -> bool {
        let few = (self.count_max() / SHORT_SHARE).max(2) * CHUNK_BYTES;
        self.budget.limit_bytes() + returned * CHUNK_BYTES < self.budget.used_bytes() + self.leave_bytes + few
    }

    /// Takes the bytes of one chunk from the budget, if they are free. The caller gives them back.
    #[must_use]
    pub(super) fn reserve(&self) -> bool {
        self.budget.take(CHUNK_BYTES, self.leave_bytes)
    }

    /// Maps a chunk of zeros.
    pub(super) fn map(&self) -> io::Result<MmapMut> {
        let memory = map_aligned(CHUNK_BYTES)?;
        // A kernel without huge pages rejects the advice and uses normal pages.
        #[cfg(target_os = "linux")]
        if self.huge_pages {
            let _ = memory.advise(memmap2::Advice::HugePage);
        }
        Ok(memory)
    }
}

/// Maps memory that is aligned to its own length, as huge pages require.
///
/// Linux aligns such mappings itself since 6.7. Older kernels place a mapping next to the previous one or in a gap, so
/// this function pads with a temporary mapping and retries. Other threads map memory too, so the result may still be
/// unaligned, which only makes it slower.
///
/// # Errors
/// The kernel has no memory.
pub fn map_aligned(bytes: usize) -> io::Result<MmapMut> {
    const TRIES: usize = 16;
    let mut fillers = Vec::new();
    let mut memory = MmapMut::map_anon(bytes)?;
    while !memory.as_ptr().addr().is_multiple_of(bytes) && fillers.len() < TRIES {
        let excess = memory.as_ptr().addr() % bytes;
        drop(memory);
        fillers.push(MmapMut::map_anon(excess)?);
        memory = MmapMut::map_anon(bytes)?;
    }
    Ok(memory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_leave_something_to_others() {
        let budget = Arc::new(Budget::new(4 * CHUNK_BYTES));
        let chunks = Chunks::new(Arc::clone(&budget), CHUNK_BYTES, true);
        let taken = (0..9).filter(|_| chunks.reserve()).count();
        assert_eq!((taken, chunks.count_max()), (3, 3), "one is left to others");
        assert_eq!(budget.used_bytes(), 3 * CHUNK_BYTES);
    }
}
