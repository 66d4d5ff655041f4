//! Probes the TCP links that carry large values and copies, and decides which end of a blocked one is at fault.
//!
//! Invariant: given the same reports, exactly one end of a link takes the blame.

use crate::cluster::{Member, Turn};
use std::collections::BTreeSet;
use violet_base::ids::{Generation, MemberId};
use violet_base::sorted::{VecMap, VecSet};
use violet_base::time::{Duration, Instant};

/// The whole bulk request of a probe. Its response is empty.
pub(in crate::node) const PROBE: &[u8] = &[60];
/// Keeps the probes' tickets distinct: others count from 0, are `1 << 60`, or have the highest bit.
const FIRST_TICKET: u64 = 3 << 60;
/// The shortest interval between two probes of a link.
const PROBE_EVERY: Duration = Duration::from_millis(500);
/// A link is probed when other requests have had no response for this long.
const ASKED_FOR_MAX: Duration = Duration::from_secs(2);
/// Probes that may wait for one member, which leaves most of its queue to other requests.
const IN_FLIGHT_MAX: usize = 4;
/// The silence, beyond some RTTs, after which a link is reported, and after which it is blocked. In between the members
/// probe further links.
const REPORTED_AFTER: Duration = Duration::from_millis(600);
const BLOCKED_AFTER: Duration = Duration::from_millis(2_500);
/// The interval between probes of a link that no traffic needs: the timeout of a connection attempt.
const IDLE_PROBE_EVERY: Duration = Duration::from_secs(2);
/// A link that answers no probe for this long, beyond some RTTs, is reported to operators as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(6);

#[derive(Debug, Default)]
struct Link {
    generation: Generation,
    /// Traffic needs this link, so its silence can take a member out of service.
    is_wanted: bool,
    /// How long the member has answered no probe, including those of the [idle links](super::probe_schedule).
    unproven_for: Option<Duration>,
    /// The first request since the last response.
    asked_at: Option<Instant>,
    probed_at: Instant,
    tickets: BTreeSet<u64>,
    /// The time since the first probe after the last answer.
    silent_for: Option<Duration>,
    /// The time allowed for connecting and sending a request: four RTTs.
    allowance: Duration,
}

/// This node's outgoing links.
#[derive(Debug, Default)]
pub(super) struct Links {
    links: VecMap<MemberId, Link>,
    probes: u64,
}

/// A link whose probes are not answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    pub(super) ends: [MemberId; 2],
    pub(super) lasts: Duration,
}

impl Links {
    /// Probes the link to a member until it answers.
    pub(super) fn request(&mut self, member: &Member) {
        self.to(member).is_wanted = true;
    }

    /// Probes an idle link until the member answers. Its silence removes no member from service.
    pub(super) fn schedule_probe(&mut self, member: &Member) {
        self.to(member).unproven_for.get_or_insert_default();
    }

    /// Whether the first probe of a member is overdue.
    pub(super) fn is_silent(&self, member: MemberId) -> bool {
        self.links.get(&member).is_some_and(|it| Some(IDLE_PROBE_EVERY / 2 + it.allowance) <= it.unproven_for)
    }

    /// The members that have answered none of several probes.
    pub(super) fn unreachable(&self) -> impl Iterator<Item = MemberId> {
        self.links
            .iter()
            .filter(|(_, it)| Some(UNREACHABLE_AFTER + it.allowance) <= it.unproven_for)
            .map(|(id, _)| *id)
    }

    /// Records that a bulk request was sent to a member.
    pub(super) fn on_ask(&mut self, now: Instant, member: &Member) {
        self.to(member).asked_at.get_or_insert(now);
    }

    fn to(&mut self, member: &Member) -> &mut Link {
        self.links
            .entry(member.id)
            .or_insert_with(|| Link { generation: member.peer.generation(), ..Link::default() })
    }

