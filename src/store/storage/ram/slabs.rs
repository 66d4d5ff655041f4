//! A compacting slab allocator for the records of one shard.
//!
//! Each size class is a dense array of cells over pages. Freeing a cell moves the class's last cell into the hole, so
//! only the last page of a class is partly filled, and an empty page can serve any class or shard. Freeing a record
//! copies at most its own size.
//!
//! The price is that a value can be read only under its shard's lock, so every reply copies it once. A log-structured
//! allocator reaches the same density only when its cleaner moves many times as many bytes. Chains of fixed blocks move
//! nothing, but take about a fifth more memory for small records.

use super::large::LargeValues;
use super::layout::{
    self, ADDRESS_BYTES, HEAD_BYTES_MAX, HEAD_BYTES_MIN, Header, PIECE_BYTES_MIN, UNIT_BYTES,
};
use super::min_tree::{MinTree, NEVER};
use super::pool::{PAGE_BYTES, PageTable, Pool, SPARE_PAGES_MAX};
use crate::storage::cache_lines::prefetch;
use std::iter::StepBy;
use std::ops::Range;
use std::sync::Arc;
use violet_wire::Key;

const HEAD_CLASSES: usize = (HEAD_BYTES_MAX - HEAD_BYTES_MIN) / UNIT_BYTES + 1;
const CLASSES: usize = HEAD_CLASSES + (PAGE_BYTES / PIECE_BYTES_MIN).ilog2() as usize + 1;
const PAGE_UNITS: u32 = (PAGE_BYTES / UNIT_BYTES) as u32;
const CACHE_LINE_BYTES: usize = 64;
/// The hardware prefetcher takes over in a longer piece.
const PREFETCHED_PIECE_BYTES_MAX: usize = 512;

/// The most memory that a shard holds beyond the cost of its records.
pub(super) const SLACK_BYTES: usize = (CLASSES + SPARE_PAGES_MAX) * PAGE_BYTES;
/// The most quota that 32-bit addresses allow a shard.
pub(super) const SHARD_BYTES_MAX: u64 = ((UNIT_BYTES as u64) << u32::BITS) - SLACK_BYTES as u64;

/// A record is identified by the address of its head: a page number and an offset in units.
#[derive(Debug)]
pub(super) struct Slabs {
    table: PageTable,
    classes: [Slab; CLASSES],
    large: LargeValues,
    /// By page: no record there has an earlier version time. [`NEVER`] for a page without heads.
    pub(super) oldest: MinTree,
    /// By page: no item there expires earlier.
    pub(super) earliest_expiry: MinTree,
}

#[derive(Debug, Default)]
struct Slab {
    pages: Vec<u32>,
    /// Bytes in use in the last page.
    end: usize,
}

/// A position in the cells of all classes, for a CLOCK sweep.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Hand {
    class: usize,
    cell: usize,
}

#[derive(Clone, Copy)]
struct Class {
    number: usize,
    bytes: usize,
}

impl Class {
    fn of_head(bytes: usize) -> Self {
        Self { number: (bytes - HEAD_BYTES_MIN) / UNIT_BYTES, bytes }
    }

    fn of_piece(bytes: u16) -> Self {
        let bytes = usize::from(bytes);
        Self { number: HEAD_CLASSES + (bytes / PIECE_BYTES_MIN).ilog2() as usize, bytes }
    }
}

impl Slabs {
    pub(super) fn new(pool: Arc<Pool>) -> Self {
        Self {
            oldest: MinTree::new(Arc::clone(&pool)),
            earliest_expiry: MinTree::new(Arc::clone(&pool)),
            table: PageTable::new(pool),
            classes: std::array::from_fn(|_| Slab::default()),
            large: LargeValues::default(),
        }
    }

    #[inline(always)]
    pub(super) fn header(&self, head: u32) -> Header {
        Header::decode(self.cell(head))
    }

    /// Replaces a header with one of the same layout, version and expiry.
    pub(super) fn set_header(&mut self, head: u32, header: &Header) {
        header.encode(self.cell_mut(head));
    }

    #[inline(always)]
    pub(super) fn key_bytes(&self, head: u32) -> &[u8] {
        layout::key_of(self.cell(head))
    }

    pub(super) fn key(&self, head: u32) -> Key {
        Key::parse(self.key_bytes(head)).expect("a record was written with a valid key")
    }

    /// Prefetches the first cache lines of a record.
    #[inline]
    pub(super) fn prefetch(&self, head: u32, lines: usize) {
        let start = self.cell(head).as_ptr();
        (0..lines).for_each(|line| prefetch(start.wrapping_add(line * CACHE_LINE_BYTES)));
    }

