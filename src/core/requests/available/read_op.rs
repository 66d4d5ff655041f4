//! The state machine of one first-response or quorum read. `ReadOp::decide` is a pure function of the responses.
//!
//! Invariant: it never selects a value older than a reported tombstone, and "unknown" counts as a miss only in a cache
//! during an outage.

use crate::requests::op::Requester;
use crate::requests::shared::InlineVec;
use smallvec::smallvec;
use violet_base::ids::{MemberId, RequestKey, Version};
use violet_base::peer::ReadRole;
use violet_base::time::Instant;
use violet_wire::Key;

/// A read that waits for replicas.
#[derive(Clone, Debug)]
pub struct ReadOp {
    pub(super) client: Requester,
    pub(super) key: Key,
    pub(super) request: RequestKey,
    pub(super) role: ReadRole,
    pub(super) quorum: bool,
    pub(super) started: Instant,
    /// How many replicas of the current layout must miss to prove a key absent.
    pub(super) majority: usize,
    /// How many replicas of the oldest layout being replaced must miss to prove a key absent. It may be less than
    /// `majority`, as when a cluster grows from one member to two.
    pub(super) majority_of_oldest: usize,
    /// The newest tombstone reported, even with an "unknown" response. Older values are ignored.
    pub(super) removed: Version,
    /// The version of the front end's own value if its disk does not return it, or zero.
    pub(super) unreadable: Version,
    /// A complete replica has no value.
    pub(super) has_proven_miss: bool,
    /// This is a cache, and an outage may keep every replica from answering. A miss then needs no proof.
    pub(super) prefers_miss: bool,
    pub(super) asked: InlineVec<Asked>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Asked {
    pub(super) member: MemberId,
    pub(super) current_replica: bool,
    /// Whether the member is a replica in the oldest layout being replaced.
    pub(super) oldest: bool,
    pub(super) state: AskedState,
    /// When the outstanding request was sent.
    pub(super) at: Instant,
}

/// A version that a member reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Known {
    pub(super) member: MemberId,
    pub(super) current_replica: bool,
    pub(super) version: Version,
    /// A tombstone, or no record.
    pub(super) removed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AskedState {
    Not,
    /// A request in this role is outstanding.
    Waiting(ReadRole),
    /// The request for the value timed out and was hedged.
    Late,
    Hit(Version),
    /// No value. Carries the tombstone's version, or zero.
    Missed(Version),
    /// The member has answered that it may not serve the key.
    Unknown,
}

impl Asked {
    pub(super) fn is_open(&self) -> bool {
        matches!(self.state, AskedState::Waiting(_) | AskedState::Late)
            && self.state != AskedState::Waiting(ReadRole::AnswerOnly)
    }

    /// Whether it is a replica in the current layout or the oldest one being replaced.
    pub(super) fn is_replica(&self) -> bool {
        self.current_replica || self.oldest
    }
}

/// What to do next for a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Wait,
    /// Ask the first for the value, the others for their versions.
    Ask(InlineVec<MemberId>),
    NoSuchKey,
}

impl ReadOp {
    pub(super) fn decide(&self) -> Decision {
        let decision = self.decide_by_proof();
        if self.prefers_miss && decision == Decision::Wait && self.is_exhausted() {
            return Decision::NoSuchKey;
        }
        decision
    }

    /// Whether all reachable holders have responded, and no replica has a value.
    pub(super) fn is_exhausted(&self) -> bool {
        self.asked.iter().all(|asked| match asked.state {
            AskedState::Missed(_) | AskedState::Unknown => true,
            AskedState::Hit(version) => !asked.is_replica() || version <= self.removed(),
            AskedState::Not | AskedState::Waiting(_) | AskedState::Late => false,
        })
    }

