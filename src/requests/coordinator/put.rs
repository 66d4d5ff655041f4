//! PUT and REMOVE at the coordinator: routing, versions, space, and the answer.
//!
//! A mutation goes to the first usable holder of its key (Dynamo, 4.5). The coordinator gives it a
//! version, keeps it, and has it replicated (`replicate`); the client is answered when the write rule
//! is satisfied. A removal of a key that the coordinator does not hold asks the others to remove it if
//! *they* hold it, and its status is what they say together.
//!
//! When a replica has no memory for a new key the write is undone everywhere before the client is told "out of space":
//! a key whose PUT was refused must not be readable. A larger value for an old key is refused before it replaces
//! anything (`room`).

use super::replicate::{Phase, WriteOp};
use crate::cluster::HolderInfo;
use crate::ids::{RequestKey, Token, Version};
use crate::metrics::Metric;
use crate::peer::{CompletionRecord, Message, Write, WriteOutcome};
use crate::requests::front_end::siblings;
use crate::requests::shared::mutation::{Change, Mutation};
use crate::requests::shared::reply_cache::Progress;
use crate::requests::{Arrival, Client, Coordinator, InlineVec, Turn};
use crate::time::{Duration, Instant};
use violet_client::{Format, Response, Status};

/// After this long every replica that answers reads knows of a removal, however busy they all are.
const REMOVAL_KNOWN_AFTER: Duration = Duration::from_secs(5);
/// A replica that had no memory is not offered new keys for this long.
const SPACE_PAUSE: Duration = Duration::from_millis(200);

impl Coordinator {
    pub(crate) fn start_write(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, mutation: &Mutation<'_>) {
        if self.writes.is_full() {
            return self.shared.shed(turn, &arrival.client, Metric::ShedPending);
        }
        // A read-only node refuses in `run_write`, once it knows that the request is not a retry of an executed one.
        if self.shared.replica.is_behind() && !self.shared.replica.is_read_only() {
            return self.shared.shed(turn, &arrival.client, Metric::ShedDisk);
        }
        let me = turn.view.me();
        if mutation
            .holders
            .iter()
            .any(|holder| holder.member != me && self.shared.is_full(turn, holder.member))
        {
            // No other stands in: a member that is merely congested goes on serving what it has, and must not miss a
            // write.
            return self.shared.shed(turn, &arrival.client, Metric::ShedPeerFull);
        }
        if let Some(other) = self.holder.take_over(turn, &mutation.key) {
            return self.shared.forward(turn, other, arrival);
        }
        let token = self.writes.token();
        let Ok(resumed) = self.admit(turn, arrival, token) else { return };
        let (partition, holders) = (mutation.partition, mutation.holders);
        let room = if resumed { None } else { self.room_for(turn, mutation) };
        let may_be_known = !resumed
            && (self.has_waited_long(arrival.waited)
                || self.stands_in_as_coordinator(turn, partition)
                || self.shared.may_have_missed_requests(turn, partition, holders));
        let has_room = room.is_none_or(|room| self.holder.keep_room(turn, &room));
        if !has_room && !may_be_known {
            return self.refuse_space(turn, partition, &arrival.client, arrival.request);
        }
        if may_be_known || room.is_some() {
            let mut others = turn.view.rememberers(partition);
            others.extend(holders.iter().map(|holder| holder.member));
            others.sort_unstable();
            others.dedup();
            let usable = |member: &u16| turn.is_usable(*member);
            others.retain(|member| *member != turn.view.me() && usable(member));
            if !others.is_empty() {
                return self.check_completion(turn, arrival, partition, &others, room.filter(|_| has_room));
            }
        }
        self.run_write(turn, token, arrival, mutation, resumed);
    }

    /// Executes an admitted mutation, or finishes one that another coordinator began (`resumed`).
    pub(super) fn run_write(
        &self,
        turn: &mut Turn<'_>,
        token: Token,
        arrival: &Arrival<'_>,
        mutation: &Mutation<'_>,
        resumed: bool,
    ) {
        let Mutation { partition, key, change, holders } = *mutation;
        turn.outbox.count(Metric::WritesCoordinated);
        let meta = self.shared.replica.meta(partition, &key);
        let existed = meta.is_some_and(|meta| !meta.removed);
        let is_known = holders.iter().any(|holder| holder.primary);
        let mut op = WriteOp {
            began: turn.now - arrival.waited,
            request: arrival.request,
            client: arrival.client,
            key,
            partition,
            version: Version::default(),
            phase: Phase::Writing,
            removal: change.is_removal(),
            only_if_present: change.is_removal() && !existed && is_known,
            // With no replica in reach no member knows whether the key existed: the removal is kept, with hints, like a
            // write, and ends as one.
            existed: existed || (change.is_removal() && !is_known),
            was_missed: false,
            finds_removed: false,
            answered: false,
            moving: holders.iter().any(|holder| holder.former),
            restarts: 0,
            promised: false,
            chained: false,
            is_repeated: false,
            waits_for: None,
            reply: siblings::first_reply(&change),
            targets: InlineVec::new(),
        };
        if resumed {
            // Another coordinator's write was applied here; finish that one, do not run it again. When nothing is here it
            // was wiped since, and with it all that was written before.
            op.existed = true;
            op.only_if_present = false;
            let wiped = Version { time: self.shared.replica.wiped_at(), writer: 0 };
            op.version = meta.map_or(wiped, |meta| meta.version);
            return self.replicate(turn, token, op, holders);
        }
        if let Some(meta) = meta.filter(|meta| meta.removed && change.is_removal()) {
            return self.remove_removed(turn, token, op, meta.version, holders);
        }
        if self.shared.replica.is_read_only() {
            turn.outbox.count(Metric::RefusedReadOnly);
            return self.refuse_space(turn, op.partition, &op.client, op.request);
        }
        if let Some(meta) = meta {
            self.shared.clock.observe(meta.version.time);
        }
        if !change.is_removal() && !existed && self.lacks_space(turn, holders) {
            return self.refuse_space(turn, op.partition, &op.client, op.request);
        }
        let value = match change {
            Change::Put(value) if !meta.is_some_and(|meta| meta.is_set()) => Some(value),
            Change::Remove => None,
            Change::Put(_) | Change::PutWithContext(..) => {
                return self.run_set_write(turn, token, op, &change, holders);
            }
        };
        if let Some(fast_path) = &arrival.fast_path {
            // Whatever becomes of it, what is written later has a later version than its witnesses know.
            self.shared.clock.observe(fast_path.version.time);
        }
        let fast_path =
            arrival.fast_path.filter(|fast_path| self.takes_version(turn, fast_path, meta, holders));
        op.version =
            fast_path.map_or_else(|| self.shared.clock.next(turn.now), |fast_path| fast_path.version);
        let write = Write { key, version: op.version, value, is_set: false, request: op.request };
        if !op.only_if_present {
            let (outcome, _) = self.shared.replica.apply(partition, &write, existed, false);
            if outcome == WriteOutcome::NoSpace {
                return self.refuse_space(turn, op.partition, &op.client, op.request);
            }
        }
        if !self.send_chained(turn, token, &mut op, &write, holders) {
            self.send_writes(turn, token, &mut op, &write, holders);
        }
        if let Some(fast_path) = &fast_path {
            op.promised = true;
            self.promise(turn, op.client.front_end, fast_path);
        }
        self.wait_or_finish(turn, token, op);
    }

