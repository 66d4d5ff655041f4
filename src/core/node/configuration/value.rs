//! The configuration, which is the value of the item guard's register, and its quorums. It is stored and sent with `postcard`.

use serde::{Deserialize, Serialize};
use violet_base::peer::PartitionSet;
use violet_base::sorted::{CompactSort, VecMap};
use violet_base::time::{Duration, Instant};

/// A member's ID.
pub(super) type Id = u64;
/// A random number that a node keeps with its votes, and loses with them. It is never 0.
pub(super) type Life = u32;

/// Which members may answer items, and which decide on that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Configuration {
    /// The cluster time of the founding, which identifies the register.
    pub(super) founded: u64,
    /// The number of the decision. The founding is the first.
    pub(super) epoch: u64,
    pub(super) active: VecMap<Id, Activation>,
    pub(super) voters: VecMap<Id, Life>,
    pub(super) absent: VecMap<Id, Absence>,
    pub(super) lease_ms: u64,
    /// The longest lease that may still run, from this epoch or an earlier one.
    pub(super) longest_lease_ms: u64,
}

/// One uninterrupted period in which a member is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Activation {
    pub(super) life: Life,
    /// The epoch that began it.
    pub(super) since: u64,
}

/// An inactive member that may have the only current copy of some partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Absence {
    /// The life in which it was active; 0 if that is unknown.
    pub(super) life: Life,
    pub(super) partitions: PartitionSet,
}

impl Configuration {
    pub(super) fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    /// The life in which a member is active or votes.
    pub(super) fn life_of(&self, id: Id) -> Option<Life> {
        self.active.get(&id).map(|it| it.life).or_else(|| self.voters.get(&id).copied())
    }

    /// The voter that makes half of an even number of voters a quorum.
    pub(super) fn tie_breaker(&self) -> Option<Id> {
        self.voters.keys().next().copied().filter(|_| self.voters.len().is_multiple_of(2))
    }

    /// The votes in a quorum, where that of the tie breaker counts twice.
    pub(super) fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Whether the voters that satisfy the predicate are a quorum.
    pub(super) fn is_quorum(&self, is_in: impl Fn(Id) -> bool) -> bool {
        self.quorum() <= self.voters.keys().copied().chain(self.tie_breaker()).filter(|id| is_in(*id)).count()
    }

    /// Until when a quorum lasts, given until when each voter counts.
    pub(super) fn quorum_until(&self, until: impl Fn(Id) -> Instant) -> Instant {
        let mut times: Vec<Instant> =
            self.voters.keys().copied().chain(self.tie_breaker()).map(until).collect();
        times.compact_sort();
        times.iter().rev().nth(self.quorum() - 1).copied().unwrap_or_default()
    }

    /// The partitions of which an absent member may have the only current copy.
    pub(super) fn absent_partitions(&self) -> PartitionSet {
        let mut partitions = PartitionSet::default();
        self.absent.values().for_each(|absence| partitions.add_all(&absence.partitions));
        partitions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_set_of_voters_and_the_rest_exactly_one_is_a_quorum() {
        for count in 1..=6 {
            let value =
                Configuration { voters: (0..count).map(|id| (id, 1)).collect(), ..Default::default() };
            for set in 0..1_u64 << count {
                let is_in = |id: Id| set >> id & 1 == 1;
                assert_ne!(value.is_quorum(is_in), value.is_quorum(|id| !is_in(id)), "{set:b} of {count}");
                let until = value.quorum_until(|id| if is_in(id) { Instant::FAR } else { Instant::ZERO });
                assert_eq!(until == Instant::FAR, value.is_quorum(is_in));
            }
        }
    }
}
