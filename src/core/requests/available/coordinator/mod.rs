//! The coordinator role (Dynamo, 4.5): orders the writes of the keys that this node leads.
//!
//! A write comes from the local front end (`start_write`) or another member ([`Coordinator::on_forward`]). It is
//! versioned and stored ([`put`]), replicated ([`replicate`], [`chain`]), and acknowledged at the commit point.
//!
//! Invariant: a mutation is recorded in the reply cache before it executes.

pub mod chain;
pub mod completion;
mod fast_path;
pub mod group;
pub mod grouping;
pub mod items;
pub mod put;
pub mod replicate;
pub mod room;
pub mod siblings;
pub mod undo;
pub mod write_op;
pub mod write_timeout;

use crate::ids::{MemberId, RequestKey};
use crate::metrics::Metric;
use crate::outbox::Datagram;
use crate::peer::{ClientAddress, FastPath};
use crate::replica::state::Candidacy;
use crate::requests::shared::commit::Evidence;
use crate::requests::shared::mutation::{Change, Mutation};
use crate::requests::shared::pending::Pending;
use crate::requests::shared::reply_cache::{Admission, Cost, Progress};
use crate::requests::{Arrival, Client, Holder, Shared, Turn};
use crate::time::{Duration, Instant, UsualDuration};
use completion::CompletionCheck;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use violet_client::wire::{self, Accept, item};
use violet_client::{Format, Key, Operation, Status};
use write_op::WriteOp;

/// Orders writes.
#[derive(Debug)]
pub struct Coordinator {
    pub(super) shared: Arc<Shared>,
    pub(super) holder: Arc<Holder>,
    pub(super) writes: Pending<WriteOp>,
    pub(super) completion_checks: Pending<CompletionCheck>,
    groups: Pending<group::WriteGroup>,
    /// The writes in `groups`. They count toward `pending_max`.
    grouped_writes: AtomicUsize,
    pending_max: usize,
    chains: chain::ChainIndex,
    /// Time until a replica acknowledges a write.
    pub(super) usual_ack: UsualDuration,
}

impl Coordinator {
    /// Creates the role.
    #[must_use]
    pub fn new(shared: Arc<Shared>, holder: Arc<Holder>, pending_max: usize, seed: u64) -> Self {
        Self {
            shared,
            holder,
            writes: Pending::new(pending_max, seed),
            completion_checks: Pending::new(pending_max, seed),
            groups: Pending::new(pending_max, seed),
            grouped_writes: AtomicUsize::new(0),
            pending_max,
            chains: chain::ChainIndex::default(),
            usual_ack: UsualDuration::default(),
        }
    }

    /// Handles a mutation that another member forwarded.
    pub fn on_forward(
        &self,
        turn: &mut Turn<'_>,
        (front_end, fast_path): (MemberId, Option<FastPath>),
        client: ClientAddress,
        waited: Duration,
        hops: u8,
        datagram: &Datagram<'_>,
    ) {
        turn.outbox.count(Metric::ForwardsReceived);
        if !self.shared.states.condition().has_joined() {
            return turn.outbox.count(Metric::DroppedFenced);
        }
        let waited = waited + turn.now.since(datagram.received_at);
        if self.shared.settings.patience < waited {
            return turn.outbox.count(Metric::DroppedOld);
        }
        let Ok(request) = wire::decode_request(datagram.bytes, Accept::Auto) else {
            return turn.outbox.count(Metric::DroppedTooShort);
        };
        // A holder that may not coordinate can pass a write back to its front end, which then replies itself.
        let is_own = front_end == turn.view.member(turn.view.me()).id
            && !inject!(self.shared.replica, replies_to_self_are_sent);
        let arrival = Arrival {
            client: Client {
                address: client.address,
                asked: client.asked,
                format: request.format,
                id: request.id,
                front_end: (!is_own).then_some(front_end),
                mutates: true,
                wants_item: matches!(request.operation, Operation::Unknown(item::COMMAND)),
                needs_proxy: client.needs_proxy,
                fast_path: fast_path.map_or(0, |fast_path| fast_path.token),
            },
            request: RequestKey::of(datagram.bytes),
            datagram: datagram.bytes,
            waited,
            hops,
            fast_path,
        };
        let mut slot = None;
        let Some((key, change)) = Change::decode(&request, datagram.bytes, &mut slot) else {
            return turn.outbox.count(Metric::PeerUnexpected);
        };
        if !siblings::is_acceptable(&change, self.shared.clock.latest(turn.now)) {
            return self.shared.answer_status(turn, &arrival.client, Status::Malformed);
        }
        self.take_forwarded(turn, &arrival, key, change);
    }

    /// Any holder accepts a forwarded mutation: views may briefly disagree, and selecting again could cause a routing
    /// loop. A holder that may not coordinate forwards it to the next one.
    fn take_forwarded(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, key: Key, change: Change<'_>) {
        let partition = Shared::partition_of(turn, &key);
        let holders = self.shared.holders(turn, partition);
        let mutation = Mutation { partition, key, change, holders: holders.as_slice() };
        let my_place = mutation.place_of(turn.view.me());
        let went_round = mutation.holders.len() <= usize::from(arrival.hops)
            && self.shared.rules.may_coordinate(turn, partition, Candidacy::LastResort);
        if my_place.is_some() && (went_round || self.accepts(turn, arrival, partition)) {
            return self.start_write(turn, arrival, &mutation);
        }
        let next = match my_place {
            Some(place) => (place + 1) % mutation.holders.len(),
            None => mutation.leading_place(turn, false),
        };
        let Some(to) = mutation.other_at(next, turn.view.me()) else {
            return self.start_alone(turn, arrival, &mutation);
        };
        let from = arrival.client.address;
        self.shared.clients.note_forwarded(turn.now, arrival.request, from, arrival.client.needs_proxy);
        // If this node is no holder, the layouts differ and the front end may have chosen the wrong witnesses.
        let fast_path = arrival.fast_path.filter(|_| my_place.is_some());
        self.shared.forward(turn, to, &Arrival { fast_path, ..*arrival });
    }