    /// Sends the probes that are due. A member that is unreachable by UDP too is left to the failure detector.
    pub(super) fn advance(&mut self, turn: &mut Turn<'_>, elapsed: Duration) {
        self.links.retain(|id, link| {
            let Some(index) = turn.view.index_of(*id).filter(|index| turn.is_usable(*index)) else {
                return false;
            };
            let member = turn.view.member(index);
            link.silent_for = link.silent_for.map(|time| time + elapsed);
            link.is_wanted |= link.asked_at.take_if(|at| ASKED_FOR_MAX <= turn.now.since(*at)).is_some();
            link.allowance = 4 * member.peer.round_trip();
            link.unproven_for = link.unproven_for.map(|time| time + elapsed);
            let every = if link.is_wanted { PROBE_EVERY } else { IDLE_PROBE_EVERY };
            if (link.is_wanted || link.unproven_for.is_some())
                && every <= turn.now.since(link.probed_at)
                && link.tickets.len() < IN_FLIGHT_MAX
            {
                self.probes += 1;
                link.tickets.insert(FIRST_TICKET + self.probes);
                link.probed_at = turn.now;
                link.unproven_for.get_or_insert_default();
                turn.outbox.ask_bulk(member.address, *id, FIRST_TICKET + self.probes, PROBE);
            }
            if link.is_wanted && !link.tickets.is_empty() {
                link.silent_for.get_or_insert_default();
            }
            let is_idle = !link.is_wanted
                && link.unproven_for.is_none()
                && link.asked_at.is_none()
                && PROBE_EVERY <= turn.now.since(link.probed_at);
            link.generation == member.peer.generation() && !is_idle
        });
    }

    /// Takes the outcome of a bulk request, and returns whether that was a probe.
    pub(super) fn on_bulk(&mut self, ticket: u64, is_answered: bool) -> bool {
        for link in self.links.values_mut() {
            if link.tickets.remove(&ticket) && is_answered {
                (link.is_wanted, link.silent_for, link.unproven_for) = (false, None, None);
                link.tickets.clear();
            }
        }
        (FIRST_TICKET..=FIRST_TICKET + self.probes).contains(&ticket)
    }

    /// Records a member's answer to any request as progress, because on a slow link a probe may wait behind many requests.
    pub(super) fn on_delivery(&mut self, member: MemberId) {
        if let Some(link) = self.links.get_mut(&member) {
            (link.asked_at, link.silent_for) = (None, link.silent_for.and(Some(Duration::ZERO)));
            link.unproven_for = None;
        }
    }

    /// The members whose answers are overdue, and by how much.
    pub(super) fn unanswered(&self) -> impl Iterator<Item = (MemberId, Duration)> {
        let silent =
            self.links.iter().filter_map(|(id, it)| Some((*id, it.silent_for?.checked_sub(it.allowance)?)));
        silent.filter(|(_, time)| REPORTED_AFTER <= *time)
    }
}

impl Silence {
    /// The other end, if this member is one.
    pub(super) fn opposite(&self, member: MemberId) -> Option<MemberId> {
        self.ends.iter().position(|end| *end == member).map(|at| self.ends[1 - at])
    }
}

/// Whether a member has a blocked link to one with fewer silent links. IDs break a tie.
pub(super) fn is_at_fault(member: MemberId, silences: &[Silence]) -> bool {
    let rank =
        |id: MemberId| (silences.iter().filter_map(|it| it.opposite(id)).collect::<VecSet<_>>().len(), id);
    let blocked = silences.iter().filter(|it| BLOCKED_AFTER <= it.lasts);
    blocked.filter_map(|it| it.opposite(member)).any(|other| rank(other) < rank(member))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blamed(links: &[[u64; 2]], lasts: Duration) -> Vec<u64> {
        let silences: Vec<_> = links.iter().map(|ends| Silence { ends: ends.map(MemberId), lasts }).collect();
        (1..=3).filter(|id| is_at_fault(MemberId(*id), &silences)).collect()
    }

    #[test]
    fn the_end_with_more_silent_links_is_blamed_in_either_direction() {
        assert_eq!(blamed(&[[2, 1], [3, 1]], BLOCKED_AFTER), [1]);
        assert_eq!(blamed(&[[1, 2], [1, 3]], BLOCKED_AFTER), [1]);
        assert_eq!(blamed(&[[1, 2], [2, 1]], BLOCKED_AFTER), [2]);
        assert!(blamed(&[[1, 2], [1, 3]], REPORTED_AFTER).is_empty());
    }
}
