//! Keeps a member that returns from a pause or a network partition from reviving deleted or expired keys.
//!
//! This is the check of an [outdated directory](super::outdated) for a running process. Two members that were
//! [out of contact](super::absences) ask each other whether tombstones were collected meanwhile, and if so they
//! [prune](crate::replica::prune).
//!
//! Invariant: until then this node ends no sync, and no record or hint leaves it for repair.
//!
//! The larger side of a network partition, and either side of an even split, prunes only against a member that was in
//! sync and had refused no recent write. A gap in that member's copy would otherwise cost a key its last copies.

use super::Node;
use super::absences::{Absence, Absences, Cause, Coverage, OUTAGE_MIN, Stage};
use super::outdated::LATE_DISCARD_PAUSE;
use super::sweep::COLLECTING_WITHIN;
use super::unreplicated::REVIEW_EVERY;
use crate::cluster::link::retry::Topic;
use crate::cluster::{Member, Turn};
use crate::events::Level;
use crate::ids::MemberId;
use crate::peer::PRUNING_SINCE;
use crate::peer::notice::{Notice, ReturnHistory, ReturnQuery};
use crate::replica::anti_entropy::Verdict;
use crate::replica::completeness::REPAIRED_WITHIN;
use crate::replica::prune::{Prune, Voucher};
use crate::replica::state::FullySynced;
use crate::replica::unreplicated::Period;
use crate::time::{Duration, Instant};

/// An absence is forgotten once the whole cluster has been in sync for this long.
const MERGED_AFTER: Duration = Duration::from_secs(5);

/// The state of the check.
#[derive(Debug, Default)]
pub(super) struct Returns {
    absences: Absences,
    prune: Option<Prune>,
    /// The local time before which the prune does not end.
    paused_until: Instant,
    /// A reachable member has not answered, or the prune is running.
    is_checking: bool,
    /// The end of the last pause that was recorded, in local time.
    resumed_at: Instant,
    /// The last period in which this node was not in sync; it has no end while that lasts.
    gap: (Instant, Option<Instant>),
    /// When a partition of this node was last syncing, and when any member's was.
    syncing_at: Instant,
    unsettled_at: Instant,
    /// The local time of the last review of the log's marks.
    marks_reviewed_at: Instant,
}

impl Node {
    /// Whether the check lets this member have this node's records.
    pub(crate) fn is_checked_for(&self, member: MemberId) -> bool {
        let returns = self.returns.lock();
        !returns.is_checking
            && returns.absences.0.get(&member).is_none_or(Absence::is_checked)
            && self.unrecorded_pause(&returns).is_none()
    }

    /// From when on a member may have accepted writes that this node has not received yet.
    pub(super) fn apart_since(&self) -> Instant {
        let returns = self.returns.lock();
        let silent = returns.absences.0.values().filter(|absence| absence.cause == Cause::Silence);
        silent.map(|absence| absence.since).min().unwrap_or(Instant::FAR)
    }

    /// This node has stored records with old versions that the absent members never had.
    pub(super) fn note_foreign_records(&self) {
        self.returns.lock().absences.limit_to(Instant::ZERO);
    }

    /// Advances the check, and returns whether it is still running.
    pub(super) fn check_returns(&self, turn: &mut Turn<'_>) -> bool {
        if !self.tracks_absences() {
            return false;
        }
        let mut guard = self.returns.lock();
        let returns = &mut *guard;
        self.record_pause(turn, returns);
        for (index, member) in peers(turn) {
            if OUTAGE_MIN <= turn.now.since(member.peer.heard_at()) && !turn.is_usable(index) {
                self.open_absence(
                    turn,
                    returns,
                    member.id,
                    self.last_contact(member.peer.heard_at()),
                    Cause::Silence,
                );
            }
        }
        self.include_newcomers(turn, returns);
        let queries = self.due_queries(turn, returns);
        if queries.is_empty() && returns.prune.is_none() {
            self.decide_returns(turn, returns);
        }
        let is_paused = turn.now < returns.paused_until;
        let ended = returns.prune.take_if(|prune| prune.advance(&self.replica, turn) && !is_paused);
        if let Some(records @ 1..) = ended.map(|prune| prune.dropped) {
            let text = format!(
                "data: other members collected tombstones while this node was out of contact; dropped {records} outdated records"
            );
            turn.outbox.say(Level::Warn, "data", text);
        }
        let has_answers =
            returns.absences.0.values().any(|absence| matches!(absence.stage, Stage::Answered(_)));
        let is_checking = !queries.is_empty() || returns.prune.is_some() || has_answers;
        returns.is_checking = is_checking;
        drop(guard);
        for (to, query) in queries {
            if self.link.may_ask(turn, to, Topic::Return) {
                turn.view.member(to).peer.note_asked(turn.now);
                self.send_notice(turn, to, &Notice::CheckReturn(query));
            }
        }
        is_checking
    }

