//! Restarts a request whose turn has expired. It is deferred to the next tick, which has the current time and view.
//!
//! Invariant: a restarted request has had no effect. It is routed and deduplicated again, and its age includes the stall.

use super::Coordinator;
use crate::cluster::Turn;
use crate::requests::available::arrival::{Arrival, Deferred, WaitingOp};
use crate::requests::op::Op;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};

impl Coordinator {
    /// Restarts an operation at the next tick. `waited` is its age when the turn began.
    #[cold]
    pub(crate) fn restart(&self, turn: &Turn<'_>, op: &Op<'_>, waited: Duration, hops: u8) {
        if self.deferred.is_full() {
            // It gets no reply, because a retry may have run during the stall.
            return turn.outbox.count(Metric::ShedPending);
        }
        turn.outbox.count(Metric::RequestsRestarted);
        let request = WaitingOp::new(op, waited, hops);
        let deferred = Deferred { request, since: turn.now, has_asked: false, forwarded_to: None };
        // This turn may be a tick, which must not find it due.
        self.deferred.insert(self.deferred.token(), turn.now + Duration::from_nanos(1), deferred);
    }

    /// Restarts a mutation that was admitted to the reply cache, in this turn or an earlier one, and withdraws that
    /// admission.
    #[cold]
    pub(super) fn restart_admitted(&self, turn: &Turn<'_>, arrival: &Arrival<'_>, admitted_at: Instant) {
        self.reply_cache.forget_unexecuted(arrival.request);
        self.restart(turn, arrival.op, arrival.waited + turn.now.since(admitted_at), arrival.hops);
    }
}
