//! Best-effort recovery of a corrupt log. Invariant: only batches with a valid checksum are applied, in log order.
//!
//! [`super::load`] refuses such a log, because a lost tombstone resurrects its key. An operator without another copy
//! may want the rest anyway.

use super::format::{BatchHead, PAGE_BYTES, Page, Place, RECREATED_MAGIC, SegmentHeader, pages_of};
use super::load::{Slots, slot_name};
use super::{Entry, Geometry, Integrity};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// What [`salvage`] has recovered, and what it could not read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Salvaged {
    /// The number of entries recovered.
    pub entries: u64,
    /// The names of the slots that are partly unreadable, belong to another log, or have no valid header.
    pub damaged: Vec<String>,
    /// The number of missing segments.
    pub missing: u64,
    /// The latest time of any version.
    pub latest: u64,
    /// The time of the last wipe-out.
    pub wiped_at: u64,
    /// What the last batch says about earlier losses.
    pub integrity: Integrity,
}

/// Hands all entries that can be read to `apply`, in their order.
///
/// # Errors
/// The first error of `apply`.
pub fn salvage<E>(
    slots: &mut dyn Slots,
    apply: &mut dyn FnMut(&Entry<'_>) -> Result<(), E>,
) -> Result<Salvaged, E> {
    let geometry = slots.geometry();
    let mut salvaged = Salvaged::default();
    let mut logs: BTreeMap<u64, Vec<(u32, SegmentHeader)>> = BTreeMap::new();
    let mut bytes = Vec::new();
    for slot in 0..slots.count() {
        match slots.read(slot, PAGE_BYTES, &mut bytes).map(|()| Page::decode(&bytes)) {
            Ok(Page::Blank) => {}
            Ok(Page::Damaged) if bytes.starts_with(&RECREATED_MAGIC) => {}
            Ok(Page::Header(head)) => logs.entry(head.log).or_default().push((slot, head)),
            Ok(Page::Newer(_) | Page::Damaged) | Err(_) => salvaged.damaged.push(slot_name(slot)),
        }
    }
    // Choose the log that most slots belong to, so that another node's slots cannot replace its segments.
    let own = logs.iter().max_by_key(|(_, slots)| (slots.len(), Reverse(slots[0].0))).map(|(log, _)| *log);
    let own = own.and_then(|log| logs.remove(&log)).unwrap_or_default();
    salvaged.damaged.extend(logs.values().flatten().map(|(slot, _)| slot_name(*slot)));
    let mut segments: BTreeMap<u64, (u32, SegmentHeader)> = BTreeMap::new();
    for (slot, head) in own {
        let known = segments.entry(head.segment).or_insert((slot, head));
        // Of two slots with the same segment, prefer the later generation, and then the one whose batches reach further.
        let mut age = |(slot, head): (u32, SegmentHeader)| {
            read_if_possible(slots, slot, &mut bytes);
            (head.generation, batches(geometry, &head, &bytes).last().map(|(at, ..)| at))
        };
        if known.0 != slot && age(*known) < age((slot, head)) {
            *known = (slot, head);
        }
    }
    // Find the oldest needed segment, so that the stale contents of freed slots are not replayed.
    let (mut first, mut last_written) = (1, 0);
    for &(slot, head) in segments.values() {
        read_if_possible(slots, slot, &mut bytes);
        for (_, said, _) in batches(geometry, &head, &bytes)
            .filter(|(at, said, _)| said.is_consistent(geometry, head.segment, *at))
        {
            (first, last_written) = (first.max(said.first), head.segment);
        }
    }
    let newest = segments.keys().last().copied().unwrap_or_default();
    let needed = segments.split_off(&first);
    salvaged.missing = newest + 1 - first - needed.len() as u64;
    for (number, (slot, head)) in needed {
        read_if_possible(slots, slot, &mut bytes);
        let mut end = PAGE_BYTES;
        let mut is_whole = bytes.len() == geometry.segment_bytes();
        let mut is_followed = false;
        for (at, said, mut entries) in batches(geometry, &head, &bytes) {
            is_whole &= at == end && said.is_consistent(geometry, number, at);
            end = at + pages_of(entries.len());
            is_followed = said.is_last;
            salvaged.latest = salvaged.latest.max(said.latest);
            (salvaged.wiped_at, salvaged.integrity) = (said.wiped_at, said.integrity);
            while !entries.is_empty() {
                let Ok(entry) = Entry::decode(&mut entries) else {
                    is_whole = false;
                    break;
                };
                // `None` is an optional entry of a later release.
                if let Some(entry) = entry {
                    apply(&entry)?;
                    salvaged.entries += 1;
                }
            }
        }
        // Every segment but the last written one must end with a batch that announces its successor.
        is_whole &= is_followed || last_written <= number;
        salvaged.missing += u64::from(is_followed && number == newest);
        if !is_whole {
            salvaged.damaged.push(slot_name(slot));
        }
    }
    Ok(salvaged)
}

/// Reads a whole slot, or leaves `bytes` empty on an error.
fn read_if_possible(slots: &mut dyn Slots, slot: u32, bytes: &mut Vec<u8>) {
    if slots.read(slot, slots.geometry().segment_bytes(), bytes).is_err() {
        bytes.clear();
    }
}

/// All valid batches of a segment, as (offset, header, entries). Damaged pages are skipped.
fn batches<'a>(
    geometry: Geometry,
    head: &SegmentHeader,
    bytes: &'a [u8],
) -> impl Iterator<Item = (usize, BatchHead, &'a [u8])> + use<'a> {
    let SegmentHeader { log, segment, generation } = *head;
    let mut at = PAGE_BYTES;
    std::iter::from_fn(move || {
        while at < bytes.len() {
            let place = Place { log, generation, position: geometry.position(segment, at) };
            let here = at;
            if let Some((said, entries)) = BatchHead::decode(place, &bytes[at..]) {
                at += pages_of(entries.len());
                return Some((here, said, entries));
            }
            at += PAGE_BYTES;
        }
        None
    })
}
