//! The replica's access to its logs: metadata entries, backpressure and handoff acknowledgements. All of it works without a log.

use super::Replica;
use super::claims::Claim;
use super::commit_queue::CommitQueue;
use crate::ids::{MemberId, RequestKey};
use crate::log::{Entry, Log, LogState, Reservation};
use crate::outbox::Outbox;
use crate::storage::Cursor;
use crate::time::Instant;
use std::sync::atomic::Ordering;

impl Replica {
    /// Whether the log has room for the entries of a background sweep.
    pub(super) fn admits_gc(&self) -> bool {
        self.log.as_ref().is_none_or(|log| log.admits_gc())
    }

    /// See [`Log::admits_bookkeeping`].
    pub(crate) fn admits_bookkeeping(&self) -> bool {
        self.log.as_ref().is_none_or(|log| log.admits_bookkeeping())
    }

    /// Whether a further page of records may be requested from another member.
    pub(crate) fn admits_repair(&self) -> bool {
        self.log.as_ref().is_none_or(|log| log.admits_repair())
    }

    /// Whether outdated records may be dropped now. Other members wait for that, so a read-only node drops as many as its log
    /// buffer takes. If it restarts before they are written, it finds the same outdated directory.
    pub(crate) fn admits_discards(&self) -> bool {
        self.log
            .as_ref()
            .is_none_or(|log| if log.is_read_only() { !log.is_crowded() } else { log.admits_repair() })
    }

    /// Whether the log cannot grow.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_full() || log.is_read_only())
    }

    /// Whether transfers should bring no new keys, because the disk is full or they would fill it.
    pub(super) fn declines_copies(&self) -> bool {
        self.is_disk_full() || self.is_standing_by()
    }

    /// See [`Replica::note_standby`].
    #[must_use]
    pub fn is_standing_by(&self) -> bool {
        self.is_standing_by.load(Ordering::Relaxed)
    }

    /// Records whether the node gives up its partitions for lack of disk space.
    pub fn note_standby(&self, is_standing_by: bool) {
        self.is_standing_by.store(is_standing_by, Ordering::Relaxed);
    }

    /// Returns a handoff acknowledgement if its data is durable; otherwise queues it for [`Replica::take_durable_claim`].
    pub fn claim(&self, to: MemberId, claim: Claim) -> Option<Claim> {
        if inject!(self, claims_do_not_wait) {
            Some(claim)
        } else {
            self.claims.make(to, claim, self.limits().claims_waiting)
        }
    }

    /// See [`Claims::due`](super::claims::Claims::due).
    #[inline]
    pub(crate) fn claims_due(&self) -> Instant {
        self.claims.due()
    }

    /// See [`Claims::hurry`](super::claims::Claims::hurry).
    pub(crate) fn hurry_claims(&self, now: Instant) -> bool {
        self.claims.hurry(now)
    }

    /// The next queued acknowledgement whose data has become durable.
    pub fn take_durable_claim(&self) -> Option<(MemberId, Claim)> {
        self.claims.take_durable()
    }

    /// The log on this node's disk, if there is one.
    pub fn local_log(&self) -> Option<&Log> {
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

    /// Logs the outcome of a request that left no record, even if the log is saturated. The caller applies backpressure.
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

    /// Appends a metadata entry that concerns only one partition. Call it under that partition's lock.
    #[inline]
    pub(crate) fn note_for(&self, partition: u16, entry: &Entry<'_>) {
        if let Some(log) = &self.local_log {
            log.append_unchanged(self.engine.shard_of(partition), entry);
        }
    }

    /// Reserves space in the local log for a batch that changes about this many records.
    #[inline]
    pub(crate) fn reserve_log(&self, records: impl FnOnce() -> usize) -> Option<Reservation> {
        self.local_log.as_ref().map(|log| log.reserve(records()))
    }

    /// Appends the state of strict mode to the log, and has it fsynced soon. Returns the offset after it.
    pub fn note_strict(&self, state: &[u8]) -> u64 {
        self.note(&Entry::Strict { state });
        self.local_log.as_ref().map_or(u64::MAX, |log| log.request_sync())
    }

    /// Compacts one page of a partition; see [`compact`](crate::storage::Engine::compact).
    #[must_use]
    pub fn compact(&self, partition: u16, epoch: u64, cursor: Cursor) -> Option<Cursor> {
        self.engine.compact(partition, epoch, cursor)
    }

    /// Runs a handler. With `durability=sync`, its replies then wait for the fsync that they depend on.
    #[inline(always)]
    pub(crate) fn with_output_commit(&self, outbox: &mut Outbox, handler: impl FnOnce(&mut Outbox)) {
        match self.commit_queue() {
            None => handler(outbox),
            Some(queue) => queue.around(outbox, handler),
        }
    }
}
