//! Leases: an active member asks the voters for them, and a voter remembers what it has granted.
//!
//! Invariant: a lease counts from its request, and its grant from the arrival of that request. So a voter's wait outlasts
//! the lease, whatever delays either node.

use super::Step;
use super::message::Body;
use super::value::{Configuration, Id};
use violet_base::ids::Generation;
use violet_base::sorted::{CompactSort, VecMap};
use violet_base::time::{Duration, Instant};

/// A grant is late this long after its RTT.
const GRANT_LATE_AFTER: Duration = Duration::from_millis(90);
/// How much earlier than after two thirds of a lease it is renewed. The request then replaces the isolation check's ping.
const RENEWAL_LEAD: Duration = Duration::from_millis(100);

/// This node's lease.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// When each voter was last asked.
    asked: VecMap<Id, Instant>,
    /// The last request that each voter has granted, and the end of that grant.
    granted: VecMap<Id, (Instant, Instant)>,
    /// The lease that the voters of earlier epochs have granted, which the present ones respect: its request and its end.
    carried: (Instant, Instant),
    /// Whether the lease was returned. That is final for one activation.
    pub(super) has_resigned: bool,
}

impl Lease {
    /// When the lease ends. Grants for requests up to `void_until` do not count.
    pub(super) fn until(&self, value: &Configuration, void_until: Instant) -> Instant {
        let end_of = |&(asked_at, until): &(Instant, Instant)| {
            if void_until < asked_at && !self.has_resigned { until } else { Instant::ZERO }
        };
        value
            .quorum_until(|id| self.granted.get(&id).map_or(Instant::ZERO, end_of))
            .max(end_of(&self.carried))
    }

    pub(super) fn on_grant(&mut self, value: &Configuration, voter: Id, asked_at: Instant) {
        if self.granted.get(&voter).is_none_or(|(last, _)| *last < asked_at) {
            self.granted.insert(voter, (asked_at, asked_at + value.lease()));
        }
    }

    /// A voter ignores the requests that it gets while it waits for a decision, so they may be repeated at once.
    pub(super) fn on_new_epoch(&mut self, old: &Configuration, value: &Configuration) {
        let until = old.quorum_until(|id| self.granted.get(&id).map_or(Instant::ZERO, |it| it.1));
        if self.carried.1 < until {
            self.carried = (until - Duration::from_millis(old.longest_lease_ms), until);
        }
        self.asked.clear();
        self.granted.retain(|id, _| value.voters.contains_key(id));
    }
}

/// What this node has granted as a voter.
#[derive(Debug, Default)]
pub(super) struct Grants {
    /// This time counts as a grant to all.
    unknown_until: Instant,
    granted_at: VecMap<Id, Instant>,
    /// Until when the members whose deactivation is proposed get no grant.
    withheld_until: VecMap<Id, Instant>,
    /// The processes that have returned their leases in this epoch.
    resigned: VecMap<Id, Generation>,
}

impl Grants {
    /// The grants of a voter that does not know what was granted before now.
    pub(super) fn unknown_until(now: Instant) -> Self {
        Self { unknown_until: now, ..Self::default() }
    }

    /// Continues in the next epoch, which has the same voters.
    pub(super) fn continue_in(&mut self, value: &Configuration) {
        self.granted_at.retain(|id, _| value.active.contains_key(id));
        self.withheld_until.clear();
        self.resigned.clear();
    }

    pub(super) fn on_resign(&mut self, member: Id, generation: Generation) {
        self.resigned.insert(member, generation);
    }

    /// Records a grant, unless it is withheld.
    fn grant(&mut self, now: Instant, member: Id, generation: Generation) -> bool {
        let is_withheld = self.withheld_until.get(&member).is_some_and(|until| now < *until)
            || self.resigned.get(&member) == Some(&generation);
        if !is_withheld {
            self.resigned.remove(&member);
            let last = self.granted_at.entry(member).or_default();
            *last = now.max(*last);
        }
        !is_withheld
    }

    /// Stops granting to a member for a while, and returns when its lease has ended, with a margin.
    pub(super) fn revoke(&mut self, now: Instant, value: &Configuration, member: Id) -> Instant {
        self.withheld_until.insert(member, now + value.lease() / 2);
        let last = self.granted_at.get(&member).copied().unwrap_or_default().max(self.unknown_until);
        match self.resigned.contains_key(&member) {
            true => now,
            false => last + Duration::from_millis(value.longest_lease_ms) * 7 / 6,
        }
    }
}

impl Step<'_, '_> {
    /// Grants a lease to a member that knows of its activation.
    pub(super) fn on_ask_lease(&mut self, value: &Configuration, from: Id, epoch: u64, asked_at: u64) {
        let is_active =
            value.active.get(&from).is_some_and(|it| it.since <= epoch && !self.is_lost(from, it.life));
        let may_grant = !self.state.acceptor.has_accepted() && self.is_voter(value);
        let generation = self.generation_of(from);
        if is_active && may_grant && self.state.grants.grant(self.turn.now, from, generation) {
            self.send(from, Body::Grant(asked_at));
        }
    }

