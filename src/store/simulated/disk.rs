//! A simulated machine's disk. It survives process restarts, but a power cut may lose whatever was not fsynced.

mod damage;

pub use damage::{Harm, Spot};

use super::segment_disk::SegmentDisk;
use crate::log::{Geometry, Outcome, PAGE_BYTES, Slots, Task};
use std::collections::BTreeMap;
use violet_link::Rng;

const ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// A page's address: its slot and its byte offset there.
type Place = (u32, usize);

/// Files whose pages are durable only after a sync.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// With `backups`, the segments of other masters.
    pub segments: SegmentDisk,
    geometry: Geometry,
    slots: u32,
    /// Set by [`Disk::harm`]. On any other disk a damaged log is a bug.
    is_harmed: bool,
    /// The lengths of truncated slots; 0 also stands for a deleted one.
    lengths: BTreeMap<u32, usize>,
    /// How many slots the disk has room for; 0 is unlimited.
    slots_max: u32,
    /// On a nearly full copy-on-write filesystem, the pages that can still be written.
    writable_pages: Option<usize>,
    /// The pages that were written with anything but zeros. All other pages read as zeros.
    pages: BTreeMap<Place, Vec<u8>>,
    /// What a power cut may take back: the last durable bytes of each page that was written since.
    unsynced_pages: BTreeMap<Place, Vec<u8>>,
    /// The last durable bytes of each page that a failed fsync has left in the page cache, wrongly marked as clean.
    lost_pages: BTreeMap<Place, Vec<u8>>,
}

impl Disk {
    /// An empty disk for a log of this geometry.
    #[must_use]
    pub fn new(geometry: Geometry) -> Self {
        Self { geometry, ..Self::default() }
    }

    /// An empty disk with [small](Geometry::SMALL) slots.
    #[must_use]
    pub fn small() -> Self {
        Self::new(Geometry::SMALL)
    }

    /// Limits the disk to this many slots; 0 is unlimited.
    #[must_use]
    pub fn with_slots(self, slots_max: u32) -> Self {
        Self { slots_max, ..self }
    }

    /// Changes the disk's capacity to `slots_max` slots; 0 is unlimited.
    pub fn limit(&mut self, slots_max: u32) {
        self.slots_max = slots_max;
    }

    /// Makes every write fail after `pages` more pages, as on a full copy-on-write filesystem; `None` lifts the limit.
    pub fn limit_writes(&mut self, pages: Option<usize>) {
        self.writable_pages = pages;
    }

    /// Executes one of the log's disk tasks.
    ///
    /// # Panics
    /// If the task names an invalid slot, or a write is not page-aligned.
    pub fn execute(&mut self, task: &Task) -> Outcome {
        match task {
            Task::Make { slot } if *slot < self.slots => self.erase(*slot),
            Task::Make { slot } => {
                assert_eq!(*slot, self.slots);
                if self.writable_pages.is_some() || (self.slots_max != 0 && self.slots_max <= self.slots) {
                    return Outcome::NoRoom;
                }
                self.slots += 1;
            }
            Task::Write { slot, at, bytes } => {
                assert!(*slot < self.slots && at % PAGE_BYTES == 0 && bytes.len() % PAGE_BYTES == 0);
                if *at == 0 && self.lengths.contains_key(slot) {
                    self.erase(*slot);
                }
                for (number, page) in bytes.chunks(PAGE_BYTES).enumerate() {
                    match &mut self.writable_pages {
                        Some(0) => return Outcome::NoRoom,
                        Some(left) => *left -= 1,
                        None => {}
                    }
                    let place = (*slot, at + number * PAGE_BYTES);
                    if page == ZEROS && !self.pages.contains_key(&place) {
                        continue;
                    }
                    let old = self.pages.insert(place, page.to_vec());
                    let old = self.lost_pages.remove(&place).or(old);
                    self.unsynced_pages.entry(place).or_insert_with(|| old.unwrap_or(vec![0; PAGE_BYTES]));
                }
            }
            Task::Remove { slot } => {
                assert_eq!(slot + 1, self.slots);
                self.slots -= 1;
                self.erase(*slot);
            }
            Task::Sync { slot } => self.unsynced_pages.retain(|(other, _), _| other != slot),
        }
        Outcome::Done
    }

