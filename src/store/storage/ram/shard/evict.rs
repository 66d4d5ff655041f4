//! The value cache of `values=disk`: reads, installs, and eviction by a CLOCK with read counts (GCLOCK).
//!
//! Invariant: only a value whose log entry is written leaves memory.

use super::tier::{COLD_RECORD_BYTES, READS_MAX, State, Weight, is_evictable};
use super::{Found, Shard};
use crate::log::Location;
use crate::storage::ram::Place;
use crate::storage::ram::layout::Header;
use crate::storage::ram::pool::Limit;
use crate::storage::{ColdValue, Meta, Written};
use violet_wire::Key;

/// The least quota that a write tries to free by eviction when memory is full, so that the next few writes fit too.
const EVICTED_BYTES: usize = 16 << 10;
/// The most cells that the CLOCK hand visits per [`EVICTED_BYTES`] to be freed.
const STEPS_MAX: usize = 8_192;

impl Shard {
    /// Looks a key up, appends its value and counts the read.
    #[inline]
    pub(in super::super) fn read_cached(
        &mut self,
        place: Place,
        key: &Key,
        value: &mut Vec<u8>,
    ) -> Result<Option<Meta>, ColdValue> {
        let Some(Found { head, header, .. }) = self.find(place, key) else { return Ok(None) };
        self.value(head, &header, value)?;
        if let State::Hot { reads: reads @ ..READS_MAX } = State::of(&header) {
            self.slabs.set_header(head, &State::Hot { reads: reads + 1 }.on(header));
        }
        Ok(Some(header.meta()))
    }

    /// The key's value if it is cold.
    pub(in super::super) fn cold(&self, found: Option<Found>) -> Option<ColdValue> {
        let is_cold = |found: &Found| self.tier.is_some() && State::of(&found.header) == State::Cold;
        let Found { head, header, .. } = found.filter(is_cold)?;
        Some(self.cold_value(head, &header))
    }

    /// Caches a value that was read from disk, if `read` is still the key's [`ColdValue`].
    pub(in super::super) fn install(&mut self, place: Place, key: &Key, value: &[u8], read: &ColdValue) {
        let old = self.find(place, key);
        if let Some((old, cold)) = old.zip(self.cold(old).filter(|cold| cold == read)) {
            let plain = old.header.with_value_bytes(value.len());
            self.store(place, key, Some(old), (plain, value), (State::Hot { reads: 0 }, cold.entry));
        }
    }

    /// Evicts values until `bytes` of quota are freed or the CLOCK hand reaches its step limit. Returns the quota freed.
    pub(in super::super) fn evict(&mut self, bytes: usize) -> usize {
        let (before, mut value) = (self.usage.live_bytes, Vec::new());
        for _ in 0..STEPS_MAX.saturating_mul(bytes.div_ceil(EVICTED_BYTES)) {
            let Self { tier: Some(tier), slabs, usage, .. } = self else { break };
            if !tier.has_hot_values() || bytes <= before - usage.live_bytes {
                break;
            }
            let Some(head) = slabs.advance(&mut tier.hand, COLD_RECORD_BYTES) else { continue };
            let header = slabs.header(head);
            match State::of(&header) {
                // The first read is the one that loaded the value.
                State::Hot { reads: ..=1 } => self.evict_one(head, &header, &mut value),
                State::Hot { reads } => slabs.set_header(head, &State::Hot { reads: reads - 1 }.on(header)),
                State::Resident { .. } | State::Unwritten | State::Cold => {}
            }
        }
        before - self.usage.live_bytes
    }

    fn evict_one(&mut self, head: u32, header: &Header, value: &mut Vec<u8>) {
        let (key, plain) = (self.slabs.key(head), self.plain_header(head, header));
        let place = Place { slot: header.slot(), hash: self.hasher.hash(key.as_bytes()) };
        // The records of a dropped partition are in no index, and are about to be freed.
        if let Some(old) = self.find(place, &key).filter(|old| old.head == head) {
            value.clear();
            self.slabs.read(head, header, value);
            let (location, value) = (self.location(head, header), &value[Location::BYTES..]);
            self.store(place, &key, Some(old), (plain, value), (State::Cold, location));
        }
    }

    /// Replaces a record in memory, without admission or logging. It evicts for the quota, and otherwise overdraws: the
    /// log buffer bounds the values that cannot be evicted yet. Fails only if the operating system has no memory.
    pub(super) fn store(
        &mut self,
        place: Place,
        key: &Key,
        mut old: Option<Found>,
        (plain, value): (Header, &[u8]),
        (state, location): (State, Location),
    ) -> Written {
        debug_assert_eq!(is_evictable(&plain), !matches!(state, State::Resident { .. }));
        let new = state.on(plain.with_value_bytes(match state {
            State::Resident { .. } => value.len(),
            State::Unwritten | State::Hot { .. } => Location::BYTES + value.len(),
            State::Cold => ColdValue::BYTES,
        }));
        let held = |old: Option<Found>| old.map_or(0, |old| old.header.cost());
        let take = |shard: &Self, old, limit| {
            new.cost() <= held(old) || shard.take_quota(new.cost() - held(old), limit)
        };
        if !take(self, old, Limit::Reserve) {
            self.evict(new.cost().max(EVICTED_BYTES));
            old = self.find(place, key);
            if !take(self, old, Limit::Replay) {
                return Written::NoSpace;
            }
        }
        let old_weight = old.map_or_else(Weight::default, |old| self.weigh(old.head, &old.header));
        self.tier().exchange(old_weight, Weight::of(&plain, state));
        let mut field = std::mem::take(&mut self.tier().scratch);
        field.clear();
        match state {
            State::Resident { .. } => {}
            State::Unwritten | State::Hot { .. } => {
                [&location.to_bytes(), value].iter().for_each(|part| field.extend_from_slice(part))
            }
            State::Cold => field.extend(ColdValue::of(location, value).to_bytes()),
        }
        let bytes = if field.is_empty() { value } else { &field };
        match old {
            Some(old) => self.overwrite(place, key, old, new, bytes),
            None => self.insert(place, key, new, bytes),
        };
        // No budget covers the buffer of a large value.
        if !new.is_large() {
            self.tier().scratch = field;
        }
        self.has_held_siblings |= new.is_siblings();
        self.count_in(&new);
        self.pool.give(held(old).saturating_sub(new.cost()));
        Written::Stored { existed: old.is_some_and(Found::is_value) }
    }
}
