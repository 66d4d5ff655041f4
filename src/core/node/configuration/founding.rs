//! The time without a configuration: who may found one, and which absent members may have items from before it.
//!
//! Invariant: the listed members change only while this node reaches a majority of them, so no join and no timeout lets a
//! minority found a configuration.

use super::message::{Body, Doubts, Wish};
use super::planning::VOTERS_MIN;
use super::value::{Absence, Activation, Configuration, Id, Life};
use super::voting::Plan;
use super::{Configurator, Step};
use violet_base::ids::MemberId;
use violet_base::sorted::{VecMap, VecSet};
use violet_base::time::{Duration, Instant};

/// How long a wish for the founding goes to one member, if this node reaches enough founders and if it does not.
const FOUNDER_TRIED_FOR: [Duration; 2] = [Duration::from_secs(2), Duration::from_millis(200)];

/// What this node knows for a founding.
#[derive(Debug, Default)]
pub(super) struct Founding {
    /// The listed members; `None` until this node has reached a majority of them.
    pub(super) listed: Option<VecSet<Id>>,
    pub(super) doubts: Doubts,
    /// Whether the data may have items that were acknowledged without a configuration.
    pub(super) has_timed_items: bool,
    /// Whether the members of the stored layout are doubted, and this node has yet to join.
    pub(super) doubts_layout: bool,
    /// Whether another member has asked for the founding.
    pub(super) is_wished: bool,
    /// See [`Configurator::set_stranded`].
    is_stranded: bool,
}

impl Configurator {
    /// Sets whether this process has started empty and met none of its seeds. The nodes that have joined through it then
    /// know no more of the cluster than it does, so they do not count.
    pub(crate) fn set_stranded(&self, is_stranded: bool) {
        self.state.lock().founding.is_stranded = is_stranded;
    }
}

impl Step<'_, '_> {
    fn listed(&self) -> VecSet<Id> {
        let view = self.turn.view;
        let mut listed = self.state.founding.listed.clone().unwrap_or_else(|| {
            let is_seed =
                |member: &&crate::cluster::Member| member.peer.is_guess() || view.is_placed(member.id);
            view.members().iter().filter(is_seed).filter(|it| !it.peer.is_gone()).map(|it| it.id.0).collect()
        });
        listed.retain(|id| !self.is_gone(*id));
        listed.insert(self.node.me);
        listed
    }

    /// Whether the members that satisfy the predicate may found a configuration.
    fn are_enough(&self, is_present: impl Fn(Id) -> bool) -> bool {
        let listed = self.listed();
        let absent: Vec<Id> = listed.iter().copied().filter(|id| !is_present(*id)).collect();
        // The other half may not know of this one unless it has heard it.
        let wins_tie = || {
            let has_stopped = |id: &Id| self.status_of(*id).is_some_and(|it| it.has_stopped());
            absent.iter().all(|id| self.peer(*id).is_some_and(|peer| Instant::ZERO < peer.heard_at()))
                && (listed.first() != absent.first() || absent.iter().all(has_stopped))
        };
        let is_expected = self.state.founding.listed.is_none()
            && (2..=listed.len() - absent.len()).contains(&self.node.bootstrap_expect);
        let is_majority = 2 * absent.len() < listed.len() || (2 * absent.len() == listed.len() && wins_tie());
        (is_majority && !self.is_stranded()) || is_expected
    }

    fn is_stranded(&self) -> bool {
        self.state.founding.is_stranded && self.state.founding.listed.is_none()
    }

    /// The listed members that this node does not reach, if it needs any of them for a founding.
    pub(super) fn lacking_founders(&self) -> Option<Vec<MemberId>> {
        let missing = || self.listed().into_iter().filter(|id| !self.is_usable(*id)).map(MemberId).collect();
        (!self.are_enough(|id| self.is_usable(id))).then(missing)
    }

    /// Whether a lack of founders is a fault even in a cluster without items: no seed has answered, or most members have failed.
    pub(super) fn is_evident_minority(&self, missing: &[MemberId]) -> bool {
        let has_failed = |id: &&MemberId| self.status_of(id.0).is_none_or(|it| !it.has_stopped());
        match self.state.founding.listed {
            None => self.other_members().all(|id| self.generation_of(id) == 0),
            Some(_) => 2 <= missing.iter().filter(has_failed).count(),
        }
    }

    /// Lets the listed members follow the layout. Like voters, absent ones stay so that three remain.
    pub(super) fn review_listed(&mut self) {
        let (placed, old) = (self.turn.view.current().ids(), self.state.founding.listed.as_ref());
        if old.is_some_and(|old| old.iter().copied().eq(placed.iter().map(|id| id.0))) {
            return;
        }
        let is_known = |id: &Id| self.is_usable(*id) || old.is_some_and(|old| old.contains(id));
        let mut next: VecSet<Id> =
            placed.iter().map(|id| id.0).filter(is_known).chain([self.node.me]).collect();
        if next.len() < VOTERS_MIN {
            next.extend(old.into_iter().flatten());
        }
        next.retain(|id| !self.is_gone(*id));
        if old != Some(&next) && self.lacking_founders().is_none() {
            self.state.founding.listed = Some(next);
            self.state.must_store = true;
        }
    }

