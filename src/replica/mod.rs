//! What this node keeps for others: the replica of its partitions, and hints for absent members.

pub mod anti_entropy;
pub mod claims;
pub mod completeness;
pub mod hint;
pub mod import;
pub mod listing;
pub mod restore;
pub mod state;
pub mod transfer;
pub mod witness;

use crate::ids::{MemberId, RequestKey, Version};
use crate::inject::Bugs;
use crate::limits::Limits;
use crate::log::{Entry, Log, LogState};
use crate::peer::{Write, WriteOutcome};
use crate::storage::digest::{ALL_LEAVES, Digest};
use crate::storage::siblings::Siblings;
use crate::storage::{Change, Cursor, Engine, Meta, PartitionSize, Record, Scan, Usage, Visitor, Written};
use crate::time::Instant;
use claims::{Claim, Claims};
use completeness::Completeness;
use hint::Hints;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use violet_client::{Key, Value};
use witness::Witnesses;

/// Deletes of absent keys may leave one tombstone, of about 150 bytes, per this many bytes of capacity.
const CAPACITY_PER_TOMBSTONE: usize = 2_048;

/// This node's share of the data.
#[derive(Debug)]
pub struct Replica {
    engine: Box<dyn Engine>,
    /// What the engine appends its changes to.
    log: Option<Arc<Log>>,
    /// Writes kept for absent members.
    pub hints: Hints,
    /// Writes that this node has only heard of.
    pub witnesses: Witnesses,
    /// What is known about gaps in this data.
    pub completeness: Completeness,
    claims: Claims,
    limits: std::sync::OnceLock<Limits>,
    /// Time of the last wipe-out: nothing older is taken, so what was in flight cannot come back.
    wipe_floor: AtomicU64,
    /// Tombstones from this time on are kept here, whatever the other owners do.
    tombstones_from: AtomicU64,
    has_many_tombstones: AtomicBool,
    /// Planted bugs, for proving that the simulator finds them.
    #[cfg(test)]
    pub bugs: std::sync::OnceLock<Bugs>,
}

impl Replica {
    /// A replica over an engine.
    #[must_use]
    pub fn new(engine: Box<dyn Engine>, hints: Hints, witnesses: Witnesses, log: Option<Arc<Log>>) -> Self {
        Self {
            engine,
            claims: Claims::new(log.clone()),
            log,
            hints,
            witnesses,
            completeness: Completeness::default(),
            limits: std::sync::OnceLock::new(),
            wipe_floor: AtomicU64::new(0),
            tombstones_from: AtomicU64::new(0),
            has_many_tombstones: AtomicBool::new(false),
            #[cfg(test)]
            bugs: std::sync::OnceLock::new(),
        }
    }

    /// Applies a write of this or another coordinator; says whether the key had a value before.
    /// `only_if_present` leaves a key alone that has no value here.
    pub fn apply(
        &self,
        partition: u16,
        write: &Write<'_>,
        may_use_reserve: bool,
        only_if_present: bool,
    ) -> (WriteOutcome, bool) {
        let floor = self.wipe_floor.load(Ordering::Acquire);
        if write.version.time <= floor {
            // A removal that looks for something older than the wipe-out finds nothing, and that is that.
            let outcome =
                if only_if_present { WriteOutcome::Applied } else { WriteOutcome::BelowWipe(floor) };
            return (outcome, false);
        }
        let Write { version, value, is_set, request, .. } = *write;
        let record = Record { version, value, is_set, request };
        let written = if only_if_present {
            let mut has_value = |meta: Option<Meta>| (!meta?.removed).then_some(version);
            self.engine
                .write_if(partition, &write.key, record, &mut has_value)
                .unwrap_or(Written::Older { existed: false })
        } else {
            self.engine.write(partition, &write.key, &record, may_use_reserve)
        };
        match written {
            Written::Stored { existed } => (WriteOutcome::Applied, existed),
            // What is newer than a removal was not there for it to find.
            Written::Older { existed } => (WriteOutcome::Applied, existed && write.value.is_some()),
            Written::NoSpace => (WriteOutcome::NoSpace, false),
        }
    }

