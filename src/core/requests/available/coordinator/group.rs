//! Write groups: the writes of one operation list, replicated with one pending entry and one frame per replica and MTU.
//!
//! A group covers only holders that answer; [`super::grouping`] decides what joins one. At the first refusal or timeout it
//! is split into ordinary [`WriteOp`]s, which retransmit and store hints.
//!
//! Invariant: a group commits when each of its writes satisfies the write rule, and stays until every replica has them all.

use super::Coordinator;
use super::group_replies::{Finished, GroupReplies};
use super::leadership::Permit;
use super::replicate::count_write;
use super::write_op::{Ack, Counted, Found, Kind, Route, WriteOp};
use crate::cluster::Turn;
use crate::cluster::link::DATAGRAM_VALUE_BYTES_MAX;
use crate::requests::op::Requester;
use crate::requests::shared::commit::GroupCommitted;
use crate::requests::shared::entries::Scatter;
use crate::requests::shared::pending::Disposition;
use crate::requests::shared::replies::Replies;
use crate::requests::shared::targets::{GroupTarget, Target, TargetState};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use violet_base::ids::{RequestKey, Token, Version};
use violet_base::metrics::Metric;
use violet_base::peer::{Fallback, GroupOutcome, Message};
use violet_base::time::{Duration, Instant};
use violet_wire::Key;

/// Writes that are stored here and wait for their other replicas. Masks have a bit per write.
#[derive(Clone, Debug)]
pub(crate) struct WriteGroup {
    writes: Arc<GroupedWrites>,
    sent_at: Instant,
    targets: Vec<GroupTarget>,
    /// A bit for each write whose key had a value at another replica.
    existed: u64,
    /// In sync mode, the log offset after its writes.
    logged_until: u64,
    ack: Ack,
}

/// The part of a group that never changes.
#[derive(Debug, Default)]
pub(super) struct GroupedWrites {
    pub(super) received_at: Instant,
    pub(super) all: Vec<GroupedWrite>,
    /// The bytes that the writes' `payload` and `counted_item` ranges index.
    pub(super) buffer: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct GroupedWrite {
    pub(super) client: Requester,
    pub(super) request: RequestKey,
    pub(super) key: Key,
    pub(super) partition: u16,
    pub(super) kind: Kind,
    pub(super) is_refresh: bool,
    pub(super) had_value: bool,
    pub(super) version: Version,
    pub(super) had_tombstone: bool,
    pub(super) permit: Permit,
    pub(super) fallback: Option<Fallback>,
    /// The range of the reply's value in the group's buffer.
    pub(super) payload: Range<u32>,
    /// The range of a counter command's item in the group's buffer. With `client_version` it forms a [`Counted`].
    pub(super) counted_item: Range<u32>,
    pub(super) client_version: i32,
}

impl Coordinator {
    /// Sends a group to its replicas, and counts its writes as in flight.
    #[inline(never)]
    pub(super) fn start_group(&self, turn: &mut Turn<'_>, writes: GroupedWrites, scatter: &Scatter) {
        // Unlike a counter, a version does not repeat after a restart, so a late response cannot match another group.
        let token = self.shared.clock.next(turn.now).time;
        scatter.send(&self.shared, turn, |entries| Message::Writes { token, entries });
        let mut group = WriteGroup {
            writes: Arc::new(writes),
            sent_at: turn.now,
            targets: scatter.targets(turn),
            existed: 0,
            logged_until: self.shared.log_end(),
            ack: Ack::Pending,
        };
        if let Some(committed) = self.try_commit_group(turn, &mut group) {
            self.finish_group(turn, &group, &committed);
        }
        let count =
            |target: &GroupTarget| count_write(turn, target.member, target.waiting.count_ones().into());
        let farthest = group.targets.iter().map(count).max().unwrap_or_default();
        self.grouped_writes.fetch_add(group.writes.all.len(), Ordering::Relaxed);
        let bytes = scatter.entries.as_bytes().len();
        let streams = group
            .targets
            .iter()
            .filter(|_| DATAGRAM_VALUE_BYTES_MAX < bytes)
            .filter_map(|it| turn.view.index_of(it.member));
        let timeout =
            streams.map(|to| turn.view.member(to).peer.flow.timeout(bytes)).fold(farthest, Duration::max);
        let is_lossy = |it: &GroupTarget| {
            turn.view.index_of(it.member).is_some_and(|to| turn.view.member(to).peer.flow.is_lossy())
        };
        let margin =
            if group.targets.iter().any(is_lossy) { self.resend_margin(turn) } else { self.ack_timeout() };
        self.groups.insert(token, turn.now + margin + timeout, group);
    }

