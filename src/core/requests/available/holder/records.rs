//! Answers the record queries of a [read before a write](crate::requests::available::coordinator::read_before_write), and
//! of witnesses.
//!
//! Invariant: a write of a failed coordinator is either part of the answer to its successor, or never accepted here. Otherwise its
//! completion record would acknowledge a retry, although the successor has overwritten it unseen.
//!
//! A refusal looks like packet loss. So a coordinator that is only suspected retransmits, and stays available.

use super::Holder;
use crate::cluster::Turn;
use crate::cluster::link::retry::PROCESSING_TIME;
use crate::requests::shared::RequestContext;
use crate::requests::shared::cold::Sender;
use violet_base::ids::{Form, MemberId, RequestKey, Version};
use violet_base::metrics::Metric;
use violet_base::peer::{Message, Write, WriteOutcome};
use violet_base::sync::Mutex;
use violet_base::time::{Duration, Instant};
use violet_store::storage::Record;
use violet_wire::Key;

/// For each partition, the last leader that has read from this node, and when. These are leaf locks.
#[derive(Debug)]
pub(super) struct LeaderReads(Box<[Mutex<(MemberId, Instant)>]>);

impl LeaderReads {
    pub(super) fn new(partitions: usize) -> Self {
        Self((0..partitions).map(|_| Mutex::new((MemberId(0), Instant::ZERO))).collect())
    }

    /// Whether another member than this coordinator has read as the leader after `since`.
    pub(super) fn supersede(&self, partition: u16, coordinator: MemberId, since: Instant) -> bool {
        let (leader, at) = *self.0[usize::from(partition)].lock();
        leader != coordinator && since < at
    }
}

impl Holder {
    /// Handles [`Message::AskRecord`].
    #[cold]
    pub(crate) fn on_ask_record(&self, turn: &mut Turn<'_>, sender: Sender, message: &Message<'_>) {
        let Message::AskRecord { token, key, newer_than, request } = *message else { return };
        let (replica, partition) = (&self.shared.replica, RequestContext::partition_of(turn, &key));
        // Wherever this returns without an answer, a leader repeats its query.
        if request.is_some() && !self.follow_leader(turn, sender.member, &key) {
            return;
        }
        let mut bytes = Vec::new();
        let mut write = Write {
            key,
            version: Version::default(),
            value: None,
            form: Form::Plain,
            request: RequestKey(0),
        };
        // A sync that ends during the lookup must not vouch for it, nor may a gap that opens meanwhile be missed.
        let coverage_before = self.shared.rules.coverage(turn.view, partition);
        if replica
            .meta(partition, &key)
            .is_some_and(|meta| self.may_share(turn, partition, meta.version, newer_than))
        {
            match replica.read_record(partition, &key, &mut bytes) {
                Ok(Some(Record { version, value, form, .. })) => {
                    write = Write { version, value, form, ..write }
                }
                Ok(None) => {}
                Err(cold) => {
                    let _ = self.waiters.park_frame(turn, sender, message, &key, cold);
                    return;
                }
            }
        }
        // The record may be the result of this very request. The completion query reports that.
        if request.is_some_and(|request| self.reply_cache.look_up(turn.now, request.into()).is_some()) {
            return;
        }
        let coverage = coverage_before.max(self.shared.rules.coverage(turn.view, partition));
        self.shared.send(turn, sender.member, &Message::Record { token, coverage, write });
    }

    /// Whether a record is newer than the asker's, and cannot be a deleted one whose tombstone is gone.
    fn may_share(&self, turn: &Turn<'_>, partition: u16, version: Version, theirs: Version) -> bool {
        let RequestContext { rules, states, clock, .. } = &*self.shared;
        let has_just_arrived = || {
            self.is_recent(turn.now, version) && clock.latest(states.fenced_at()).as_nanos() < version.time
        };
        theirs < version
            && (theirs != Version::default()
                || rules.state(turn.view, partition).has_current_records()
                || has_just_arrived())
    }

    /// Whether the client of a write may still retry it.
    pub(super) fn is_recent(&self, now: Instant, version: Version) -> bool {
        self.shared.clock.latest(now).since(Instant::from_nanos(version.time))
            < self.shared.settings.reply_window
    }

    /// Prepares for the leader's read of a key: shuts out what other coordinators have sent so far, and replays what this node has
    /// witnessed for them. Returns false if such a write is left.
    pub(crate) fn follow_leader(&self, turn: &mut Turn<'_>, leader: u16, key: &Key) -> bool {
        let (leader, partition) = (turn.view.member(leader), RequestContext::partition_of(turn, key));
        *self.leader_reads.0[usize::from(partition)].lock() = (leader.id, turn.now);
        let mut is_resolved = true;
        for witnessed in self.shared.replica.witnesses.of_key(key) {
            if witnessed.coordinator != (leader.id, leader.peer.generation()) {
                is_resolved &= self.resolve_orphan(turn, &witnessed);
            }
        }
        is_resolved
    }

    /// Whether the caller must drop a write, because another leader's query has overtaken it. If so, it has been counted.
    #[inline]
    pub(crate) fn refuses_overtaken(&self, turn: &Turn<'_>, sender: Sender, write: &Write<'_>) -> bool {
        // A failover takes longer than this, so a frame with less delay comes from a live coordinator.
        PROCESSING_TIME < sender.late_by
            && self.refuse_if_overtaken(turn, sender.member, sender.late_by, write)
    }

    #[cold]
    fn refuse_if_overtaken(&self, turn: &Turn<'_>, from: u16, late_by: Duration, write: &Write<'_>) -> bool {
        let partition = RequestContext::partition_of(turn, &write.key);
        let is_overtaken =
            self.leader_reads.supersede(partition, turn.view.member(from).id, turn.now - late_by)
                && write.request != RequestKey(0)
                && self.is_recent(turn.now, write.version)
                && self.reply_cache.look_up(turn.now, write.request.into()).is_none();
        turn.outbox.count_many(Metric::WritesOvertaken, is_overtaken.into());
        is_overtaken
    }

    /// Stores the answer to a record query, if it is newer and fits. Returns false if the answer must count as lost.
    #[must_use]
    pub(crate) fn store_fetched(&self, turn: &Turn<'_>, record: &Write<'_>) -> bool {
        let (replica, partition) = (&self.shared.replica, RequestContext::partition_of(turn, &record.key));
        let held = replica.meta(partition, &record.key).map(|meta| meta.version);
        self.shared.clock.observe(record.version.time);
        if record.version <= held.unwrap_or_default() || replica.journal.is_saturated() {
            return true;
        }
        // A new key must leave the reserve to overwrites and deletes.
        let outcome = match held {
            Some(_) => self.replace(turn, partition, record),
            None => replica
                .apply_unless(partition, record, false, false, || self.shared.has_expired(turn))
                .map(|it| it.0),
        };
        turn.outbox.count_many(Metric::RecordsFetched, (outcome == Some(WriteOutcome::Applied)).into());
        outcome.is_some()
    }
}
