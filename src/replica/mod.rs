//! The local replica: last-write-wins records, hints and witnessed writes, on top of a storage engine and a log.
//!
//! Invariant: applying a write is idempotent, and a version at or below the last wipeout is rejected.

pub mod anti_entropy;
pub mod claims;
pub mod cold;
pub mod commit_queue;
pub mod completeness;
pub mod eviction;
pub mod expiry;
pub mod hint;
pub mod import;
pub mod listing;
pub mod numbers;
mod removals;
pub mod restore;
pub mod state;
pub mod transfer;
mod visible;
pub mod witness;

use crate::ids::{Form, MemberId, RequestKey, Version};
use crate::inject::Bugs;
use crate::limits::Limits;
use crate::log::{Entry, Log, LogState};
use crate::peer::{Write, WriteOutcome};
use crate::storage::digest::{ALL_LEAVES, Digest};
use crate::storage::ram::Tiered;
use crate::storage::{
    Budget, Change, ColdValue, Cursor, Engine, Existing, Meta, PartitionSize, Precondition, Record, Scan,
    Usage, Visitor, Written,
};
use crate::time::{Duration, Instant};
use claims::{Claim, Claims};
use commit_queue::CommitQueue;
use completeness::Completeness;
use eviction::Eviction;
use expiry::Expiry;
use hint::Hints;
use numbers::Numbers;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use violet_client::Key;
use violet_client::members::item::Item;
use witness::Witnesses;

/// Deletes of absent keys may leave one tombstone, of about 85 bytes, per this many bytes of capacity.
const CAPACITY_PER_TOMBSTONE: usize = 2_048;

/// This node's share of the data.
#[derive(Debug)]
pub struct Replica {
    engine: Box<dyn Engine>,
    /// The log of the records, and that of all other state. They differ only with `backups`.
    log: Option<Arc<Log>>,
    local_log: Option<Arc<Log>>,
    /// Writes kept for unavailable replicas.
    pub hints: Hints,
    /// Witnessed writes that their coordinator has not replicated here yet.
    pub witnesses: Witnesses,
    /// What is known about gaps in this data.
    pub completeness: Completeness,
    /// When its items expire.
    pub expiry: Expiry,
    /// The eviction floor.
    pub eviction: Eviction,
    /// The results of recent counter commands.
    pub numbers: Numbers,
    claims: Claims,
    commit_queue: Option<CommitQueue>,
    removals: removals::Removals,
    unreadable: cold::Unreadable,
    limits: std::sync::OnceLock<Limits>,
    /// The time of the last wipeout. It keeps writes in flight from restoring wiped data.
    wipe_floor: AtomicU64,
    /// Tombstones from this time on are kept, regardless of the other replicas.
    tombstones_from: AtomicU64,
    has_many_tombstones: AtomicBool,
    /// The injected bugs.
    #[cfg(test)]
    pub bugs: std::sync::OnceLock<Bugs>,
}

impl Replica {
    /// A replica over an engine.
    #[must_use]
    pub fn new(engine: Box<dyn Engine>, hints: Hints, witnesses: Witnesses, log: Option<Arc<Log>>) -> Self {
        Self {
            engine,
            commit_queue: log.as_ref().and_then(CommitQueue::of),
            claims: Claims::new(log.clone()),
            removals: removals::Removals::default(),
            unreadable: cold::Unreadable::default(),
            local_log: log.clone(),
            log,
            hints,
            witnesses,
            completeness: Completeness::default(),
            expiry: Expiry::new(0, true),
            eviction: Eviction::default(),
            numbers: Numbers::new(Arc::new(Budget::new(0)), Duration::ZERO),
            limits: std::sync::OnceLock::new(),
            wipe_floor: AtomicU64::new(0),
            tombstones_from: AtomicU64::new(0),
            has_many_tombstones: AtomicBool::new(false),
            #[cfg(test)]
            bugs: std::sync::OnceLock::new(),
        }
    }

    /// The same replica with another log for the state that is not records.
    #[must_use]
    pub fn with_local_log(self, local_log: Option<Arc<Log>>) -> Self {
        Self { local_log, ..self }
    }

    /// The same replica with the state that record format 2 needs.
    #[must_use]
    pub fn with_items(self, expiry: Expiry, eviction: Eviction, numbers: Numbers) -> Self {
        Self { expiry, eviction, numbers, ..self }
    }