    /// Commits a group at most once.
    fn try_commit_group(&self, turn: &Turn<'_>, group: &mut WriteGroup) -> Option<GroupCommitted> {
        let committed = self.shared.commit_group(turn, &group.targets, group.logged_until)?;
        (std::mem::replace(&mut group.ack, Ack::Sent) != Ack::Sent).then_some(committed)
    }

    /// Handles a replica's response to one frame of a group.
    #[inline(never)]
    pub fn on_group_stored(&self, turn: &mut Turn<'_>, from: u16, token: Token, mut outcome: GroupOutcome) {
        let member = turn.view.member(from);
        if inject!(self.shared.replica, groups_ignore_refusals) {
            outcome.applied |= std::mem::take(&mut outcome.failed);
        }
        // The copy is of a committed group that stays in the table, where another worker may end it.
        let (mut committed, mut copy) = (None, None);
        let changed = self.groups.update(token, |group| {
            if let Some(target) = group.targets.iter_mut().find(|target| target.member == member.id) {
                member.peer.count_writes(-i64::from((target.waiting & outcome.applied).count_ones()));
                target.waiting &= !outcome.applied;
                group.existed |= outcome.existed;
            }
            committed = self.try_commit_group(turn, group);
            let stays = outcome.failed == 0 && !group.is_complete();
            copy = (stays && committed.is_some()).then(|| group.clone());
            (if stays { Disposition::Keep } else { Disposition::Remove }, group.sent_at)
        });
        let Some((sent_at, removed)) = changed else { return turn.outbox.count(Metric::PeerUnexpected) };
        self.usual_ack.note(turn.now.since(sent_at).saturating_sub(member.peer.round_trip()));
        member.peer.note_reply(turn.now, self.shared.settings.hint_after);
        if let (Some(committed), Some(group)) = (committed, removed.as_ref().or(copy.as_ref())) {
            self.finish_group(turn, group, &committed);
        }
        match removed {
            Some(group) if group.is_complete() => {
                self.grouped_writes.fetch_sub(group.writes.all.len(), Ordering::Relaxed);
            }
            Some(group) => self.split_group(turn, &group),
            None => {}
        }
    }

    pub(super) fn on_group_timeout(&self, turn: &mut Turn<'_>, token: Token) {
        if let Some(((), Some(group))) = self.groups.update(token, |_| (Disposition::Remove, ())) {
            self.split_group(turn, &group);
        }
    }

    fn finish_group(&self, turn: &mut Turn<'_>, group: &WriteGroup, committed: &GroupCommitted) {
        let (mut replies, view) =
            (GroupReplies::new(Replies::default(), group.writes.received_at), turn.view);
        for (place, write) in group.writes.all.iter().enumerate() {
            let GroupedWrite { ref client, request, kind, .. } = *write;
            if !self.may_acknowledge(turn, client, write.partition, group.writes.received_at) {
                self.finish_unacknowledged(turn, &self.op_of(group, place));
                continue;
            }
            let finished = Finished { client, request, kind, payload: group.writes.bytes(&write.payload) };
            let replicas = group.targets_of(place).filter_map(|target| view.index_of(target.member));
            replies.add(
                self,
                turn,
                &finished,
                committed.with_status(kind.status(group.existed(place))),
                replicas,
            );
        }
        if self.shared.watch.needs_attention(turn.now, group.writes.received_at) {
            self.report_group(turn, &group.writes, group.sent_at);
        }
        replies.send(&self.shared, turn);
    }

