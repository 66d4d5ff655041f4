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

use crate::cluster::HolderInfo;
use crate::config::WriteRule;
use crate::ids::{MemberId, Token};
use crate::metrics::Metric;
use crate::peer::{FastPath, Message, Write};
use crate::requests::shared::mutation::{Change, Mutation};
use crate::requests::shared::pending::Next;
use crate::requests::{Arrival, Client, Coordinator, FrontEnd, InlineVec, Turn};
use crate::storage::Meta;
use crate::time::Instant;
use violet_client::wire;
use violet_client::{Response, Status};

/// A write that this front end answers as soon as all holders have it.
#[derive(Debug)]
pub struct FastWrite {
    client: Client,
    /// The holders that have not said yet that they have it.
    waits_for: InlineVec<MemberId>,
}

/// Sum of the names of these holders: the same for two members that see the same ones.
fn sum_of(turn: &Turn<'_>, holders: &[HolderInfo]) -> u64 {
    holders.iter().fold(0, |sum, holder| sum.wrapping_add(turn.view.member(holder.member).id.0))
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
        let all_have_it = self.fast_path.update(token, |op| {
            let waited = op.waits_for.len();
            op.waits_for.retain(|waiting| *waiting != member);
            (Next::Keep, (op.waits_for.is_empty() && 0 < waited).then_some(op.client))
        });
        let Some((Some(client), _)) = all_have_it else { return };
        turn.outbox.count(Metric::RepliesEarly);
        let response = Response::of_status(client.id, Status::Success);
        self.shared.send_reply(turn, client.asked, client.address, |out| {
            wire::encode_response(client.format, &response, out);
        });
    }

    /// The coordinator's own answer has come; says whether the client had it before.
    pub(super) fn end_fast_path(&self, token: Token) -> bool {
        let ended = self.fast_path.update(token, |op| (Next::Remove, op.waits_for.is_empty()));
        ended.is_some_and(|(was_answered, _)| was_answered)
    }
}

impl Coordinator {
    /// Whether a write can have the version that its front end chose: nothing here is newer, all holders of the key
    /// know of the write and have room for it, and the clocks are not so far apart that what is done by age would be
    /// done wrongly.
    pub(crate) fn takes_version(
        &self,
        turn: &Turn<'_>,
        fast_path: &FastPath,
        held: Option<Meta>,
        holders: &[HolderInfo],
    ) -> bool {
        let at = Instant::from_nanos(fast_path.version.time);
        let now = self.shared.clock.latest(turn.now);
        let is_near = at.since(now).max(now.since(at)) < self.shared.settings.patience;
        let is_newest = held.is_none_or(|held| held.version < fast_path.version)
            && self.shared.replica.wiped_at() < fast_path.version.time;
        is_near
            && is_newest
            && fast_path.holders == sum_of(turn, holders)
            && !self.shared.is_short(turn, holders)
    }

    /// A write is ordered here, and stays: its client may be told before the other holders have it from here.
    pub(crate) fn promise(&self, turn: &mut Turn<'_>, front_end: Option<MemberId>, fast_path: &FastPath) {
        if let Some(front_end) = front_end.and_then(|member| turn.view.index_of(member)) {
            let message = Message::Witnessed { token: fast_path.token };
            self.shared.send(turn, front_end, &message);
        }
    }
}
