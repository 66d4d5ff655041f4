//! The pages that one shard owns. This file has all of the engine's `unsafe` code.
//!
//! A shard addresses pages by its own numbers, so a page can move to another frame of the pool without any change to
//! the records or indexes.

#![allow(unsafe_code, reason = "shards own disjoint pages of shared mappings")]

use super::{CHUNK_PAGES, PAGE_BYTES, Pool};
use std::ptr::NonNull;
use std::sync::Arc;

/// Free pages that a shard keeps, so that churn rarely takes the pool's lock.
pub(in super::super) const SPARE_PAGES_MAX: usize = 4;
/// Page table entries that one call of [`PageTable::evacuate`] examines.
const EXAMINED_MAX: usize = 16_384;

type Page = [u8; PAGE_BYTES];

/// Invariant: each address points to a frame that this table took from `pool` and has not returned.
#[derive(Debug)]
pub(in super::super) struct PageTable {
    pool: Arc<Pool>,
    addresses: Vec<Option<NonNull<Page>>>,
    /// The pool frame of each page. It is separate from `addresses`, which must be compact for fast lookups.
    frames: Vec<u32>,
    /// Unused page numbers that still have a frame.
    spare: Vec<u32>,
    /// Unused page numbers whose frame was returned to the pool.
    vacant: Vec<u32>,
    /// The page number that evacuation examined last.
    cursor: usize,
}

// SAFETY: The table owns its pages exclusively, like boxes, and they are plain bytes.
unsafe impl Send for PageTable {}

impl PageTable {
    pub(in super::super) fn new(pool: Arc<Pool>) -> Self {
        Self {
            pool,
            addresses: Vec::new(),
            frames: Vec::new(),
            spare: Vec::new(),
            vacant: Vec::new(),
            cursor: 0,
        }
    }

    #[inline]
    pub(in super::super) fn page(&self, number: u32) -> &Page {
        let address = self.addresses[number as usize].expect("the page is allocated");
        // SAFETY: The pool outlives the table, gives a frame to one table at a time and keeps it mapped meanwhile.
        unsafe { address.as_ref() }
    }

    #[inline]
    pub(in super::super) fn page_mut(&mut self, number: u32) -> &mut Page {
        let mut address = self.addresses[number as usize].expect("the page is allocated");
        // SAFETY: As in `page`, and `&mut self` excludes other references.
        unsafe { address.as_mut() }
    }

    /// Copies bytes between two places, each a page number and an offset.
    pub(in super::super) fn copy(&mut self, from: (u32, usize), to: (u32, usize), bytes: usize) {
        if from.0 == to.0 {
            return self.page_mut(to.0).copy_within(from.1..from.1 + bytes, to.1);
        }
        let source = NonNull::from(self.page(from.0));
        // SAFETY: As in `page`. The only page that is borrowed mutably is a different one.
        let source = unsafe { source.as_ref() };
        self.page_mut(to.0)[to.1..][..bytes].copy_from_slice(&source[from.1..][..bytes]);
    }

    /// A page with arbitrary contents. The caller must hold quota for what it stores there.
    pub(in super::super) fn allocate(&mut self) -> u32 {
        if let Some(number) = self.spare.pop() {
            return number;
        }
        let frame = self.pool.stack.lock().take(usize::MAX).expect("quota is backed by pages");
        let number = self.vacant.pop().unwrap_or_else(|| {
            self.addresses.push(None);
            self.frames.push(0);
            self.frames.len() as u32 - 1
        });
        self.assign(number, frame);
        number
    }

    pub(in super::super) fn free(&mut self, number: u32) {
        if self.spare.len() < SPARE_PAGES_MAX {
            return self.spare.push(number);
        }
        self.addresses[number as usize].take().expect("the page is allocated");
        self.vacant.push(number);
        self.pool.stack.lock().give(self.frames[number as usize]);
    }

    /// Moves at most `pages_max` pages into the pool's first `chunks` chunks.
    pub(in super::super) fn evacuate(&mut self, chunks: usize, mut pages_max: usize) {
        let pool = Arc::clone(&self.pool);
        for _ in 0..self.frames.len().min(EXAMINED_MAX) {
            if pages_max == 0 {
                return;
            }
            // Downwards, because high numbers tend to be in the top chunks.
            self.cursor = self.cursor.checked_sub(1).unwrap_or(self.frames.len() - 1);
            let (number, old) = (self.cursor as u32, self.frames[self.cursor]);
            if self.addresses[self.cursor].is_some() && chunks * CHUNK_PAGES <= old as usize {
                let contents = *self.page(number);
                let mut stack = pool.stack.lock();
                let Some(frame) = stack.take(chunks) else { return };
                self.assign(number, frame);
                stack.give(old);
                drop(stack);
                *self.page_mut(number) = contents;
                pages_max -= 1;
            }
        }
    }

    fn assign(&mut self, number: u32, (frame, address): (u32, *mut u8)) {
        self.frames[number as usize] = frame;
        self.addresses[number as usize] = NonNull::new(address.cast());
    }
}

impl Drop for PageTable {
    fn drop(&mut self) {
        for (_, frame) in self.addresses.iter().zip(&self.frames).filter(|(address, _)| address.is_some()) {
            self.pool.stack.lock().give(*frame);
        }
    }
}
