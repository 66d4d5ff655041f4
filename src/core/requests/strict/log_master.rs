//! Drives this node's log on the request path: rounds, acknowledgements, new heads and their anchors.

use super::bundles::Outbound;
use super::chains::{Chains, Id};
use super::handles::Handles;
use super::logs::Anchor;
use super::message::{Body, ControlMessage, Request};
use super::published::Published;
use super::ramcloud::backlog::Admission;
use super::ramcloud::master::Master;
use super::ramcloud::replies::{Batch, Reply};
use super::ramcloud::{RamCloud, backup_of};
use super::register::Consensus;
use crate::cluster::{ClusterView, Member, Turn};
use crate::requests::shared::commit::Evidence;
use crate::requests::shared::deadline::Deadline;
use crate::requests::shared::slow::{Finished, waited_for_sender};
use crate::requests::shared::{self, RequestContext};
use std::sync::Arc;
use violet_base::ids::MemberId;
use violet_base::metrics::Metric;
use violet_base::metrics::times::Timer;
use violet_base::time::{Duration, Instant};
use violet_store::backup::message::{Ack, Append};
use violet_store::backup::scatter::Candidate;
use violet_store::backup::segment::SIZES_MAX;
use violet_store::backup::space::BackupSpace;
use violet_store::backup::stream::{PROBE_AFTER, Transport};
use violet_store::backup::{SegmentNumber, Size};
use violet_wire::{Response, Value};

/// How often the members are reviewed, fsyncs are polled, and an anchor is requested again.
const REVIEW_EVERY: Duration = Duration::from_millis(100);
/// How often a scan checks whether its round has ended.
const ROUND_POLL_EVERY: Duration = Duration::from_micros(500);

/// Replicates this node's log in rounds, and releases the replies that wait for them.
#[derive(Debug)]
pub struct LogMaster {
    shared: Arc<RequestContext>,
    me: Id,
    due: Arc<Deadline>,
    ramcloud: Option<Arc<RamCloud>>,
    published: Arc<Published>,
    outbound: Arc<Outbound>,
    consensus: Arc<Consensus>,
}

impl LogMaster {
    pub(super) fn new(
        base: &Handles,
        published: &Arc<Published>,
        outbound: &Arc<Outbound>,
        consensus: &Arc<Consensus>,
    ) -> Self {
        Self {
            shared: Arc::clone(&base.shared),
            me: base.me,
            due: Arc::clone(&base.due),
            ramcloud: base.ramcloud.clone(),
            published: Arc::clone(published),
            outbound: Arc::clone(outbound),
            consensus: Arc::clone(consensus),
        }
    }

    /// Begins a round for the replies that a handler has queued, unless one is running.
    #[inline]
    pub(super) fn pump_replies(&self, turn: &mut Turn<'_>, cloud: &RamCloud) {
        if cloud.replies.lock().is_due() {
            self.pump(turn, cloud);
        } else {
            cloud.check_credit();
        }
    }

    pub(super) fn on_ack(&self, turn: &mut Turn<'_>, from: Id, ack: &Ack) {
        let Some(cloud) = &self.ramcloud else { return };
        cloud.master.lock().replicator.iter_mut().for_each(|it| it.on_ack(turn.now, from, ack));
        self.pump(turn, cloud);
    }

