//! The record states and the accounting of `values=disk`.
//!
//! The record format is unchanged. The header's epoch bits hold a [`State`], which says how to read the value field:
//!
//! | State | Value field |
//! |---|---|
//! | `Resident` | The value. Tombstones, sibling sets and short values never leave memory |
//! | `Unwritten`, `Hot` | The [`Location`] of the log entry, then the value |
//! | `Cold` | A [`ColdValue`] |
//!
//! Invariant: admission counts every record as if it were cold, so replay always fits and a share of the memory is left
//! for hot values.

use super::Shard;
use crate::log::{Entry, Location, Space};
use crate::storage::ram::layout::Header;
use crate::storage::ram::pool::{Limit, Pool};
use crate::storage::ram::slabs::Hand;
use crate::storage::{ColdValue, Usage};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The length of the longest cold record. Eviction cannot shrink a record of at most this length.
pub(super) const COLD_RECORD_BYTES: usize = 72;
/// The cap on a hot value's CLOCK read count.
pub(super) const READS_MAX: u8 = 7;
/// New keys leave one part in this many of the memory to hot values. Overwrites leave half as much.
const CACHE_SHARE: usize = 8;
/// Capacity is short when less than one part in this many is left.
const SHORT_SHARE: usize = 16;
/// The number of distinct slot tags.
const TAGS: u32 = 15;

/// Where a record's value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// In memory for good. The tag stands for the slot of its last entry, which keeps compaction from copying a record
    /// twice; `None` until that entry is written.
    Resident { tag: Option<u8> },
    /// In memory, and in the log buffer.
    Unwritten,
    /// In memory and on disk.
    Hot { reads: u8 },
    /// Only on disk.
    Cold,
}

impl State {
    /// The state of a resident record whose last entry is in this slot.
    pub(super) fn resident_in(slot: u32) -> Self {
        Self::Resident { tag: Some((slot % TAGS) as u8) }
    }

    pub(super) fn of(header: &Header) -> Self {
        match (header.epoch_bits() >> 4, header.epoch_bits() & 15) {
            (0, tag) => Self::Resident { tag: tag.checked_sub(1) },
            (1, _) => Self::Unwritten,
            (2, reads) => Self::Hot { reads },
            _ => Self::Cold,
        }
    }

    pub(super) fn on(self, header: Header) -> Header {
        header.in_epoch(u64::from(match self {
            Self::Resident { tag } => tag.map_or(0, |tag| tag + 1),
            Self::Unwritten => 1 << 4,
            Self::Hot { reads } => 2 << 4 | reads,
            Self::Cold => 3 << 4,
        }))
    }
}

/// Whether the value of a record, as `values=memory` would store it, may leave memory.
pub(super) fn is_evictable(plain: &Header) -> bool {
    let is_long = COLD_RECORD_BYTES < plain.prefix_bytes() + plain.value_bytes();
    is_long && !plain.is_siblings()
}

/// The memory, log space and counts that one or more records contribute to their shard's totals.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Weight {
    /// Quota that eviction cannot free.
    pinned_bytes: usize,
    /// The length of their log entries.
    log_bytes: usize,
    /// The quota that the records would take with `values=memory`.
    plain_bytes: usize,
    /// The payload that the records would have with `values=memory`.
    payload_bytes: usize,
    hot: usize,
    cold: usize,
}

impl Weight {
    /// The weight of a record, given its header as `values=memory` would store it.
    pub(super) fn of(plain: &Header, state: State) -> Self {
        let smallest = if is_evictable(plain) { plain.with_value_bytes(ColdValue::BYTES) } else { *plain };
        Self {
            pinned_bytes: smallest.cost(),
            log_bytes: Entry::record_bytes(plain.key_bytes(), plain.value_bytes()),
            plain_bytes: plain.cost(),
            payload_bytes: plain.payload_bytes(),
            hot: matches!(state, State::Hot { .. }).into(),
            cold: (state == State::Cold).into(),
        }
    }
}

/// The sums over all shards that decide admission.
#[derive(Debug)]
pub(in super::super) struct Totals {
    pool: Arc<Pool>,
    space: Space,
    pinned_bytes: AtomicUsize,
    log_bytes: AtomicUsize,
}

impl Totals {
    pub(in super::super) fn new(pool: Arc<Pool>, space: Space) -> Self {
        Self { pool, space, pinned_bytes: AtomicUsize::new(0), log_bytes: AtomicUsize::new(0) }
    }

    /// The quota that eviction cannot free, and the length of the live log entries.
    pub(in super::super) fn used(&self) -> [usize; 2] {
        [self.pinned_bytes.load(Relaxed), self.log_bytes.load(Relaxed)]
    }

    /// The limits of [`Totals::used`], if records can have `room_bytes` of memory.
    pub(in super::super) fn limits(&self, room_bytes: usize, may_use_reserve: bool) -> [usize; 2] {
        let cache_bytes = room_bytes / CACHE_SHARE / if may_use_reserve { 2 } else { 1 };
        [room_bytes - cache_bytes, self.space.capacity_bytes(may_use_reserve)]
    }

    /// Whether new keys are about to be refused.
    pub(in super::super) fn is_short(&self) -> bool {
        let limits = self.limits(self.pool.room_bytes(), false);
        self.used().into_iter().zip(limits).any(|(used, limit)| limit - limit / SHORT_SHARE < used)
    }