    /// Applies a write of this coordinator under the version that the precondition assigns; see [`Engine::write_if`].
    #[inline]
    pub fn apply_if(
        &self,
        partition: u16,
        write: &Write<'_>,
        mut precondition: impl FnMut(Option<Meta>) -> Option<Version>,
    ) -> Option<WriteOutcome> {
        let Write { version, value, is_set, request, .. } = *write;
        let mut above_wipe = |meta| precondition(meta).filter(|version| !self.has_wiped(*version));
        let written = self.engine.write_if(
            partition,
            &write.key,
            Record { version, value, is_set, request },
            &mut above_wipe,
        )?;
        Some(if written == Written::NoSpace { WriteOutcome::NoSpace } else { WriteOutcome::Applied })
    }

    /// Applies a write that others have as well and that replaces what is here. Without memory for it this node
    /// forgets what it has: nothing is better than something old.
    pub fn replace(&self, partition: u16, write: &Write<'_>) -> WriteOutcome {
        let (outcome, _) = self.apply(partition, write, true, false);
        // A set may hold siblings that no other replica has.
        let is_merge = || write.is_set && self.meta(partition, &write.key).is_some_and(|meta| meta.is_set());
        if outcome == WriteOutcome::NoSpace && !is_merge() {
            self.forget_record(partition, &write.key, write.version);
        }
        outcome
    }

    /// Keeps room for the next write of a key; see [`Engine::keep_room`].
    #[must_use]
    pub fn keep_room(&self, partition: u16, key: &Key, value_bytes: usize, now: Instant) -> bool {
        self.engine.keep_room(partition, key, value_bytes, now.as_nanos())
    }

