//! Keeps the records of `values=disk` and their log entries in step: writes, replay, placement and compaction.
//!
//! Invariant: a record points to its last written entry, and compaction appends it again under the same lock as it
//! checks that. An overwritten or deleted value therefore cannot return.

use super::tier::{State, Weight, is_evictable};
use super::write::limit_for;
use super::{Found, Shard, entry_of};
use crate::log::Location;
use crate::storage::digest::hash_of;
use crate::storage::ram::layout::Header;
use crate::storage::ram::pool::Limit;
use crate::storage::ram::{LockedShard, Place};
use crate::storage::{ColdValue, Cursor, Record, Written};
use violet_wire::Key;

/// Bytes of records that [`Shard::relocate_by_index`] copies before the lock is released.
const RELOCATED_BYTES_PER_PAGE: usize = 64 << 10;

impl Shard {
    /// [`Shard::write`] for `values=disk`. A set cannot be merged with a cold value, and is refused.
    pub(in super::super) fn write_in_tier(
        &mut self,
        place: Place,
        key: &Key,
        mut old: Option<Found>,
        record: &Record<'_>,
        limit: Limit,
        shards: &[LockedShard],
    ) -> Written {
        loop {
            let (cold, is_newer) =
                (self.cold(old), old.is_none_or(|old| old.header.version < record.version));
            // Another replica sends the same record again to replace an unreadable copy.
            let is_repair = old.zip(cold).zip(record.value).is_some_and(|((old, cold), value)| {
                old.header.version == record.version
                    && !record.form.is_siblings()
                    && cold.matches(value.bytes)
            });
            let written = match old {
                Some(_) if cold.is_some() && is_newer && record.form.is_siblings() => {
                    return Written::NoSpace;
                }
                Some(old) if cold.is_none() && (record.form.is_siblings() || old.header.is_siblings()) => {
                    self.join(place, key, old, record, limit)
                }
                Some(old) if !is_newer && !is_repair => return self.reject_older(place, key, old, record),
                _ => self.put_in_tier(place, key, old, record, limit),
            };
            if written != Written::NoSpace
                || self.lacks_disk(limit_for(old, record, limit))
                || self.refuses_growth(old)
                || !self.reclaim(record.version.time, shards)
            {
                return written;
            }
            old = self.find(place, key);
        }
    }

    /// Admits, stores and logs a record.
    pub(super) fn put_in_tier(
        &mut self,
        place: Place,
        key: &Key,
        old: Option<Found>,
        record: &Record<'_>,
        limit: Limit,
    ) -> Written {
        let limit = limit_for(old, record, limit);
        let plain = self.with_history(Header::of(place.slot, key, record), old, limit);
        if !self.admits(old, &plain, limit, false) {
            return Written::NoSpace;
        }
        let state = if is_evictable(&plain) { State::Unwritten } else { State::Resident { tag: None } };
        let value = record.value.unwrap_or_default().bytes;
        let written = self.store(place, key, old, (plain, value), (state, Location::default()));
        if written != Written::NoSpace && record.value.is_some() {
            self.note_arrival(place.slot, record.version);
            self.count_value(place.slot, record.version, || hash_of(key, &plain.meta()));
        }
        if let Some(log) = self.log.as_ref().filter(|_| written != Written::NoSpace) {
            log.append_from(self.number, &entry_of(key, record));
        }
        if plain.is_removed() && self.backlog_before != 0 {
            self.assist_sweep(place.slot);
        }
        written
    }

    /// Whether the key's next value is going to fit.
    pub(in super::super) fn has_room(&mut self, place: Place, key: &Key, value_bytes: usize) -> bool {
        let old = self.find(place, key).filter(|old| old.is_value());
        let plain = Header::of(place.slot, key, &Record::default()).with_value_bytes(value_bytes);
        self.admits(old, &plain, if old.is_some() { Limit::Reserve } else { Limit::Normal }, true)
    }

    fn admits(&mut self, old: Option<Found>, plain: &Header, limit: Limit, is_promise: bool) -> bool {
        let grows = |old: Found| self.plain_header(old.head, &old.header).cost() < plain.cost();
        if self.refuses_growth(old) && old.is_some_and(grows) {
            return false;
        }
        let old = old.map_or_else(Weight::default, |old| self.weigh(old.head, &old.header));
        let new = Weight::of(plain, State::Unwritten);
        !self.lacks_disk(limit) && self.tier().totals.admit(&old, &new, limit, is_promise)
    }