    /// Asks the voters whose grants a quorum needs next.
    pub(super) fn renew_lease(&mut self, value: &Configuration) {
        let (me, now, void_until) = (self.node.me, self.turn.now, self.node.states.guard.suspended_at());
        if self.is_voter(value) && !self.state.acceptor.has_accepted() && self.state.grants.grant(now, me, 0)
        {
            self.state.lease.on_grant(value, me, now);
        }
        let mut voters: Vec<(bool, bool, Id)> = (value.voters.iter())
            .filter(|(id, life)| **id != me && !self.is_lost(**id, **life))
            .map(|(id, _)| (!self.is_usable(*id), *id < me, *id))
            .collect();
        voters.compact_sort();
        // Without a spare voter, only an early request leaves time to repeat a lost one.
        let is_spare = |spare: Id| value.is_quorum(|id| id != spare && self.is_usable(id));
        let has_spare = voters.iter().all(|(.., id)| is_spare(*id));
        let third = value.lease() / 3;
        let renew_after =
            if has_spare { 2 * third } else { third }.saturating_sub(RENEWAL_LEAD.min(third / 3));
        let is_fresh = |lease: &Lease, id: Id| {
            lease.granted.get(&id).is_some_and(|(at, _)| void_until < *at && now.since(*at) < renew_after)
        };
        let mut counted: Vec<Id> =
            value.voters.keys().copied().filter(|id| is_fresh(&self.state.lease, *id)).collect();
        if value.is_quorum(|id| counted.contains(&id)) {
            return;
        }
        voters.retain(|(.., id)| !counted.contains(id));
        let asked_for =
            |step: &Self, id: Id| now.since(step.state.lease.asked.get(&id).copied().unwrap_or_default());
        // Voters fail together, so after one late grant all others are asked.
        let is_late = |&(is_unusable, _, id): &(bool, bool, Id)| {
            !is_unusable
                && (GRANT_LATE_AFTER + self.response_time(id)..renew_after).contains(&asked_for(self, id))
        };
        let asks_all = voters.iter().any(is_late);
        for (is_unusable, _, voter) in voters {
            if !asks_all && value.is_quorum(|id| counted.contains(&id)) {
                break;
            }
            if self.turn.suspect_after <= asked_for(self, voter) {
                self.state.lease.asked.insert(voter, now);
                self.send(voter, Body::AskLease(now.as_nanos()));
            }
            if !is_unusable && asked_for(self, voter) < GRANT_LATE_AFTER + self.response_time(voter) {
                counted.push(voter);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(millis)
    }

    fn three_voters() -> Configuration {
        let voters = [(1, 1), (2, 1), (3, 1)].into();
        Configuration { voters, lease_ms: 600, longest_lease_ms: 600, ..Configuration::default() }
    }

    #[test]
    fn a_lease_counts_from_the_requests_that_a_quorum_has_granted() {
        let (value, mut lease) = (three_voters(), Lease::default());
        lease.on_grant(&value, 1, at(500));
        assert_eq!(lease.until(&value, at(0)), Instant::ZERO);
        lease.on_grant(&value, 2, at(100));
        lease.on_grant(&value, 2, at(50));
        assert_eq!(lease.until(&value, at(0)), at(700));
        assert_eq!(lease.until(&value, at(100)), Instant::ZERO, "the clock stood still after that request");
    }

    #[test]
    fn a_lease_outlasts_a_change_of_the_voters() {
        let (old, mut lease) = (three_voters(), Lease::default());
        [1, 2].into_iter().for_each(|voter| lease.on_grant(&old, voter, at(100)));
        let new = Configuration { voters: [(1, 1), (3, 1), (4, 1)].into(), ..three_voters() };
        lease.on_new_epoch(&old, &new);
        assert_eq!(lease.until(&new, at(0)), at(700));
    }

    #[test]
    fn a_voter_waits_for_its_last_grant_or_its_start_unless_the_lease_is_returned() {
        let (value, mut grants) = (three_voters(), Grants::unknown_until(at(100)));
        assert!(grants.grant(at(300), 2, 7));
        assert_eq!([3, 2].map(|member| grants.revoke(at(900), &value, member)), [at(800), at(1_000)]);
        assert!(!grants.grant(at(999), 2, 7));
        assert!(grants.grant(at(2_000), 2, 7), "the proposal was dropped");
        grants.on_resign(2, 7);
        assert_eq!(grants.revoke(at(2_001), &value, 2), at(2_001));
        assert!(!grants.grant(at(3_000), 2, 7));
        assert!(grants.grant(at(3_000), 2, 8), "it has restarted");
        assert_eq!(grants.revoke(at(3_001), &value, 2), at(3_700));
    }
}
