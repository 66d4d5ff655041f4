//! Limits how often a node asks all members for their measurements.
//!
//! Invariant: after their first round, all suspicious nodes together send one query per [`TIME_PER_QUERY`]. Otherwise
//! an overload, which makes every node suspicious, would add quadratic traffic.

use violet_base::ids::MemberId;
use violet_base::sorted::VecSet;
use violet_base::time::{Duration, Instant};

const TIME_PER_QUERY: Duration = Duration::from_millis(4);

#[derive(Debug, Default)]
pub(super) struct Broadcasts {
    last_at: Option<Instant>,
    /// The other members that have reported an impairment or unanswered probes since `last_at`. They query all members
    /// too, so each one lengthens this node's interval.
    suspicious: VecSet<MemberId>,
}

impl Broadcasts {
    pub(super) fn on_suspicious_member(&mut self, member: MemberId) {
        self.suspicious.insert(member);
    }

    /// Whether this query may go to all members.
    pub(super) fn take_due(&mut self, now: Instant, members: usize) -> bool {
        let interval = TIME_PER_QUERY * (members * (1 + self.suspicious.len())) as u32;
        let is_due = self.last_at.is_none_or(|at| interval <= now.since(at));
        if is_due {
            *self = Self { last_at: Some(now), ..Self::default() };
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broadcasts_per_minute(members: usize, other_suspicious: u64) -> usize {
        let mut broadcasts = Broadcasts::default();
        let is_due = |quarter: &u32| {
            (0..other_suspicious).for_each(|id| broadcasts.on_suspicious_member(MemberId(id)));
            broadcasts.take_due(Instant::ZERO + Duration::from_millis(250) * *quarter, members)
        };
        (0..240).filter(is_due).count()
    }

    #[test]
    fn suspicious_nodes_share_one_budget() {
        assert_eq!(broadcasts_per_minute(5, 4), 240);
        assert_eq!(broadcasts_per_minute(100, 0), 120);
        assert_eq!(broadcasts_per_minute(100, 99), 2);
    }
}