    #[inline]
    fn decide_by_proof(&self) -> Decision {
        let of_state =
            |wanted: fn(AskedState) -> bool| self.asked.iter().filter(move |asked| wanted(asked.state));
        let body = |state| matches!(state, AskedState::Waiting(ReadRole::Answer | ReadRole::Return));
        if of_state(body).next().is_some() {
            return Decision::Wait;
        }
        let known = of_state(|state| matches!(state, AskedState::Hit(_) | AskedState::Missed(_))).count();
        let waiting = of_state(|state| matches!(state, AskedState::Waiting(_))).next().is_some();
        let late = of_state(|state| state == AskedState::Late).next().is_some();
        if self.quorum && known < self.majority {
            return if waiting { Decision::Wait } else { self.ask_the_rest() };
        }
        if let Some((member, version)) = self.newest_hit()
            && self.removed() < version
        {
            // A fallback replica may have a stale value from an earlier outage, so replicas take precedence.
            let replicas = || self.asked.iter().filter(|asked| asked.is_replica());
            if !replicas().any(|asked| asked.member == member) {
                if replicas().any(|asked| matches!(asked.state, AskedState::Waiting(_))) {
                    return Decision::Wait;
                }
                if replicas().any(|asked| asked.state == AskedState::Not) {
                    return self.ask_the_rest();
                }
                if self.may_be_old(member) {
                    return Decision::Wait;
                }
            }
            return Decision::Ask(smallvec![member]);
        }
        // A late replica may still send a value to the client.
        if (self.quorum && self.newest_hit().is_some()) || (self.has_proven_miss && !late) {
            return Decision::NoSuchKey;
        }
        if of_state(|state| state == AskedState::Not).next().is_some() {
            return self.ask_the_rest();
        }
        if waiting || late || !self.is_absence_proven() {
            return Decision::Wait;
        }
        Decision::NoSuchKey
    }

    fn ask_the_rest(&self) -> Decision {
        let rest: InlineVec<MemberId> = self
            .asked
            .iter()
            .filter(|asked| asked.state == AskedState::Not)
            .map(|asked| asked.member)
            .collect();
        if rest.is_empty() { Decision::Wait } else { Decision::Ask(rest) }
    }

    /// Whether this read treats the member as a replica.
    pub(super) fn treats_as_replica(&self, member: MemberId) -> bool {
        self.asked.iter().any(|asked| asked.member == member && asked.is_replica())
    }

    /// Whether the member is a fallback replica, whose value may be stale, and some replica has yet to report a
    /// version.
    pub(super) fn may_be_old(&self, member: MemberId) -> bool {
        let replicas = || self.asked.iter().filter(|asked| asked.is_replica());
        let has_responded = |state| matches!(state, AskedState::Hit(_) | AskedState::Missed(_));
        !replicas().any(|asked| asked.member == member) && replicas().any(|asked| !has_responded(asked.state))
    }

    /// Whether this member's value may be the reply. A quorum read needs responses from a majority, including this
    /// member.
    pub(super) fn may_answer(&self, member: MemberId) -> bool {
        let has_responded = |asked: &&Asked| {
            asked.member != member && matches!(asked.state, AskedState::Hit(_) | AskedState::Missed(_))
        };
        !self.quorum || self.majority <= self.asked.iter().filter(has_responded).count() + 1
    }

    /// The holder of the newest value. Replicas win ties.
    pub(super) fn newest_hit(&self) -> Option<(MemberId, Version)> {
        let hits = self.asked.iter().filter_map(|asked| match asked.state {
            AskedState::Hit(version) => Some((asked.member, version, asked.is_replica())),
            AskedState::Not
            | AskedState::Waiting(_)
            | AskedState::Late
            | AskedState::Missed(_)
            | AskedState::Unknown => None,
        });
        let newest = hits.max_by_key(|(_, version, is_replica)| (*version, *is_replica));
        newest.map(|(member, version, _)| (member, version))
    }

    /// The newest reported tombstone.
    pub(super) fn removed(&self) -> Version {
        let removals = self.asked.iter().filter_map(|asked| match asked.state {
            AskedState::Missed(removed) => Some(removed),
            AskedState::Not
            | AskedState::Waiting(_)
            | AskedState::Late
            | AskedState::Hit(_)
            | AskedState::Unknown => None,
        });
        removals.max().unwrap_or_default().max(self.removed)
    }

