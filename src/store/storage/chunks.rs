//! The memory of the engine, in chunks of one size.
//!
//! A chunk is mapped from the system and backed by large pages where the kernel has them: page walks
//! are most of what a lookup costs otherwise. It does not come from the allocator, whose large pages
//! would round every thread's small heap up by megabytes, and which would keep what a wipe-out frees.

use super::Budget;
use memmap2::MmapMut;
use std::io;
use std::sync::Arc;

/// Bytes of a chunk: one large page of x86-64 and of most others.
pub const CHUNK_BYTES: usize = 2 * 1024 * 1024;

/// Chunks are short when fewer than one in so many are left, and when two are.
const SHORT_SHARE: usize = 16;

/// Where chunks come from.
#[derive(Debug)]
pub struct Chunks {
    budget: Arc<Budget>,
    /// Bytes of the budget that are left to others.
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

    /// What the chunks are taken from.
    #[must_use]
    pub fn budget(&self) -> &Arc<Budget> {
        &self.budget
    }

    /// Most chunks that there can be.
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

    /// Whether others have used more than half of what chunks leave to them.
    #[must_use]
    pub fn crowd_others(&self) -> bool {
        self.budget.limit_bytes() < self.budget.used_bytes() + self.leave_bytes / 2
    }

    /// Whether few would be left after this many were returned.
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
        // A kernel without large pages refuses the advice; then small ones serve.
        #[cfg(target_os = "linux")]
        if self.huge_pages {
            let _ = memory.advise(memmap2::Advice::HugePage);
        }
        Ok(memory)
    }
}

/// Maps memory that begins at a multiple of its length, as large pages do.
///
/// Linux sees to that itself since 6.7. Before, a mapping begins where the last one ends, or fills a gap; so what is
/// too much is filled first. Other threads map memory as well, so this may fail; then the memory is as good, only
/// slower.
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