    /// Applies a versioned write, and also returns whether the key had a value. With `only_if_present`, a key without a value
    /// is unchanged.
    pub fn apply(
        &self,
        partition: u16,
        write: &Write<'_>,
        may_use_reserve: bool,
        only_if_present: bool,
    ) -> (WriteOutcome, bool) {
        let floor = self.wipe_floor.load(Ordering::Acquire);
        if write.version.time <= floor {
            // A conditional delete from before the wipeout has nothing left to delete.
            let outcome =
                if only_if_present { WriteOutcome::Applied } else { WriteOutcome::BelowWipe(floor) };
            return (outcome, false);
        }
        let Write { version, value, form, request, .. } = *write;
        let record = Record { version, value, form, request };
        let mut written = if only_if_present {
            let mut has_value = |meta: Option<Meta>| (!self.visible(meta)?.removed).then_some(version);
            self.engine
                .write_if(partition, &write.key, record, &mut has_value)
                .unwrap_or(Written::Older { existed: false })
        } else {
            self.engine.write(partition, &write.key, &record, may_use_reserve)
        };
        if form == Form::Item || self.eviction.floor() != 0 {
            while written == Written::NoSpace && self.evict() {
                written = self.engine.write(partition, &write.key, &record, may_use_reserve);
            }
            self.after_write(partition, write, written);
        }
        match written {
            Written::Stored { existed } | Written::Older { existed } if value.is_some() => {
                (WriteOutcome::Applied, existed)
            }
            Written::Stored { existed } => (WriteOutcome::Applied, self.removals.note(version, existed)),
            // A value newer than a delete did not exist at the time of that delete.
            Written::Older { .. } => (WriteOutcome::Applied, self.removals.note(version, false)),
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
        let Write { version, value, form, request, .. } = *write;
        let mut assigned = version;
        let mut above_wipe = |mut meta| {
            self.make_visible(&mut meta);
            assigned = precondition(meta).filter(|version| !self.has_wiped(*version))?;
            Some(assigned)
        };
        let record = Record { version, value, form, request };
        let mut written = self.engine.write_if(partition, &write.key, record, &mut above_wipe)?;
        if written == Written::NoSpace {
            written = self.evict_and_write((partition, write), &mut above_wipe)?;
        }
        if form == Form::Item || self.eviction.floor() != 0 {
            self.after_write(partition, &Write { version: assigned, ..*write }, written);
        }
        Some(if written == Written::NoSpace { WriteOutcome::NoSpace } else { WriteOutcome::Applied })
    }

    /// Repeats a write that did not fit, for as long as eviction makes room.
    #[cold]
    #[inline(never)]
    fn evict_and_write(
        &self,
        (partition, write): (u16, &Write<'_>),
        precondition: Precondition<'_>,
    ) -> Option<Written> {
        let Write { version, value, form, request, .. } = *write;
        let (record, mut written) = (Record { version, value, form, request }, Written::NoSpace);
        while written == Written::NoSpace && self.evict() {
            written = self.engine.write_if(partition, &write.key, record, precondition)?;
        }
        Some(written)
    }

    /// The bookkeeping of record format 2.
    #[inline(never)]
    fn after_write(&self, partition: u16, write: &Write<'_>, written: Written) {
        // Checked after the write, because the sweep may have passed since any earlier check.
        if write.version.time <= self.eviction.floor() && !inject!(self, evicted_writes_are_stored) {
            self.engine.undo(partition, &write.key, write.version);
        }
        let item =
            write.value.filter(|_| write.form == Form::Item).and_then(|value| Item::decode(value.bytes));
        self.expiry.note(partition, item.map_or(0, |item| item.expires_at));
        match (numbers::number_in(write), written) {
            (Some(_), _) if inject!(self, numbers_are_not_kept) => {}
            (Some(number), Written::Stored { .. }) => {
                self.numbers.insert(partition, write.request.short(), number)
            }
            (Some(number), Written::Older { .. }) => {
                self.note_number(partition, write.request, write.version.time, number)
            }
            (None, _) | (_, Written::NoSpace) => {}
        }
    }

    /// Applies a write that other replicas have too. If it does not fit, drops the old record so that it is not read stale.
    pub fn replace(&self, partition: u16, write: &Write<'_>) -> WriteOutcome {
        let (outcome, _) = self.apply(partition, write, true, false);
        // A set may hold siblings that no other replica has.
        let is_merge =
            || write.form.is_set() && self.meta(partition, &write.key).is_some_and(|meta| meta.is_set());
        if outcome == WriteOutcome::NoSpace && !is_merge() {
            self.forget_record(partition, &write.key, write.version);
        }
        outcome
    }

    /// Reserves memory for the next write of a key; see [`Engine::reserve_memory`].
    #[must_use]
    pub fn reserve_memory(&self, partition: u16, key: &Key, value_bytes: usize, now: Instant) -> bool {
        self.eviction.is_on() || self.engine.reserve_memory(partition, key, value_bytes, now.as_nanos())
    }

    /// Whether memory is running out.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.engine.is_short() && !self.eviction.is_on()
    }

    /// Atomically updates a key's sibling set; see [`Engine::rewrite`]. The version must come from the local clock, so that
    /// it is later than any wipeout.
    ///
    /// # Errors
    /// The key's value is only on disk.
    pub fn rewrite(
        &self,
        partition: u16,
        (key, request): (&Key, RequestKey),
        may_use_reserve: bool,
        change: Change<'_>,
        set: &mut Vec<u8>,
    ) -> Result<Written, ColdValue> {
        let mut change = |existing: Existing| match existing.meta {
            Some(meta) if self.is_evicted(&meta) => {
                change(Existing { meta: None, siblings: <_>::default(), ..existing })
            }
            _ => change(existing),
        };
        loop {
            let written =
                self.engine.rewrite(partition, (key, request), may_use_reserve, &mut change, set)?;
            if written != Written::NoSpace || !self.evict() {
                return Ok(written);
            }
            set.clear();
        }
    }

    /// See [`Engine::prefetch`].
    pub fn prefetch(&self, keys: &[(u16, &Key)]) {
        self.engine.prefetch(keys);
    }

    /// Rolls back a write and its hints, and restores the tombstone that it replaced: without that, repair could bring
    /// back a deleted value. An older record, which the write never replaced, stays.
    pub fn undo(&self, partition: u16, key: &Key, version: Version, tombstone: Option<Version>) {
        if self.meta(partition, key).is_some_and(|held| held.version == version) {
            self.forget_record(partition, key, version);
            if let Some(version) = tombstone.filter(|version| !self.has_wiped(*version)) {
                self.engine.write(partition, key, &Record { version, ..Record::default() }, true);
            }
        }
        if !inject!(self, hint_survives_undo) {
            self.hints.roll_back(key, version);
        }
    }

    /// Drops a key's record unless it is newer than `version`. Hints stay.
    pub fn forget_record(&self, partition: u16, key: &Key, version: Version) {
        self.engine.undo(partition, key, version);
    }

    /// Drops all records and hints, and rejects versions up to `floor` from now on. A witnessed write stays until its
    /// coordinator sends it, as evidence that it preceded the wipeout.
    pub fn wipe(&self, floor: Version) {
        self.wipe_floor.fetch_max(floor.time, Ordering::AcqRel);
        if let Some(log) = &self.log {
            log.note_wiped(floor.time);
        }
        self.engine.wipe();
        self.hints.wipe();
    }

    /// The time of the last wipeout.
    #[must_use]
    pub fn wiped_at(&self) -> u64 {
        self.wipe_floor.load(Ordering::Acquire)
    }

    /// Whether the last wipeout covers this version.
    #[must_use]
    pub fn has_wiped(&self, version: Version) -> bool {
        version.time <= self.wiped_at()
    }

    /// The time from which this node keeps tombstones regardless of its peers.
    #[must_use]
    pub fn tombstones_from(&self) -> u64 {
        self.tombstones_from.load(Ordering::Relaxed)
    }

    /// Keeps tombstones from this time on.
    pub fn keep_tombstones_from(&self, time: u64) {
        self.tombstones_from.store(time, Ordering::Relaxed);
    }

    /// Always empty outside tests.
    #[inline]
    pub(crate) fn injected(&self) -> Bugs {
        #[cfg(test)]
        return self.bugs.get().copied().unwrap_or_default();
        #[cfg(not(test))]
        Bugs::default()
    }

    /// The current batch sizes.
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

    /// Whether the log has room for the entries of a background sweep.
    fn admits_gc(&self) -> bool {
        self.log.as_ref().is_none_or(|log| log.admits_gc())
    }

    /// Whether the log cannot grow.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_full() || log.is_read_only())
    }

