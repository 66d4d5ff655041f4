//! Staged prefetch for a batch of keys.
//!
//! A lookup is a chain of dependent cache misses: partition, index bucket, record, pieces of a long value. Each stage starts one of them for
//! all keys, so the misses overlap. A stage locks each shard once, and skips a busy one.

use super::{Place, Ram, SHARDS_MAX, Shard};
use crate::storage::{Intent, PREFETCH_KEYS_MAX};
use violet_wire::Key;

/// A shard's number, and a bit mask of the batch positions whose keys belong to that shard.
type Group = (usize, u64);

const _: () = assert!(PREFETCH_KEYS_MAX <= u64::BITS as usize);

impl Ram {
    pub(super) fn prefetch_in_stages(&self, keys: &[(u16, &Key)], intent: Intent) {
        const NONE: u8 = u8::MAX;
        let mut group_of = [NONE; SHARDS_MAX];
        let (mut groups, mut count) = ([Group::default(); PREFETCH_KEYS_MAX], 0);
        for (at, (partition, _)) in keys.iter().take(PREFETCH_KEYS_MAX).enumerate() {
            let shard = self.shard_number(*partition);
            if group_of[shard] == NONE {
                (group_of[shard], groups[count].0) = (count as u8, shard);
                count += 1;
            }
            groups[usize::from(group_of[shard])].1 |= 1 << at;
        }
        let groups = &mut groups[..count];
        let mut places = [Place::default(); PREFETCH_KEYS_MAX];
        self.stage(groups, |shard, at| {
            places[at] = self.locate(keys[at].0, keys[at].1).1;
            shard.prefetch_partition(places[at]);
            if intent == Intent::Write {
                shard.prefetch_checksum(places[at].slot);
            }
        });
        let written = |at: usize| (intent == Intent::Write).then_some(keys[at].1);
        self.stage(groups, |shard, at| shard.prefetch_bucket(places[at], written(at)));
        let mut has_pieces = None;
        self.stage(groups, |shard, at| {
            shard.prefetch_record(places[at]);
            if intent == Intent::Write {
                shard.prefetch_tombstones(places[at]);
            }
            has_pieces.get_or_insert_with(|| shard.has_pieces());
        });
        if has_pieces == Some(true) {
            self.stage(groups, |shard, at| shard.prefetch_pieces(places[at]));
        }
    }

    #[inline(always)]
    fn stage(&self, groups: &mut [Group], mut visit: impl FnMut(&Shard, usize)) {
        for (number, keys) in groups {
            let Some(shard) = self.shards[*number].try_lock() else {
                // Later stages depend on this one.
                *keys = 0;
                continue;
            };
            let mut left = *keys;
            while left != 0 {
                visit(&shard, left.trailing_zeros() as usize);
                left &= left - 1;
            }
        }
    }
}
