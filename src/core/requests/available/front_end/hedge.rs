//! Hedged reads (Dean and Barroso, The Tail at Scale).
//!
//! A replica is late when it exceeds the fastest replica's p95 latency. The hedge returns its value through the front
//! end, which discards it if the late replica has reported a reply.
//!
//! Invariant: every hedge is paid from a token bucket, unless the late replica appears to be down.

use super::FrontEnd;
use super::get::{READ_MAX, rough_rtt};
use crate::cluster::Turn;
use crate::requests::available::read_op::{Asked, AskedState, ReadOp};
use crate::requests::shared::pending::Disposition;
use std::sync::atomic::Ordering;
use violet_base::ids::{MemberId, Token};
use violet_base::metrics::Metric;
use violet_base::peer::ReadRole;
use violet_base::time::Duration;

/// The cost of a hedge and the credit per read: 5% of reads may be hedged.
const HEDGE_COST: u64 = 100;
const HEDGE_EARNED: u64 = 5;
/// The bucket's capacity: a burst of 50 hedges.
pub const HEDGE_CREDIT_MAX: u64 = 50 * HEDGE_COST;

impl FrontEnd {
    /// The delay before hedging. It follows the fastest replica's tail latency, so it grows only when all are slow. It
    /// also allows for delayed acknowledgements, the RTT, and this node's own lag, during which a response may be
    /// queued here.
    pub(super) fn read_timeout(&self, turn: &Turn<'_>, op: &ReadOp) -> Duration {
        let (mut quickest, mut farthest) = (None, Duration::ZERO);
        for asked in &op.asked {
            let Some(index) = turn.view.index_of(asked.member) else { continue };
            let peer = &turn.view.member(index).peer;
            if let Some(tail) = peer.read_tail.get() {
                quickest = Some(quickest.map_or(tail, |quickest: Duration| quickest.min(tail)));
            }
            if let AskedState::Waiting(ReadRole::Answer | ReadRole::Return) = asked.state {
                farthest = farthest.max(peer.flow.rtt.timeout());
            }
        }
        let quickest = quickest.unwrap_or_default().min(self.shared.settings.suspect_after);
        let own_lateness = self.shared.local_delay(turn);
        let patience = (quickest + self.shared.settings.answer_hold).max(self.shared.settings.hedge_after);
        patience + farthest + own_lateness
    }

    /// Hedges a late read if the budget allows, or drops it after `READ_MAX`.
    pub(super) fn on_read_timeout(&self, turn: &mut Turn<'_>, token: Token) {
        let over = self.reads.update(token, |op| {
            let (age, is_streamed) = (turn.now.since(op.started), |asked: &Asked| {
                matches!(asked.state, AskedState::Waiting(ReadRole::Return) | AskedState::Late)
                    && turn.may_be_replying(asked.member, asked.at)
            });
            // A hedge would send a large value a second time.
            let is_arriving =
                age < READ_MAX + self.shared.settings.stale_after && op.asked.iter().any(is_streamed);
            if READ_MAX <= age && !is_arriving {
                return (Disposition::Remove, false);
            }
            (Disposition::WakeAt(turn.now + self.read_timeout(turn, op)), is_arriving)
        });
        match over {
            Some((_, Some(op))) => self.give_up_read(turn, &op, Metric::DroppedUnavailable),
            Some((false, None)) if self.awaits_silent_replica(turn, token) || self.spend_hedge() => {
                self.hedge(turn, token);
            }
            Some((false, None)) => turn.outbox.count(Metric::HedgesRefused),
            Some((true, None)) | None => {}
        }
    }

    /// Whether a read waits for a replica that may be down, and has an alternative. Such a hedge is free: it duplicates
    /// no work, and a crash strands more reads than the budget covers.
    fn awaits_silent_replica(&self, turn: &Turn<'_>, token: Token) -> bool {
        let is_silent = |asked: &Asked| {
            let body = matches!(asked.state, AskedState::Waiting(ReadRole::Answer | ReadRole::Return));
            body && turn.view.index_of(asked.member).is_some_and(|index| {
                let peer = &turn.view.member(index).peer;
                turn.suspect_after / 3 + peer.round_trip() < peer.silent_for(turn.now)
            })
        };
        let me = turn.view.member(turn.view.me()).id;
        let can_help = |asked: &Asked| {
            use AskedState::{Hit, Not, Waiting};
            asked.member != me && matches!(asked.state, Not | Hit(_) | Waiting(ReadRole::Confirm))
        };
        let found = self.reads.update(token, |op| {
            (Disposition::Keep, op.asked.iter().any(is_silent) && op.asked.iter().any(can_help))
        });
        found.is_some_and(|(is_silent, _)| is_silent)
    }

    fn hedge(&self, turn: &mut Turn<'_>, token: Token) {
        let me = turn.view.member(turn.view.me()).id;
        let chosen = self.reads.update(token, |op| {
            let mut late = None;
            for asked in &mut op.asked {
                if let AskedState::Waiting(ReadRole::Answer | ReadRole::Return) = asked.state {
                    asked.state = AskedState::Late;
                    late = Some((asked.member, asked.at));
                }
            }
            op.role = ReadRole::Return;
            let removed = op.removed();
            let may_answer = |member: MemberId| op.may_answer(member) && !op.may_be_old(member);
            let rank = |asked: &Asked| match asked.state {
                AskedState::Hit(version) if removed < version => may_answer(asked.member).then_some(0),
                AskedState::Hit(_) => None,
                AskedState::Waiting(_) => Some(1),
                AskedState::Not => Some(2),
                // The request or response may have been lost.
                AskedState::Late => Some(3),
                AskedState::Unknown => Some(4),
                AskedState::Missed(_) => None,
            };
            let is_full =
                |id: MemberId| turn.view.index_of(id).is_some_and(|member| self.shared.is_full(turn, member));
            let candidates = op.asked.iter().filter(|asked| asked.member != me && !is_full(asked.member));
            let rtt = |member: MemberId| rough_rtt(turn.round_trip(member));
            let ranked = |asked: &Asked| Some((rank(asked)?, rtt(asked.member), asked.member));
            let best = candidates.filter_map(ranked).min().map(|(.., member)| member);
            // A first request, or one that follows a hit, is not a retransmission.
            let is_retry = |asked: &Asked| {
                use AskedState::{Late, Unknown, Waiting};
                Some(asked.member) == best && matches!(asked.state, Waiting(_) | Late | Unknown)
            };
            (Disposition::Keep, (late, best, op.asked.iter().any(is_retry)))
        });
        let Some(((late, best, is_retry), _)) = chosen else { return };
        if let Some((member, asked_at)) = late {
            self.shared.note_late(turn, member, asked_at);
            if let Some(index) = turn.view.index_of(member) {
                turn.view.member(index).peer.note_read_tail(turn.now.since(asked_at));
            }
        }
        if let Some(member) = best {
            turn.outbox.count(Metric::ReadsHedged);
            turn.outbox.count_many(Metric::Retransmissions, u64::from(is_retry));
            self.ask_more(turn, token, &[member]);
        }
    }

    pub(super) fn earn_hedge(&self) {
        let earn = |credit: u64| Some((credit + HEDGE_EARNED).min(HEDGE_CREDIT_MAX));
        let _ = self.hedge_credit.try_update(Ordering::Relaxed, Ordering::Relaxed, earn);
    }

    pub(super) fn spend_hedge(&self) -> bool {
        let spend = |credit: u64| credit.checked_sub(HEDGE_COST);
        self.hedge_credit.try_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok()
    }
}
