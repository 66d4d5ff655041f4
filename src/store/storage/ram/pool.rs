//! The memory that all shards share: a byte quota, and the pages that back it.
//!
//! A shard takes quota before a record grows and returns it after the record's pages. The pool keeps enough chunks
//! mapped for the quota in use plus the *slack*, the most that all shards can hold in partly filled and spare pages.
//! Admission is therefore one atomic operation, and page allocation cannot fail.
//!
//! Chunks form a stack. Pages come from the lowest chunk that has one, and only the top chunk is unmapped. Trimming always
//! leaves free quota: the budget's other users might never let an empty pool grow again, and it has nothing to evict.

mod page_table;

pub(super) use page_table::{PageTable, SPARE_PAGES_MAX};

use crate::storage::Budget;
use crate::storage::chunks::{CHUNK_BYTES, Chunks};
use crossbeam_utils::CachePadded;
use memmap2::MmapRaw;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicIsize, AtomicUsize};
use violet_base::sync::Mutex;

/// Larger pages need more slack; smaller ones waste more at their end and lengthen the page tables.
pub(super) const PAGE_BYTES: usize = 8_192;
const CHUNK_PAGES: usize = CHUNK_BYTES / PAGE_BYTES;
/// The fraction (1/n) of the pool that is reserved for overwrites and deletes.
const RESERVE_SHARE: usize = 64;
/// Free quota that trimming keeps, so that a steady load does not map and unmap the same chunk.
const HYSTERESIS_BYTES: usize = CHUNK_BYTES / 2;

/// How much memory a write may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    /// Everything but the reserve.
    Normal,
    /// All memory, including the reserve.
    Reserve,
    /// Whatever the operating system grants; the caller checks [`Pool::fits`] later.
    Replay,
}

/// The byte quota and the mapped pages that all shards share.
#[derive(Debug)]
pub(super) struct Pool {
    source: Chunks,
    slack_bytes: usize,
    /// `charged_bytes` minus the slack and the quota in use. Negative in an empty pool and after replaying a full log.
    available_bytes: CachePadded<AtomicIsize>,
    /// Whole chunks, taken from the budget. Changes under the lock. Replay may map the slack without charging it.
    charged_bytes: AtomicUsize,
    /// The mapped chunks. No other lock is taken while this one is held.
    stack: CachePadded<Mutex<Stack>>,
}

#[derive(Debug, Default)]
struct Stack {
    chunks: Vec<Chunk>,
    /// Chunks that have a free page.
    open: BTreeSet<usize>,
}

/// One mapping. Invariant: it stays mapped until all of its pages are free.
#[derive(Debug)]
struct Chunk {
    memory: MmapRaw,
    /// The free pages, as frame numbers, which count pages across all chunks.
    free: Vec<u32>,
}

impl Pool {
    pub(super) fn new(source: Chunks, slack_bytes: usize) -> Self {
        Self {
            source,
            slack_bytes,
            available_bytes: AtomicIsize::new(-(slack_bytes as isize)).into(),
            charged_bytes: AtomicUsize::new(0),
            stack: CachePadded::default(),
        }
    }

    pub(super) fn budget(&self) -> &Budget {
        self.source.budget()
    }

    /// Bytes taken from the budget.
    pub(super) fn held_bytes(&self) -> usize {
        self.charged_bytes.load(Relaxed)
    }

    fn limit_bytes(&self) -> usize {
        self.source.count_max() * CHUNK_BYTES
    }

    fn reserve_bytes(&self) -> usize {
        self.held_bytes() / RESERVE_SHARE
    }

    /// The most quota that new keys can take.
    pub(super) fn capacity_bytes(&self) -> usize {
        (self.limit_bytes() - self.limit_bytes() / RESERVE_SHARE).saturating_sub(self.slack_bytes)
    }

    /// The most quota that could be taken now, on average: only whole chunks are available.
    pub(super) fn room_bytes(&self) -> usize {
        self.source.room_bytes(self.held_bytes()).saturating_sub(self.slack_bytes + CHUNK_BYTES / 2)
    }

    /// The quota that is taken beyond the charged chunks.
    pub(super) fn overdrawn_bytes(&self) -> usize {
        (-self.available_bytes.load(Acquire)).max(0) as usize
    }

    /// The quota to return so that trimming releases a chunk, if the budget's other users need one.
    pub(super) fn wanted_back_bytes(&self) -> usize {
        let wanted = (self.reserve_bytes() + 2 * HYSTERESIS_BYTES + CHUNK_BYTES) as isize;
        if self.source.crowd_others() {
            (wanted - self.available_bytes.load(Acquire)).max(0) as usize
        } else {
            0
        }
    }

    /// Whether few chunks are left, counting those that trimming is about to return.
    pub(super) fn is_short(&self) -> bool {
        // The first test avoids reading a contended cache line.
        self.source.are_short(0) && self.source.are_short(self.surplus_chunks())
    }

    fn surplus_chunks(&self) -> usize {
        let available = self.available_bytes.load(Acquire).max(0) as usize;
        available.saturating_sub(self.reserve_bytes() + HYSTERESIS_BYTES) / CHUNK_BYTES
    }

    /// The quota in use plus the slack. Call it under the lock.
    fn needed_bytes(&self) -> usize {
        (self.held_bytes() as isize - self.available_bytes.load(Acquire)) as usize
    }

    /// Whether the quota in use is within the limit. The slack does not count, because it depends on the shard count.
    pub(super) fn fits(&self) -> bool {
        let _stack = self.stack.lock();
        self.needed_bytes() - self.slack_bytes <= self.limit_bytes()
    }