    pub(super) fn has_pieces(&self) -> bool {
        self.classes[HEAD_CLASSES..].iter().any(|slab| !slab.pages.is_empty())
    }

    /// Prefetches the start of each piece of a record's value.
    pub(super) fn prefetch_pieces(&self, head: u32) {
        let header = self.header(head);
        if !header.has_pieces() || header.is_large() {
            return;
        }
        for (index, &bytes) in header.shape().pieces().iter().enumerate() {
            let bytes = usize::from(bytes).min(PREFETCHED_PIECE_BYTES_MAX);
            self.prefetch(self.link(head, link_at(&header, index)), bytes.div_ceil(CACHE_LINE_BYTES));
        }
    }

    /// Appends a record's value.
    #[inline(always)]
    pub(super) fn read(&self, head: u32, header: &Header, value: &mut Vec<u8>) {
        if header.has_pieces() {
            return self.read_pieces(head, value);
        }
        value.extend_from_slice(&self.cell(head)[header.prefix_bytes()..][..header.value_bytes()]);
    }

    fn read_pieces(&self, head: u32, value: &mut Vec<u8>) {
        let header = self.header(head);
        if header.is_large() {
            return self.large.read(&self.table, self.link(head, link_at(&header, 0)), value);
        }
        let (shape, end) = (header.shape(), value.len() + header.value_bytes());
        value.reserve(header.value_bytes());
        value.extend_from_slice(&self.cell(head)[link_at(&header, shape.pieces().len())..shape.head_bytes]);
        for (index, &bytes) in shape.pieces().iter().enumerate() {
            let part = &self.cell(self.link(head, link_at(&header, index)))[ADDRESS_BYTES..bytes.into()];
            value.extend_from_slice(&part[..part.len().min(end - value.len())]);
        }
    }

    /// Stores a new record. The caller must hold quota for it.
    pub(super) fn insert(&mut self, header: &Header, key: &Key, value: &[u8]) -> u32 {
        let shape = header.shape();
        let head = self.push(Class::of_head(shape.head_bytes));
        layout::set_key(self.cell_mut(head), key);
        for (index, &bytes) in shape.pieces().iter().enumerate() {
            let piece = self.push(Class::of_piece(bytes));
            self.set_link(piece, 0, head);
            self.set_link(head, link_at(header, index), piece);
        }
        self.write(head, header, value);
        self.lower_bounds(head, header);
        head
    }

    /// Replaces a record with one of the same key and layout.
    #[inline(always)]
    pub(super) fn overwrite(&mut self, head: u32, old: &Header, new: &Header, value: &[u8]) {
        if new.version.time < old.version.time || new.expiry() < old.expiry() {
            self.lower_bounds(head, new);
        }
        self.write(head, new, value);
    }

    /// Lowers the page's oldest version time and earliest expiry to cover this record.
    #[inline(always)]
    fn lower_bounds(&mut self, head: u32, header: &Header) {
        self.oldest.lower(head / PAGE_UNITS, header.version.time);
        self.earliest_expiry.lower(head / PAGE_UNITS, header.expiry());
    }

    #[inline(always)]
    fn write(&mut self, head: u32, header: &Header, value: &[u8]) {
        let cell = self.cell_mut(head);
        header.encode(cell);
        if header.has_pieces() {
            return self.write_pieces(head, value);
        }
        cell[header.prefix_bytes()..][..value.len()].copy_from_slice(value);
    }

    fn write_pieces(&mut self, head: u32, mut value: &[u8]) {
        let header = self.header(head);
        if header.is_large() {
            // Only a new record gets here, because a large one is never overwritten in place.
            let number = self.large.insert(&mut self.table, value);
            return self.set_link(head, link_at(&header, 0), number);
        }
        let mut fill = |room: &mut [u8]| {
            let (part, rest) = value.split_at(room.len().min(value.len()));
            room[..part.len()].copy_from_slice(part);
            value = rest;
        };
        let shape = header.shape();
        fill(&mut self.cell_mut(head)[link_at(&header, shape.pieces().len())..shape.head_bytes]);
        for (index, &bytes) in shape.pieces().iter().enumerate() {
            let piece = self.link(head, link_at(&header, index));
            fill(&mut self.cell_mut(piece)[ADDRESS_BYTES..bytes.into()]);
        }
    }

