//! Keeps a shard's [running checksums](crate::storage::running_checksum), and notices the values that arrive after their
//! checkpoint was closed.
//!
//! Invariant: a late value is reported in the log before the value itself, under the same lock.

use super::{Found, Shard};
use crate::log::Entry;
use crate::storage::cache_lines::prefetch;
use crate::storage::digest::hash_of;
use crate::storage::ram::Place;
use crate::storage::ram::layout::Header;
use crate::storage::running_checksum::{Arrivals, Checkpoint, RunningChecksum};
use crate::storage::{Record, Written};
use std::collections::BTreeMap;
use violet_base::ids::Version;
use violet_wire::Key;

/// One shard's running checksums, and the partitions that have stored late values.
#[derive(Debug, Default)]
pub(super) struct Intake {
    closed: Checkpoint,
    newest: Checkpoint,
    /// The running checksums by partition slot, up to the highest slot that was ever read. A node without other replicas
    /// keeps none.
    checksums: Vec<RunningChecksum>,
    late: BTreeMap<u16, Checkpoint>,
    /// The engine's shard count, which maps slots to partitions.
    shards: usize,
    /// Set while a record of a partition transfer is written. Its caller handles lateness, so the shard reports none.
    is_copying: bool,
}

impl Shard {
    /// Tracks the newest checkpoint, and reports the value if it is late. Call it before the value is logged.
    #[inline(always)]
    pub(super) fn note_arrival(&mut self, slot: usize, version: Version) {
        let after = Checkpoint::before(version.time);
        self.intake.newest = self.intake.newest.max(after);
        if after < self.intake.closed {
            self.note_late(slot, after);
        }
    }

    #[cold]
    #[inline(never)]
    fn note_late(&mut self, slot: usize, after: Checkpoint) {
        let Intake { closed, late, shards, is_copying, .. } = &mut self.intake;
        let partition = (slot * *shards + self.number) as u16;
        if *is_copying || late.get(&partition).is_some_and(|known| *known <= after) {
            return;
        }
        late.insert(partition, after);
        if let Some(log) = &self.log {
            log.append_unchanged(
                self.number,
                &Entry::LateValue { partition, closed: closed.0, after: after.0 },
            );
        }
    }

    #[inline]
    pub(in crate::storage::ram) fn prefetch_checksum(&self, slot: usize) {
        self.intake.checksums.get(slot).into_iter().for_each(|checksum| prefetch(checksum));
    }

    /// Adds a value to the running checksum of its partition.
    #[inline(always)]
    pub(super) fn count_value(&mut self, slot: usize, version: Version, hash: impl FnOnce() -> u64) {
        if let Some(checksum) = self.intake.checksums.get_mut(slot) {
            checksum.add(Checkpoint::before(version.time), hash());
        }
    }

    /// Rejects a record that is not newer. A superseded value is still added to the running checksum, because other replicas have
    /// stored it.
    #[cold]
    #[inline(never)]
    pub(super) fn reject_older(
        &mut self,
        place: Place,
        key: &Key,
        old: Found,
        record: &Record<'_>,
    ) -> Written {
        if record.value.is_some() && record.version < old.header.version {
            // A duplicate counts again. The running checksums must be compared before a reload elsewhere can cancel that out.
            self.intake.newest = self.intake.newest.max(self.intake.closed);
            self.count_value(place.slot, record.version, || {
                hash_of(key, &Header::of(place.slot, key, record).meta())
            });
        }
        Written::Older { existed: old.is_value() }
    }

    /// See [`Engine::write_copy`](crate::storage::Engine::write_copy).
    pub(in super::super) fn copying(&mut self, write: impl FnOnce(&mut Self) -> Written) -> Written {
        self.intake.is_copying = true;
        let written = write(self);
        self.intake.is_copying = false;
        written
    }

    /// See [`Engine::close_checkpoint`](crate::storage::Engine::close_checkpoint).
    pub(in super::super) fn close_checkpoint(
        &mut self,
        checkpoint: Checkpoint,
        shards: usize,
        arrivals: &mut Arrivals,
    ) {
        (self.intake.closed, self.intake.shards) = (checkpoint, shards);
        arrivals.newest = arrivals.newest.max(self.intake.newest);
        arrivals.late.extend(std::mem::take(&mut self.intake.late));
    }

    pub(in super::super) fn checksum(&mut self, slot: usize) -> RunningChecksum {
        for slot in self.intake.checksums.len()..=slot {
            self.intake.checksums.push(RunningChecksum::new(self.digest(slot).root()));
        }
        self.intake.checksums[slot]
    }

    pub(in super::super) fn restart_checksum(&mut self, slot: usize) {
        if slot < self.intake.checksums.len() {
            self.intake.checksums[slot] = RunningChecksum::new(self.digest(slot).root());
        }
    }
}