    /// A removal of what was removed before changes nothing. But its client may rely on "no such key", so every replica
    /// must know of the removal, which is certain only some time after it: until then the replicas are told again.
    fn remove_removed(
        &self,
        turn: &mut Turn<'_>,
        token: Token,
        mut op: WriteOp,
        removed: Version,
        holders: &[HolderInfo],
    ) {
        let since = self.shared.clock.latest(turn.now).since(Instant::from_nanos(removed.time));
        let since = if inject!(self.shared.replica, absence_is_not_awaited) { Duration::MAX } else { since };
        (op.only_if_present, op.existed) = (false, false);
        if REMOVAL_KNOWN_AFTER < since {
            self.add_targets(turn, &mut op, holders);
            return self.finish(turn, &op);
        }
        op.finds_removed = true;
        op.version = removed;
        self.replicate(turn, token, op, holders);
    }

    /// Whether a replica of a new key said lately that it has no memory.
    fn lacks_space(&self, turn: &Turn<'_>, holders: &[HolderInfo]) -> bool {
        let refused = |holder: &HolderInfo| {
            turn.view.member(holder.member).peer.refused_space_within(turn.now, SPACE_PAUSE)
        };
        holders.iter().any(refused)
    }

    /// Nothing of it is kept anywhere. A repeat that is on its way yet must not find room: its client has been told, and may
    /// have written something else by then.
    pub(crate) fn refuse_space(
        &self,
        turn: &mut Turn<'_>,
        partition: u16,
        client: &Client,
        request: RequestKey,
    ) {
        turn.outbox.count(Metric::RefusedSpace);
        self.shared.reply_cache.refuse(turn.now, request);
        if client.fast_path != 0 {
            // The other owners may be its witnesses. They would not say what they hold until they had asked, and pass it
            // on if this node died before.
            let message = Message::Completion { token: request.short(), known: CompletionRecord::Nothing };
            for &owner in turn.view.replicas_of(partition) {
                if owner != turn.view.me() {
                    self.shared.send(turn, owner, &message);
                }
            }
        }
        self.shared.answer(turn, client, &Response::of_status(client.id, Status::OutOfSpace));
    }

    /// Answers the client and records what it was told.
    pub(super) fn finish(&self, turn: &mut Turn<'_>, op: &WriteOp) {
        let status = op.status();
        if status == Status::OutOfSpace {
            turn.outbox.count(Metric::WritesUndone);
            return self.refuse_space(turn, op.partition, &op.client, op.request);
        }
        self.shared.reply_cache.record(turn.now, op.request, Progress::Done(status));
        self.tell_watchers(turn, op, turn.now, "answered by its coordinator, which wrote to all replicas");
        if status == Status::NoSuchKey {
            // No record tells of this request.
            self.shared.replica.note_done(
                self.shared.clock.latest(turn.now),
                op.request,
                status.code(Format::Protobuf),
            );
        }
        if op.only_if_present || status == Status::NoSuchKey {
            self.tell_holders(turn, op);
        }
        self.shared.answer_mutation(turn, &op.client, status, op.reply.as_deref());
    }

    /// Tells who watches how long a write took.
    pub(crate) fn tell_watchers(&self, turn: &Turn<'_>, op: &WriteOp, ended: Instant, how: &str) {
        if self.shared.watch.is_on(turn.now) {
            let (name, took) = (if op.removal { "remove" } else { "put" }, ended.since(op.began));
            self.shared.watch.on_answered(turn.now, &op.key, name, took, || how.to_owned());
        }
    }

    /// A removal of what was not here left no write of its own at the other holders, and so no record, or one that does
    /// not say how it ended. One of them may coordinate when the request is repeated, and something is here by then.
    fn tell_holders(&self, turn: &mut Turn<'_>, op: &WriteOp) {
        let message = Message::Finished { request: op.request, existed: op.status() == Status::Success };
        for target in &op.targets {
            if let Some(to) = turn.view.index_of(target.member) {
                self.shared.send(turn, to, &message);
            }
        }
    }
}
