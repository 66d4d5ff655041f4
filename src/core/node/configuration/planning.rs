//! What the next configuration should be: each node's wish, and the change that a proposer derives from all wishes.
//!
//! Invariant: a member that is deactivated counts as absent for every partition that it may have served or stores, until an active
//! member reports a current copy in a later epoch.

use super::message::{Body, Wish};
use super::value::{Absence, Activation, Configuration, Id, Life};
use super::voting::Plan;
use super::{RESEND_AFTER, Step};
use crate::cluster::voters::spread_over_sites;
use violet_base::ids::MemberId;
use violet_base::peer::PartitionSet;
use violet_base::sorted::{CompactSort, VecMap, VecSet};
use violet_base::time::{Duration, Instant};

const VOTERS_MAX: usize = 15;
/// Inactive members keep their votes so that this many voters remain.
pub(super) const VOTERS_MIN: usize = 3;
/// A wish that one voter has not fulfilled for this long goes to the next.
const LEADER_TRIED_FOR: Duration = Duration::from_millis(2_500);
/// The sources of an absent member's partitions all report within this time.
const SOURCES_GATHERED_FOR: Duration = Duration::from_millis(300);

/// This node's own wish.
#[derive(Debug, Default)]
pub(super) struct Wishing {
    last: Option<Wish>,
    began: Instant,
    sent_at: Instant,
}

impl Step<'_, '_> {
    /// The lease that suits this node's timeout and its distance to these members.
    pub(super) fn lease_needed_ms(&self, members: impl Iterator<Item = Id>) -> u64 {
        let farthest =
            members.filter(|id| self.is_usable(*id)).map(|id| self.turn.round_trip(MemberId(id))).max();
        (3 * self.node.view.base_timeout() + farthest.unwrap_or_default()).as_millis() as u64
    }

    /// The voters that can decide, with their quorum and tie breaker.
    fn deciders(&self, value: &Configuration) -> (VecSet<Id>, usize, Option<Id>) {
        let voters = value.voters.iter().filter(|(id, life)| !self.is_lost(**id, **life));
        let voters: VecSet<Id> = voters.map(|(id, _)| *id).collect();
        match value.is_quorum(|id| voters.contains(&id)) {
            true => (voters, value.quorum(), value.tie_breaker()),
            false => (voters.clone(), voters.len(), None),
        }
    }

    /// Whether every voter is forgotten or has a new life.
    pub(super) fn is_extinct(&self, value: &Configuration) -> bool {
        value.voters.iter().all(|(id, life)| self.is_lost(*id, *life))
    }

    /// The voters that this node does not reach, if it needs any of them for a decision.
    pub(super) fn lacking_voters(&self, value: &Configuration) -> Option<Vec<MemberId>> {
        let (voters, quorum, tie_breaker) = self.deciders(value);
        let is_reached = |id: &Id| voters.contains(id) && self.reaches(*id);
        let votes = voters.iter().copied().chain(tie_breaker).filter(is_reached).count();
        (votes < quorum).then(|| voters.iter().copied().filter(|id| !is_reached(id)).map(MemberId).collect())
    }

    fn own_wish(&self, value: &Configuration) -> Option<Wish> {
        let (state, me, now) = (&*self.state, self.node.me, self.turn.now);
        let mut wish = Wish::default();
        let accepted_for = state.voting.accepted_at.map_or(Duration::ZERO, |at| now.since(at));
        let farthest = value.voters.keys().map(|id| self.response_time(*id)).max().unwrap_or_default();
        wish.must_decide = 3 * RESEND_AFTER + 2 * farthest < accepted_for;
        let is_active = self.activation(value).is_some();
        if is_active && state.lease.has_resigned {
            wish.deactivate.insert(me);
        } else if self.may_be_active() {
            let is_alone = || !value.active.keys().any(|id| self.is_available(*id));
            if is_active || is_alone() {
                wish.deactivate = value.active.keys().copied().filter(|id| self.is_in_the_way(*id)).collect();
            }
            wish.activate = !is_active && now < state.surveys.welcome_until;
            if is_active && !value.absent.is_empty() {
                wish.sources = self.sources().intersection(&value.absent_partitions());
            }
            let needed = self.lease_needed_ms(value.voters.keys().copied());
            if is_active && value.lease_ms + value.lease_ms / 12 < needed {
                wish.lease_ms = needed;
            }
        }
        let has_lost = || {
            value.voters.iter().any(|(id, life)| self.is_lost(*id, *life))
                || value.active.iter().any(|(id, it)| self.is_lost(*id, it.life))
                || value.absent.keys().any(|id| self.is_gone(*id))
        };
        (wish != Wish::default() || (self.is_voter(value) && has_lost())).then_some(wish)
    }

