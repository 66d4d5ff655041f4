//! The memory of the engine, in chunks of one size.
//!
//! A chunk is mapped from the system and backed by large pages where the kernel has them: page walks
//! are most of what a lookup costs otherwise. It does not come from the allocator, whose large pages
//! would round every thread's small heap up by megabytes, and which would keep what a wipe-out frees.
//! A dropped chunk goes back to the system, and its bytes to the budget, at once.

use super::Budget;
use memmap2::MmapMut;
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// Bytes of a chunk: one large page of x86-64 and of most others.
pub const CHUNK_BYTES: usize = 2 * 1024 * 1024;

/// Chunks are short when fewer than one in so many are left, and when two are.
const SHORT_SHARE: usize = 16;

/// A piece of memory that a shard owns.
#[derive(Debug)]
pub struct Chunk {
    memory: MmapMut,
    budget: Arc<Budget>,
}

impl Deref for Chunk {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.memory
    }
}

impl DerefMut for Chunk {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.budget.give(CHUNK_BYTES);
    }
}

/// Where chunks come from.
#[derive(Debug)]
pub struct Chunks {
    budget: Arc<Budget>,
    /// Bytes of the budget that are left to others.
    leave_bytes: usize,
    huge_pages: bool,
    /// Chunks are charged to the budget even beyond its limit.
    overdraws: bool,
}

impl Chunks {
    /// Chunks may take all of `budget` but `leave_bytes`. Without `huge_pages` a chunk takes only the
    /// memory that was written to.
    #[must_use]
    pub fn new(budget: Arc<Budget>, leave_bytes: usize, huge_pages: bool) -> Self {
        Self { budget, leave_bytes, huge_pages, overdraws: false }
    }

    /// The same source without the limit, for a caller that enforces [`Chunks::count_max`] itself.
    #[must_use]
    pub fn overdrawing(&self) -> Self {
        Self { budget: Arc::clone(&self.budget), overdraws: true, ..*self }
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

    /// Whether few are left.
    #[must_use]
    pub fn are_short(&self) -> bool {
        let few = (self.count_max() / SHORT_SHARE).max(2) * CHUNK_BYTES;
        self.budget.limit_bytes() < self.budget.used_bytes() + self.leave_bytes + few
    }

    /// A chunk of zeros, if there is one.
    #[must_use]
    pub fn take(&self) -> Option<Chunk> {
        if self.overdraws {
            self.budget.charge(CHUNK_BYTES);
        } else if !self.budget.take(CHUNK_BYTES, self.leave_bytes) {
            return None;
        }
        let Ok(memory) = map_aligned(CHUNK_BYTES) else {
            self.budget.give(CHUNK_BYTES);
            return None;
        };
        // A kernel without large pages refuses the advice; then small ones serve.
        #[cfg(target_os = "linux")]
        if self.huge_pages {
            let _ = memory.advise(memmap2::Advice::HugePage);
        }
        Some(Chunk { memory, budget: Arc::clone(&self.budget) })
    }
}

/// Maps memory that begins at a multiple of its length, as large pages do.
///
/// Linux sees to that itself since 6.7. Before, a mapping begins where the last one ends, or fills a gap; so what is
/// too much is filled first. Other threads map memory as well, so this may fail; then the memory is as good, only
/// slower.
fn map_aligned(bytes: usize) -> io::Result<MmapMut> {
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
    fn memory_for_large_pages_begins_where_they_do() {
        // Half a large page, which no kernel aligns by itself.
        const BYTES: usize = CHUNK_BYTES / 2;
        let are_aligned = |_: u32| {
            let _odd = MmapMut::map_anon(12_288).expect("memory");
            let all: Vec<MmapMut> = (0..8).map(|_| map_aligned(BYTES).expect("memory")).collect();
            all.iter().all(|memory| memory.as_ptr().addr().is_multiple_of(BYTES))
        };
        // Other tests map memory meanwhile, some of them for seconds.
        let is_aligned_soon = |attempt: u32| {
            std::thread::sleep(std::time::Duration::from_millis(u64::from(attempt / 100)));
            are_aligned(attempt)
        };
        assert!((0..2_000).any(is_aligned_soon));
    }

    #[test]
    fn chunks_leave_something_to_others_and_come_back() {
        let budget = Arc::new(Budget::new(4 * CHUNK_BYTES));
        let chunks = Chunks::new(Arc::clone(&budget), CHUNK_BYTES, true);
        let taken: Vec<Chunk> = std::iter::from_fn(|| chunks.take()).collect();
        assert_eq!((taken.len(), chunks.count_max()), (3, 3), "one is left to others");
        assert_eq!(budget.used_bytes(), 3 * CHUNK_BYTES);
        assert!(taken.iter().all(|chunk| chunk.len() == CHUNK_BYTES));
        drop(taken);
        assert_eq!(budget.used_bytes(), 0);
    }
}
