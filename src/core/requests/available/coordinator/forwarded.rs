//! Mutations that another member has forwarded, alone or as a part of its operation list.
//!
//! Invariant: a forwarded mutation that joins no write group is handled as if it had arrived alone.

use super::grouping::Grouping;
use super::{Coordinator, siblings};
use crate::cluster::Turn;
use crate::replica::state::Candidacy;
use crate::requests::available::arrival::Arrival;
use crate::requests::available::mutation::Mutation;
use crate::requests::op::{Action, Change, Decoded, Op, ReplyRoute, ReplyTo, decode, decode_into};
use crate::requests::shared::PerRequest;
use crate::requests::shared::batch::places_in;
use crate::requests::shared::cold::Sender;
use crate::requests::shared::replies::Replies;
use violet_base::config::BatchExecution;
use violet_base::ids::RequestKey;
use violet_base::metrics::Metric;
use violet_base::peer::message::batched::SlotEntry;
use violet_base::peer::{FastPath, Message};
use violet_base::time::Duration;
use violet_wire::Accept;
use violet_wire::Status;
use violet_wire::item::Expiry;

impl Coordinator {
    /// Handles [`Message::Forwards`].
    #[inline(never)]
    pub(crate) fn on_forwards(
        &self,
        turn: &mut Turn<'_>,
        sender: Sender,
        client: ReplyTo,
        waited_ms: u32,
        entries: &[u8],
    ) {
        let (shared, front_end) = (&*self.shared, Some(turn.view.member(sender.member).id));
        let mut ops = PerRequest::new();
        for SlotEntry { place, datagram } in SlotEntry::decode_all(entries) {
            let route = ReplyRoute { front_end, ..ReplyRoute::proxied(client.at(place)) };
            let decoded = decode_into(
                turn.view,
                datagram,
                Accept::Auto,
                route,
                #[inline(always)]
                |op| ops.push(op),
            );
            if !matches!(decoded, Decoded::Op(())) {
                return turn.outbox.count(Metric::PeerMalformed);
            }
        }
        if !ops.iter().all(|op| op.client.mutates && op.action.is_batchable()) {
            return turn.outbox.count(Metric::PeerMalformed);
        }
        let Some(waited) = self.receive(turn, ops.len() as u64, waited_ms, sender.late_by) else { return };
        shared.note_forwarded(turn, &ops);
        let may_group = shared.settings.batch_execution == BatchExecution::Grouped;
        let mut grouping = Grouping::new(self, turn, ops.len(), waited, 1, Replies::default());
        let declined = self.start_in_stages(turn, &ops, |turn, op| {
            may_group
                && op.action.change().is_some_and(|change| {
                    grouping.try_add(turn, op, &change).map_err(|reason| turn.outbox.count(reason)).is_ok()
                })
        });
        turn.outbox.count_many(Metric::GroupedRequests, ops.len() as u64 - u64::from(declined.count_ones()));
        grouping.replicate(turn);
        for op in places_in(declined).map(|index| &ops[index]) {
            let arrival =
                Arrival { op, request: RequestKey::of(op.datagram), waited, hops: 1, fast_path: None };
            self.take_forwarded(turn, &arrival, op.action.change().expect("all are mutations"));
        }
    }

    /// Counts forwarded requests. Returns their age, or `None` if they are dropped.
    #[inline]
    fn receive(&self, turn: &Turn<'_>, count: u64, waited_ms: u32, late_by: Duration) -> Option<Duration> {
        turn.outbox.count_many(Metric::ForwardsReceived, count);
        // Excess network delay counts as queueing delay.
        let waited = Duration::from_millis(waited_ms.into()) + late_by;
        let reason = if !self.shared.states.condition().has_joined() {
            Metric::DroppedFenced
        } else if self.shared.settings.patience < waited {
            Metric::DroppedOld
        } else {
            return Some(waited);
        };
        turn.outbox.count_many(reason, count);
        None
    }

    /// Handles a mutation that another member forwarded.
    #[inline]
    pub(crate) fn on_forward(&self, turn: &mut Turn<'_>, message: &Message<'_>, late_by: Duration) {
        let Message::Forward { client, front_end, waited_ms, hops, fast_path, datagram } = *message else {
            return;
        };
        let Some(waited) = self.receive(turn, 1, waited_ms, late_by) else { return };
        // A holder that may not coordinate can pass a write back to its front end, which then replies itself.
        let is_own = front_end == turn.view.member(turn.view.me()).id
            && !inject!(self.shared.replica, replies_to_self_are_sent);
        let route = ReplyRoute {
            to: ReplyTo::from_wire(client.address),
            asked: client.asked,
            front_end: (!is_own).then_some(front_end),
            needs_proxy: client.needs_proxy,
            fast_path: fast_path.map_or(0, |fast_path| fast_path.token),
        };
        let mut decoded = decode(turn.view, datagram, Accept::Auto, route);
        if let Some(FastPath { expires_at: at @ 1.., .. }) = fast_path
            && let Decoded::Op(Op { action: Action::Item(command), .. }) = &mut decoded
        {
            // One version must name one item, whether it comes from here or from a witness.
            command.expiry = Expiry::AtMs(at);
        }
        let op = match &decoded {
            Decoded::Op(op) => op,
            Decoded::Invalid(..) | Decoded::Dropped(_) => return turn.outbox.count(Metric::DroppedTooShort),
            Decoded::Batch(_) | Decoded::Command(..) => return turn.outbox.count(Metric::PeerUnexpected),
        };
        let Some(change) = op.action.change() else {
            return turn.outbox.count(Metric::PeerUnexpected);
        };
        self.shared.note_forwarded(turn, std::slice::from_ref(op));
        if !siblings::is_acceptable(&change, self.shared.clock.latest(turn.now)) {
            return self.shared.answer_status(turn, &op.client, Status::Malformed);
        }
        self.take_forwarded(
            turn,
            &Arrival { op, request: RequestKey::of(datagram), waited, hops, fast_path },
            change,
        );
    }

    /// Any holder accepts a forwarded mutation: views may briefly disagree, and selecting again could cause a routing
    /// loop. It then [takes over](super::handover). A holder that may not coordinate forwards it to the next one.
    fn take_forwarded(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, change: Change<'_>) {
        let Op { key, partition, .. } = *arrival.op;
        let holders = self.shared.holders(turn, partition);
        let mutation = Mutation { partition, key, change, holders: holders.as_slice() };
        let my_place = mutation.place_of(turn.view.me());
        if arrival.op.client.is_item() && arrival.hops == 1 && my_place.is_some_and(|place| 0 < place) {
            self.adopt_suspicion(turn, arrival, &mutation);
        }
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
        let from = &arrival.op.client.reply_to;
        self.shared.clients.note_forwarded(turn.now, arrival.request, from, arrival.op.client.needs_proxy);
        // If this node is no holder, the layouts differ and the front end may have chosen the wrong witnesses.
        let fast_path = arrival.fast_path.filter(|_| my_place.is_some());
        self.shared.forward(turn, to, &Arrival { fast_path, ..*arrival });
    }
}
