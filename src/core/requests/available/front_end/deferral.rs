//! Holds requests back until the node has joined, and while it checks whether it is still isolated or a coordinator has failed.
//! Also runs the requests that were [restarted](crate::requests::available::coordinator::restart).

use super::FrontEnd;
use crate::cluster::{Turn, isolation};
use crate::replica::state::timeouts::RETRY_BYPASS_DIVISOR;
use crate::requests::available::arrival::{Arrival, Deferred, WaitingOp};
use crate::requests::op::Op;
use crate::requests::shared::clients::RETRY_AFTER_MIN;
use crate::requests::shared::pending::Disposition;
use violet_base::ids::Token;
use violet_base::metrics::Metric;
use violet_base::peer::Message;
use violet_base::time::Duration;

impl FrontEnd {
    /// Refuses a request because the node has not joined. The retry of a logged write is dropped instead, so that its
    /// client keeps the ID.
    #[cold]
    pub(super) fn refuse_before_join(&self, turn: &mut Turn<'_>, op: &Op<'_>) {
        let is_retry = self.reply_cache.look_up(turn.now, self.arrival(op, Duration::ZERO, 0).id()).is_some();
        if is_retry {
            return turn.outbox.count(Metric::DroppedFenced);
        }
        self.shared.refuse_before_join(turn, &op.client);
    }

    /// Defers a request for `time`.
    #[cold]
    pub(super) fn defer(&self, turn: &mut Turn<'_>, op: &Op<'_>, waited: Duration, time: Duration) {
        if self.coordinator.deferred.is_full() {
            return self.coordinator.shed_write(turn, &self.arrival(op, waited, 0), Metric::ShedPending);
        }
        turn.outbox.count(Metric::RequestsHeld);
        let has_asked = self.probe_unreachable(turn);
        let deferred = Deferred {
            request: WaitingOp::new(op, waited, 0),
            since: turn.now,
            has_asked,
            forwarded_to: None,
        };
        // Probes are rate-limited. Wait for the next one, since the network may have healed after the last.
        let time = if has_asked { time } else { isolation::ASK_EVERY };
        self.coordinator.deferred.insert(self.coordinator.deferred.token(), turn.now + time, deferred);
    }

    /// On a client's retry, pings a coordinator that was [not pinged](super::sampling) after the first attempt. Keeps a
    /// copy of the request, so that a failover needs no further retry.
    #[cold]
    pub(super) fn check_coordinator(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, to: u16) {
        let (member, time) = (turn.view.member(to), turn.suspect_after / RETRY_BYPASS_DIVISOR);
        let asked_at = turn.now - RETRY_AFTER_MIN.min(time * 3 / 4);
        let is_unchecked = member.peer.flow.is_rarely_used()
            && member.peer.silent_for(turn.now) <= time
            && member.peer.heard_at() < asked_at;
        if !is_unchecked || self.coordinator.deferred.is_full() || self.shared.lags(turn) {
            return;
        }
        // The silence counts from `asked_at`, since the first attempt was no later. A copy that waited for all of
        // `time` would be too old to take over.
        member.peer.note_asked(asked_at);
        if member.peer.take_ping(turn.now, time) {
            self.shared.send(turn, to, &Message::Ping);
        }
        turn.outbox.count(Metric::InternalRequests);
        let request = WaitingOp::new(arrival.op, arrival.waited, arrival.hops);
        let copy = Deferred { request, since: turn.now, has_asked: true, forwarded_to: Some(member.id) };
        self.coordinator.deferred.insert(
            self.coordinator.deferred.token(),
            asked_at + time + time / 8 + member.peer.round_trip(),
            copy,
        );
    }

    /// Pings some unreachable members. Returns whether any was due.
    fn probe_unreachable(&self, turn: &mut Turn<'_>) -> bool {
        let mut has_asked = false;
        for lost in isolation::lost_to_ping(turn.view, turn.now) {
            self.shared.send(turn, lost, &Message::Ping);
            has_asked = true;
        }
        has_asked
    }

    /// Serves requests that were deferred for long enough.
    pub(crate) fn serve_due(&self, turn: &mut Turn<'_>) {
        self.coordinator.deferred.each_due(turn.now, |token| self.serve_deferred(turn, token));
    }

    /// Dispatches a deferred request, unless the node is still isolated and has yet to probe for it.
    fn serve_deferred(&self, turn: &mut Turn<'_>, token: Token) {
        let time = self.shared.states.holds_requests_for();
        let held = self.coordinator.deferred.update(token, |deferred| match time {
            Some(time) if !std::mem::replace(&mut deferred.has_asked, true) => {
                (Disposition::WakeAt(turn.now + time), ())
            }
            Some(_) | None => (Disposition::Remove, ()),
        });
        let deferred = match held {
            Some(((), Some(deferred))) => deferred,
            Some(((), None)) => {
                self.probe_unreachable(turn);
                return;
            }
            None => return,
        };
        let is_silent = |to: u16| {
            turn.view.member(to).peer.is_silent(turn.now, turn.suspect_after / RETRY_BYPASS_DIVISOR)
        };
        if deferred
            .forwarded_to
            .is_some_and(|id| time.is_some() || !turn.view.index_of(id).is_some_and(is_silent))
        {
            return turn.outbox.count(Metric::DroppedDuplicate);
        }
        let WaitingOp { op, mut waited, hops } = deferred.request;
        waited += turn.now.since(deferred.since);
        // A pause may have frozen the clock, so that the request is older than it seems.
        if deferred.since < self.shared.states.fenced_at() {
            return turn.outbox.count(Metric::DroppedFenced);
        }
        if self.shared.settings.patience < waited {
            return turn.outbox.count(Metric::DroppedOld);
        }
        if deferred.forwarded_to.is_some() {
            // The copy must count as a retry too, although it follows one so closely.
            let request = op.as_op().request_key();
            self.shared.clients.note_forwarded(
                turn.now - RETRY_AFTER_MIN,
                request,
                &op.client().reply_to,
                true,
            );
        }
        self.route(turn, &op.as_op(), waited, hops);
    }
}
