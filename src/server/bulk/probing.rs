//! Probes the members' TCP ports in the background, so that a firewall that passes only UDP shows before a repair needs TCP.
//!
//! Any response counts as an answer. Invariant: at most one probe starts per [`STEP`], whatever the size of the cluster.

use crate::ids::MemberId;
use crate::time::{Duration, Instant};
use std::collections::BTreeMap;

/// The ticket of all probes. The controller gets no outcome for it.
pub(super) const TICKET: u64 = u64::MAX;
/// The interval between two calls of [`Probing::step`].
pub(super) const STEP: Duration = Duration::from_secs(1);
/// How long a probe has for its answer: the timeout of a connection attempt.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A member is unreachable after this many unanswered probes in a row.
const UNANSWERED_MAX: u32 = 3;
/// The interval between two probes of a member with a verdict. A large cluster takes longer, which bounds the idle connections.
const REPEAT_AFTER: Duration = Duration::from_secs(10);
const REPEAT_AFTER_PER_MEMBER: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct Link {
    due: Instant,
    /// The probes since the last response.
    probes: u32,
    is_unreachable: bool,
}

/// The state of all outgoing links.
#[derive(Debug, Default)]
pub(super) struct Probing(BTreeMap<MemberId, Link>);

impl Probing {
    /// Takes the members that answer over UDP, and returns the one to probe now.
    pub(super) fn step(&mut self, now: Instant, members: &[MemberId]) -> Option<MemberId> {
        let mut known = std::mem::take(&mut self.0);
        self.0 = members.iter().map(|id| (*id, known.remove(id).unwrap_or_default())).collect();
        let repeat_at = now + self.repeat_after();
        for link in self.0.values_mut().filter(|link| link.due <= now && !link.is_unreachable) {
            link.is_unreachable = UNANSWERED_MAX <= link.probes;
        }
        // A verdict that is pending comes first.
        let rank = |link: &Link| (link.probes == 0 || link.is_unreachable, link.due);
        let next = *members.iter().filter(|id| self.0[id].due <= now).min_by_key(|id| rank(&self.0[id]))?;
        let link = self.0.get_mut(&next)?;
        link.probes = link.probes.saturating_add(1);
        link.due = if link.is_unreachable { repeat_at } else { now + TIMEOUT };
        Some(next)
    }

    /// A member has answered some request.
    pub(super) fn on_response(&mut self, now: Instant, member: MemberId) {
        let due = now + self.repeat_after();
        self.0.entry(member).and_modify(|link| *link = Link { due, ..Link::default() });
    }

    pub(super) fn unreachable(&self) -> Vec<MemberId> {
        self.0.iter().filter(|(_, link)| link.is_unreachable).map(|(id, _)| *id).collect()
    }

    fn repeat_after(&self) -> Duration {
        REPEAT_AFTER.max(REPEAT_AFTER_PER_MEMBER * self.0.len() as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    /// One word per second: the probed member, and after `!` the unreachable ones.
    fn check(seconds: u32, members: impl Fn(u32) -> Vec<u64>, answers: impl Fn(u32, u64) -> bool) -> String {
        let mut probing = Probing::default();
        let second = |second: u32| {
            let now = Instant::ZERO + STEP * (second + 1);
            let probed = probing.step(now, &members(second).into_iter().map(MemberId).collect::<Vec<_>>());
            probed.filter(|id| answers(second, id.0)).into_iter().for_each(|id| probing.on_response(now, id));
            let unreachable: String = probing.unreachable().iter().map(|id| format!("!{}", id.0)).collect();
            probed.map_or(".".into(), |id| id.0.to_string()) + &unreachable
        };
        (0..seconds).map(second).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn members_that_answer_are_probed_rarely() {
        expect!["2 1 . . . . . . . . 2 1 ."].assert_eq(&check(13, |_| vec![2, 1], |_, _| true));
    }

    #[test]
    fn a_member_is_unreachable_from_its_third_timeout_until_it_answers() {
        expect!["1 2 1 . 1 . 1!1 .!1 .!1 .!1 .!1 2!1 .!1 .!1 .!1 .!1 1 ."].assert_eq(&check(
            18,
            |_| vec![1, 2],
            |second, id| id == 2 || 8 < second,
        ));
    }

    #[test]
    fn two_lost_probes_are_no_verdict() {
        assert!(!check(30, |_| vec![1], |second, _| 3 < second).contains('!'));
    }

    #[test]
    fn a_member_that_is_down_is_left_to_the_failure_detector() {
        expect!["1 . 1 . 1 . 1!1 .!1 . 1 . 1"].assert_eq(&check(
            12,
            |second| if second == 8 { vec![] } else { vec![1] },
            |_, _| false,
        ));
    }

    #[test]
    fn a_large_cluster_gets_its_first_verdict_as_soon() {
        assert!(check(7, |_| (1..200).collect(), |_, _| false).contains("!1"));
    }
}