    /// Whether memory is running out.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.engine.is_short()
    }

    /// Changes a key to a set of siblings in one step; see [`Engine::rewrite`]. The caller's own clock must
    /// make the version: then it is later than any wipe-out.
    pub fn rewrite(
        &self,
        partition: u16,
        (key, request): (&Key, RequestKey),
        may_use_reserve: bool,
        change: Change<'_>,
        set: &mut Vec<u8>,
    ) -> Written {
        self.engine.rewrite(partition, (key, request), may_use_reserve, change, set)
    }

    /// Looks a key up and appends the bytes of its value, of siblings the newest, to `value`.
    pub fn read(&self, partition: u16, key: &Key, value: &mut Vec<u8>) -> Option<Meta> {
        let start = value.len();
        let meta = self.engine.read(partition, key, value)?;
        if !meta.is_set() {
            return Some(meta);
        }
        let set = value.split_off(start);
        let siblings = Siblings::decode(&set).unwrap_or_default();
        let newest = siblings.newest();
        value.extend_from_slice(newest.unwrap_or_default().bytes);
        let client_version = newest.unwrap_or_default().version;
        Some(Meta { removed: newest.is_none(), client_version, ..meta })
    }

    /// Looks a key up as it is held, for another member: the value of a set is its encoding.
    pub fn read_record<'a>(&self, partition: u16, key: &Key, bytes: &'a mut Vec<u8>) -> Option<Record<'a>> {
        bytes.clear();
        let meta = self.engine.read(partition, key, bytes)?;
        let value = Value { bytes, version: meta.client_version };
        let value = (!meta.removed).then_some(value);
        Some(Record { version: meta.version, value, is_set: meta.is_set(), ..Record::default() })
    }

    /// Looks a key up without its bytes.
    #[must_use]
    pub fn meta(&self, partition: u16, key: &Key) -> Option<Meta> {
        self.engine.meta(partition, key)
    }

    /// Takes a write back: nothing of it stays here, nor for a member that is away. What is older was never replaced
    /// by it, and stays.
    pub fn undo(&self, partition: u16, key: &Key, version: Version) {
        if self.meta(partition, key).is_some_and(|held| held.version == version) {
            self.forget_record(partition, key, version);
        }
        if !inject!(self, hint_survives_undo) {
            self.hints.roll_back(key, version);
        }
    }

    /// Forgets this node's own record of a key if it is not newer than `version`; hints stay.
    pub fn forget_record(&self, partition: u16, key: &Key, version: Version) {
        self.engine.undo(partition, key, version);
    }

    /// Forgets everything written up to `floor`, hints included, and takes nothing older any more. What this node is a
    /// witness of stays until its coordinator sends it, as a sign that it came before the wipe-out.
    pub fn wipe(&self, floor: Version) {
        self.wipe_floor.fetch_max(floor.time, Ordering::AcqRel);
        if let Some(log) = &self.log {
            log.note_wiped(floor.time);
        }
        self.engine.wipe();
        self.hints.wipe();
    }

    /// The time of the last wipe-out; nothing up to it is taken any more.
    #[must_use]
    pub fn wiped_at(&self) -> u64 {
        self.wipe_floor.load(Ordering::Acquire)
    }

    /// Whether this version is one of those that the last wipe-out made this node forget.
    #[must_use]
    pub fn has_wiped(&self, version: Version) -> bool {
        version.time <= self.wiped_at()
    }

    /// From when on this node keeps tombstones by itself.
    #[must_use]
    pub fn tombstones_from(&self) -> u64 {
        self.tombstones_from.load(Ordering::Relaxed)
    }

    /// Keeps tombstones from this time on.
    pub fn keep_tombstones_from(&self, time: u64) {
        self.tombstones_from.store(time, Ordering::Relaxed);
    }

    /// The bugs that are planted here: none, but in tests.
    #[inline]
    pub(crate) fn injected(&self) -> Bugs {
        #[cfg(test)]
        return self.bugs.get().copied().unwrap_or_default();
        #[cfg(not(test))]
        Bugs::default()
    }

    /// The batch sizes in force.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        self.limits.get().unwrap_or(&Limits::DEFAULT)
    }

    /// Replaces the default batch sizes; only the first call has an effect.
    pub fn set_limits(&self, limits: Limits) {
        self.limits.get_or_init(|| limits);
    }

    /// The version time of the newest tombstone that this process has garbage-collected.
    #[must_use]
    pub fn purged_until(&self) -> u64 {
        self.engine.purged_until()
    }

    /// Whether the log cannot grow.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_full() || log.is_read_only())
    }

    /// Stands for everything that is held of a partition.
    #[must_use]
    pub fn digest(&self, partition: u16) -> Digest {
        #[cfg(test)]
        if inject!(self, unseen_tombstones) {
            return self.digest_of_values(partition);
        }
        self.engine.digest(partition)
    }

    /// Visits what is held in some leaves of a partition; see [`Engine::scan`].
    pub fn scan(&self, partition: u16, leaves: u32, visit: &mut dyn FnMut(&Key, &Meta)) {
        self.engine.scan(partition, leaves, visit);
    }

    /// Visits one page of a partition; see [`Engine::scan_page`].
    pub fn scan_page(&self, partition: u16, scan: Scan, visit: Visitor<'_>) -> Option<Cursor> {
        self.engine.scan_page(partition, scan, visit)
    }

    /// The size of a partition.
    #[must_use]
    pub fn size(&self, partition: u16) -> PartitionSize {
        self.engine.size(partition)
    }

    /// The live bytes at which new keys are refused.
    #[must_use]
    pub fn capacity_bytes(&self) -> usize {
        self.engine.capacity_bytes()
    }

    /// The partitions of which anything is held.
    #[must_use]
    pub fn partitions_held(&self) -> Vec<u16> {
        self.engine.partitions_held()
    }

    /// Forgets a partition that this node does not own.
    pub fn forget_partition(&self, partition: u16) {
        self.engine.forget_partition(partition);
    }

    /// Forgets what was written to a partition up to this time: a wipe-out that this node missed.
    pub fn forget_until(&self, partition: u16, time: u64) {
        if time <= self.wiped_at() {
            return;
        }
        let (mut old, mut next) = (Vec::new(), Some(Cursor::default()));
        while let Some(cursor) = next {
            let scan = Scan { leaves: ALL_LEAVES, cursor, with_values: false };
            next = self.engine.scan_page(partition, scan, &mut |key, meta, _| {
                if meta.version.time <= time {
                    old.push((*key, meta.version));
                }
                true
            });
            old.drain(..).for_each(|(key, version)| self.engine.undo(partition, &key, version));
        }
    }

    /// All owners of a partition are known to hold what was written up to this time.
    pub fn agree(&self, partition: u16, up_to: u64) {
        self.engine.agree(partition, up_to);
    }

    /// Garbage-collects some of the tombstones that are older than this.
    pub fn sweep(&self, tombstones_before: u64) {
        #[cfg(test)]
        if inject!(self, tombstones_without_agreement) {
            self.engine
                .partitions_held()
                .into_iter()
                .for_each(|partition| self.engine.agree(partition, u64::MAX));
        }
        self.engine.sweep(tombstones_before);
        let are_many = self.capacity_bytes() / CAPACITY_PER_TOMBSTONE <= self.usage().tombstones;
        self.has_many_tombstones.store(are_many, Ordering::Relaxed);
    }

    /// Whether tombstones exceeded their share of the memory at the last sweep.
    #[must_use]
    pub fn has_many_tombstones(&self) -> bool {
        self.has_many_tombstones.load(Ordering::Relaxed)
    }

    /// Tells a member that this node has something: at once if that is safe here, or else when it is
    /// ([`Replica::claim_again`]).
    pub fn claim(&self, to: MemberId, claim: Claim) -> Option<Claim> {
        if inject!(self, claims_do_not_wait) {
            Some(claim)
        } else {
            self.claims.make(to, claim, self.limits().claims_waiting)
        }
    }

    /// The next claim that had to wait and can be made now.
    pub fn claim_again(&self) -> Option<(MemberId, Claim)> {
        self.claims.take_durable()
    }

    /// How the log is doing, if there is one.
    #[must_use]
    pub fn log_state(&self) -> Option<LogState> {
        self.log.as_ref().map(|log| log.state())
    }

    /// Whether the data outlives the process.
    #[must_use]
    pub fn keeps_data(&self) -> bool {
        self.log.is_some()
    }

    /// Whether the disk is so far behind that clients must come back later.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_behind())
    }

    /// Whether the log cannot take writes from other members either; see [`Log::is_saturated`].
    #[must_use]
    pub fn is_saturated(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_saturated())
    }

    /// Whether the log cannot be written at all; see [`Log::is_read_only`].
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_read_only())
    }

    /// How much was changed by now, and how much of that outlives the process; nothing, if nothing is to be kept.
    #[must_use]
    pub fn changes_and_kept(&self) -> (u64, u64) {
        self.log.as_ref().map_or((0, 0), |log| (log.end(), log.written()))
    }

    /// Logs the outcome of a request that left no record. With a saturated log only the reply cache has it.
    pub fn note_done(&self, now: Instant, request: RequestKey, status: u32) {
        if !self.is_saturated() {
            self.note(&Entry::Done { request, time: now.as_nanos(), status });
        }
    }

    /// It is this late by now, for the log.
    pub fn note_time(&self, time: u64) {
        if let Some(log) = &self.log {
            log.note_time(time);
        }
    }

    /// Keeps something in the log that is no record.
    pub fn note(&self, entry: &Entry<'_>) {
        if let Some(log) = &self.log {
            log.append(entry);
        }
    }

    /// Compacts one page of a partition; see [`Engine::compact`].
    #[must_use]
    pub fn compact(&self, partition: u16, epoch: u64, cursor: Cursor) -> Option<Cursor> {
        self.engine.compact(partition, epoch, cursor)
    }

    /// How much is held.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.engine.usage()
    }
}

/// Bugs that can be planted, for proving that the simulator finds them.
#[cfg(test)]
impl Replica {
    fn digest_of_values(&self, partition: u16) -> Digest {
        let mut digest = Digest::default();
        self.engine.scan(partition, ALL_LEAVES, &mut |key, meta| {
            if !meta.removed {
                digest.add(key, meta);
            }
        });
        digest
    }
}
