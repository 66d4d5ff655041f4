//! A node asks all active members for their reports: to be activated, to learn their claims, and to make copies current.
//!
//! Invariant: a copy becomes current only by comparisons that begin after every active member has confirmed its claim, with
//! no deactivation in between. Each item write was then stored at one of those members before, or reaches this node.

use super::copies::covered;
use super::message::{Body, Report};
use super::value::{Configuration, Id};
use super::{RESEND_AFTER, Step};
use crate::replica::anti_entropy::Requirement;
use violet_base::ids::{Generation, MemberId};
use violet_base::peer::PartitionSet;
use violet_base::sorted::VecMap;
use violet_base::time::{Duration, Instant};

/// The longest pause between surveys that leave something to do.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(2);
/// How long a survey waits for all active members to adopt a new layout. Until then they confirm no new claim.
const LAYOUT_AWAITED_FOR: Duration = Duration::from_secs(1);
/// A node asks for the deactivation of a member that has not reported, or has had an uncovered claim, for this long.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// How long a node asks to be activated after all active members have welcomed it.
const WELCOME_FOR: Duration = Duration::from_secs(3);

/// This node's surveys.
#[derive(Debug, Default)]
pub(super) struct Surveys {
    open: Option<Survey>,
    /// The last number of a claim. It starts from the time, so that a restart repeats none.
    serial: u64,
    /// When the layout or the configuration last changed.
    changed_at: Instant,
    /// When the last survey since then ended.
    ended_at: Option<Instant>,
    /// Since when some claim has been uncovered.
    blocked_at: Option<Instant>,
    /// The partitions for which the last survey found no source, and which absent members may have.
    unsourced: PartitionSet,
    pub(super) welcome_until: Instant,
    /// Whether a survey has ended in this activation.
    pub(super) has_ended: bool,
    /// Whether this node is a founder, whose copies that are in sync need no further comparison.
    pub(super) trusts_sync: bool,
}

#[derive(Debug)]
struct Survey {
    serial: u64,
    began: Instant,
    sent_at: Instant,
    claim: PartitionSet,
    /// The partitions that a member outside their replicas may still have coordinated when it began.
    blocked: PartitionSet,
    reports: VecMap<Id, (Generation, Report)>,
}

impl Surveys {
    /// Lets the next survey begin at once. The open one is dropped if its reports are `void`.
    pub(super) fn on_change(&mut self, now: Instant, is_void: bool) {
        (self.changed_at, self.ended_at) = (now, None);
        self.open.take_if(|_| is_void);
    }

    /// Starts afresh for a new activation, or for none.
    pub(super) fn reset(&mut self, now: Instant, trusts_sync: bool) {
        *self = Self { serial: self.serial, changed_at: now, trusts_sync, ..Self::default() };
    }

    /// The reports so far do not account for a write that has skipped this node.
    pub(super) fn on_missed_write(&mut self, partition: u16) {
        self.open.iter_mut().for_each(|survey| survey.claim.remove_all(&[partition].into_iter().collect()));
    }

    /// Whether the open survey lacks a member's report.
    pub(super) fn awaits(&self, member: Id) -> bool {
        self.open.as_ref().is_some_and(|survey| !survey.reports.contains_key(&member))
    }

    fn next_serial(&mut self, now: Instant) -> u64 {
        self.serial = self.serial.saturating_add(1).max(now.as_nanos());
        self.serial
    }
}

impl Step<'_, '_> {
    /// This node's complete, current copies.
    pub(super) fn sources(&self) -> PartitionSet {
        let mut sources = self.state.copies.current.clone();
        sources.remove_all(&self.node.replica.completeness.incomplete());
        sources
    }

    /// The partitions of which this node stores anything.
    pub(super) fn held(&self) -> PartitionSet {
        self.node.replica.partitions_held().into_iter().collect()
    }

    /// Whether an active member has long kept this node from answering.
    pub(super) fn has_long_stalled(&self, member: Id) -> bool {
        let (surveys, limit) = (&self.state.surveys, STALLED_AFTER + 4 * self.response_time(member));
        let is_long = |since: Instant| limit < self.turn.now.since(since.max(self.node.states.fenced_at()));
        (surveys.awaits(member) && surveys.open.as_ref().is_some_and(|it| is_long(it.began)))
            || (self.state.copies.blockers.contains(&member) && surveys.blocked_at.is_some_and(is_long))
    }