    /// Whether the responses justify "no such key": all holders miss, including a replica, or a majority of replicas
    /// do. Call it only after all reachable holders have responded: two replicas that lost their data must not outvote
    /// the third.
    pub(super) fn is_absence_proven(&self) -> bool {
        let removed = self.removed();
        // A value that a reported tombstone supersedes is a miss.
        let missed = |asked: &&Asked| match asked.state {
            AskedState::Missed(_) => true,
            AskedState::Hit(version) => version <= removed,
            AskedState::Not | AskedState::Waiting(_) | AskedState::Late | AskedState::Unknown => false,
        };
        let missing_at =
            |counts: fn(&&Asked) -> bool| self.asked.iter().filter(counts).filter(missed).count();
        let current = missing_at(|asked| asked.current_replica);
        // Count each layout separately. A member that is a replica in neither may never have had the key.
        let oldest = missing_at(|asked| asked.oldest);
        let all = self.asked.iter().all(|asked| missed(&asked));
        let is_most = self.majority <= current || self.majority_of_oldest <= oldest;
        is_most || (all && 0 < current + oldest)
    }

    /// When the outstanding request to a member was sent, unless it has timed out.
    pub(super) fn waits_since(&self, member: MemberId) -> Option<Instant> {
        let is_it = |asked: &&Asked| asked.member == member && matches!(asked.state, AskedState::Waiting(_));
        self.asked.iter().find(is_it).map(|asked| asked.at)
    }

