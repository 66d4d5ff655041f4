//! Holds requests back until the node has joined, and while it checks whether it is still isolated.

use super::FrontEnd;
use crate::cluster::{Turn, isolation};
use crate::ids::Token;
use crate::metrics::Metric;
use crate::peer::Message;
use crate::requests::available::arrival::WaitingOp;
use crate::requests::op::Op;
use crate::requests::shared::pending::Next;
use crate::time::{Duration, Instant};

/// Limit on requests deferred during isolation: 10 MB at 10 KB each.
pub(super) const DEFERRED_MAX: usize = 1_024;

/// A request that waits while this node checks whether it is still isolated.
#[derive(Debug)]
pub(super) struct Deferred {
    request: WaitingOp,
    since: Instant,
    /// Unreachable members were probed after it arrived.
    has_asked: bool,
}

impl FrontEnd {
    /// The retry of a logged write is dropped rather than refused, so that its client keeps the ID.
    #[cold]
    pub(super) fn refuse_before_join(&self, turn: &mut Turn<'_>, op: &Op<'_>) {
        let is_retry = self.reply_cache.look_up(turn.now, self.arrival(op, Duration::ZERO, 0).id()).is_some();
        if is_retry && !inject!(self.shared.replica, retries_are_shed) {
            return turn.outbox.count(Metric::DroppedFenced);
        }
        self.shared.refuse_before_join(turn, &op.client);
    }

    /// Defers a request for `time`.
    #[cold]
    pub(super) fn defer(&self, turn: &mut Turn<'_>, op: &Op<'_>, waited: Duration, time: Duration) {
        if self.deferred.is_full() {
            return self.coordinator.shed_write(turn, &self.arrival(op, waited, 0), Metric::ShedPending);
        }
        turn.outbox.count(Metric::RequestsHeld);
        let has_asked = self.probe_unreachable(turn);
        let deferred = Deferred { request: WaitingOp::new(op, waited, 0), since: turn.now, has_asked };
        // Probes are rate-limited. Wait for the next one, since the network may have healed after the last.
        let time = if has_asked { time } else { isolation::ASK_EVERY };
        self.deferred.insert(self.deferred.token(), turn.now + time, deferred);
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
        self.deferred.each_due(turn.now, |token| self.serve_deferred(turn, token));
    }

    /// Dispatches a deferred request, unless the node is still isolated and has yet to probe for it.
    fn serve_deferred(&self, turn: &mut Turn<'_>, token: Token) {
        let time = self.shared.states.holds_requests_for();
        let held = self.deferred.update(token, |deferred| match time {
            Some(time) if !std::mem::replace(&mut deferred.has_asked, true) => {
                (Next::WakeAt(turn.now + time), ())
            }
            Some(_) | None => (Next::Remove, ()),
        });
        let deferred = match held {
            Some(((), Some(deferred))) => deferred,
            Some(((), None)) => {
                self.probe_unreachable(turn);
                return;
            }
            None => return,
        };
        let WaitingOp { op, waited, hops } = deferred.request;
        self.route(turn, &op.as_op(), waited + turn.now.since(deferred.since), hops);
    }
}