    /// Forgets the absences that repair has made up for.
    pub(super) fn follow_repair(&self, turn: &Turn<'_>, verdict: Verdict) {
        let (returns, time) = (&mut *self.returns.lock(), self.clock().latest(turn.now));
        self.follow_gap(returns, time);
        if !verdict.full {
            returns.syncing_at = time;
        }
        if !verdict.cluster_retired || !turn.view.is_settled() {
            returns.unsettled_at = time;
        }
        let is_merged = |at: Instant| MERGED_AFTER <= time.since(at.max(returns.unsettled_at));
        returns.absences.0.retain(|id, absence| match absence.stage {
            Stage::Checked(at) => !is_merged(at),
            Stage::Open | Stage::Answered(_) => {
                turn.view.index_of(*id).is_some_and(|index| !turn.view.member(index).has_left())
            }
        });
        if returns.unsettled_at < time {
            let is_there = |id| turn.view.index_of(id).is_none_or(|index| turn.is_usable(index));
            self.replica.hints.forget_skips(|id| is_there(id) && !returns.absences.0.contains_key(&id));
        }
        if REVIEW_EVERY <= turn.now.since(returns.marks_reviewed_at) {
            returns.marks_reviewed_at = turn.now;
            self.review_marks(turn, time.since(returns.unsettled_at));
        }
    }

    pub(super) fn on_check_return(&self, turn: &mut Turn<'_>, from: u16, query: ReturnQuery) {
        let (member, since) = (turn.view.member(from).id, Instant::from_nanos(query.since));
        let history = if self.tracks_absences() && self.has_been_in_sync() {
            self.live_history(turn, member, query)
        } else {
            let stored = self.gc_history(query.cluster, member, since);
            let (purged_until, seen_until, vouched) = (stored.purged_until, stored.seen_at, stored.vouched);
            ReturnHistory { purged_until, seen_until, vouched, ..ReturnHistory::default() }
        };
        let history = ReturnHistory { began: query.began, wiped_at: self.replica.wiped_at(), ..history };
        self.send_notice(turn, from, &Notice::ReturnHistory(history));
    }

    pub(super) fn on_return_history(&self, from: MemberId, history: ReturnHistory) {
        if let Some(absence) = self.returns.lock().absences.0.get_mut(&from)
            && absence.stage == Stage::Open
            && absence.began.as_nanos() == history.began
        {
            absence.stage = Stage::Answered(history);
        }
    }

    pub(super) fn on_return_listing(&self, turn: &mut Turn<'_>, ticket: u64, response: Option<&[u8]>) {
        if let Some(prune) = &mut self.returns.lock().prune {
            prune.on_bulk(&self.replica, &self.states, turn, ticket, response);
        }
    }

    /// Whether this node's copy descends from one that existed at this time, and has no known gap.
    pub(super) fn vouches_for(&self, partition: u16, origin_max: u64) -> bool {
        self.replica.completeness.origin(partition).is_some_and(|origin| origin <= origin_max)
            && self.copy_status(partition).has_no_gap()
    }

    fn tracks_absences(&self) -> bool {
        self.strict().is_none()
            && self.states.condition().has_joined()
            && !inject!(self.replica, returning_members_are_not_checked)
    }

