//! The write path: version check, sibling merge, memory admission, logging and the store itself.

use super::{Found, Shard, entry_of};
use crate::storage::ram::layout::{Header, cost_max};
use crate::storage::ram::pool::Limit;
use crate::storage::ram::slabs::SHARD_BYTES_MAX;
use crate::storage::ram::{LockedShard, Place};
use crate::storage::siblings::{self, Joined, Siblings};
use crate::storage::{Change, Existing, Record, Written};
use violet_base::ids::{Form, RequestKey};
use violet_wire::{Key, Value};

impl Shard {
    /// Stores a record if it is newer than `old`, or merges the two if either is a set. Without memory it
    /// [reclaims](Self::reclaim) some and retries.
    #[inline(always)]
    pub(in super::super) fn write(
        &mut self,
        place: Place,
        key: &Key,
        mut old: Option<Found>,
        record: &Record<'_>,
        limit: Limit,
        shards: &[LockedShard],
    ) -> Written {
        loop {
            let written = match old {
                Some(old) if record.form.is_siblings() || old.header.is_siblings() => {
                    self.join(place, key, old, record, limit)
                }
                Some(old) if record.version <= old.header.version => {
                    return self.reject_older(place, key, old, record);
                }
                // This copy of `put` is compiled without the branches for sets and items.
                _ if record.form == Form::Plain && old.is_none_or(|old| old.header.is_plain()) => {
                    let old = old.map(|old| Found { header: old.header.known_plain(), ..old });
                    self.put(place, key, old, &Record { form: Form::Plain, ..*record }, limit)
                }
                _ => self.put_any(place, key, old, record, limit),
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

    /// See [`Engine::rewrite`](crate::storage::Engine::rewrite).
    pub(in super::super) fn rewrite(
        &mut self,
        place: Place,
        (key, request): (&Key, RequestKey),
        limit: Limit,
        (change, set): (Change<'_>, &mut Vec<u8>),
        shards: &[LockedShard],
    ) -> Written {
        let old = self.find(place, key);
        let mut bytes = Vec::new();
        let meta = old.map(|old| old.header.meta());
        let siblings =
            old.and_then(|old| Siblings::of_record(&self.record(old.head, &old.header, &mut bytes)));
        let siblings = siblings.unwrap_or_default();
        let Some((version, siblings)) = change(Existing { meta, siblings, losses: self.losses }) else {
            return Written::Older { existed: old.is_some_and(Found::is_value) };
        };
        siblings.encode(set);
        let value = Some(Value { bytes: set, version: 0 });
        let record = Record { version, value, form: Form::Set, request };
        loop {
            let written = self.replace(place, key, &record, limit);
            if written != Written::NoSpace
                || self.lacks_disk(limit_for(old, &record, limit))
                || !self.reclaim(version.time, shards)
            {
                return written;
            }
        }
    }

    /// See [`Engine::reserve_memory`](crate::storage::Engine::reserve_memory).
    pub(in super::super) fn reserve_memory(
        &mut self,
        place: Place,
        key: &Key,
        value_bytes: usize,
        now: u64,
        shards: &[LockedShard],
    ) -> bool {
        // A tombstone's memory does not count, because GC may free it before the write.
        let old = self.find(place, key).filter(|old| old.is_value());
        let limit = if old.is_some() { Limit::Reserve } else { Limit::Normal };
        let bytes = cost_max(key, value_bytes).saturating_sub(old.map_or(0, |old| old.header.cost()));
        if self.lacks_disk(limit) || (0 < bytes && self.refuses_growth(old)) {
            return false;
        }
        let held = self.promises.end(Some(place), now);
        while held < bytes && !self.take_quota(bytes - held, limit) {
            if !self.reclaim(now, shards) {
                self.pool.give(held);
                return false;
            }
        }
        self.pool.give(held.saturating_sub(bytes));
        self.promises.make(place, bytes, now);
        true
    }

    /// Stores a record regardless of its version.
    pub(in super::super) fn replace(
        &mut self,
        place: Place,
        key: &Key,
        record: &Record<'_>,
        limit: Limit,
    ) -> Written {
        if self.tier.is_some() {
            return self.put_in_tier(place, key, self.find(place, key), record, limit);
        }
        self.put_any(place, key, self.find(place, key), record, limit)
    }

    #[inline(never)]
    pub(super) fn join(
        &mut self,
        place: Place,
        key: &Key,
        old: Found,
        record: &Record<'_>,
        limit: Limit,
    ) -> Written {
        let mut bytes = Vec::new();
        let joined = siblings::join(&self.record(old.head, &old.header, &mut bytes), record);
        let mut set = Vec::new();
        let record = match joined {
            Joined::Old => return Written::Older { existed: old.is_value() },
            Joined::New => *record,
            Joined::Both { version, siblings } => {
                siblings.encode(&mut set);
                let value = Some(Value { bytes: &set, version: 0 });
                Record { version, value, form: Form::Set, request: record.request }
            }
        };
        self.replace(place, key, &record, limit)
    }

    #[inline(never)]
    fn put_any(
        &mut self,
        place: Place,
        key: &Key,
        old: Option<Found>,
        record: &Record<'_>,
        limit: Limit,
    ) -> Written {
        self.put(place, key, old, record, limit)
    }

    /// Admits, logs and stores a record. Quota is taken before the log append and returned after it, so every prefix of
    /// the log fits in memory.
    #[inline(always)]
    fn put(
        &mut self,
        place: Place,
        key: &Key,
        old: Option<Found>,
        record: &Record<'_>,
        limit: Limit,
    ) -> Written {
        let limit = limit_for(old, record, limit);
        let mut new = self.with_history(Header::of(place.slot, key, record), old, limit);
        let promised = self.promises.end(Some(place), record.version.time);
        let (held, cost) = (promised + old.map_or(0, |old| old.header.cost()), new.cost());
        if self.lacks_disk(limit)
            || (held < cost && (self.refuses_growth(old) || !self.take_quota(cost - held, limit)))
        {
            self.pool.give(promised);
            return Written::NoSpace;
        }
        if record.value.is_some() {
            self.note_arrival(place.slot, record.version);
        }
        if let Some(log) = &self.log {
            new = new.in_epoch(log.append_from(self.number, &entry_of(key, record)));
        }
        let value = record.value.unwrap_or_default().bytes;
        let hash = match old {
            Some(old) => self.overwrite(place, key, old, new, value),
            None => self.insert(place, key, new, value),
        };
        if record.value.is_some() {
            self.count_value(place.slot, record.version, || hash);
        }
        self.has_held_siblings |= record.form.is_siblings();
        self.count_in(&new);
        self.pool.give(held.saturating_sub(cost));
        if new.is_removed() && self.backlog_before != 0 {
            self.assist_sweep(place.slot);
        }
        Written::Stored { existed: old.is_some_and(Found::is_value) }
    }

    /// Stores and indexes the record of a new key. Returns the record's hash in the digest.
    #[inline(never)]
    pub(super) fn insert(&mut self, place: Place, key: &Key, new: Header, value: &[u8]) -> u64 {
        let head = self.slabs.insert(&new, key, value);
        self.change(place.slot, |partition, slabs, hasher| {
            partition.insert(place.hash, key, head, slabs, hasher)
        })
    }

    #[inline(always)]
    pub(super) fn overwrite(
        &mut self,
        place: Place,
        key: &Key,
        old: Found,
        new: Header,
        value: &[u8],
    ) -> u64 {
        let hash = self.partitions[place.slot].replace(key, &old.header, &new);
        self.count_out(&old.header);
        if new.has_layout_of(&old.header) {
            self.slabs.overwrite(old.head, &old.header, &new, value);
        } else {
            self.free_cells(old.head);
            let head = self.slabs.insert(&new, key, value);
            self.partitions[place.slot].index.set(old.position, head);
        }
        if old.header.is_removed() || new.is_removed() {
            self.change(place.slot, move |partition, _, _| {
                partition.untrack_tombstone(&old.header);
                partition.track_tombstone(place.hash, &new);
            });
        }
        hash
    }

    pub(super) fn take_quota(&self, bytes: usize, limit: Limit) -> bool {
        (self.quota_bytes() + bytes) as u64 <= SHARD_BYTES_MAX && self.pool.take(bytes, limit)
    }

    /// Whether a full disk refuses a longer value in place of this record.
    #[inline]
    pub(super) fn refuses_growth(&self, old: Option<Found>) -> bool {
        old.is_some() && self.log.as_ref().is_some_and(|log| log.is_exhausted())
    }

    /// Whether a full disk refuses a write, so that freeing memory would not help.
    #[inline]
    pub(super) fn lacks_disk(&self, limit: Limit) -> bool {
        limit == Limit::Normal && self.log.as_ref().is_some_and(|log| log.is_full())
    }
}

/// Overwrites and deletes may always use the reserve.
#[inline]
pub(super) fn limit_for(old: Option<Found>, record: &Record<'_>, limit: Limit) -> Limit {
    let is_urgent = record.value.is_none() || old.is_some_and(Found::is_value);
    if limit == Limit::Normal && is_urgent { Limit::Reserve } else { limit }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Budget, chunks::Chunks, ram::Ram};

    #[test]
    fn a_shard_refuses_more_than_it_can_address() {
        let engine = Ram::new(Chunks::new(Budget::new(8 << 20).into(), 0, false), 1, None);
        let mut shard = engine.shards[0].lock();
        shard.usage.live_bytes = SHARD_BYTES_MAX as usize - 64;
        assert!(!shard.take_quota(65, Limit::Replay) && shard.take_quota(64, Limit::Replay));
    }
}