    fn erase(&mut self, slot: u32) {
        self.lengths.remove(&slot);
        for pages in [&mut self.pages, &mut self.unsynced_pages, &mut self.lost_pages] {
            pages.retain(|(other, _), _| *other != slot);
        }
    }

    /// Reads from this byte of a slot on.
    ///
    /// # Errors
    /// The slot does not exist or is too short.
    pub fn read_at(&self, slot: u32, mut at: usize, mut bytes: &mut [u8]) -> std::io::Result<()> {
        if self.slots <= slot || self.lengths.get(&slot).is_some_and(|length| *length < at + bytes.len()) {
            return Err(std::io::ErrorKind::NotFound.into());
        }
        while !bytes.is_empty() {
            let start = at % PAGE_BYTES;
            let (part, rest) = bytes.split_at_mut(bytes.len().min(PAGE_BYTES - start));
            let page = self.pages.get(&(slot, at - start)).map_or(&ZEROS[..], Vec::as_slice);
            part.copy_from_slice(&page[start..][..part.len()]);
            (at, bytes) = (at + part.len(), rest);
        }
        Ok(())
    }

    /// Simulates a failed fsync: the slot's dirty pages stay readable, but later fsyncs skip them.
    pub fn fail(&mut self, slot: u32) {
        let is_of_slot = |(other, _): &Place, _: &mut Vec<u8>| *other == slot;
        self.lost_pages.extend(self.unsynced_pages.extract_if(.., is_of_slot));
    }

    /// Flips one bit of the byte at offset `at` of a slot.
    pub fn damage(&mut self, slot: u32, at: usize) {
        let place = (slot, at / PAGE_BYTES * PAGE_BYTES);
        self.pages.entry(place).or_insert_with(|| vec![0; PAGE_BYTES])[at % PAGE_BYTES] ^= 1;
    }

    /// Simulates bit rot: flips one bit in a random written page.
    pub fn rot(&mut self, rng: &mut Rng) {
        if !self.pages.is_empty() {
            let (slot, at) = *self.pages.keys().nth(rng.index(self.pages.len())).expect("there are so many");
            self.damage(slot, at + rng.index(PAGE_BYTES));
        }
    }

    /// Simulates a power cut: each page that was not fsynced is randomly kept, reverted or torn.
    pub fn lose_power(&mut self, rng: &mut Rng) {
        self.segments.lose_power(rng);
        let mut pages = std::mem::take(&mut self.unsynced_pages);
        pages.append(&mut self.lost_pages);
        for (place, old) in pages {
            let torn = match rng.below(3) {
                0 => PAGE_BYTES,
                1 => 0,
                _ => 512 * rng.below(8) as usize,
            };
            let page = self.pages.get_mut(&place).expect("it was written");
            page[..torn].copy_from_slice(&old[..torn]);
        }
    }
}

impl Slots for Disk {
    fn count(&self) -> u32 {
        self.slots
    }

    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn read(&mut self, slot: u32, bytes: usize, read: &mut Vec<u8>) -> std::io::Result<()> {
        assert!(
            slot < self.slots && bytes.is_multiple_of(PAGE_BYTES) && bytes <= self.geometry.segment_bytes()
        );
        read.clear();
        read.resize(bytes, 0);
        for ((_, at), page) in self.pages.range((slot, 0)..(slot, bytes)) {
            read[*at..at + PAGE_BYTES].copy_from_slice(page);
        }
        read.truncate(self.lengths.get(&slot).copied().unwrap_or(bytes));
        Ok(())
    }
}
