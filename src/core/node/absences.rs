//! Tracks the members with which this node has lost contact, and which of its records each of them must have had.
//!
//! All times are cluster time. [`super::returns`] acts on this.
//!
//! Invariant: [`Absence::shared_until`] precedes every write that only this node's side of the outage may have.
//!
//! What a returning node keeps without pruning depends on the outage:
//!
//! - If it was paused, or cut off alone: everything from its first write that skipped a member.
//! - If it was on a side with other members: everything written from 5 s before the outage.
//! - If it was apart again before the cluster had synced: everything from 5 s before the first network partition.
//! - If it was the target of a `load` or `restore`, or part of a merge, during the outage: everything.

use super::sweep::DEPARTURE_MARGIN;
use crate::ids::MemberId;
use crate::peer::notice::ReturnHistory;
use crate::sorted::VecMap;
use crate::time::{Duration, Instant};

/// Shorter outages are not tracked. Members that exchange writes lose contact within this time of each other.
pub(super) const OUTAGE_MIN: Duration = Duration::from_secs(1);
/// Outages that began within this time of each other count as one network partition. Idle members talk this rarely.
const TOGETHER: Duration = Duration::from_secs(10);

/// Why contact was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// This node was paused.
    Pause,
    /// This node kept running.
    Silence,
}

/// The progress of the check for one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Open,
    Answered(ReturnHistory),
    /// At this time.
    Checked(Instant),
}

/// How complete this node's copies were when an outage began.
#[derive(Clone, Copy, Debug)]
pub(super) struct Coverage {
    /// They had received all writes up to this time.
    pub(super) until: Instant,
    /// See [`ReturnHistory::is_exact`].
    pub(super) is_exact: bool,
}

/// The outages between this node and one member since the two were last in sync.
#[derive(Clone, Debug)]
pub(super) struct Absence {
    /// The last contact before the first outage, and before the latest.
    pub(super) since: Instant,
    pub(super) began: Instant,
    pub(super) cause: Cause,
    pub(super) coverage: Coverage,
    pub(super) stage: Stage,
    /// This node lost all members at once, at this time.
    pub(super) alone_from: Option<Instant>,
    /// It lost more members than were left on its side.
    pub(super) is_minority: bool,
    /// Records after this time may have come from another outage or an import.
    limit: Instant,
    /// Both sides kept running, so each may have writes that the other lacks.
    has_diverged: bool,
}

impl Absence {
    /// The time up to which the member had this node's records, if it heard this node until `seen_until`. A node that was alone
    /// needs no margin, but must also keep the writes for which it has made hints.
    pub(super) fn shared_until(&self, seen_until: Instant) -> Instant {
        self.limit.min(match self.alone_from {
            Some(alone_from) => alone_from.min(seen_until) + OUTAGE_MIN,
            None => self.began.min(seen_until) - DEPARTURE_MARGIN,
        })
    }

    /// When this node began to accept writes on the smaller side of a network partition that this member's answer ends.
    pub(super) fn written_apart_from(&self) -> Option<Instant> {
        let is_ending = matches!(self.stage, Stage::Answered(_));
        let was_outnumbered = self.is_minority || self.alone_from.is_some();
        (is_ending && was_outnumbered && self.cause == Cause::Silence).then_some(self.began)
    }

    pub(super) fn is_checked(&self) -> bool {
        matches!(self.stage, Stage::Checked(_))
    }
}

/// The absences of all members.
#[derive(Debug, Default)]
pub(super) struct Absences(pub(super) VecMap<MemberId, Absence>);

