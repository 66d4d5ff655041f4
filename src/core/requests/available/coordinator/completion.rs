//! Completion checks: at-most-once execution across coordinator failover (RIFL).
//!
//! Completion records are replicated with each write. A coordinator may lack some if it restarted, paused, was
//! partitioned or took over within the reply window, or if a request was delayed so long that its retry may have run
//! elsewhere. It then queries the other holders. The query also carries [memory reservations](super::room). In steady
//! state none is sent.
//!
//! Invariant: a checked request executes as new only if every queried member has no record of it or has timed out.

use crate::cluster::HolderInfo;
use crate::ids::{MemberId, RequestKey, Token};
use crate::metrics::Metric;
use crate::peer::{CompletionRecord, Message, Room};
use crate::replica::state::Candidacy;
use crate::replica::state::timeouts::RETRY_BYPASS_DIVISOR;
use crate::requests::shared::mutation::{Change, Mutation};
use crate::requests::shared::pending::Next;
use crate::requests::shared::reply_cache::Progress;
use crate::requests::{Arrival, Client, Coordinator, Shared, Turn};
use crate::time::{Duration, Instant};
use violet_client::Status;
use violet_client::wire::{self, Accept, Format};

/// A mutation that waits for other members' completion records.
#[derive(Clone, Debug)]
pub struct CompletionCheck {
    client: Client,
    request: RequestKey,
    datagram: Vec<u8>,
    partition: u16,
    asked_at: Instant,
    /// The request's age at `asked_at`.
    waited: Duration,
    hops: u8,
    waiting: Vec<MemberId>,
    room: Option<Room>,
    /// A replica could not reserve memory.
    lacks_room: bool,
}

impl Shared {
    /// Whether other members may have completion records for this partition that this node lacks.
    pub(crate) fn may_have_missed_requests(
        &self,
        turn: &Turn<'_>,
        partition: u16,
        holders: &[HolderInfo],
    ) -> bool {
        turn.view.is_new_replica(partition)
            || self.may_lack_completions(turn.now)
            || self.was_partitioned_from(turn, holders)
    }

    /// The same for all partitions.
    pub(crate) fn may_lack_completions(&self, now: Instant) -> bool {
        self.states.may_lack_completions(now, self.settings.reply_window)
            || self.reply_cache.is_incomplete(now)
    }

    /// Whether any holder may have coordinated requests while partitioned from this node.
    fn was_partitioned_from(&self, turn: &Turn<'_>, holders: &[HolderInfo]) -> bool {
        let was_unreachable = |holder: &HolderInfo| {
            let peer = &turn.view.member(holder.member).peer;
            peer.was_unreachable(turn.now, self.settings.reply_window)
        };
        !inject!(self.replica, no_completion_lookup_after_partition) && holders.iter().any(was_unreachable)
    }
}

impl Coordinator {
    /// Whether a request is so old, including transit, that others may have suspected this node and executed its retry.
    ///
    /// A forwarded request has a lower limit. A slow link also delays this node's replies, so its silence can predate
    /// the request, and no pause fences it.
    pub(super) fn has_waited_long(&self, waited: Duration, hops: u8) -> bool {
        let mut limit = self.shared.states.fence_after();
        if 0 < hops && !inject!(self.shared.replica, forwards_have_the_pause_limit) {
            limit /= RETRY_BYPASS_DIVISOR;
        }
        limit < waited && !inject!(self.shared.replica, long_waits_do_not_count)
    }

    /// Whether an earlier replica in the preference list coordinated within the reply window. Its writes may have
    /// reached another holder but not this one, and be retried here.
    pub(super) fn took_over_recently(&self, turn: &Turn<'_>, partition: u16) -> bool {
        let (view, window) = (turn.view, self.shared.settings.reply_window);
        let mut before = view.replicas_of(partition).iter().take_while(|owner| **owner != view.me());
        before.any(|owner| turn.now.since(view.member(*owner).peer.coordinated_until()) < window)
    }