    /// The versions reported so far.
    pub(super) fn known(&self) -> impl Iterator<Item = Known> + '_ {
        self.asked.iter().filter_map(|asked| {
            let (version, removed) = match asked.state {
                AskedState::Hit(version) => (version, false),
                AskedState::Missed(version) => (version, true),
                AskedState::Not | AskedState::Waiting(_) | AskedState::Late | AskedState::Unknown => {
                    return None;
                }
            };
            Some(Known { member: asked.member, current_replica: asked.current_replica, version, removed })
        })
    }

    pub(super) fn key(&self) -> Key {
        self.key
    }

    /// Sets a member's state. Returns whether a request to it was outstanding.
    pub(super) fn set(&mut self, member: MemberId, state: AskedState) -> bool {
        let Some(asked) = self.asked.iter_mut().find(|asked| asked.member == member) else { return false };
        let was_open = asked.is_open();
        asked.state = state;
        was_open
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::op::{ReplyRoute, ReplyTo};
    use AskedState::{Hit, Late, Missed, Not, Unknown, Waiting};
    use expect_test::{Expect, expect};
    use violet_wire::{Format, MessageId};

    fn at(time: u64) -> Version {
        Version { time, writer: 0 }
    }

    fn read_of(quorum: bool, states: &[AskedState]) -> ReadOp {
        let client = Requester::new(ReplyRoute::proxied(ReplyTo::Discard), Format::Raw, MessageId([0; 16]));
        let asked = (1..).zip(states).map(|(id, state)| Asked {
            member: MemberId(id << 48),
            current_replica: true,
            oldest: false,
            state: *state,
            at: Instant::ZERO,
        });
        ReadOp {
            client,
            key: Key::parse(b"k").expect("short enough"),
            request: RequestKey(0),
            role: ReadRole::Answer,
            quorum,
            started: Instant::ZERO,
            majority: 2,
            majority_of_oldest: 2,
            removed: Version::default(),
            unreadable: Version::default(),
            has_proven_miss: false,
            prefers_miss: false,
            asked: asked.collect(),
        }
    }

    fn check(quorum: bool, states: &[AskedState], expected: Expect) {
        expected.assert_eq(&format!("{:?}", read_of(quorum, states).decide()));
    }

    #[test]
    fn a_fallback_does_not_answer_before_a_replica() {
        let check = |replicas: [AskedState; 2], expected: Expect| {
            let mut op = read_of(false, &[replicas[0], replicas[1], Hit(at(5))]);
            op.asked[2].current_replica = false;
            expected.assert_eq(&format!("{:?}", op.decide()));
        };
        let older = Missed(at(4));
        check([older, Waiting(ReadRole::Confirm)], expect!["Wait"]);
        check([older, Missed(at(6))], expect!["NoSuchKey"]);
        check([older, older], expect!["Ask([m0003])"]);
        check([older, Late], expect!["Wait"]);
        check([Late, Late], expect!["Wait"]);
        check([older, Not], expect!["Ask([m0002])"]);
        check([older, Unknown], expect!["Wait"]);
        check([Unknown, Unknown], expect!["Wait"]);
        check([Hit(at(5)), Unknown], expect!["Ask([m0001])"]);
    }

    #[test]
    fn a_cache_misses_once_no_reachable_holder_can_serve_a_value() {
        let check = |quorum, replicas: &[AskedState], fallbacks: &[AskedState], expected: Expect| {
            let mut op = ReadOp { prefers_miss: true, ..read_of(quorum, &[replicas, fallbacks].concat()) };
            op.asked[replicas.len()..].iter_mut().for_each(|asked| asked.current_replica = false);
            expected.assert_eq(&format!("{:?}", op.decide()));
        };
        let miss = Missed(Version::default());
        check(false, &[], &[], expect!["NoSuchKey"]);
        check(false, &[], &[miss, Unknown], expect!["NoSuchKey"]);
        check(false, &[Unknown], &[Hit(at(5))], expect!["NoSuchKey"]);
        check(false, &[], &[miss, Hit(at(5))], expect!["Ask([m0002])"]);
        check(false, &[], &[miss, Not], expect!["Ask([m0002])"]);
        check(false, &[Late], &[miss], expect!["Wait"]);
        check(false, &[Waiting(ReadRole::Confirm)], &[miss], expect!["Wait"]);
        check(true, &[], &[miss], expect!["NoSuchKey"]);
        check(true, &[Hit(at(5))], &[], expect!["Wait"]);
    }

    #[test]
    fn a_tombstone_from_a_syncing_holder_counts() {
        let mut op = read_of(false, &[Unknown, Hit(at(5)), Missed(Version::default())]);
        assert_eq!(op.decide(), Decision::Ask(smallvec![MemberId(2 << 48)]));
        op.removed = at(6);
        assert_eq!(op.decide(), Decision::NoSuchKey, "two of three have nothing newer");
        op.set(MemberId(3 << 48), Hit(at(7)));
        assert_eq!(op.decide(), Decision::Ask(smallvec![MemberId(3 << 48)]));
    }

    #[test]
    fn first_read() {
        let miss = Missed(Version::default());
        let body = Waiting(ReadRole::Answer);
        let version = Waiting(ReadRole::Confirm);
        check(false, &[miss, Not, Not], expect!["Ask([m0002, m0003])"]);
        check(false, &[miss, body, version], expect!["Wait"]);
        check(false, &[miss, miss, version], expect!["Wait"]);
        check(false, &[miss, miss, miss], expect!["NoSuchKey"]);
        check(false, &[miss, Unknown, Unknown], expect!["Wait"]);
        check(false, &[Unknown, miss, miss], expect!["NoSuchKey"]);
        check(false, &[miss, Late, Hit(at(5))], expect!["Ask([m0003])"]);
        check(false, &[miss, Late, miss], expect!["Wait"]);
        check(false, &[Missed(at(6)), Hit(at(5)), Not], expect!["Ask([m0003])"]);
        check(false, &[Missed(at(6)), Hit(at(5)), Hit(at(7))], expect!["Ask([m0003])"]);
        check(false, &[Missed(at(6)), Hit(at(5)), Missed(at(6))], expect!["NoSuchKey"]);
        check(false, &[Missed(at(6)), Hit(at(5)), Late], expect!["Wait"]);
        check(false, &[miss], expect!["NoSuchKey"]);
        check(false, &[], expect!["Wait"]);
    }

    #[test]
    fn one_replica_alone_does_not_answer_a_quorum_read() {
        let [first, second] = [1, 2].map(|id| MemberId(id << 48));
        let states = [Hit(at(5)), Late, Waiting(ReadRole::Confirm)];
        assert!(!read_of(true, &states).may_answer(first));
        assert!(read_of(true, &states).may_answer(second));
        assert!(read_of(false, &states).may_answer(first));
    }

    #[test]
    fn quorum_read() {
        let miss = Missed(Version::default());
        let version = Waiting(ReadRole::Confirm);
        check(true, &[Hit(at(5)), version, version], expect!["Wait"]);
        check(true, &[Hit(at(5)), Hit(at(6)), version], expect!["Ask([m0002])"]);
        check(true, &[Hit(at(5)), miss, version], expect!["Ask([m0001])"]);
        check(true, &[Hit(at(5)), Missed(at(6)), version], expect!["NoSuchKey"]);
        check(true, &[miss, miss, version], expect!["Wait"]);
        check(true, &[miss, miss, miss], expect!["NoSuchKey"]);
        check(true, &[miss, Unknown, Unknown], expect!["Wait"]);
    }
}