    /// Whether an active member is down, or keeps an item write or a survey of this node waiting.
    fn is_in_the_way(&self, id: Id) -> bool {
        let is_awaited = self.turn.now.since(self.node.states.guard.waited_at()) < self.turn.suspect_after
            || self.state.surveys.awaits(id);
        let is_down = self.index_of(id).is_none_or(|index| !self.turn.view.is_up(index));
        id != self.node.me && (is_down || (is_awaited && !self.is_available(id)) || self.has_long_stalled(id))
    }

    /// Sends this node's wish to a voter, if a quorum is in reach.
    pub(super) fn wish(&mut self, value: &Configuration) {
        let wish = self.own_wish(value).filter(|_| self.lacking_voters(value).is_none());
        let Some(wish) = wish else {
            self.state.wishing.last = None;
            return;
        };
        let is_stopping = |id: &Id| self.status_of(*id).is_some_and(|it| it.stopping || !it.joined);
        let mut leaders: Vec<Id> =
            self.deciders(value).0.into_iter().filter(|id| self.reaches(*id)).collect();
        leaders.compact_sort_by_key(|id| (is_stopping(id), *id));
        let resigns = wish.deactivate.contains(&self.node.me);
        if !resigns && !wish.deactivate.is_empty() && self.state.wishing.last.is_none() {
            // Some of them may have failed as well.
            leaders.iter().for_each(|id| self.check(*id));
        }
        let Some(leader) = self.leader_for(&wish, &leaders, LEADER_TRIED_FOR) else { return };
        if resigns {
            value.voters.keys().for_each(|voter| self.send(*voter, Body::Resign));
        }
        self.send(leader, Body::Wish(wish));
    }

    /// The member to send a wish to now, if it is new or due again. Each of the `leaders` is tried for some time.
    pub(super) fn leader_for(&mut self, wish: &Wish, leaders: &[Id], tried_for: Duration) -> Option<Id> {
        let now = self.turn.now;
        if self.state.wishing.last.is_none() {
            self.state.wishing.began = now;
        }
        let turn = now.since(self.state.wishing.began).div_duration_f32(tried_for) as usize;
        let leader = leaders[turn.checked_rem(leaders.len())?];
        let is_due = 2 * RESEND_AFTER + self.response_time(leader) <= now.since(self.state.wishing.sent_at);
        let wishing = &mut self.state.wishing;
        (is_due || wishing.last.as_ref() != Some(wish)).then(|| {
            (wishing.last, wishing.sent_at) = (Some(wish.clone()), now);
            leader
        })
    }

