//! Replicates a value that needs TCP when some of its holders are behind [cut links](crate::cluster::link).
//!
//! Such a holder counts as unavailable for this write, and is not fenced. It may serve the old value until a hint arrives.

use super::Coordinator;
use super::write_op::WriteOp;
use crate::cluster::{HolderInfo, Holders, Turn};
use crate::requests::shared::targets::{Target, TargetState};
use violet_base::ids::Token;
use violet_base::peer::Write;

impl Coordinator {
    /// [`Self::send_writes`] for a value that needs TCP.
    #[inline(never)]
    pub(super) fn send_over_tcp(
        &self,
        turn: &mut Turn<'_>,
        token: Token,
        op: &mut WriteOp,
        write: &Write<'_>,
        holders: &[HolderInfo],
    ) {
        let is_cut = holders.iter().any(|holder| turn.view.member(holder.member).peer.relay.lacks_tcp());
        let direct = is_cut.then(|| self.bypass_cut_links(turn, op, write));
        self.send_to_holders(turn, token, op, write, direct.as_ref().map_or(holders, Holders::as_slice));
    }

    /// The holders that TCP reaches. The fallback replicas among them may be cut off from the skipped replicas too, so the relay of
    /// each gets a further hint, which the write does not wait for.
    #[cold]
    fn bypass_cut_links(&self, turn: &mut Turn<'_>, op: &WriteOp, write: &Write<'_>) -> Holders {
        let view = turn.view;
        let holders = view.holders_over_tcp(op.partition, turn.now, turn.suspect_after);
        for &replica in view.replicas_of(op.partition) {
            let is_its_fallback = |via: &u16| {
                holders.as_slice().iter().any(|it| it.member == *via && it.fallback_for == Some(replica))
            };
            if let Some(via) = view.neighbour_of(replica).filter(|via| !is_its_fallback(via)) {
                let (member, hint_for) = (view.member(via).id, Some(view.member(replica).id));
                let target = Target { member, hint_for, state: TargetState::Waiting, sent_at: turn.now };
                self.send_write(turn, self.writes.token(), op, &target, write);
            }
        }
        holders
    }
}