    /// Extra timeout for a path that has delayed the request by `waited`.
    fn slowness(&self, waited: Duration, hops: u8) -> Duration {
        if self.has_waited_long(waited, hops) { waited } else { Duration::ZERO }
    }

    /// Queries `others` about a mutation that has no record here.
    pub(super) fn check_completion(
        &self,
        turn: &mut Turn<'_>,
        arrival: &Arrival<'_>,
        partition: u16,
        others: &[u16],
        room: Option<Room>,
    ) {
        let token = self.completion_checks.token();
        self.shared.record(turn, arrival.request, Progress::Asking);
        for &to in others {
            let session = self.shared.session_for(turn, to, &arrival.client);
            let message = Message::AskCompletion { token, request: arrival.request, session, room };
            self.shared.send(turn, to, &message);
        }
        let farthest = others.iter().map(|member| turn.view.member(*member).peer.round_trip()).max();
        let op = CompletionCheck {
            client: arrival.client,
            request: arrival.request,
            datagram: arrival.datagram.to_vec(),
            partition,
            asked_at: turn.now,
            waited: arrival.waited,
            hops: arrival.hops,
            waiting: others.iter().map(|member| turn.view.member(*member).id).collect(),
            room,
            lacks_room: false,
        };
        let patience = self.shared.settings.hint_after
            + farthest.unwrap_or_default()
            + self.slowness(arrival.waited, arrival.hops);
        self.completion_checks.insert(token, turn.now + patience, op);
    }

    /// Handles the answer to a completion check or to a witness's query.
    pub fn on_completion(
        &self,
        turn: &mut Turn<'_>,
        from: u16,
        token: Token,
        (known, number): (CompletionRecord, Option<u64>),
    ) {
        let member = turn.view.member(from).id;
        let changed = self.completion_checks.update(token, |op| {
            op.waiting.retain(|waiting| *waiting != member);
            op.lacks_room |= known == CompletionRecord::NoRoom;
            // `NoRoom` implies no record there, but another member may have one.
            let is_known = !matches!(known, CompletionRecord::Nothing | CompletionRecord::NoRoom);
            let over = is_known || op.waiting.is_empty();
            (if over { Next::Remove } else { Next::Keep }, ())
        });
        match changed {
            Some(((), Some(op))) => {
                number.into_iter().for_each(|it| self.shared.replica.numbers.insert(op.request.short(), it));
                self.act_on(turn, &op, from, known);
            }
            Some(((), None)) => {}
            None if self.holder.on_witnessed_completion(member, token, known) => {}
            None => turn.outbox.count(Metric::PeerUnexpected),
        }
    }

    /// Queries late members again, since one may have the only record. Stops when they are unusable or time runs out.
    pub(super) fn on_completion_timeout(&self, turn: &mut Turn<'_>, token: Token) {
        let (now, view, suspect_after) = (turn.now, turn.view, turn.suspect_after);
        let is_usable = |index: &u16| view.is_usable(*index, now, suspect_after);
        let changed = self.completion_checks.update(token, |op| {
            let slowness = self.slowness(op.waited, op.hops);
            let waiting = op.waiting.iter().filter_map(|member| view.index_of(*member));
            let late: Vec<u16> = waiting.filter(|index| !slowness.is_zero() || is_usable(index)).collect();
            let farthest = late.iter().map(|member| view.member(*member).peer.round_trip()).max();
            let farthest = farthest.unwrap_or_default() + slowness;
            if late.is_empty() || suspect_after + farthest + slowness <= now.since(op.asked_at) {
                return (Next::Remove, None);
            }
            (
                Next::WakeAt(now + self.shared.settings.hint_after + farthest),
                Some((late, op.request, op.client, op.room)),
            )
        });
        match changed {
            Some((Some((late, request, client, room)), None)) => {
                turn.outbox.count_many(Metric::Retransmissions, late.len() as u64);
                for to in late {
                    let session = self.shared.session_for(turn, to, &client);
                    self.shared.send(turn, to, &Message::AskCompletion { token, request, session, room });
                }
            }
            // The members that timed out may have executed it.
            Some((_, Some(op))) if self.has_waited_long(op.waited, op.hops) => self.give_up(turn, &op),
            Some((_, Some(op))) => self.execute(turn, &op, false),
            Some((None, None)) | None => {}
        }
    }