impl Absences {
    /// Records an outage, or that one goes on. `peers` is the number of other members that were ever heard.
    pub(super) fn open(
        &mut self,
        member: MemberId,
        began: Instant,
        cause: Cause,
        coverage: Coverage,
        peers: usize,
    ) {
        let earlier = self.0.get_mut(&member);
        if let Some(open) = earlier.filter(|earlier| !earlier.is_checked()) {
            open.stage = Stage::Open;
            if cause == Cause::Silence {
                (open.cause, open.has_diverged) = (cause, true);
            }
            return;
        }
        let (limit, earlier) = (self.diverged_from(), self.0.get(&member));
        let has_diverged = cause == Cause::Silence || earlier.is_some_and(|earlier| earlier.has_diverged);
        let absence = Absence {
            since: earlier.map_or(began, |earlier| earlier.since.min(began)),
            began,
            cause: if has_diverged { Cause::Silence } else { cause },
            coverage,
            stage: Stage::Open,
            alone_from: None,
            is_minority: false,
            limit,
            has_diverged,
        };
        self.0.insert(member, absence);
        self.weigh_sides(peers);
    }

    fn weigh_sides(&mut self, peers: usize) {
        let mut open: Vec<_> = self.0.values_mut().filter(|absence| !absence.is_checked()).collect();
        let latest = open.iter().map(|absence| absence.began).max().unwrap_or_default();
        let own_side = 1 + peers.saturating_sub(open.len());
        open.retain(|absence| latest.since(absence.began) <= TOGETHER);
        let other_side = open.len();
        for absence in open {
            absence.is_minority |= own_side < other_side || absence.cause == Cause::Pause;
            if own_side == 1 && latest.since(absence.began) <= OUTAGE_MIN {
                absence.alone_from.get_or_insert(latest);
            }
        }
    }

    /// Ends the check of the members that have answered. Their records may now arrive here, but not at those that are still absent.
    pub(super) fn close_answered(&mut self, now: Instant) {
        let mut returned = Vec::new();
        for absence in self.0.values_mut() {
            if let Stage::Answered(history) = &absence.stage {
                absence.has_diverged &= !history.was_paused;
                absence.stage = Stage::Checked(now.max(absence.began));
                returned.extend(absence.has_diverged.then(|| absence.shared_until(Instant::FAR)));
            }
        }
        self.limit_to(returned.into_iter().min().unwrap_or(Instant::FAR));
    }

    /// This node may have received records after this time that the absent members never had.
    pub(super) fn limit_to(&mut self, time: Instant) {
        self.0.values_mut().for_each(|absence| absence.limit = absence.limit.min(time));
    }

    /// From when members that have returned, but not synced yet, may have had writes of their own.
    fn diverged_from(&self) -> Instant {
        let merging = self.0.values().filter(|absence| absence.is_checked() && absence.has_diverged);
        merging
            .map(|absence| absence.limit.min(absence.since - DEPARTURE_MARGIN))
            .min()
            .unwrap_or(Instant::FAR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: Coverage = Coverage { until: Instant::FAR, is_exact: true };

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    fn shared_until(absences: &Absences) -> Instant {
        absences.0[&MemberId(1)].shared_until(Instant::FAR)
    }

    #[test]
    fn only_a_node_that_was_alone_needs_no_margin() {
        let mut absences = Absences::default();
        absences.open(MemberId(1), at(100), Cause::Silence, WHOLE, 2);
        assert_eq!((shared_until(&absences), absences.0[&MemberId(1)].is_minority), (at(95), false));
        absences.open(MemberId(2), at(100), Cause::Silence, WHOLE, 2);
        assert_eq!((shared_until(&absences), absences.0[&MemberId(1)].is_minority), (at(101), true));
    }

    #[test]
    fn a_brief_contact_does_not_make_the_writes_of_a_network_partition_shared() {
        for (first, expected) in [(Cause::Silence, 95), (Cause::Pause, 201)] {
            let mut absences = Absences::default();
            absences.open(MemberId(1), at(100), first, WHOLE, 1);
            absences.0.get_mut(&MemberId(1)).unwrap().stage = Stage::Answered(ReturnHistory::default());
            absences.close_answered(at(199));
            absences.open(MemberId(1), at(200), Cause::Pause, WHOLE, 1);
            assert_eq!(shared_until(&absences), at(expected));
        }
    }
}