    /// The change that fulfils the wishes, if there is one.
    pub(super) fn plan_change(&mut self, value: &Configuration) -> Option<Plan> {
        if self.may_be_behind(value) {
            return None;
        }
        let deactivated = self.members_to_deactivate(value);
        let mut next = value.clone();
        self.strike_sources(value, &deactivated, &mut next);
        let mut may_have_lost_copies = false;
        for id in &deactivated {
            let life = next.active.remove(id).map_or(0, |it| it.life);
            next.absent.insert(*id, Absence { life, partitions: self.partitions_held_by(*id) });
        }
        let wishes = &self.state.voting.wishes;
        for (&id, _) in
            wishes.iter().filter(|(id, (_, wish))| wish.activate && !value.active.contains_key(id))
        {
            let Some(life) = self.life_of(id).filter(|_| self.reaches(id) && !self.is_gone(id)) else {
                continue;
            };
            next.active.insert(id, Activation { life, since: value.epoch + 1 });
            may_have_lost_copies |= next.absent.remove(&id).is_none_or(|it| it.life != life);
        }
        may_have_lost_copies |= 0 < next.absent.extract_if(|id, _| self.is_gone(*id)).count();
        if may_have_lost_copies {
            for id in self.other_members().filter(|id| !next.active.contains_key(id) && self.has_run(*id)) {
                let partitions = self.partitions_placed_on(id);
                next.absent.entry(id).or_default().partitions.add_all(&partitions);
            }
        }
        next.absent.retain(|_, absence| !absence.partitions.is_empty());
        if next.active != value.active || value.voters.iter().any(|(id, life)| self.is_lost(*id, *life)) {
            // The last active member has the only current copies, so nothing is gained if it depends on those that stop.
            let has_stopped = |id: &Id| {
                wishes.get(id).is_some_and(|(_, wish)| wish.deactivate.contains(id))
                    && self.status_of(*id).is_some_and(|it| it.stopping || it.leaving)
            };
            let is_last = next.active.len() == 1 && deactivated.iter().any(has_stopped);
            next.voters = self.choose_voters(&next, &value.voters, if is_last { 1 } else { VOTERS_MIN });
        }
        let wished_ms = wishes.values().map(|(_, wish)| wish.lease_ms).fold(0, u64::max);
        next.lease_ms = next.lease_ms.max(wished_ms);
        if next == *value && !wishes.values().any(|(_, wish)| wish.must_decide) {
            return None;
        }
        let needed_ms = self.lease_needed_ms(next.active.keys().copied()).max(wished_ms);
        if needed_ms * 4 / 3 < next.lease_ms {
            next.lease_ms = needed_ms;
        }
        let may_run =
            self.turn.now.since(self.state.adopted_at) < Duration::from_millis(value.longest_lease_ms);
        next.longest_lease_ms =
            next.lease_ms.max(if may_run { value.longest_lease_ms } else { value.lease_ms });
        next.epoch += 1;
        let (voters, quorum, tie_breaker) = self.deciders(value);
        Some(Plan { next, voters, quorum, tie_breaker })
    }

    /// Whether lost voters leave no quorum, and one of them knows a later configuration, which this node is about to learn.
    fn may_be_behind(&self, value: &Configuration) -> bool {
        let knows_more = |id: &Id| {
            let contact = self.state.contacts.get(id).filter(|_| !self.is_gone(*id));
            contact
                .is_some_and(|it| it.founded != 0 && (it.founded != value.founded || value.epoch < it.epoch))
        };
        !value.is_quorum(|id| !self.is_lost(id, value.voters[&id])) && value.voters.keys().any(knows_more)
    }