    fn act_on(&self, turn: &mut Turn<'_>, op: &CompletionCheck, from: u16, known: CompletionRecord) {
        match known {
            CompletionRecord::Nothing | CompletionRecord::NoRoom => self.execute(turn, op, false),
            CompletionRecord::Running => {
                // The other coordinator finishes it and answers.
                self.shared.reply_cache.forget_asking(op.request);
                turn.outbox.count(Metric::DroppedDuplicate);
            }
            // It may be unfinished, so the member that has it resumes it. If that member is no longer a holder, its
            // data has moved here.
            CompletionRecord::Replicated => {
                let holders = turn.view.holders(op.partition, turn.now, turn.suspect_after);
                let is_holder = holders.as_slice().iter().any(|holder| holder.member == from);
                if !is_holder && self.shared.rules.may_coordinate(turn, op.partition, Candidacy::Holder) {
                    return self.execute(turn, op, true);
                }
                self.shared.reply_cache.forget_asking(op.request);
                self.shared.forward(turn, from, &Self::arrival_of(op));
            }
            CompletionRecord::Done(code) => {
                self.repeat_reply(turn, op, Status::from_code(code, Format::Protobuf));
            }
        }
    }

    /// Drops a check after a pause or long delay. The client has retried elsewhere by now.
    pub(super) fn give_up(&self, turn: &mut Turn<'_>, op: &CompletionCheck) {
        self.shared.reply_cache.forget_asking(op.request);
        turn.outbox.count(Metric::DroppedFenced);
    }

    fn repeat_reply(&self, turn: &mut Turn<'_>, op: &CompletionCheck, status: Status) {
        self.shared.record(turn, op.request, Progress::Done(status));
        self.shared.answer_again(turn, &op.client, &op.datagram, status);
    }

    /// Executes a mutation that no holder knows, or finishes one that another coordinator began (`resumed`).
    fn execute(&self, turn: &mut Turn<'_>, op: &CompletionCheck, resumed: bool) {
        // Its write or outcome may have arrived during the check.
        let resumed = match self.shared.reply_cache.look_up(turn.now, Self::arrival_of(op).id()) {
            Some(Progress::Retired) => return self.shared.drop_retired(turn, &op.client),
            Some(Progress::Done(status)) => return self.repeat_reply(turn, op, status),
            Some(Progress::Replicated) => true,
            Some(Progress::Running | Progress::Asking) | None => resumed,
        };
        if op.lacks_room && !resumed {
            return self.refuse_space(turn, op.partition, &op.client, op.request);
        }
        let Ok(request) = wire::decode_request(&op.datagram, Accept::Auto) else { return };
        let mut slot = None;
        let Some((key, change)) = Change::decode(&request, &op.datagram, &mut slot) else { return };
        let arrival = Self::arrival_of(op);
        let holders = turn.view.holders(op.partition, turn.now, turn.suspect_after);
        let token = self.writes.token();
        self.shared.record(turn, op.request, Progress::Running);
        let mutation = Mutation { partition: op.partition, key, change, holders: holders.as_slice() };
        self.run_write(turn, token, &arrival, &mutation, resumed);
    }

    fn arrival_of(op: &CompletionCheck) -> Arrival<'_> {
        Arrival {
            client: op.client,
            request: op.request,
            datagram: &op.datagram,
            waited: op.waited,
            hops: op.hops.max(1),
            fast_path: None,
        }
    }
}