    /// Does all that is due for the log. The caller must hold neither the register's lock nor a slot's.
    pub(super) fn pump(&self, turn: &mut Turn<'_>, cloud: &RamCloud) {
        let Some(chains) = self.published.chains() else { return };
        let mut guard = cloud.master.lock();
        let Master { replicator: Some(replicator), batch, meter, reviewed, anchored, .. } = &mut *guard
        else {
            return;
        };
        let (now, log) = (turn.now, &*cloud.log);
        let is_throttled = cloud.check_credit();
        if reviewed.0 < chains.epoch || (reviewed.0 == chains.epoch && REVIEW_EVERY <= now.since(reviewed.1))
        {
            *reviewed = (chains.epoch, now);
            let anchor = chains.logs.as_ref().and_then(|logs| logs.live.get(&replicator.id));
            replicator.follow(now, anchor.map_or(0, |it| it.segment), &self.candidates(turn.view, &chains));
            replicator.poll_fsyncs(&mut Frames { outbound: &self.outbound, turn });
        }
        let committed = replicator.advance(log).then(|| std::mem::take(batch));
        if committed.is_some() {
            let round_trips = turn
                .view
                .members()
                .iter()
                .filter(|it| chains.is_active(it.id.0))
                .map(|it| it.peer.flow.rtt.path());
            meter.end(now, || round_trips.max().unwrap_or_default(), &cloud.backlog);
        }
        if !replicator.is_busy() {
            let mut replies = cloud.replies.lock();
            replies.end();
            if let Some(next) = replies.begin(replicator.has_news(log)) {
                drop(replies);
                *batch = next;
                let from = replicator.taken();
                replicator.begin_round(log);
                if replicator.advance(log) {
                    self.send_replies(turn, std::mem::take(batch));
                    cloud.replies.lock().end();
                } else {
                    meter.begin(now, (from, replicator.taken()), &cloud.backlog);
                }
            }
        }
        // Another thread may have followed a later value, whose members this one lacks.
        if replicator.needs_head() && reviewed.0 == chains.epoch {
            replicator.open_head(now, &self.candidates(turn.view, &chains), || self.sizes());
        }
        // Writes that wait for disk space need the fsync of the digest that frees it.
        let wants_sync = (replicator.synced() < log.urgent_offset()
            && log.urgent_offset() <= replicator.taken())
            || (is_throttled && replicator.is_releasing());
        if replicator.send(now, wants_sync, &mut Frames { outbound: &self.outbound, turn }) {
            self.due.wake_at(now + PROBE_AFTER);
        }
        let is_due = |(segment, _): &(SegmentNumber, _)| {
            *segment != anchored.0 || REVIEW_EVERY <= now.since(anchored.1)
        };
        let anchor = replicator.wanted_anchor().filter(is_due).map(|(segment, backups)| {
            turn.outbox.count_many(Metric::LogAnchors, (segment != anchored.0).into());
            *anchored = (segment, now);
            ControlMessage::Anchor(replicator.id, Anchor { segment, backups })
        });
        drop(guard);
        committed.into_iter().for_each(|batch| self.send_replies(turn, batch));
        anchor.into_iter().for_each(|anchor| self.consensus.tell_leader(turn, anchor));
    }

    fn sizes(&self) -> Vec<(u16, Size)> {
        let replica = &self.shared.replica;
        let size = |partition| {
            let size = replica.size(partition);
            (partition, Size { bytes: size.live_bytes as u64, records: size.records as u64 })
        };
        replica.partitions_held().into_iter().take(SIZES_MAX).map(size).collect()
    }

    /// With `backups`, the mark to pass to [`Self::round_after`].
    pub(crate) fn log_mark(&self) -> Option<u64> {
        self.ramcloud.as_deref().map(RamCloud::log_mark)
    }

    /// Requests the round that commits what was read after a mark.
    pub(crate) fn round_after(&self, mark: u64) -> Option<u64> {
        Some(self.request_round(self.ramcloud.as_deref()?, mark))
    }

    /// Returns when to ask again if a round has not ended, and schedules a tick for then.
    pub(crate) fn poll_round(&self, now: Instant, round: u64) -> Option<Instant> {
        self.ramcloud.as_deref().filter(|cloud| !cloud.has_ended(round))?;
        self.due.wake_at(now + ROUND_POLL_EVERY);
        // An earlier tick cancels this wake-up, so every tick must poll.
        Some(now + Duration::from_nanos(1))
    }

