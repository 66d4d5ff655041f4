//! A PUT over long ways takes one round trip: to the farthest holder and back.
//!
//! The coordinator of a key orders its writes, and only it does. But the client need not wait until the coordinator
//! has told all others and heard of them. The front end sends the write to all holders at once: to the
//! coordinator to be ordered, under a version that the front end chose, and to the others as *witnesses*. When
//! the coordinator has taken that version and all others know of the write, the client is told. The coordinator's
//! own message follows as always. Until it is there, a witness says that it does not know what is under the key. A
//! client that was told of the write and reads it through the same front end comes later than that message. If the
//! coordinator is gone before, any witness passes the write on. (CURP, Park and Ousterhout, NSDI 2019. There witnesses
//! refuse what does not commute; here the version that all know says the order.)
//!
//! When anything is missing, a datagram or an agreement about the holders of the key, only speed is lost. The client is
//! then told when the coordinator has finished, through its front end, which knows whether that is news.

use crate::config::WriteRule;
use crate::ids::{MemberId, Token};
use crate::metrics::Metric;
use crate::peer::{FastPath, Message, Write};
use crate::requests::commit::Evidence;
use crate::requests::shared::mutation::{Change, Mutation, sum_of};
use crate::requests::shared::pending::Next;
use crate::requests::{Arrival, Client, FrontEnd, InlineVec, Turn};

/// A write that this front end answers as soon as all holders have it.
#[derive(Debug)]
pub struct FastWrite {
    client: Client,
    /// The holders that have not said yet that they have it.
    waits_for: InlineVec<MemberId>,
}

impl FrontEnd {
    /// Sends a write to the witnesses, if it is worth it and nothing is in motion; what is returned goes to `leader`,
    /// its coordinator, with the request.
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
            || !is_calm()
            || self.shared.settings.write_rule != WriteRule::AllLive
            || self.fast_path.is_full()
        {
            return None;
        }
        let version = self.shared.clock.next(turn.now);
        let write = Write { key, version, value: Some(value), is_set: false, request: arrival.request };
        let coordinator = turn.view.member(leader).id;
        let (others, mine): (InlineVec<_>, InlineVec<_>) =
            holders.iter().partition(|holder| holder.member != turn.view.me());
        if !mine.is_empty() && !self.holder.keep_witnessed(turn, coordinator, &write) {
            return None;
        }
        let token = self.fast_path.token();
        let waits_for = others.iter().map(|holder| turn.view.member(holder.member).id).collect();
        for holder in others {
            if holder.member != leader {
                let message = Message::Witness { token, coordinator, write };
                self.shared.send(turn, holder.member, &message);
            }
        }
        let op = FastWrite { client: arrival.client, waits_for };
        self.fast_path.insert(token, turn.now + self.shared.settings.patience, op);
        Some(FastPath { token, version, holders: sum_of(turn, holders) })
    }

    /// A holder has a write.
    pub fn on_witnessed(&self, turn: &mut Turn<'_>, from: u16, token: Token) {
        let member = turn.view.member(from).id;
        let committed = self.fast_path.update(token, |op| {
            let was_open = !op.waits_for.is_empty();
            op.waits_for.retain(|waiting| *waiting != member);
            let committed = self.shared.commit(turn, Evidence::Witnessed { missing: &op.waits_for });
            (Next::Keep, committed.filter(|_| was_open).zip(Some(op.client)))
        });
        let Some((Some((committed, client)), _)) = committed else { return };
        turn.outbox.count(Metric::RepliesEarly);
        self.shared.acknowledge(turn, &client, committed, None);
    }

    /// The coordinator's own answer has come; says whether the client had it before.
    pub(super) fn end_fast_path(&self, token: Token) -> bool {
        let ended = self.fast_path.update(token, |op| (Next::Remove, op.waits_for.is_empty()));
        ended.is_some_and(|(was_answered, _)| was_answered)
    }
}
