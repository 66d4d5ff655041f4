//! The replica's access to its logs: metadata entries, backpressure and handoff acknowledgements. All of it works without a log.

use super::commit_queue::CommitQueue;
use super::handoff_acks::{HandoffAck, HandoffAcks};
use crate::outbox::Outbox;
use std::sync::{Arc, OnceLock};
use violet_base::ids::{MemberId, RequestKey};
use violet_base::inject::Bugs;
use violet_base::limits::Limits;
use violet_base::time::Instant;
use violet_store::log::{Entry, Log, LogState, Reservation};

/// A node's logs, and what waits for their fsyncs. It calls nothing else of the replica.
#[derive(Debug)]
pub struct Journal {
    /// The log of the records, and that of all other state. They differ only with `backups`.
    log: Option<Arc<Log>>,
    local_log: Option<Arc<Log>>,
    handoff_acks: HandoffAcks,
    commit_queue: Option<CommitQueue>,
    limits: OnceLock<Limits>,
    /// The injected bugs.
    pub bugs: OnceLock<Bugs>,
}

impl Journal {
    /// A journal with a log for the records, and one for all other state.
    #[must_use]
    pub fn new(log: Option<Arc<Log>>, local_log: Option<Arc<Log>>) -> Self {
        Self {
            commit_queue: log.as_ref().and_then(CommitQueue::of),
            handoff_acks: HandoffAcks::new(log.clone()),
            log,
            local_log,
            limits: OnceLock::new(),
            bugs: OnceLock::new(),
        }
    }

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

    /// Returns a handoff acknowledgement if its data is durable; otherwise queues it for [`Journal::take_durable_ack`].
    pub fn acknowledge_handoff(&self, to: MemberId, ack: HandoffAck) -> Option<HandoffAck> {
        if inject!(self, claims_do_not_wait) {
            Some(ack)
        } else {
            self.handoff_acks.make(to, ack, self.limits().claims_waiting)
        }
    }

    /// See [`HandoffAcks::due`](super::handoff_acks::HandoffAcks::due).
    #[inline]
    pub(crate) fn handoff_acks_due(&self) -> Instant {
        self.handoff_acks.due()
    }

    /// See [`HandoffAcks::hurry`](super::handoff_acks::HandoffAcks::hurry).
    pub(crate) fn hurry_handoff_acks(&self, now: Instant) -> bool {
        self.handoff_acks.hurry(now)
    }

    /// The next queued acknowledgement whose data has become durable.
    pub fn take_durable_ack(&self) -> Option<(MemberId, HandoffAck)> {
        self.handoff_acks.take_durable()
    }

    /// The log on this node's disk, if there is one.
    pub fn local_log(&self) -> Option<&Log> {
        self.local_log.as_deref()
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

    /// Runs a handler. With `durability=sync`, its replies then wait for the fsync that they depend on.
    #[inline(always)]
    pub(crate) fn with_output_commit(&self, outbox: &mut Outbox, handler: impl FnOnce(&mut Outbox)) {
        match self.commit_queue() {
            None => handler(outbox),
            Some(queue) => queue.around(outbox, handler),
        }
    }

    /// See [`Log::is_full`].
    #[inline]
    pub(super) fn is_log_full(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_full())
    }

    /// The current batch sizes.
    #[must_use]
    pub fn limits(&self) -> &Limits {
        self.limits.get().unwrap_or(&Limits::DEFAULT)
    }

    /// Whether the cluster exceeds `small_cluster_max`, so that most pairs of members rarely talk.
    #[must_use]
    pub fn is_large(&self, view: &crate::cluster::ClusterView) -> bool {
        self.limits().small_cluster_max < view.size()
    }

    /// Replaces the default batch sizes; only the first call has an effect.
    pub fn set_limits(&self, limits: Limits) {
        self.limits.get_or_init(|| limits);
    }

    /// Logs the result of an increment or a decrement.
    pub fn log_number(&self, partition: u16, request: RequestKey, time: u64, number: u64) {
        if let Some(log) = &self.log {
            log.append(&Entry::Number { partition, request, time, number });
        }
    }

    /// The injected bugs; always empty outside tests.
    #[inline]
    pub(crate) fn injected(&self) -> Bugs {
        if violet_base::inject::IS_ENABLED {
            self.bugs.get().copied().unwrap_or_default()
        } else {
            Bugs::default()
        }
    }
}