    /// Whether the next round can carry a write in time.
    #[inline]
    pub(super) fn round_admission(&self, turn: &Turn<'_>, request: &Request<'_>) -> Admission {
        let Some(cloud) = self.ramcloud.as_deref().filter(|it| it.backlog.is_full(it.log.end())) else {
            return Admission::Admit;
        };
        let has_queue =
            |(index, member): (u16, &Member)| member.peer.flow.has_queue() && turn.is_usable(index);
        if !(0..).zip(turn.view.members()).any(has_queue) {
            return Admission::Admit;
        }
        let is_large = request.action().is_some_and(|action| action.may_write_much());
        let waited = Duration::from_millis(request.waited_ms.into());
        cloud.backlog.admission(cloud.log.end(), is_large, waited)
    }

    /// Requests a round for a result that was computed after this [`RamCloud::log_mark`], and returns the round's
    /// number. If that log has ended, the round never ends.
    #[must_use]
    pub fn request_round(&self, cloud: &RamCloud, mark: u64) -> u64 {
        self.due.wake_at(Instant::ZERO);
        cloud.replies.lock().request(mark)
    }

    fn send_replies(&self, turn: &mut Turn<'_>, Batch { replies, values }: Batch) {
        let mut joined = shared::replies::Replies::default();
        for Reply { client, status, value, received_at } in replies {
            if received_at != Instant::ZERO {
                turn.outbox.time(if client.mutates { Timer::Commit } else { Timer::RemoteRead }, received_at);
                if self.shared.watch.needs_attention(turn.now, received_at) {
                    let (kind, began) = (if client.mutates { "put" } else { "get" }, received_at);
                    let request = Finished {
                        client: &client,
                        key: None,
                        kind,
                        began,
                        asked_at: None,
                        held: Duration::ZERO,
                    };
                    self.shared.note_finished(turn, request, &|| waited_for_sender(turn, "backup node"));
                }
            }
            match client.mutates.then(|| self.shared.commit(turn, Evidence::AtTail(status))).flatten() {
                Some(committed) => self.shared.acknowledge_into(
                    turn,
                    &mut joined,
                    &client,
                    committed,
                    value.map(|(place, _)| &values[place]),
                ),
                None => {
                    let value = value.map(|(place, version)| Value { bytes: &values[place], version });
                    self.shared.reply_into(
                        turn,
                        &mut joined,
                        &client,
                        &Response { value, ..Response::of_status(client.id, status) },
                    );
                }
            }
        }
        self.shared.send_replies(turn, joined);
    }

    pub(super) fn on_backup_space(&self, now: Instant, from: Id, space: BackupSpace) {
        if let Some(cloud) = self.ramcloud.as_deref() {
            cloud.admission.spaces.lock().insert(from, (space, now));
        }
    }

    /// The disk space that a member has last reported; unlimited if there is no report.
    fn space_of(&self, id: Id) -> BackupSpace {
        let report =
            self.ramcloud.as_deref().and_then(|cloud| cloud.admission.spaces.lock().get(&id).copied());
        report.map_or(BackupSpace::UNLIMITED, |(space, _)| space)
    }

    /// The members that can back up this node's log.
    pub(super) fn candidates(&self, view: &ClusterView, chains: &Chains) -> Vec<Candidate> {
        let others = chains.members.iter().filter(|(id, member)| member.is_active && **id != self.me);
        let candidate = |(&id, member): (&Id, &super::chains::Member)| Candidate {
            backup: backup_of(id, member.process),
            site: view.current().site_of(MemberId(id)),
            is_leaving: view
                .index_of(MemberId(id))
                .is_some_and(|index| view.member(index).peer.member_status().leaving),
            space: self.space_of(id),
        };
        others.filter(|(id, _)| !super::withdrawal::has_withdrawn(view, **id)).map(candidate).collect()
    }
}

struct Frames<'a, 'b> {
    outbound: &'a Outbound,
    turn: &'a mut Turn<'b>,
}

impl Transport for Frames<'_, '_> {
    fn send(&mut self, to: Id, append: &Append, chunk: [&[u8]; 2], is_retry: bool) {
        self.turn.outbox.count_many(Metric::Retransmissions, is_retry.into());
        self.outbound.send(self.turn, to, &Body::Append(*append, chunk), 0);
    }

    fn round_trip(&self, to: Id) -> Duration {
        self.turn.timeout([MemberId(to)])
    }
}
