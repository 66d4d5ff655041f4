//! Keeps a shard's [tallies](crate::storage::running_checksum), and notices the values that arrive after their checkpoint
//! was sealed.
//!
//! Invariant: a late value is reported in the log before the value itself, under the same lock.

use super::{Found, Shard};
use crate::ids::Version;
use crate::log::Entry;
use crate::storage::digest::hash_of;
use crate::storage::ram::Place;
use crate::storage::ram::layout::Header;
use crate::storage::running_checksum::{Arrivals, Checkpoint, Tally};
use crate::storage::{Record, Written};
use std::collections::BTreeMap;
use violet_client::Key;

/// One shard's tallies, and the partitions that have stored late values.
#[derive(Debug, Default)]
pub(super) struct Intake {
    sealed: Checkpoint,
    newest: Checkpoint,
    /// The tallies by partition slot, up to the highest slot that was ever read. A node without other replicas keeps none.
    tallies: Vec<Tally>,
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
        if after < self.intake.sealed {
            self.note_late(slot, after);
        }
    }

    #[cold]
    #[inline(never)]
    fn note_late(&mut self, slot: usize, after: Checkpoint) {
        let Intake { sealed, late, shards, is_copying, .. } = &mut self.intake;
        let partition = (slot * *shards + self.number) as u16;
        if *is_copying || late.get(&partition).is_some_and(|known| *known <= after) {
            return;
        }
        late.insert(partition, after);
        if let Some(log) = &self.log {
            log.append_unchanged(
                self.number,
                &Entry::LateValue { partition, sealed: sealed.0, after: after.0 },
            );
        }
    }

    /// Adds a value to the tally of its partition.
    #[inline(always)]
    pub(super) fn count_value(&mut self, slot: usize, version: Version, hash: impl FnOnce() -> u64) {
        if let Some(tally) = self.intake.tallies.get_mut(slot) {
            tally.add(Checkpoint::before(version.time), hash());
        }
    }

    /// Rejects a record that is not newer. A superseded value is still added to the tally, because other replicas have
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
            // A duplicate counts again. The tallies must be compared before a reload elsewhere can cancel that out.
            self.intake.newest = self.intake.newest.max(self.intake.sealed);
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

    /// See [`Engine::seal`](crate::storage::Engine::seal).
    pub(in super::super) fn seal(&mut self, checkpoint: Checkpoint, shards: usize, arrivals: &mut Arrivals) {
        (self.intake.sealed, self.intake.shards) = (checkpoint, shards);
        arrivals.newest = arrivals.newest.max(self.intake.newest);
        arrivals.late.extend(std::mem::take(&mut self.intake.late));
    }

    pub(in super::super) fn tally(&mut self, slot: usize) -> Tally {
        for slot in self.intake.tallies.len()..=slot {
            self.intake.tallies.push(Tally::new(self.digest(slot).root()));
        }
        self.intake.tallies[slot]
    }

    pub(in super::super) fn restart_tally(&mut self, slot: usize) {
        if slot < self.intake.tallies.len() {
            self.intake.tallies[slot] = Tally::new(self.digest(slot).root());
        }
    }
}