    /// Adds the partitions of the doubted members before the join, and drops the members that are back after it.
    pub(super) fn review_doubts(&mut self) {
        let (condition, mut doubts) = (self.node.states.condition(), self.state.founding.doubts.clone());
        if self.state.founding.doubts_layout {
            doubts
                .iter_mut()
                .for_each(|(id, partitions)| partitions.add_all(&self.partitions_placed_on(*id)));
            self.state.founding.doubts_layout = !condition.has_joined();
            let is_running = |id: Id| self.is_usable(id) && self.status_of(id).is_some_and(|it| it.joined);
            if condition.has_joined() && self.other_members().any(is_running) {
                doubts.clear();
            }
        }
        let is_full = |id: Id| self.is_usable(id) && self.status_of(id).is_some_and(|it| it.full);
        let is_back = |id: Id| is_full(id) && is_full(self.node.me);
        doubts.retain(|id, _| !self.is_gone(*id) && !is_back(*id));
        self.state.must_store |= doubts != self.state.founding.doubts;
        self.state.founding.doubts = doubts;
    }

    /// The absent members that may have newer items than this node, with the earlier replicas of its orphaned partitions.
    pub(super) fn doubts(&self) -> Doubts {
        let (mut doubts, orphans) =
            (self.state.founding.doubts.clone(), self.node.replica.completeness.orphans());
        orphans.missing.iter().for_each(|id| doubts.entry(*id).or_default().add_all(&orphans.partitions));
        doubts
    }

    /// The members that must vote on a founding. An ejected one may have a stuck disk, so it votes only if it is needed.
    fn founders(&self) -> Vec<Id> {
        let has_joined = |id: &Id| self.is_usable(*id) && self.status_of(*id).is_some_and(|it| it.joined);
        let mut founders: Vec<Id> = self.all_members().filter(has_joined).collect();
        if self.are_enough(|id| founders.contains(&id) && self.is_available(id)) {
            founders.retain(|id| self.is_available(*id));
        }
        founders
    }

    /// A new node that has met a seed takes the proposer's word, because its other seeds may include members that the cluster has removed.
    pub(super) fn may_vote_on_founding(&self) -> bool {
        self.node.states.condition().has_joined()
            && self.state.held_until.is_none()
            && ((self.state.founding.listed.is_none() && !self.is_stranded())
                || self.lacking_founders().is_none())
    }

    /// Whether a command has needed a configuration.
    pub(super) fn wants_founding(&self) -> bool {
        self.state.founding.is_wished || Instant::ZERO < self.node.states.guard.waited_at()
    }

    /// Asks the founder with the lowest ID to propose. If this node's own count falls short, another's may not.
    pub(super) fn wish_founding(&mut self) {
        let founders = self.founders();
        let are_enough = self.are_enough(|id| founders.contains(&id));
        let wish =
            Wish { founders: founders.iter().copied().filter(|_| are_enough).collect(), ..Wish::default() };
        if let Some(leader) = self.leader_for(&wish, &founders, FOUNDER_TRIED_FOR[usize::from(!are_enough)]) {
            self.send(leader, Body::Wish(wish));
        }
    }

    /// The first configuration. All founders must vote, so that none of them has one already.
    pub(super) fn plan_founding(&mut self) -> Option<Plan> {
        let voters: VecSet<Id> = self.founders().into_iter().collect();
        let is_counted = |(_, wish): &(Instant, Wish)| {
            !wish.founders.is_empty() && wish.founders.iter().all(|id| voters.contains(id))
        };
        let is_new = self.state.founding.listed.is_none();
        if !(self.are_enough(|id| voters.contains(&id))
            || (is_new && self.state.voting.wishes.values().any(is_counted)))
        {
            return None;
        }
        let lives: VecMap<Id, Life> =
            voters.iter().filter_map(|id| Some((*id, self.life_of(*id)?))).collect();
        let serving = lives.iter().filter(|(id, _)| self.is_available(**id));
        let active = serving.map(|(id, life)| (*id, Activation { life: *life, since: 1 })).collect();
        let is_active = |id: &Id| voters.contains(id) && self.is_available(*id);
        let doubts = self.state.voting.doubts.iter();
        let absent = doubts.filter(|(id, it)| !is_active(id) && !self.is_gone(**id) && !it.is_empty());
        let lease_ms = self.lease_needed_ms(voters.iter().copied());
        let mut next = Configuration {
            founded: self.node.clock.latest(self.turn.now).as_nanos().max(self.state.void_until + 1),
            epoch: 1,
            absent: absent.map(|(id, it)| (*id, Absence { life: 0, partitions: it.clone() })).collect(),
            active,
            voters: VecMap::new(),
            lease_ms,
            longest_lease_ms: lease_ms,
        };
        next.voters = self.choose_voters(&next, &lives, VOTERS_MIN);
        (!voters.is_empty()).then(|| Plan { next, quorum: voters.len(), voters, tie_breaker: None })
    }
}