    /// Whether this node may coordinate the partition, or has a record of the request, which may be the only one.
    pub(crate) fn accepts(&self, turn: &Turn<'_>, arrival: &Arrival<'_>, partition: u16) -> bool {
        self.shared.rules.may_coordinate(turn, partition, Candidacy::Holder)
            || self.shared.reply_cache.look_up(turn.now, arrival.id()).is_some()
    }

    /// Coordinates as the last resort, when there is no other holder.
    pub(crate) fn start_alone(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, mutation: &Mutation<'_>) {
        if !self.shared.rules.may_coordinate(turn, mutation.partition, Candidacy::LastResort) {
            return turn.outbox.count(Metric::DroppedFenced);
        }
        self.start_write(turn, arrival, mutation);
    }

    /// Deduplicates a mutation. `Ok` means that it is now recorded as running, with `true` if it resumes another
    /// coordinator's write. `Err` means that it was answered, dropped or shed.
    pub(crate) fn admit(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, cost: Cost) -> Result<bool, ()> {
        match self.shared.reply_cache.begin(turn.now, arrival.id(), cost) {
            Admission::New => Ok(false),
            Admission::Known(_) if inject!(self.shared.replica, no_dedup) => Ok(false),
            Admission::Known(Progress::Replicated) => {
                self.shared.record(turn, arrival.request, Progress::Running);
                Ok(true)
            }
            Admission::Known(Progress::Running) => {
                turn.outbox.count(Metric::DroppedDuplicate);
                self.on_retry_of_running(turn, arrival);
                Err(())
            }
            Admission::Known(Progress::Asking) => {
                turn.outbox.count(Metric::DroppedDuplicate);
                Err(())
            }
            Admission::Known(Progress::Done(status)) => {
                self.shared.answer_again(turn, &arrival.client, arrival.datagram, status);
                Err(())
            }
            Admission::Known(Progress::Retired)
                if inject!(self.shared.replica, retired_requests_run_again) =>
            {
                Ok(false)
            }
            Admission::Known(Progress::Retired) => {
                self.shared.drop_retired(turn, &arrival.client);
                Err(())
            }
            Admission::Full => {
                turn.outbox.count(Metric::WritesPaced);
                self.shared.shed(turn, &arrival.client, Metric::ShedPending);
                Err(())
            }
        }
    }

    /// WIPEOUT: erases this node's data, at most once per request.
    pub(crate) fn wipe(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>) {
        if self.shared.replica.is_read_only() {
            // The data would be back after a restart.
            turn.outbox.count(Metric::RefusedReadOnly);
            return self.shared.answer_status(turn, &arrival.client, Status::OutOfSpace);
        }
        if self.admit(turn, arrival, Shared::cost(turn, 1)).is_err() {
            return;
        }
        self.shared.replica.wipe(self.shared.clock.next(turn.now));
        // Clients wipe all nodes together, so earlier out-of-space refusals are obsolete.
        turn.view.members().iter().for_each(|member| member.peer.forget_refused_space());
        self.shared.record(turn, arrival.request, Progress::Done(Status::Success));
        self.shared.replica.note_done(
            self.shared.clock.latest(turn.now),
            arrival.request,
            Status::Success.code(Format::Protobuf),
        );
        if let Some(committed) = self.shared.commit(turn, Evidence::Wiped) {
            turn.outbox.count(Metric::Answered);
            self.shared.acknowledge(turn, &arrival.client, committed, None);
        }
    }

    pub(crate) fn tick(&self, turn: &mut Turn<'_>) {
        let now = turn.now;
        self.groups.each_due(now, |token| self.on_group_timeout(turn, token));
        self.writes.each_due(now, |token| self.on_write_timeout(turn, token));
        self.completion_checks.each_due(now, |token| self.on_completion_timeout(turn, token));
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        self.writes.earliest().min(self.groups.earliest()).min(self.completion_checks.earliest())
    }

    pub(crate) fn in_progress(&self) -> usize {
        self.writes.len() + self.grouped_writes.load(Ordering::Relaxed)
    }

    fn room_for_writes(&self) -> usize {
        self.pending_max.saturating_sub(self.in_progress())
    }

    /// Requests whose client waits for other members.
    pub(crate) fn unanswered(&self) -> usize {
        self.writes.count(|op| op.ack != write_op::Ack::Sent)
            + self.grouped_writes.load(Ordering::Relaxed)
            + self.completion_checks.len()
    }

    /// Drops the completion checks that began before this node was fenced.
    pub(crate) fn abandon(&self, turn: &mut Turn<'_>) {
        self.completion_checks.drain().iter().for_each(|op| self.give_up(turn, op));
    }

    /// Updates a member's RTT and lateness from its reply to a probe. The time `queued` at both nodes is load, not distance.
    pub fn on_echo(&self, turn: &Turn<'_>, from: u16, stamp: u64, queued: Duration) {
        let queued =
            if inject!(self.shared.replica, queueing_counts_as_rtt) { Duration::ZERO } else { queued };
        let peer = &turn.view.member(from).peer;
        if !inject!(self.shared.replica, round_trips_do_not_count) {
            peer.min_rtt.note(turn.now, turn.now.since(Instant::from_nanos(stamp)).saturating_sub(queued));
        }
        peer.lateness.on_echo(turn.now, stamp, self.ack_timeout() + peer.round_trip());
    }
}