    fn members_to_deactivate(&mut self, value: &Configuration) -> VecSet<Id> {
        let lost = value.active.iter().filter(|(id, it)| self.is_lost(**id, it.life));
        let (mut members, mut accusations): (VecSet<Id>, Vec<[Id; 2]>) =
            (lost.map(|(id, _)| *id).collect(), Vec::new());
        let has_available = value.active.keys().any(|id| self.is_available(*id));
        for (&from, (_, wish)) in &self.state.voting.wishes {
            let may_accuse = value.active.contains_key(&from) || !has_available;
            for &accused in wish.deactivate.iter().filter(|id| value.active.contains_key(id)) {
                let has_withdrawn =
                    self.status_of(accused).is_some_and(|it| it.ejected || it.has_handed_off());
                if accused == from || (may_accuse && has_withdrawn) {
                    members.insert(accused);
                } else if may_accuse {
                    accusations.push([from, accused]);
                }
            }
        }
        if accusations.is_empty() {
            self.state.voting.accused_at = None;
            return members;
        }
        // Members that fail together must go together, because each change of the voters restarts the wait for leases.
        if self.state.voting.accused_at.is_none() {
            value.active.keys().for_each(|id| self.ping(*id));
        }
        let accused_at = *self.state.voting.accused_at.get_or_insert(self.turn.now);
        let runs =
            |id: &Id| *id == self.node.me || self.peer(*id).is_some_and(|it| accused_at < it.heard_at());
        let is_early = self.turn.now.since(accused_at) < 2 * self.turn.suspect_after;
        if is_early && value.active.keys().any(|id| self.is_usable(*id) && !runs(id)) {
            return members;
        }
        members.extend(value.active.keys().filter(|id| !self.is_usable(**id)));
        accusations.retain(|pair| pair.iter().all(|id| runs(id) && !members.contains(id)));
        // By now, the other members' wishes show who is at fault.
        if self.node.view.base_timeout() / 2 <= self.turn.now.since(accused_at) {
            let rank = |id: &Id| {
                let others = accusations.iter().filter(|pair| pair.contains(id)).flatten();
                let as_accused = accusations.iter().filter(|[_, accused]| accused == id).count();
                (others.copied().collect::<VecSet<Id>>().len(), as_accused, *id)
            };
            members.extend(accusations.iter().flatten().copied().max_by_key(rank));
        }
        members
    }

    /// Strikes the partitions that have a source from the absent members, once most sources have reported.
    fn strike_sources(&mut self, value: &Configuration, deactivated: &VecSet<Id>, next: &mut Configuration) {
        let (mut sources, voting) = (PartitionSet::default(), &mut self.state.voting);
        for (_, (_, wish)) in voting.wishes.iter().filter(|(id, _)| !deactivated.contains(id)) {
            sources.add_all(&wish.sources);
        }
        if sources.is_empty() {
            return;
        }
        next.absent.values_mut().for_each(|absence| absence.partitions.remove_all(&sources));
        let is_early =
            self.turn.now.since(*voting.sourced_at.get_or_insert(self.turn.now)) < SOURCES_GATHERED_FOR;
        if is_early && deactivated.is_empty() && !next.absent_partitions().is_empty() {
            next.absent.clone_from(&value.absent);
        }
    }

    /// The partitions in which an active member may have item writes; all if this node cannot know.
    fn partitions_held_by(&self, id: Id) -> PartitionSet {
        let mut partitions = self.partitions_placed_on(id);
        match self.state.copies.may_hold(id) {
            _ if id == self.node.me => partitions.add_all(&self.held()),
            Some(held) => partitions.add_all(held),
            None => partitions.extend(0..self.turn.view.partitions()),
        }
        partitions
    }

    /// Chooses among the active members, and keeps `former` voters until there are `count_min`.
    pub(super) fn choose_voters(
        &self,
        next: &Configuration,
        former: &VecMap<Id, Life>,
        count_min: usize,
    ) -> VecMap<Id, Life> {
        let layout = self.turn.view.current();
        let sites = next.active.keys().map(|id| (*id, layout.site_of(MemberId(*id)))).collect();
        let chosen =
            spread_over_sites(&sites, VOTERS_MAX, |id| (!self.is_usable(id), !former.contains_key(&id)));
        let mut voters: VecMap<Id, Life> = chosen.iter().map(|id| (*id, next.active[id].life)).collect();
        let kept = former.iter().filter(|(id, life)| !self.is_lost(**id, **life));
        let mut spare: Vec<(Id, Life)> = kept.map(|(id, life)| (*id, *life)).collect();
        let kept = spare.iter().copied().collect();
        spare.retain(|(id, _)| !voters.contains_key(id));
        spare.compact_sort_by_key(|(id, _)| (!self.is_usable(*id), *id));
        voters.extend(spare.into_iter().take(count_min.saturating_sub(voters.len())));
        let candidate = Configuration { voters, ..Configuration::default() };
        if candidate.is_quorum(|id| self.reaches(id)) { candidate.voters } else { kept }
    }
}