    pub(super) fn on_survey(
        &mut self,
        value: &Configuration,
        from: Id,
        serial: u64,
        claim: &PartitionSet,
        held: &PartitionSet,
    ) {
        let covered = covered(self.turn.view, from, claim);
        if value.active.contains_key(&from) && self.activation(value).is_some() {
            self.state.copies.on_survey(from, serial, &covered);
            self.state.copies.note_holdings(from, [claim, held]);
        }
        let report = Report {
            is_welcome: self.turn.view.is_placed(MemberId(from)) && self.is_available(from),
            covered,
            claim: (self.state.surveys.next_serial(self.turn.now), self.state.copies.own_claim()),
            sources: self.sources(),
            held: self.held(),
        };
        self.send(from, Body::Report(serial, report));
    }

    pub(super) fn on_report(&mut self, value: &Configuration, from: Id, serial: u64, report: Report) {
        let generation = self.generation_of(from);
        // A member with a new life is no longer the active one.
        let is_active = value.active.get(&from).is_some_and(|it| !self.has_other_life(from, it.life));
        let (hears_claims, state) = (self.activation(value).is_some(), &mut *self.state);
        if let Some(survey) = state.surveys.open.as_mut().filter(|it| it.serial == serial && is_active) {
            if hears_claims {
                state.copies.on_report(from, &report.claim);
                state.copies.note_holdings(from, [&report.claim.1, &report.held]);
                state.are_claims_stale = true;
            }
            survey.reports.insert(from, (generation, report));
        }
    }

    /// The assigned partitions that are neither current nor being compared.
    fn wanted(&self) -> PartitionSet {
        let copies = &self.state.copies;
        let mut wanted = copies.assigned.clone();
        wanted.remove_all(&copies.current);
        wanted.remove_all(&copies.required.keys().copied().collect());
        wanted
    }

    fn needs_survey(&self, value: &Configuration) -> bool {
        let (state, now) = (&*self.state, self.turn.now);
        if self.activation(value).is_none() {
            return self.may_be_active()
                && self.turn.view.is_placed(MemberId(self.node.me))
                && state.surveys.welcome_until <= now
                && self.lacking_voters(value).is_none();
        }
        let mut wanted = self.wanted();
        if state.surveys.ended_at.is_some() {
            // A source that appears changes the configuration.
            wanted.remove_all(&state.surveys.unsourced);
        }
        !state.lease.has_resigned
            && (!state.surveys.has_ended || !state.copies.blockers.is_empty() || !wanted.is_empty())
    }

    fn may_begin_survey(&self, value: &Configuration) -> bool {
        let (surveys, view, now) = (&self.state.surveys, self.turn.view, self.turn.now);
        // A member drops the claims that this node's status contradicts.
        let status = self.node.link.member_status();
        let is_advertised =
            status.layout == view.layout() && (!status.all_full || view.oldest_replicas(0).is_empty());
        let has_layout = |id: &Id| {
            !self.is_usable(*id) || self.status_of(*id).is_some_and(|it| it.layout == view.layout())
        };
        is_advertised
            && match surveys.ended_at {
                Some(at) => {
                    at.since(surveys.changed_at).clamp(RESEND_AFTER, RETRY_AFTER_MAX) <= now.since(at)
                }
                None => {
                    LAYOUT_AWAITED_FOR <= now.since(surveys.changed_at) || value.active.keys().all(has_layout)
                }
            }
    }