    /// Frees a record. If another one moved to `head`, returns its former address, and the caller updates its index.
    #[must_use]
    pub(super) fn free(&mut self, head: u32) -> Option<u32> {
        let header = self.header(head);
        let shape = header.shape();
        if header.is_large() {
            let number = self.link(head, link_at(&header, 0));
            self.large.free(&mut self.table, number);
        }
        // Backwards: if a piece of this record moves, the search below must find its link before any stale one.
        for (index, &bytes) in shape.pieces().iter().enumerate().rev() {
            let hole = self.link(head, link_at(&header, index));
            if let Some(moved) = self.swap_remove(Class::of_piece(bytes), hole) {
                let owner = self.link(hole, 0);
                let at = self.links(owner).find(|at| self.link(owner, *at) == moved);
                self.set_link(owner, at.expect("a head links to its pieces"), hole);
            }
        }
        let moved = self.swap_remove(Class::of_head(shape.head_bytes), head)?;
        for at in self.links(head) {
            self.set_link(self.link(head, at), 0, head);
        }
        self.lower_bounds(head, &self.header(head));
        Some(moved)
    }

    /// The records of a page that has heads, by ascending address. Prefetches their headers.
    pub(super) fn heads_in(&self, page: u32) -> impl ExactSizeIterator<Item = u32> + use<> {
        let class = self.class_of(page);
        let heads = self.classes[class.number].cells_in(page, class);
        heads.clone().for_each(|head| self.prefetch(head, 2));
        heads
    }

    /// The records that will move if this many of a page are freed. Prefetches them.
    pub(super) fn next_to_move(&self, page: u32, count: usize) -> impl Iterator<Item = u32> {
        let class = self.class_of(page);
        let slab = &self.classes[class.number];
        let heads = slab.pages.iter().flat_map(move |page| slab.cells_in(*page, class)).rev().take(count);
        heads.clone().for_each(|head| self.prefetch(head, class.bytes.div_ceil(CACHE_LINE_BYTES)));
        heads
    }

    /// The class of a page that has heads.
    fn class_of(&self, page: u32) -> Class {
        Class::of_head(self.header(page * PAGE_UNITS).shape().head_bytes)
    }

    /// The bytes that the two min-trees have charged to the budget.
    pub(super) fn charged_bytes(&self) -> usize {
        self.oldest.held_bytes() + self.earliest_expiry.held_bytes()
    }

    /// The length of a value, which the header of a large one rounds up.
    pub(super) fn value_bytes(&self, head: u32, header: &Header) -> usize {
        if header.is_large() {
            self.large.bytes(self.link(head, link_at(header, 0)))
        } else {
            header.value_bytes()
        }
    }

    fn first_large_page(&self, head: u32, header: &Header) -> u32 {
        self.large.first_page(self.link(head, link_at(header, 0)))
    }

    /// The first bytes of a value.
    pub(super) fn value_start<const BYTES: usize>(&self, head: u32, header: &Header) -> [u8; BYTES] {
        if header.is_large() {
            return layout::field(self.table.page(self.first_large_page(head, header)), 0);
        }
        let mut bytes = [0; BYTES];
        let (at, in_head) = start_in_head(header, BYTES);
        bytes[..in_head].copy_from_slice(&self.cell(head)[at..][..in_head]);
        if in_head < BYTES {
            let piece = self.cell(self.link(head, link_at(header, 0)));
            bytes[in_head..].copy_from_slice(&piece[ADDRESS_BYTES..][..BYTES - in_head]);
        }
        bytes
    }

    /// Overwrites [`value_start`](Self::value_start).
    pub(super) fn set_value_start(&mut self, head: u32, header: &Header, bytes: &[u8]) {
        if header.is_large() {
            let page = self.first_large_page(head, header);
            return self.table.page_mut(page)[..bytes.len()].copy_from_slice(bytes);
        }
        let (at, in_head) = start_in_head(header, bytes.len());
        self.cell_mut(head)[at..][..in_head].copy_from_slice(&bytes[..in_head]);
        if let rest @ [_, ..] = &bytes[in_head..] {
            self.cell_mut(self.link(head, link_at(header, 0)))[ADDRESS_BYTES..][..rest.len()]
                .copy_from_slice(rest);
        }
    }