    /// Takes `bytes` of quota, mapping more chunks if needed. Returns `false` if the memory is not available.
    pub(super) fn take(&self, bytes: usize, limit: Limit) -> bool {
        let try_take = || self.try_take(bytes, if limit == Limit::Normal { self.reserve_bytes() } else { 0 });
        if try_take() {
            return true;
        }
        let mut stack = self.stack.lock();
        while !try_take() {
            if !self.grow(&mut stack) {
                return limit == Limit::Replay && self.overdraw(&mut stack, bytes);
            }
        }
        true
    }

    /// Returns quota.
    pub(super) fn give(&self, bytes: usize) {
        if 0 < bytes {
            self.available_bytes.fetch_add(bytes as isize, AcqRel);
        }
    }

    fn try_take(&self, bytes: usize, leave_bytes: usize) -> bool {
        let subtract =
            |available| Some(available - bytes as isize).filter(|left| leave_bytes as isize <= *left);
        self.available_bytes.try_update(AcqRel, Acquire, subtract).is_ok()
    }

    fn grow(&self, stack: &mut Stack) -> bool {
        if !self.source.reserve() {
            return false;
        }
        if !stack.map(self.held_bytes() + CHUNK_BYTES, &self.source) {
            self.budget().give(CHUNK_BYTES);
            return false;
        }
        self.add_charged_chunk();
        true
    }

    fn add_charged_chunk(&self) {
        self.charged_bytes.fetch_add(CHUNK_BYTES, Relaxed);
        self.give(CHUNK_BYTES);
    }

    /// Takes quota that the budget refuses. The slack is mostly never touched, and charging it could starve the reply
    /// cache, so it is only mapped.
    fn overdraw(&self, stack: &mut Stack, bytes: usize) -> bool {
        self.available_bytes.fetch_sub(bytes as isize, AcqRel);
        let needed = self.needed_bytes();
        if !stack.map(needed, &self.source) {
            self.give(bytes);
            return false;
        }
        while self.held_bytes() < (needed - self.slack_bytes).min(self.limit_bytes()) {
            self.budget().charge(CHUNK_BYTES);
            self.add_charged_chunk();
        }
        true
    }

    /// Unmaps the top chunk if it is free and not needed.
    pub(super) fn trim_one(&self) -> bool {
        let mut stack = self.stack.lock();
        if !stack.chunks.last().is_some_and(Chunk::is_free) {
            return false;
        }
        let remaining = (stack.chunks.len() - 1) * CHUNK_BYTES;
        if remaining < self.held_bytes() {
            if !self.try_take(CHUNK_BYTES, self.reserve_bytes() + HYSTERESIS_BYTES) {
                return false;
            }
            self.charged_bytes.fetch_sub(CHUNK_BYTES, Relaxed);
            self.budget().give(CHUNK_BYTES);
        } else if remaining < self.needed_bytes() {
            return false;
        }
        debug_assert_eq!(
            stack.open.last().copied(),
            Some(stack.chunks.len() - 1),
            "the free top chunk is the last open one"
        );
        stack.open.pop_last();
        let _unmapped_after_unlock = stack.chunks.pop();
        drop(stack);
        true
    }

    /// Whether all quota and all pages have been returned.
    #[cfg(test)]
    pub(super) fn is_unused(&self) -> bool {
        let stack = self.stack.lock();
        self.needed_bytes() == self.slack_bytes && stack.chunks.iter().all(Chunk::is_free)
    }

    /// The number of chunks to keep, if more than that are mapped.
    pub(super) fn trim_target(&self) -> Option<usize> {
        let stack = self.stack.lock();
        let kept = self.held_bytes() / CHUNK_BYTES - self.surplus_chunks();
        Some(kept.max(self.needed_bytes().div_ceil(CHUNK_BYTES))).filter(|kept| *kept < stack.chunks.len())
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.budget().give(self.held_bytes());
    }
}

impl Stack {
    /// Maps chunks until there are this many bytes.
    fn map(&mut self, bytes: usize, source: &Chunks) -> bool {
        for number in self.chunks.len()..bytes.div_ceil(CHUNK_BYTES) {
            let Ok(memory) = source.map() else { return false };
            let frames = (number * CHUNK_PAGES) as u32..((number + 1) * CHUNK_PAGES) as u32;
            self.chunks.push(Chunk { memory: memory.into(), free: frames.rev().collect() });
            self.open.insert(number);
        }
        true
    }

    /// A free frame in one of the first `chunks` chunks, and its address.
    fn take(&mut self, chunks: usize) -> Option<(u32, *mut u8)> {
        let chunk = &mut self.chunks[*self.open.first().filter(|number| **number < chunks)?];
        let frame = chunk.free.pop().expect("an open chunk has a free page");
        if chunk.free.is_empty() {
            self.open.pop_first();
        }
        Some((frame, chunk.memory.as_mut_ptr().wrapping_add(frame as usize % CHUNK_PAGES * PAGE_BYTES)))
    }

    fn give(&mut self, frame: u32) {
        let number = frame as usize / CHUNK_PAGES;
        debug_assert!(!self.chunks[number].is_free(), "a page is freed once");
        debug_assert_eq!(
            self.open.contains(&number),
            !self.chunks[number].free.is_empty(),
            "exactly the chunks with a free page are open"
        );
        if self.chunks[number].free.is_empty() {
            self.open.insert(number);
        }
        self.chunks[number].free.push(frame);
    }
}

impl Chunk {
    fn is_free(&self) -> bool {
        self.free.len() == CHUNK_PAGES
    }
}