    /// Whether a record may replace another one. With `is_promise`, a margin is left for the writes that precede it.
    pub(super) fn admit(&self, old: &Weight, new: &Weight, limit: Limit, is_promise: bool) -> bool {
        let growth =
            [new.pinned_bytes.saturating_sub(old.pinned_bytes), new.log_bytes.saturating_sub(old.log_bytes)];
        growth == [0, 0] || {
            let (used, limits) = (self.used(), self.limits(self.pool.room_bytes(), limit != Limit::Normal));
            let margin = |limit: usize| if is_promise { limit / (4 * SHORT_SHARE) } else { 0 };
            (0..2).all(|at| growth[at] == 0 || used[at] + growth[at] <= limits[at] - margin(limits[at]))
        }
    }
}

/// The part of a shard that only `values=disk` has.
#[derive(Debug)]
pub(in super::super) struct Tier {
    pub(super) totals: Arc<Totals>,
    pub(super) hand: Hand,
    /// Holds a value field while it is assembled.
    pub(super) scratch: Vec<u8>,
    weight: Weight,
}

impl Tier {
    fn new(totals: Arc<Totals>) -> Box<Self> {
        Box::new(Self { totals, hand: Hand::default(), scratch: Vec::new(), weight: Weight::default() })
    }

    /// The tier of the same shard after a wipeout.
    #[expect(clippy::boxed_local, reason = "the shard keeps it boxed")]
    pub(super) fn emptied(mut self: Box<Self>) -> Box<Self> {
        self.exchange(self.weight, Weight::default());
        Self::new(self.totals)
    }

    /// Whether a value can be evicted.
    pub(super) fn has_hot_values(&self) -> bool {
        0 < self.weight.hot
    }

    /// Accounts for a record that replaces another one.
    pub(super) fn exchange(&mut self, old: Weight, new: Weight) {
        let sum = &mut self.weight;
        sum.pinned_bytes = sum.pinned_bytes + new.pinned_bytes - old.pinned_bytes;
        sum.log_bytes = sum.log_bytes + new.log_bytes - old.log_bytes;
        sum.plain_bytes = sum.plain_bytes + new.plain_bytes - old.plain_bytes;
        sum.payload_bytes = sum.payload_bytes + new.payload_bytes - old.payload_bytes;
        (sum.hot, sum.cold) = (sum.hot + new.hot - old.hot, sum.cold + new.cold - old.cold);
        // Most changes leave the shared cache line alone.
        if (old.pinned_bytes, old.log_bytes) != (new.pinned_bytes, new.log_bytes) {
            self.totals.pinned_bytes.fetch_add(new.pinned_bytes.wrapping_sub(old.pinned_bytes), Relaxed);
            self.totals.log_bytes.fetch_add(new.log_bytes.wrapping_sub(old.log_bytes), Relaxed);
        }
    }

    /// Adds the values on disk to a shard's usage.
    pub(super) fn complete(&self, usage: Usage) -> Usage {
        let Weight { plain_bytes, payload_bytes, cold, .. } = self.weight;
        Usage { live_bytes: plain_bytes + usage.held_bytes, payload_bytes, cold_keys: cold, ..usage }
    }
}

impl Shard {
    /// Switches an empty shard to `values=disk`.
    pub(in super::super) fn enable_tier(&mut self, totals: Arc<Totals>) {
        self.tier = Some(Tier::new(totals));
    }

    pub(super) fn tier(&mut self) -> &mut Tier {
        self.tier.as_mut().expect("only the tiered engine calls this")
    }

    /// Appends a record's value, in either mode.
    pub(super) fn value(&self, head: u32, header: &Header, value: &mut Vec<u8>) -> Result<(), ColdValue> {
        match self.tier.as_ref().map(|_| State::of(header)) {
            None | Some(State::Resident { .. }) => self.slabs.read(head, header, value),
            Some(State::Unwritten | State::Hot { .. }) => {
                let start = value.len();
                self.slabs.read(head, header, value);
                value.drain(start..start + Location::BYTES);
            }
            Some(State::Cold) => return Err(self.cold_value(head, header)),
        }
        Ok(())
    }

    pub(super) fn cold_value(&self, head: u32, header: &Header) -> ColdValue {
        ColdValue::from_bytes(self.slabs.value_start(head, header))
    }

    /// The location of a hot or cold record's log entry.
    pub(super) fn location(&self, head: u32, header: &Header) -> Location {
        Location::from_bytes(self.slabs.value_start(head, header))
    }

    /// A record's header as `values=memory` would store it.
    pub(super) fn plain_header(&self, head: u32, header: &Header) -> Header {
        header.with_value_bytes(match State::of(header) {
            State::Resident { .. } => header.value_bytes(),
            State::Unwritten | State::Hot { .. } => self.slabs.value_bytes(head, header) - Location::BYTES,
            State::Cold => self.cold_value(head, header).bytes(),
        })
    }

    pub(super) fn weigh(&self, head: u32, header: &Header) -> Weight {
        Weight::of(&self.plain_header(head, header), State::of(header))
    }

    pub(super) fn count_out_of_tier(&mut self, head: u32, header: &Header) {
        let weight = self.weigh(head, header);
        self.tier().exchange(weight, Weight::default());
    }
}