    /// Moves the hand by one cell and returns the record there. One revolution returns each record that is longer than
    /// `bytes_min` once, without passing over the cells of shorter ones.
    pub(super) fn advance(&self, hand: &mut Hand, bytes_min: usize) -> Option<u32> {
        let class = hand.class.max(Class::of_head(bytes_min).number + 1);
        let is_piece = HEAD_CLASSES <= class;
        let bytes = if is_piece {
            PIECE_BYTES_MIN << (class - HEAD_CLASSES)
        } else {
            HEAD_BYTES_MIN + class * UNIT_BYTES
        };
        let (slab, per_page) = (&self.classes[class], PAGE_BYTES / bytes);
        let (page, offset) = (hand.cell / per_page, hand.cell % per_page * bytes);
        if slab.pages.len() <= page || (slab.pages.len() == page + 1 && slab.end <= offset) {
            *hand = Hand { class: (class + 1) % CLASSES, cell: 0 };
            return None;
        }
        *hand = Hand { class, cell: hand.cell + 1 };
        let cell = slab.pages[page] * PAGE_UNITS + (offset / UNIT_BYTES) as u32;
        if !is_piece {
            let header = self.header(cell);
            return (header.is_large() || !header.has_pieces()).then_some(cell);
        }
        // A record with pieces is represented by its first one.
        Some(self.link(cell, 0)).filter(|head| self.link(*head, link_at(&self.header(*head), 0)) == cell)
    }

    /// See [`PageTable::evacuate`].
    pub(super) fn evacuate(&mut self, chunks: usize, pages_max: usize) {
        self.table.evacuate(chunks, pages_max);
    }

    fn push(&mut self, class: Class) -> u32 {
        let slab = &mut self.classes[class.number];
        if slab.pages.is_empty() || PAGE_BYTES < slab.end + class.bytes {
            slab.pages.push(self.table.allocate());
            slab.end = 0;
        }
        slab.end += class.bytes;
        slab.last_cell(class)
    }

    /// Moves the last cell of a class into `hole`; returns its former address unless it was the hole.
    fn swap_remove(&mut self, class: Class, hole: u32) -> Option<u32> {
        let slab = &mut self.classes[class.number];
        let moved = Some(slab.last_cell(class)).filter(|last| *last != hole);
        if let Some(last) = moved {
            self.table.copy(split(last), split(hole), class.bytes);
        }
        slab.end -= class.bytes;
        if slab.end == 0 {
            let page = slab.pages.pop().expect("it held the last cell");
            self.table.free(page);
            self.oldest.set(page, NEVER);
            self.earliest_expiry.set(page, NEVER);
            slab.end = PAGE_BYTES - PAGE_BYTES % class.bytes;
            if slab.pages.len() < slab.pages.capacity() / 8 {
                slab.pages.shrink_to_fit();
            }
        }
        moved
    }

    /// The bytes from an address to the end of its page.
    #[inline(always)]
    fn cell(&self, address: u32) -> &[u8] {
        let (page, offset) = split(address);
        &self.table.page(page)[offset..]
    }

    #[inline(always)]
    fn cell_mut(&mut self, address: u32) -> &mut [u8] {
        let (page, offset) = split(address);
        &mut self.table.page_mut(page)[offset..]
    }

    /// The offsets of a head's links to its pieces.
    fn links(&self, head: u32) -> impl Iterator<Item = usize> + use<> {
        let header = self.header(head);
        (0..header.shape().pieces().len()).map(move |index| link_at(&header, index))
    }

    fn link(&self, cell: u32, at: usize) -> u32 {
        u32::from_le_bytes(layout::field(self.cell(cell), at))
    }

    fn set_link(&mut self, cell: u32, at: usize, target: u32) {
        self.cell_mut(cell)[at..][..ADDRESS_BYTES].copy_from_slice(&target.to_le_bytes());
    }
}

impl Slab {
    fn cells_in(&self, page: u32, class: Class) -> StepBy<Range<u32>> {
        let end = if self.pages.last() == Some(&page) { self.end } else { PAGE_BYTES };
        let (first, last_offset) = (page * PAGE_UNITS, ((end - class.bytes) / UNIT_BYTES) as u32);
        (first..first + last_offset + 1).step_by(class.bytes / UNIT_BYTES)
    }

    fn last_cell(&self, class: Class) -> u32 {
        self.pages[self.pages.len() - 1] * PAGE_UNITS + ((self.end - class.bytes) / UNIT_BYTES) as u32
    }
}

fn split(address: u32) -> (u32, usize) {
    (address / PAGE_UNITS, (address % PAGE_UNITS) as usize * UNIT_BYTES)
}

/// Where a value starts in its head, and how many of its first `bytes` are there. The rest is in the first piece.
fn start_in_head(header: &Header, bytes: usize) -> (usize, usize) {
    let shape = header.shape();
    let at = link_at(header, shape.pieces().len());
    (at, bytes.min(shape.head_bytes - at))
}

fn link_at(header: &Header, piece: usize) -> usize {
    header.prefix_bytes() + piece * ADDRESS_BYTES
}