    /// The digest of a partition's records.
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

    /// About what a new record with this length of key plus value adds to the live bytes.
    #[must_use]
    pub fn record_cost(&self, payload_bytes: usize) -> usize {
        self.engine.record_cost(payload_bytes)
    }

    /// The non-empty partitions.
    #[must_use]
    pub fn partitions_held(&self) -> Vec<u16> {
        self.engine.partitions_held()
    }

    /// Drops a partition of which this node is not a replica.
    pub fn forget_partition(&self, partition: u16) {
        self.engine.forget_partition(partition);
    }

    /// Applies a missed wipeout: drops a partition's records up to this time.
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

    /// Records that all replicas of a partition have every write up to this time.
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
        let memory_bytes = self.tiered().map_or_else(|| self.capacity_bytes(), Tiered::memory_capacity_bytes);
        let are_many = memory_bytes / CAPACITY_PER_TOMBSTONE <= self.usage().tombstones;
        self.has_many_tombstones.store(are_many, Ordering::Relaxed);
    }

    /// Whether tombstones exceeded their share of the memory at the last sweep.
    #[must_use]
    pub fn has_many_tombstones(&self) -> bool {
        self.has_many_tombstones.load(Ordering::Relaxed)
    }

    /// Returns a handoff acknowledgement if its data is durable; otherwise queues it for [`Replica::take_durable_claim`].
    pub fn claim(&self, to: MemberId, claim: Claim) -> Option<Claim> {
        if inject!(self, claims_do_not_wait) {
            Some(claim)
        } else {
            self.claims.make(to, claim, self.limits().claims_waiting)
        }
    }

    /// The next queued acknowledgement whose data has become durable.
    pub fn take_durable_claim(&self) -> Option<(MemberId, Claim)> {
        self.claims.take_durable()
    }

    /// The log on this node's disk, if there is one.
    pub(crate) fn local_log(&self) -> Option<&Log> {
        self.local_log.as_deref()
    }

    /// About the bytes that the log entries of all records take.
    #[must_use]
    pub fn logged_bytes(&self) -> u64 {
        let usage = self.usage();
        (usage.payload_bytes + Entry::record_bytes(0, 0) * (usage.keys + usage.tombstones)) as u64
    }

    /// The log of the records, if there is one.
    pub(crate) fn log(&self) -> Option<&Log> {
        self.log.as_deref()
    }

    /// The state of the local log, if there is one.
    #[must_use]
    pub fn log_state(&self) -> Option<LogState> {
        self.local_log.as_ref().map(|log| log.state())
    }

    /// Whether the data outlives the process.
    #[must_use]
    pub fn keeps_data(&self) -> bool {
        self.log.is_some()
    }

    /// Whether the log's backlog requires backpressure on clients.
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

    /// The local log's appended and written offsets; zeros without a log. Written entries survive a process crash.
    #[must_use]
    pub fn log_offsets(&self) -> (u64, u64) {
        self.local_log.as_ref().map_or((0, 0), |log| (log.end(), log.written()))
    }

    /// The datagrams that wait for an fsync, with `durability=sync`.
    #[must_use]
    #[inline]
    pub fn commit_queue(&self) -> Option<&CommitQueue> {
        self.commit_queue.as_ref()
    }

    /// Logs the outcome of a request that left no record. With a saturated log only the reply cache has it.
    pub fn note_done(&self, now: Instant, request: RequestKey, status: u32) {
        if !self.is_saturated() {
            self.force_done(now, request, status);
        }
    }

    /// The same whatever the log's backlog. The caller applies backpressure.
    pub fn force_done(&self, now: Instant, request: RequestKey, status: u32) {
        if let Some(log) = &self.log {
            log.append(&Entry::Done { request, time: now.as_nanos(), status });
        }
    }

    /// Passes the current time to the log.
    pub fn note_time(&self, time: u64) {
        if let Some(log) = &self.local_log {
            log.note_time(time);
        }
    }

    /// Appends a metadata entry to the log.
    pub fn note(&self, entry: &Entry<'_>) {
        if let Some(log) = &self.local_log {
            log.append(entry);
        }
    }

    /// Appends the state of strict mode to the log, and has it fsynced soon. Returns the offset after it.
    pub fn note_strict(&self, state: &[u8]) -> u64 {
        self.note(&Entry::Strict { state });
        self.local_log.as_ref().map_or(u64::MAX, |log| log.request_sync())
    }

    /// Compacts one page of a partition; see [`Engine::compact`].
    #[must_use]
    pub fn compact(&self, partition: u16, epoch: u64, cursor: Cursor) -> Option<Cursor> {
        self.engine.compact(partition, epoch, cursor)
    }

    /// Record counts and memory use.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.engine.usage()
    }
}

/// Support for bug injection.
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
