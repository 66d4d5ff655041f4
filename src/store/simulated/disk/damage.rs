//! Damage to the log files of a simulated disk, and what the server's shell does about it.

use super::{Disk, ZEROS};
use crate::log::{PAGE_BYTES, Page, RepairPlan, Slots};
use violet_link::Rng;

/// An offset in a page that is past a batch's header, and within even the shortest entry.
const ENTRY_OFFSET: usize = 64;

/// A kind of damage to a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    /// One bit changes.
    Flip,
    /// Two adjacent words change, which parity cannot correct.
    Garble,
    /// The file is truncated at the chosen spot.
    Truncate,
    /// The file is deleted.
    Delete,
}

impl Harm {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Flip, Self::Garble, Self::Truncate, Self::Delete];

    /// The keyword for this damage in simulator scenarios.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Flip => "flip",
            Self::Garble => "garble",
            Self::Truncate => "truncate",
            Self::Delete => "delete",
        }
    }
}

/// Where in the log the damage is applied.
#[derive(Clone, Copy, Debug)]
pub enum Spot<'a> {
    /// In the first batch of the oldest segment on the disk.
    First,
    /// In the last batch of the newest segment, if its slot is not a reused one.
    Last,
    /// In a written page that this seed chooses, often in a header.
    Seeded(u64),
    /// At the last occurrence of these bytes.
    At(&'a [u8]),
}

impl std::fmt::Display for Spot<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::First => write!(out, "first"),
            Self::Last => write!(out, "last"),
            Self::Seeded(seed) => write!(out, "{seed}"),
            Self::At(bytes) => write!(out, "at {}", bytes.escape_ascii()),
        }
    }
}

impl Disk {
    /// Damages the log. Returns whether it has such a spot.
    pub fn harm(&mut self, harm: Harm, spot: Spot<'_>) -> bool {
        let Some((slot, at)) = self.find(spot) else { return false };
        self.is_harmed = true;
        match harm {
            Harm::Flip => self.damage(slot, at),
            Harm::Garble => self.garble(slot, at),
            Harm::Truncate => _ = self.lengths.entry(slot).and_modify(|it| *it = at.min(*it)).or_insert(at),
            Harm::Delete => _ = self.lengths.insert(slot, 0),
        }
        true
    }

    /// Flips a bit in each 4-byte half of the aligned 8 bytes that contain `at`.
    pub fn garble(&mut self, slot: u32, at: usize) {
        self.damage(slot, at);
        self.damage(slot, at ^ 4);
    }

    /// Whether its log was ever damaged on purpose.
    #[must_use]
    pub fn is_harmed(&self) -> bool {
        self.is_harmed
    }

    /// The slots that are truncated or deleted.
    pub fn lost_slots(&self) -> impl Iterator<Item = u32> + '_ {
        self.lengths.keys().copied()
    }

    /// Replaces one slot by its repaired contents.
    ///
    /// # Panics
    /// Never: a simulated slot can always be read.
    pub fn replace(&mut self, plan: &RepairPlan, slot: u32) {
        let (length, mut bytes) = (self.geometry.segment_bytes(), Vec::new());
        plan.over(self).read(slot, length, &mut bytes).expect("reads do not fail");
        self.erase(slot);
        self.slots = self.slots.max(slot + 1);
        let pages =
            (0..).step_by(PAGE_BYTES).zip(bytes.chunks(PAGE_BYTES)).filter(|(_, page)| *page != ZEROS);
        self.pages.extend(pages.map(|(at, page)| ((slot, at), page.to_vec())));
    }

    fn find(&self, spot: Spot<'_>) -> Option<(u32, usize)> {
        let mut pages: Vec<_> = self.pages.iter().filter(|(_, page)| **page != ZEROS).collect();
        pages.sort_by_cached_key(|((slot, _), _)| match Page::decode(self.pages.get(&(*slot, 0))?) {
            Page::Header(head) => Some(head.segment),
            Page::Blank | Page::Newer(_) | Page::Damaged => None,
        });
        let mut batches = pages.iter().filter(|(_, page)| page[8..].starts_with(b"VltB"));
        let (&(slot, start), offset) = match spot {
            Spot::First => (batches.next()?.0, ENTRY_OFFSET),
            Spot::Last => (batches.next_back()?.0, ENTRY_OFFSET),
            Spot::Seeded(seed) => {
                let mut rng = Rng::new(seed);
                let (place, page) = pages.get(rng.index(pages.len().max(1)))?;
                let used = if rng.chance(300_000) {
                    ENTRY_OFFSET
                } else {
                    1 + page.iter().rposition(|byte| *byte != 0)?
                };
                (*place, rng.index(used))
            }
            Spot::At(bytes) => pages.iter().rev().find_map(|(place, page)| {
                Some((*place, page.windows(bytes.len()).rposition(|window| window == bytes)?))
            })?,
        };
        Some((slot, start + offset))
    }
}