    /// Stores a replayed record. Its value stays on disk if it can.
    pub(in super::super) fn restore(
        &mut self,
        place: Place,
        key: &Key,
        record: &Record<'_>,
        location: Location,
    ) -> Written {
        let (plain, value) = (Header::of(place.slot, key, record), record.value.unwrap_or_default().bytes);
        let state = if is_evictable(&plain) { State::Cold } else { State::resident_in(location.slot) };
        self.store(place, key, self.find(place, key), (plain, value), (state, location))
    }

    /// The key's record, if a log entry describes it.
    fn find_logged(&self, place: Place, key: &Key, logged: &Record<'_>) -> Option<Found> {
        let logged = Header::of(place.slot, key, logged);
        self.find(place, key).filter(|found| {
            let plain = self.plain_header(found.head, &found.header);
            (plain.meta(), plain.value_bytes()) == (logged.meta(), logged.value_bytes())
        })
    }

    /// Points a record to an entry that was just written, unless the record has changed since.
    pub(in super::super) fn place(
        &mut self,
        place: Place,
        key: &Key,
        logged: &Record<'_>,
        location: Location,
    ) {
        let Some(Found { head, header, .. }) = self.find_logged(place, key, logged) else { return };
        match State::of(&header) {
            State::Resident { .. } => {
                return self.slabs.set_header(head, &State::resident_in(location.slot).on(header));
            }
            State::Unwritten => {
                let (old, new) = (self.weigh(head, &header), State::Hot { reads: 1 }.on(header));
                self.slabs.set_header(head, &new);
                let new = self.weigh(head, &new);
                self.tier().exchange(old, new);
            }
            State::Hot { .. } | State::Cold => {}
        }
        self.slabs.set_value_start(head, &header, &location.to_bytes());
    }

    /// Appends a record to the log again if the entry at `location` is its latest.
    pub(in super::super) fn relog(
        &mut self,
        place: Place,
        key: &Key,
        logged: &Record<'_>,
        location: Location,
    ) {
        let Some(Found { head, header, .. }) = self.find_logged(place, key, logged) else { return };
        let is_last = match State::of(&header) {
            state @ State::Resident { .. } => state == State::resident_in(location.slot),
            State::Unwritten => false,
            State::Hot { .. } | State::Cold => self.location(head, &header) == location,
        };
        if is_last {
            self.append_again(head, &header, key, logged);
        }
    }

    fn append_again(&mut self, head: u32, header: &Header, key: &Key, record: &Record<'_>) {
        if let Some(log) = &self.log {
            log.append_unchanged(self.number, &entry_of(key, &Record { request: <_>::default(), ..*record }));
        }
        if let State::Resident { .. } = State::of(header) {
            self.slabs.set_header(head, &State::Resident { tag: None }.on(*header));
        }
    }

    /// See [`Tiered::relocate_by_index`](crate::storage::ram::Tiered::relocate_by_index).
    pub(in super::super) fn relocate_by_index(
        &mut self,
        (slot, cursor): (usize, Cursor),
        (log_slot, with_residents): (u32, bool),
        cold: &mut Vec<(Key, ColdValue)>,
    ) -> Option<Cursor> {
        let (mut heads, mut page_bytes) = (Vec::new(), 0);
        let next = self.walk(slot, cursor, |head| {
            let header = self.slabs.header(head);
            let is_present = match State::of(&header) {
                state @ State::Resident { .. } => with_residents && state == State::resident_in(log_slot),
                State::Unwritten => false,
                State::Hot { .. } | State::Cold => self.location(head, &header).slot == log_slot,
            };
            if is_present {
                heads.push(head);
                page_bytes += self.plain_header(head, &header).cost();
            }
            page_bytes < RELOCATED_BYTES_PER_PAGE
        });
        let mut value = Vec::new();
        for head in heads {
            let (key, header) = (self.slabs.key(head), self.slabs.header(head));
            value.clear();
            if State::of(&header) == State::Cold {
                cold.push((key, self.cold_value(head, &header)));
            } else {
                let record = self.record(head, &header, &mut value);
                self.append_again(head, &header, &key, &record);
            }
        }
        next
    }
}
