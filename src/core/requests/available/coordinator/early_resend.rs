//! Resends a write after one link timeout, where packet loss is likelier than a slow replica.
//!
//! Invariant: this only adds copies of a fan-out write. Its hints and fences keep their [times](super::write_timeout).

use super::Coordinator;
use super::write_op::{Route, WriteOp};
use crate::cluster::Turn;
use crate::cluster::link::SMALL_BYTES_MAX;
use crate::cluster::link::retry::RESEND_MARGIN;
use crate::requests::shared::pending::Disposition;
use violet_base::ids::Token;
use violet_base::time::{Duration, Instant};

impl Coordinator {
    /// The time on top of the link's timeout after which a write has probably been lost. It grows with the load.
    #[cold]
    pub(super) fn resend_margin(&self, turn: &Turn<'_>) -> Duration {
        (RESEND_MARGIN + (3 * self.usual_ack.get()).max(self.shared.local_delay(turn)))
            .min(self.ack_timeout())
    }

    /// The next timeout of a write whose open targets are late at `late_at`.
    #[cold]
    pub(super) fn schedule_resend(&self, turn: &Turn<'_>, op: &mut WriteOp, late_at: Instant) -> Instant {
        op.late_at = late_at;
        let open = op.targets.iter().filter(|target| target.state.is_open());
        let mut links = open
            .clone()
            .filter_map(|it| turn.view.index_of(it.member))
            .map(|to| &turn.view.member(to).peer.flow);
        let timeout = turn.timeout(open.map(|target| target.member));
        let (is_worthwhile, timeout) = match op.route {
            // A chain has three hops. Leaving one that is only slow gives the client a second reply.
            Route::Chain => {
                (links.any(|it| it.is_lossy()), timeout * 3 / 2 + self.shared.settings.answer_hold)
            }
            // A holder would answer the second copy of a conditional REMOVE differently.
            Route::FanOut | Route::FanOutAfterRetry => {
                (!op.kind.polls_holders() && links.any(|it| it.expects_loss()), timeout)
            }
        };
        if is_worthwhile { late_at.min(turn.now + timeout + self.resend_margin(turn)) } else { late_at }
    }

    /// Handles a timeout, unless the targets are late by now. Returns whether it did.
    pub(super) fn resend_early(&self, turn: &mut Turn<'_>, token: Token) -> bool {
        let early = self.writes.update(token, |op| match op.late_at {
            late_at if late_at <= turn.now => (Disposition::Keep, None),
            late_at => (Disposition::WakeAt(self.schedule_resend(turn, op, late_at)), Some(op.clone())),
        });
        let Some((Some(op), _)) = early else { return false };
        let mut bytes = Vec::new();
        if !self.is_overtaken(turn, token, &op)
            && let Ok(write) = self.write_as_held(&op, &mut bytes)
        {
            let is_small = write.value.is_none_or(|value| value.bytes.len() <= SMALL_BYTES_MAX);
            for target in self.late_targets(turn, token, &op) {
                let Some(to) = turn.view.index_of(target.member) else { continue };
                let flow = &turn.view.member(to).peer.flow;
                if flow.has_frequent_loss() {
                    // Resends must not hide such a member from ejection. Any other is late only after `hint-after-ms`.
                    self.shared.note_late(turn, target.member, target.sent_at);
                }
                if flow.is_lossy() || (is_small && flow.expects_loss()) {
                    self.resend_write(turn, token, &op, &target, &write);
                }
            }
        }
        true
    }
}
