//! PUT and REMOVE at the coordinator: admission control, last-write-wins versioning and the reply.
//!
//! A REMOVE of an absent key normally writes a tombstone too;
//! [`needs_tombstone`](crate::replica::state::Rules::needs_tombstone) has the exceptions. If the coordinator has no
//! record, the status depends on whether another holder had a value.
//!
//! A refused PUT must not be readable. A new key that does not fit on a replica is [rolled back](super::undo) before
//! the "out of space" reply, and a larger value is [refused](super::room) before it replaces anything.
//!
//! Invariant: checking the current record, assigning the version and storing the write are one atomic engine call.

use super::siblings;
use super::write_op::{Ack, Found, Kind, Phase, Route, TargetState, WriteOp};
use crate::cluster::HolderInfo;
use crate::config::WriteRule;
use crate::ids::{Form, RequestKey, Token, Version};
use crate::metrics::Metric;
use crate::peer::{CompletionRecord, Message, Write, WriteOutcome};
use crate::requests::shared::commit::Committed;
use crate::requests::shared::mutation::{Change, Mutation};
use crate::requests::shared::reply_cache::{Cost, Progress};
use crate::requests::{Arrival, Client, Coordinator, InlineVec, Shared, Turn};
use crate::storage::{ColdValue, Meta};
use crate::time::{Duration, Instant};
use violet_client::{Format, Key, Response, Status};

/// A record of this age has reached every serving replica, even under load.
pub(super) const REMOVAL_KNOWN_AFTER: Duration = Duration::from_secs(5);
/// A replica that had no memory is not offered new keys for this long.
pub(super) const SPACE_PAUSE: Duration = Duration::from_millis(200);

/// What a mutation does, given the key's current record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plan {
    /// Store it and replicate it.
    Store,
    /// The same under the version that its witnesses know.
    StoreWitnessed,
    /// Update a set of siblings.
    UpdateSet,
    /// Store nothing here, and have the other holders remove what they have.
    AskHolders,
    /// Replicate the existing tombstone.
    RepeatTombstone,
    /// Every replica has the tombstone already.
    Nothing,
    /// There is no space.
    Refuse,
}