    fn live_history(&self, turn: &Turn<'_>, member: MemberId, query: ReturnQuery) -> ReturnHistory {
        let (returns, began) = (&mut *self.returns.lock(), Instant::from_nanos(query.began));
        self.record_pause(turn, returns);
        // A node that could receive but not send, or whose clock was frozen, learns of the outage only now.
        let is_news = |absence: &Absence| matches!(absence.stage, Stage::Checked(at) if at < began);
        if returns.absences.0.get(&member).is_none_or(is_news) {
            self.open_absence(turn, returns, member, began, Cause::Silence);
        }
        let absence = &returns.absences.0[&member];
        let was_paused = absence.cause == Cause::Pause;
        let purged_until = if was_paused { 0 } else { self.purged_here() };
        if !was_paused {
            self.hold_tombstones(turn.now, member, query.since, purged_until);
        }
        ReturnHistory {
            purged_until,
            was_paused,
            vouched: self
                .replica
                .completeness
                .origins()
                .into_iter()
                .map(|(partition, _)| partition)
                .filter(|partition| self.vouches_for(*partition, query.since))
                .collect(),
            seen_until: absence.began.min(absence.coverage.until).as_nanos(),
            is_exact: absence.coverage.is_exact,
            ..ReturnHistory::default()
        }
    }

    /// When a pause began that is long enough to count, if it is not recorded yet.
    fn unrecorded_pause(&self, returns: &Returns) -> Option<Instant> {
        let (paused_at, resumed_at) = self.states.last_pause()?;
        let began = self.clock().time_at(paused_at);
        let is_long = OUTAGE_MIN <= self.clock().latest(resumed_at).since(began);
        (returns.resumed_at < resumed_at && is_long && self.tracks_absences()).then_some(began)
    }

    fn record_pause(&self, turn: &Turn<'_>, returns: &mut Returns) {
        let resumed_at = self.states.resumed_at();
        if let Some(began) = self.unrecorded_pause(returns) {
            peers(turn)
                .for_each(|(_, member)| self.open_absence(turn, returns, member.id, began, Cause::Pause));
            (returns.resumed_at, returns.is_checking) = (resumed_at, true);
        } else if !self.states.condition().is_fenced() {
            // The length of a pause with a frozen clock shows only during the catch-up.
            returns.resumed_at = resumed_at;
        }
    }

    fn open_absence(
        &self,
        turn: &Turn<'_>,
        returns: &mut Returns,
        member: MemberId,
        began: Instant,
        cause: Cause,
    ) {
        self.follow_gap(returns, self.clock().latest(turn.now));
        let (gap_from, gap_until) = returns.gap;
        let until =
            if gap_until.is_some_and(|until| until < began) { Instant::FAR } else { gap_from - OUTAGE_MIN };
        let refused_at = Instant::from_nanos(self.replica.completeness.refused_until());
        let is_exact = returns.syncing_at < began && REPAIRED_WITHIN < began.since(refused_at);
        let is_open = returns.absences.0.get(&member).is_some_and(|absence| !absence.is_checked());
        let peers = if is_open { 0 } else { peers(turn).count() };
        returns.absences.open(member, began, cause, Coverage { until, is_exact }, peers);
    }

    fn follow_gap(&self, returns: &mut Returns, time: Instant) {
        let (condition, dropped_at) = (self.states.condition(), self.states.dropped_write_at());
        let is_in_sync = condition.fully_synced == FullySynced::SinceFence
            && !condition.is_ejected()
            && dropped_at.is_none();
        match returns.gap {
            (from, None) if is_in_sync => returns.gap = (from, Some(time)),
            // The origins describe a copy that started empty.
            (_, None) if !self.has_been_in_sync() => {
                returns.gap.0 = self.persisted.lock().synced_until().unwrap_or(Instant::FAR);
            }
            (earlier, Some(ended)) if !is_in_sync => {
                let from = dropped_at
                    .map_or_else(|| self.states.in_sync_until(self.clock()), |at| self.clock().time_at(at));
                returns.gap = (if from <= ended { earlier.min(from) } else { from }, None);
            }
            (_, Some(_) | None) => {}
        }
    }

    /// The partitions of a node that was alone may have moved to members that it has never met.
    fn include_newcomers(&self, turn: &Turn<'_>, returns: &mut Returns) {
        let is_outdated = |absence: &&Absence| {
            absence.is_minority && absence.alone_from.is_some() && has_missed_tombstones(absence)
        };
        let Some(outdated) = returns.absences.0.values().find(is_outdated) else { return };
        let mut absence = outdated.clone();
        absence.stage = Stage::Open;
        for (_, member) in peers(turn) {
            returns.absences.0.entry(member.id).or_insert_with(|| absence.clone());
        }
    }

