//! Finds the victims of eviction and expiry, one slab page at a time.
//!
//! Each page has a lower bound of its records' version times, and one of their expiries. A visit makes the bound exact, so a
//! page is visited only for a victim, or once after its earliest record was replaced. A page has at most 128 records.
//!
//! Records that were written together share pages, so a visit usually finds many victims. Each tree of bounds takes
//! 0.1% of the records' peak memory; an LRU list would take 8 bytes per record.

use super::Shard;
use crate::storage::Expired;
use crate::storage::ram::Place;
use crate::storage::ram::min_tree::NEVER;

impl Shard {
    /// Drops the records up to this version time from the next page that may have one. Returns their number.
    pub(in super::super) fn drop_older(&mut self, floor: u64) -> Option<usize> {
        let next_due = |first| self.slabs.oldest.next_due(first, floor);
        let page = next_due(self.eviction_page).or_else(|| next_due(0))?;
        self.eviction_page = page + 1;
        let heads = self.slabs.heads_in(page);
        let (mut oldest, mut victims) = (NEVER, Vec::with_capacity(heads.len()));
        for head in heads {
            let time = self.slabs.header(head).version.time;
            if floor < time {
                oldest = oldest.min(time);
            } else {
                let place = self.place_of(head);
                self.prefetch_partition(place);
                victims.push((place, head));
            }
        }
        self.slabs.oldest.set(page, oldest);
        victims.iter().for_each(|(place, head)| self.prefetch_bucket(*place, Some(&self.slabs.key(*head))));
        for head in self.slabs.next_to_move(page, victims.len()) {
            let place = self.place_of(head);
            self.partitions[place.slot].index.prefetch(place.hash);
        }
        let mut dropped = 0;
        // Backwards, so that the record that fills a hole is never one of the remaining victims.
        for (place, head) in victims.into_iter().rev() {
            if let Some(position) = self.position_of(place, head) {
                self.losses += u64::from(self.slabs.header(head).is_siblings());
                self.remove(place, position, head);
                dropped += 1;
            }
        }
        Some(dropped)
    }

    /// Appends the expired items of the first page from `first` on that may have one, and returns that page.
    pub(in super::super) fn list_expired(
        &mut self,
        first: u32,
        now_ms: u64,
        partition_of: impl Fn(usize) -> u16,
        expired: &mut Vec<Expired>,
    ) -> Option<u32> {
        let page = self.slabs.earliest_expiry.next_due(first, now_ms)?;
        let mut earliest = NEVER;
        for head in self.slabs.heads_in(page) {
            let header = self.slabs.header(head);
            if header.expiry() <= now_ms {
                if !self.doomed.is_empty() && self.position_of(self.place_of(head), head).is_none() {
                    continue;
                }
                let (partition, key) = (partition_of(header.slot()), self.slabs.key(head));
                expired.push(Expired { partition, key, version: header.version });
            }
            earliest = earliest.min(header.expiry());
        }
        self.slabs.earliest_expiry.set(page, earliest);
        Some(page)
    }

    fn place_of(&self, head: u32) -> Place {
        Place { slot: self.slabs.header(head).slot(), hash: self.hasher.hash(self.slabs.key_bytes(head)) }
    }

    /// A record's position in its index; `None` if its partition was dropped, so that it is about to be freed.
    fn position_of(&self, place: Place, head: u32) -> Option<usize> {
        self.partitions[place.slot]
            .index
            .find(place.hash, |other| other == head)
            .map(|(position, _)| position)
    }
}
