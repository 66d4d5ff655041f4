//! Witnessed writes: a wide-area PUT in one RTT to the farthest replica (CURP, Park and Ousterhout, NSDI 2019).
//!
//! The front end proposes a version and sends the write to the coordinator, which alone orders it, and in parallel to
//! the other replicas as *witnesses*. Normal replication follows. Until then a witness answers reads of the key with
//! "unknown", though a read through the same front end normally arrives later. If the coordinator fails, any witness
//! replays the write. CURP's witnesses reject writes that do not commute; here the version orders them.
//!
//! Packet loss or disagreement about the holders costs only latency. The coordinator's reply goes through the front
//! end, which relays it unless it has already replied.
//!
//! Invariant: the front end acknowledges only after the coordinator has accepted the version and all witnesses confirm.
//!
//! This path is taken if the coordinator is at least 2 ms away, and the links have room to send each witness the value twice.
//! Coordinating at the nearest replica would be as fast, but a retry through another node would get a second version.
//! REMOVE takes the normal path, because its status depends on the stored record.
//!
//! A witness reserves memory for the write. A node is no witness for `reply-window-ms` after an absence, because it
//! could mistake a retry for a new write.

use super::FrontEnd;
use crate::cluster::Turn;
use crate::config::WriteRule;
use crate::ids::{Form, MemberId, Token};
use crate::metrics::Metric;
use crate::metrics::times::Timer;
use crate::peer::{FastPath, Message, Write};
use crate::requests::available::arrival::Arrival;
use crate::requests::available::mutation::{Mutation, sum_of};
use crate::requests::op::{Change, Client};
use crate::requests::shared::InlineVec;
use crate::requests::shared::commit::Evidence;
use crate::requests::shared::pending::Next;
use crate::time::Instant;

/// A write that this front end answers as soon as all holders have it.
#[derive(Debug)]
pub struct FastWrite {
    client: Client,
    received_at: Instant,
    /// The holders that have not confirmed.
    waits_for: InlineVec<MemberId>,
}

impl FrontEnd {
    /// Sends a PUT to the witnesses if its coordinator, `leader`, is distant and the layout is settled. The result is
    /// forwarded with the request.
    pub(super) fn begin_fast_path(
        &self,
        turn: &mut Turn<'_>,
        arrival: &Arrival<'_>,
        mutation: &Mutation<'_>,
        leader: u16,
    ) -> Option<FastPath> {
        let Mutation { key, change: Change::Put(value), holders, .. } = *mutation else { return None };
        let is_worth_it = turn.view.member(leader).peer.is_far() && arrival.hops == 0;
        let is_calm = || turn.view.is_settled() && holders.iter().all(|holder| holder.primary);
        if !is_worth_it
            || self.shared.is_sync()
            || !is_calm()
            || self.shared.is_short(turn, holders)
            || self.shared.settings.write_rule != WriteRule::AllLive
            || self.fast_path.is_full()
            || !holders
                .iter()
                .all(|it| turn.view.member(it.member).peer.flow.has_spare_room(value.bytes.len()))
        {
            return None;
        }
        let version = self.shared.clock.next(turn.now);
        let write = Write { key, version, value: Some(value), form: Form::Plain, request: arrival.request };
        let coordinator = turn.view.member(leader).id;
        let (others, mine): (InlineVec<_>, InlineVec<_>) =
            holders.iter().partition(|holder| holder.member != turn.view.me());
        if !mine.is_empty() && !self.holder.keep_witnessed(turn, coordinator, &write, arrival.id()) {
            return None;
        }
        let token = self.fast_path.token();
        let waits_for = others.iter().map(|holder| turn.view.member(holder.member).id).collect();
        for holder in others {
            if holder.member != leader {
                let session = self.shared.session_for(turn, holder.member, &arrival.op.client);
                let message = Message::Witness { token, coordinator, write, session };
                self.shared.send(turn, holder.member, &message);
            }
        }
        let op = FastWrite { client: arrival.op.client, received_at: turn.now - arrival.waited, waits_for };
        self.fast_path.insert(token, turn.now + self.shared.settings.patience, op);
        Some(FastPath { token, version, holders: sum_of(turn, holders) })
    }

    /// Handles a holder's confirmation, and acknowledges the write after the last one.
    pub fn on_witnessed(&self, turn: &mut Turn<'_>, from: u16, token: Token) {
        let member = turn.view.member(from).id;
        let committed = self.fast_path.update(token, |op| {
            let was_open = !op.waits_for.is_empty();
            op.waits_for.retain(|waiting| *waiting != member);
            let committed = self.shared.commit(turn, Evidence::Witnessed { missing: &op.waits_for });
            (Next::Keep, committed.filter(|_| was_open).zip(Some((op.client, op.received_at))))
        });
        let Some((Some((committed, (client, received_at))), _)) = committed else { return };
        turn.outbox.count(Metric::RepliesEarly);
        turn.outbox.time(Timer::Commit, received_at);
        self.shared.acknowledge(turn, &client, committed, None);
    }

    /// Ends the operation on the coordinator's reply. Returns whether the client was already answered.
    pub(crate) fn end_fast_path(&self, turn: &mut Turn<'_>, token: Token) -> bool {
        let Some(((), Some(op))) = self.fast_path.update(token, |_| (Next::Remove, ())) else { return false };
        let was_answered = op.waits_for.is_empty();
        if !was_answered {
            turn.outbox.time(Timer::Commit, op.received_at);
        }
        was_answered
    }
}