    #[cold]
    fn split_group(&self, turn: &mut Turn<'_>, group: &WriteGroup) {
        turn.outbox.count(Metric::GroupsSplit);
        for target in &group.targets {
            count_write(turn, target.member, -i64::from(target.waiting.count_ones()));
        }
        let tokens: Vec<Token> = group.writes.all.iter().map(|_| self.writes.token()).collect();
        // Insert all before retransmitting any, so that a write sees later ones of its key as in flight.
        for (place, token) in tokens.iter().enumerate() {
            self.wait_or_finish(turn, *token, self.op_of(group, place));
        }
        self.grouped_writes.fetch_sub(tokens.len(), Ordering::Relaxed);
        tokens.into_iter().for_each(|token| self.write_to_rest(turn, token));
    }

    fn op_of(&self, group: &WriteGroup, place: usize) -> WriteOp {
        let (writes, write) = (&group.writes, &group.writes.all[place]);
        let targets = group.targets_of(place).map(|target| Target {
            member: target.member,
            hint_for: write.fallback.filter(|it| it.holder == target.member).map(|it| it.hint_for),
            state: if target.waiting >> place & 1 == 1 {
                TargetState::Waiting
            } else {
                TargetState::Acknowledged
            },
            sent_at: group.sent_at,
        });
        let counted =
            |item: &[u8]| Box::new(Counted { item: item.into(), client_version: write.client_version });
        WriteOp {
            began: writes.received_at,
            executed_at: group.sent_at,
            request: write.request,
            client: write.client,
            key: write.key,
            partition: write.partition,
            version: write.version,
            kind: write.kind,
            asks_removal: write.kind.removes(),
            is_refresh: write.is_refresh,
            rule: self.shared.settings.write_rule,
            found: Found::at_coordinator(group.existed(place)),
            ack: group.ack,
            route: Route::FanOut,
            late_at: Instant::ZERO,
            restarts: 0,
            waits_for: None,
            had_tombstone: write.had_tombstone,
            permit: Some(write.permit.clone()),
            payload: writes.bytes(&write.payload).map(Box::from),
            counted: writes.bytes(&write.counted_item).map(counted),
            targets: targets.collect(),
        }
    }
}

impl WriteGroup {
    pub(super) fn position(&self, is_it: impl Fn(&Key, Version) -> bool) -> Option<usize> {
        self.writes.all.iter().position(|write| is_it(&write.key, write.version))
    }

    /// The writes whose clients still wait.
    pub(super) fn unanswered(&self) -> usize {
        if self.ack == Ack::Sent { 0 } else { self.writes.all.len() }
    }

    fn is_complete(&self) -> bool {
        self.targets.iter().all(|target| target.waiting == 0)
    }

    fn existed(&self, place: usize) -> bool {
        self.writes.all[place].had_value || self.existed >> place & 1 == 1
    }

    fn targets_of(&self, place: usize) -> impl Iterator<Item = &GroupTarget> {
        self.targets.iter().filter(move |target| target.sent >> place & 1 == 1)
    }
}

impl GroupedWrites {
    /// Lets `write` append to the buffer, and returns the range of the new bytes.
    #[inline]
    pub(super) fn keep(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Range<u32> {
        let start = self.buffer.len() as u32;
        write(&mut self.buffer);
        start..self.buffer.len() as u32
    }

    /// The bytes in a range from [`Self::keep`]; `None` if the range is empty.
    #[inline]
    pub(super) fn bytes(&self, range: &Range<u32>) -> Option<&[u8]> {
        (!range.is_empty()).then(|| &self.buffer[range.start as usize..range.end as usize])
    }
}