impl Coordinator {
    pub(crate) fn start_write(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, mutation: &Mutation<'_>) {
        if let Some(reason) = self.overload(turn, mutation.holders) {
            return self.shed_write(turn, arrival, reason);
        }
        if let Some(other) = self.holder.take_over(turn, &mutation.key) {
            return self.shared.forward(turn, other, arrival);
        }
        let token = self.writes.token();
        let has_result = matches!(mutation.change, Change::Item(command) if command.verb.counts());
        let cost = Cost { has_result, ..Shared::cost(turn, mutation.holders.len()) };
        let Ok(resumed) = self.admit(turn, arrival, cost) else { return };
        let (partition, holders) = (mutation.partition, mutation.holders);
        let room = if resumed { None } else { self.room_for(turn, mutation) };
        let may_be_known = !resumed
            && (self.has_waited_long(arrival.waited, arrival.hops)
                || self.took_over_recently(turn, partition)
                || self.shared.may_have_missed_requests(turn, partition, holders));
        let has_room = room.is_none_or(|room| self.holder.reserve_memory(turn, &room));
        if !has_room && !may_be_known {
            return self.refuse_space(turn, partition, &arrival.client, arrival.request);
        }
        if may_be_known || room.is_some() {
            let mut others = turn.view.completion_holders(partition);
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

    /// The reason to shed a write, if there is one.
    fn overload(&self, turn: &Turn<'_>, holders: &[HolderInfo]) -> Option<Metric> {
        let is_congested =
            |holder: &HolderInfo| holder.member != turn.view.me() && self.shared.is_full(turn, holder.member);
        if self.room_for_writes() == 0 {
            Some(Metric::ShedPending)
        } else if self.shared.replica.is_behind() && !self.shared.replica.is_read_only() {
            // A read-only node answers "out of space" instead.
            Some(Metric::ShedDisk)
        } else {
            // A congested replica still serves reads, so no fallback can take its place.
            holders.iter().any(is_congested).then_some(Metric::ShedPeerFull)
        }
    }

    /// Sheds a request unless it is a retry: after "overloaded" a client resends under a new ID, which executes again.
    pub(crate) fn shed_write(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, reason: Metric) {
        let known = self.shared.reply_cache.look_up(turn.now, arrival.id());
        match known.filter(|_| !inject!(self.shared.replica, retries_are_shed)) {
            None => self.shared.shed(turn, &arrival.client, reason),
            Some(Progress::Done(status)) => {
                self.shared.answer_again(turn, &arrival.client, arrival.datagram, status)
            }
            Some(Progress::Retired) => self.shared.drop_retired(turn, &arrival.client),
            Some(Progress::Running | Progress::Asking | Progress::Replicated) => {
                turn.outbox.count(Metric::DroppedDuplicate)
            }
        }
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
        let mut op = self.new_op(turn, arrival, mutation);
        if resumed {
            // If no record is left, a wipeout has erased the write and all earlier ones.
            let wiped = Version { time: self.shared.replica.wiped_at(), writer: 0 };
            op.version = self.shared.replica.meta(partition, &key).map_or(wiped, |meta| meta.version);
            (op.found, op.payload) = (Found::Everywhere, self.shared.retry_payload(turn, arrival.datagram));
            return self.replicate(turn, token, op, holders).unwrap_or_else(|cold| {
                self.shared.record(turn, arrival.request, Progress::Replicated);
                self.restart_later(turn, arrival, &key, cold);
            });
        }
        if let Change::Item(command) = change {
            return self.run_item_write(turn, token, op, (mutation, command)).unwrap_or_else(|cold| {
                self.shared.reply_cache.forget(arrival.request);
                self.restart_later(turn, arrival, &key, cold);
            });
        }
        let mut write =
            Write { key, version: op.version, value: change.value(), form: Form::Plain, request: op.request };
        if change.is_removal() && self.shared.replica.meta(partition, &key).is_none_or(|meta| meta.removed) {
            // After a restart, a request in the log counts as a success. `finish` logs the actual outcome.
            write.request = RequestKey(0);
        }
        let mut plan = Plan::Refuse;
        let may_be_stale = change.is_removal() && self.may_have_stale_tombstone(turn, mutation);
        let outcome = self.shared.replica.apply_if(partition, &write, |mut meta| {
            if let Some(tombstone) = meta.take_if(|meta| may_be_stale && meta.removed) {
                self.shared.clock.observe(tombstone.version.time);
                op.replaced_tombstone = Some(tombstone.version);
            }
            plan = self.plan(turn, arrival, mutation, meta, &mut op);
            matches!(plan, Plan::Store | Plan::StoreWitnessed).then_some(op.version)
        });
        (write.version, write.request) = (op.version, op.recorded_request());
        match if outcome == Some(WriteOutcome::NoSpace) { Plan::Refuse } else { plan } {
            Plan::Refuse => return self.refuse_space(turn, partition, &op.client, op.request),
            Plan::UpdateSet | Plan::RepeatTombstone => {
                let started = match plan {
                    Plan::UpdateSet => self.run_set_write(turn, token, op, &change, holders),
                    _ => self.replicate(turn, token, op, holders),
                };
                return started.unwrap_or_else(|cold| {
                    self.shared.reply_cache.forget(arrival.request);
                    self.restart_later(turn, arrival, &key, cold);
                });
            }
            Plan::Nothing => {
                self.add_targets(turn, &mut op, holders);
                op.targets.iter_mut().for_each(|target| target.state = TargetState::Acknowledged);
            }
            Plan::Store | Plan::StoreWitnessed | Plan::AskHolders => {
                if !self.send_chained(turn, token, &mut op, &write, holders) {
                    self.send_writes(turn, token, &mut op, &write, holders);
                }
            }
        }
        if let (Plan::StoreWitnessed, Some(fast_path)) = (plan, &arrival.fast_path) {
            op.ack = Ack::Delegated;
            self.promise(turn, op.client.front_end, fast_path);
        }
        self.wait_or_finish(turn, token, op);
    }

    /// Runs a mutation again when the key's value is in memory.
    #[cold]
    fn restart_later(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, key: &Key, cold: ColdValue) {
        if self.shared.park_request(turn, arrival, key, cold).is_err() {
            self.shed_write(turn, arrival, Metric::ShedColdReads);
        }
    }

    /// Whether a tombstone here may be left from an earlier outage, so that the replicas must decide a REMOVE's status.
    fn may_have_stale_tombstone(&self, turn: &Turn<'_>, mutation: &Mutation<'_>) -> bool {
        !self.shared.rules.state(turn.view, mutation.partition).has_current_records()
            && mutation.holders.iter().any(|holder| holder.primary && holder.member != turn.view.me())
            && !self.is_writing(&mutation.key)
    }

    fn new_op(&self, turn: &Turn<'_>, arrival: &Arrival<'_>, mutation: &Mutation<'_>) -> WriteOp {
        WriteOp {
            began: turn.now - arrival.waited,
            request: arrival.request,
            client: arrival.client,
            key: mutation.key,
            partition: mutation.partition,
            version: Version::default(),
            kind: if mutation.change.is_removal() { Kind::Remove } else { Kind::Put },
            rule: match self.shared.settings.write_rule {
                // The majorities of two layouts need not intersect.
                WriteRule::Quorum if mutation.holders.iter().any(|holder| holder.former) => {
                    WriteRule::AllLive
                }
                rule => rule,
            },
            phase: Phase::Writing,
            found: Found::Unknown,
            ack: Ack::Pending,
            route: Route::FanOut,
            restarts: 0,
            waits_for: None,
            replaced_tombstone: None,
            payload: siblings::default_payload(&mutation.change),
            counted: None,
            transfer_ms: 0,
            targets: InlineVec::new(),
        }
    }

    /// Checks the current record and assigns the version. It runs under the engine's lock of the key.
    fn plan(
        &self,
        turn: &Turn<'_>,
        arrival: &Arrival<'_>,
        mutation: &Mutation<'_>,
        meta: Option<Meta>,
        op: &mut WriteOp,
    ) -> Plan {
        let (clock, holders) = (&self.shared.clock, mutation.holders);
        if op.kind == Kind::Remove
            && meta.is_none_or(|meta| meta.removed)
            && self.shared.rules.needs_tombstone(turn, self.shared.is_short(turn, holders))
        {
            let removed_at = meta.map_or(0, |tombstone| tombstone.version.time);
            clock.observe(removed_at);
            op.version = clock.next(turn.now);
            op.kind = if meta.is_some() { Kind::RemoveAgain } else { Kind::RemoveAbsent };
            // With no replica reachable the key is assumed to exist.
            op.found = Found::at_coordinator(!holders.iter().any(|holder| holder.primary));
            return if inject!(self.shared.replica, absence_is_not_awaited) && meta.is_some() {
                Plan::Nothing
            } else {
                Plan::Store
            };
        }
        if let Some(tombstone) = meta.filter(|meta| meta.removed && op.kind == Kind::Remove) {
            // The client may rely on "no such key", so every replica must have the tombstone first.
            (op.kind, op.version) = (Kind::RemoveAgain, tombstone.version);
            let age = clock.latest(turn.now).since(Instant::from_nanos(tombstone.version.time));
            let is_everywhere =
                REMOVAL_KNOWN_AFTER < age || inject!(self.shared.replica, absence_is_not_awaited);
            return if is_everywhere { Plan::Nothing } else { Plan::RepeatTombstone };
        }
        if self.shared.replica.is_read_only() {
            turn.outbox.count(Metric::RefusedReadOnly);
            return Plan::Refuse;
        }
        if let Some(meta) = meta {
            clock.observe(meta.version.time);
            op.found = Found::at_coordinator(!meta.removed);
            op.replaced_tombstone = meta.removed.then_some(meta.version);
        }
        let plan = match mutation.change {
            _ if !op.replaces() && self.lacks_space(turn, holders) => return Plan::Refuse,
            Change::Put(_) if !meta.is_some_and(|meta| meta.is_set()) => Plan::Store,
            Change::Put(_) | Change::PutWithContext(..) => return Plan::UpdateSet,
            Change::Item(_) => unreachable!("`run_item_write` takes it"),
            Change::Remove if !op.existed() && holders.iter().any(|holder| holder.primary) => {
                op.kind = Kind::RemoveIfPresent;
                Plan::AskHolders
            }
            Change::Remove => {
                // With no replica reachable the key is assumed to exist.
                op.found = Found::Everywhere;
                Plan::Store
            }
        };
        if let Some(fast_path) = &arrival.fast_path {
            // Later writes must supersede what the witnesses hold, even if this version is not used.
            clock.observe(fast_path.version.time);
            if self.takes_version(turn, fast_path, meta, holders) {
                op.version = fast_path.version;
                return Plan::StoreWitnessed;
            }
        }
        op.version = clock.next(turn.now);
        plan
    }

    /// Whether a holder recently refused a write for lack of memory.
    pub(super) fn lacks_space(&self, turn: &Turn<'_>, holders: &[HolderInfo]) -> bool {
        let refused = |holder: &HolderInfo| {
            turn.view.member(holder.member).peer.refused_space_within(turn.now, SPACE_PAUSE)
        };
        holders.iter().any(refused)
    }

    /// Rejects a write that does not fit and has reached no other node. It is only shed while the reply cache holds memory
    /// that it will return.
    pub(super) fn refuse_space(
        &self,
        turn: &mut Turn<'_>,
        partition: u16,
        client: &Client,
        request: RequestKey,
    ) {
        if client.fast_path == 0 && self.shared.reply_cache.is_borrowing() {
            self.shared.reply_cache.forget(request);
            return self.shared.shed(turn, client, Metric::ShedPending);
        }
        self.reply_out_of_space(turn, partition, client, request);
    }

    /// Replies "out of space" to a write that is stored nowhere. The refusal is cached: a delayed retry could otherwise
    /// overwrite what the client writes next.
    pub(super) fn reply_out_of_space(
        &self,
        turn: &mut Turn<'_>,
        partition: u16,
        client: &Client,
        request: RequestKey,
    ) {
        if client.fast_path != 0 {
            // Release the witnesses. They would block reads of the key until their timeout, and replay the write if
            // this node failed first.
            let message = Message::Completion {
                token: request.short(),
                known: CompletionRecord::Nothing,
                number: None,
            };
            for &owner in turn.view.replicas_of(partition) {
                if owner != turn.view.me() {
                    self.shared.send(turn, owner, &message);
                }
            }
        }

        turn.outbox.count(Metric::RefusedSpace);
        self.shared.record(turn, request, Progress::Done(Status::OutOfSpace));
        self.shared.answer(turn, client, &Response::of_status(client.id, Status::OutOfSpace));
    }

    /// Caches the outcome and acknowledges the write.
    pub(super) fn finish(&self, turn: &mut Turn<'_>, op: &WriteOp, committed: Committed) {
        let status = committed.status();
        self.shared.record(turn, op.request, Progress::Done(status));
        self.trace_reply(turn, op, turn.now, "answered by its coordinator, which wrote to all replicas");
        if status != Status::Success || op.kind.polls_holders() {
            // No logged write carries this request, so log its outcome separately.
            self.shared.replica.note_done(
                self.shared.clock.latest(turn.now),
                op.request,
                status.code(Format::Protobuf),
            );
            self.send_outcome(turn, op);
        }
        turn.outbox.count(Metric::Answered);
        self.shared.acknowledge(turn, &op.client, committed, op.payload.as_deref());
    }

    pub(crate) fn trace_reply(&self, turn: &Turn<'_>, op: &WriteOp, ended: Instant, how: &str) {
        if self.shared.watch.is_on(turn.now) {
            let (name, took) = (if op.kind == Kind::Put { "put" } else { "remove" }, ended.since(op.began));
            self.shared.watch.on_answered(turn.now, &op.key, name, took, || how.to_owned());
        }
    }

    /// A failed condition, or a REMOVE of a key that was absent here, leaves no outcome at the other holders. They need it, because one may
    /// coordinate a retry after the key has been written again.
    fn send_outcome(&self, turn: &mut Turn<'_>, op: &WriteOp) {
        let (request, status) = (op.request, op.status());
        for target in &op.targets {
            if let Some(to) = turn.view.index_of(target.member) {
                let session = self.shared.session_for(turn, to, &op.client);
                self.shared.send(turn, to, &Message::Finished { request, session, status });
            }
        }
    }
}