    fn due_queries(&self, turn: &Turn<'_>, returns: &mut Returns) -> Vec<(u16, ReturnQuery)> {
        let mut queries = Vec::new();
        for (id, absence) in returns.absences.0.iter_mut().filter(|(_, absence)| absence.stage == Stage::Open)
        {
            let Some(index) = turn.view.index_of(*id).filter(|index| turn.is_usable(*index)) else {
                continue;
            };
            if self.link.speaks(&turn.view.member(index).peer, PRUNING_SINCE) {
                let (began, since) = (absence.began.as_nanos(), absence.since.as_nanos());
                queries.push((index, ReturnQuery { cluster: self.persisted.lock().cluster, began, since }));
            } else {
                absence.stage = Stage::Answered(ReturnHistory::default());
            }
        }
        queries
    }

    /// Starts a prune if an answer calls for it.
    fn decide_returns(&self, turn: &Turn<'_>, returns: &mut Returns) {
        let absences = &returns.absences.0;
        if absences.values().any(has_missed_tombstones) {
            let skips = |(id, absence): (&MemberId, &Absence)| {
                Some(self.replica.hints.skipped(*id, absence.alone_from?.as_nanos()))
            };
            let (spared, skipped_since): (Vec<_>, Vec<_>) = absences.iter().filter_map(skips).unzip();
            let skipped_since = skipped_since.into_iter().min();
            // The hints of an earlier process are gone.
            let (sole, restored_until) =
                (self.replica.sole_writes().0, self.states.restored_until().as_nanos());
            let unproven = Period { until: sole.until.min(restored_until), ..sole };
            let voucher = |(id, absence): (&MemberId, &Absence)| {
                let Stage::Answered(history) = &absence.stage else { return None };
                (absence.is_minority || has_missed_tombstones(absence)).then_some(())?;
                let shared_until = absence.shared_until(Instant::from_nanos(history.seen_until)).as_nanos();
                let until = match inject!(self.replica, writes_made_apart_are_pruned) {
                    true => u64::MAX,
                    false => shared_until.min(skipped_since.map_or(u64::MAX, |time| time.saturating_sub(1))),
                };
                Some(Voucher {
                    member: *id,
                    generation: turn.view.member(turn.view.index_of(*id)?).peer.generation(),
                    partitions: history.vouched.iter().collect(),
                    times: history.wiped_at.saturating_add(1)..=until,
                    spared: spared.iter().flatten().copied().collect(),
                    unproven,
                    origin_max: absence.since.as_nanos(),
                })
            };
            returns.prune = Some(Prune::new(&self.replica, absences.iter().filter_map(voucher).collect()));
            if absences.values().any(|absence| has_missed_tombstones(absence) && absence.alone_from.is_none())
            {
                returns.paused_until = turn.now + LATE_DISCARD_PAUSE;
            }
        }
        let time = self.clock().latest(turn.now);
        // The other side is about to forget the absence, but this node may restart before that side has its records.
        if let Some(from) = absences.values().filter_map(Absence::written_apart_from).min() {
            self.replica.mark_sole(turn.now, Period { from: from.as_nanos(), until: time.as_nanos() });
        }
        returns.absences.close_answered(time);
    }
}

/// The other members that this process has heard.
fn peers<'a>(turn: &Turn<'a>) -> impl Iterator<Item = (u16, &'a Member)> + use<'a> {
    let view = turn.view;
    (0..).zip(view.members()).filter(|(index, member)| {
        *index != view.me() && Instant::ZERO < member.peer.heard_at() && !member.has_left()
    })
}

/// Whether the member has answered that it collected tombstones of the outage. If the larger side pruned against a copy with a gap,
/// the last copies of a key would go, so that side needs stronger evidence.
fn has_missed_tombstones(absence: &Absence) -> bool {
    let Stage::Answered(history) = &absence.stage else { return false };
    let purged_until = Instant::from_nanos(history.purged_until);
    match absence.is_minority {
        true => absence.since < purged_until + COLLECTING_WITHIN,
        false => absence.since < purged_until && history.is_exact,
    }
}