    /// Begins, repeats or ends a survey.
    pub(super) fn survey(&mut self, value: &Configuration) {
        let now = self.turn.now;
        let blocked_at = &mut self.state.surveys.blocked_at;
        *blocked_at = (!self.state.copies.blockers.is_empty()).then(|| blocked_at.unwrap_or(now));
        if self.state.surveys.open.is_none() && self.needs_survey(value) && self.may_begin_survey(value) {
            let (serial, claim) = (self.state.surveys.next_serial(now), self.state.copies.own_claim());
            let (blocked, reports) = (self.state.copies.blocked.clone(), VecMap::new());
            self.state.surveys.open =
                Some(Survey { serial, began: now, sent_at: Instant::ZERO, claim, blocked, reports });
        }
        let Some(mut survey) = self.state.surveys.open.take() else { return };
        survey.reports.retain(|id, (generation, _)| *generation == self.generation_of(*id));
        let is_missing = |id: &Id| *id != self.node.me && !survey.reports.contains_key(id);
        let missing: Vec<Id> = value.active.keys().copied().filter(is_missing).collect();
        let Some(farthest) = missing.iter().map(|id| self.response_time(*id)).max() else {
            return self.end_survey(value, &survey);
        };
        let backoff = (now.since(survey.began) / 4).clamp(RESEND_AFTER, RETRY_AFTER_MAX / 2);
        if farthest + backoff <= now.since(survey.sent_at) {
            survey.sent_at = now;
            let body = Body::Survey(survey.serial, survey.claim.clone(), self.held());
            for id in missing {
                self.check(id);
                self.send(id, body.clone());
            }
        }
        self.state.surveys.open = Some(survey);
    }

    fn end_survey(&mut self, value: &Configuration, survey: &Survey) {
        let (now, view) = (self.turn.now, self.turn.view);
        let reports = || survey.reports.iter().filter(|(id, _)| value.active.contains_key(id));
        self.state.surveys.ended_at = Some(now);
        if self.activation(value).is_none() {
            if reports().all(|(_, (_, report))| report.is_welcome) {
                self.state.surveys.welcome_until = now + WELCOME_FOR;
            }
            return;
        }
        self.state.copies.review_claims(value, view);
        let mut confirmed = self.wanted().intersection(&survey.claim);
        confirmed.remove_all(&self.state.copies.blocked);
        reports().for_each(|(_, (_, report))| confirmed = confirmed.intersection(&report.covered));
        let absent = value.absent_partitions();
        self.state.surveys.unsourced.clone_from(&absent);
        reports().for_each(|(_, (_, report))| self.state.surveys.unsourced.remove_all(&report.sources));
        for partition in confirmed.iter() {
            let is_replica =
                |id: Id| self.index_of(id).is_some_and(|index| view.is_replica_of(partition, index));
            let is_absent =
                absent.contains(partition) && !inject!(self.node.replica, absent_members_are_ignored);
            let is_in_sync = || self.node.shared.rules.state(view, partition).has_current_records();
            if (self.state.surveys.trusts_sync && !is_absent && is_in_sync())
                || inject!(self.node.replica, copies_are_not_compared)
            {
                self.state.copies.make_current(partition);
                continue;
            }
            let has_source = reports().any(|(_, (_, report))| report.sources.contains(partition));
            let has_stray =
                || reports().any(|(id, (_, report))| report.held.contains(partition) && !is_replica(*id));
            let may_be_on_stray = (!has_source || survey.blocked.contains(partition)) && has_stray();
            if !may_be_on_stray && (has_source || !is_absent) {
                let members = reports()
                    .filter(|(id, _)| is_replica(**id))
                    .map(|(id, (generation, _))| (MemberId(*id), *generation));
                let requirement = Requirement { since: now, members: members.collect() };
                self.state.copies.required.insert(partition, requirement);
            }
        }
        (self.state.surveys.has_ended, self.state.surveys.trusts_sync) = (true, false);
    }

    /// Advances the required comparisons.
    pub(super) fn verify(&mut self) {
        let view = self.turn.view;
        let runs = |(id, generation): &(MemberId, Generation)| {
            view.index_of(*id).is_some_and(|index| view.member(index).peer.generation() == *generation)
        };
        let copies = &mut self.state.copies;
        copies.required.retain(|_, requirement| requirement.members.iter().all(runs));
        if self.node.is_verifying() || !copies.required.is_empty() {
            for partition in self.node.anti_entropy.verify(self.turn, &copies.required) {
                copies.make_current(partition);
            }
            self.node.set_verifying(!copies.required.is_empty());
        }
    }
}
