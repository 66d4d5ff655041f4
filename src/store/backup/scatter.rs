//! Chooses the backups of a segment: each is the best of a few random members (the power of two choices, Mitzenmacher 1996).
//! Masters do not coordinate, and the randomness keeps them from all choosing the same member.
//!
//! Invariant: a copy shares a site with the master or another copy only if no other site has a healthy member with room.

use super::space::BackupSpace;
use super::{Backup, Id};
use violet_base::sorted::VecMap;
use violet_base::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of random members that are compared for each copy.
const CANDIDATES: usize = 5;
/// A member that has refused or stalled is a last resort for this long.
const AVOID_FOR: Duration = Duration::from_secs(10);

/// Another active member, which may be chosen as a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Its process.
    pub backup: Backup,
    /// Its failure domain.
    pub site: u64,
    /// It is about to leave the cluster.
    pub is_leaving: bool,
    /// Its used and free disk space.
    pub space: BackupSpace,
}

/// Chooses the backups for one master's segments.
#[derive(Debug)]
pub struct Scatter {
    site: u64,
    random: u64,
    avoided: VecMap<Id, Instant>,
}

impl Scatter {
    /// Creates the placement state of a master in the failure domain `site`.
    #[must_use]
    pub fn new(site: u64, seed: u64) -> Self {
        Self { site, random: seed, avoided: VecMap::new() }
    }

    /// Prefers other members for a while.
    pub fn avoid(&mut self, now: Instant, id: Id) {
        self.avoided.retain(|_, until| now < *until);
        self.avoided.insert(id, now + AVOID_FOR);
    }

    /// Chooses `count` members beside those that `hold` the segment; `None` if there are too few. `load` counts the segments
    /// of this log that a member has.
    pub fn choose(
        &mut self,
        now: Instant,
        members: &[Candidate],
        (count, hold): (usize, &[Id]),
        load: impl Fn(Id) -> usize,
    ) -> Option<Vec<Backup>> {
        let (mut chosen, mut others): (Vec<&Candidate>, Vec<_>) =
            members.iter().partition(|it| hold.contains(&it.backup.id));
        others.retain(|it| it.space.takes_head());
        let held = chosen.len();
        for _ in 0..count {
            self.random = self.random.wrapping_add(1);
            let rank = |it: &Candidate| {
                let neighbours = chosen.iter().filter(|other| other.site == it.site).count()
                    + usize::from(it.site == self.site);
                let is_avoided = self.avoided.get(&it.backup.id).is_some_and(|until| now < *until);
                (is_avoided, it.is_leaving, it.space.is_full(), neighbours, it.space.is_crowded())
            };
            others.sort_by_cached_key(|it| {
                (rank(it), xxh3_64_with_seed(&it.backup.id.to_le_bytes(), self.random))
            });
            let sample = others.iter().take(CANDIDATES).enumerate();
            let (best, _) = sample.min_by_key(|(_, it)| (rank(it), load(it.backup.id)))?;
            chosen.push(others.swap_remove(best));
        }
        debug_assert!(
            chosen[held..].iter().all(|it| !hold.contains(&it.backup.id)),
            "a holder gets no second copy"
        );
        Some(chosen[held..].iter().map(|it| it.backup).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(count: u64, sites: u64) -> Vec<Candidate> {
        (0..count)
            .map(|id| Candidate {
                backup: Backup { id, ..Backup::default() },
                site: id % sites,
                is_leaving: false,
                space: BackupSpace::UNLIMITED,
            })
            .collect()
    }

    #[test]
    fn copies_spread_evenly_and_over_other_sites() {
        let (members, mut scatter, mut loads) = (members(30, 3), Scatter::new(0, 1), [0; 30]);
        for _ in 0..1_000 {
            let chosen = scatter.choose(Instant::ZERO, &members, (2, &[]), |id| loads[id as usize]).unwrap();
            assert_eq!(chosen[0].id % 3 + chosen[1].id % 3, 3);
            chosen.iter().for_each(|it| loads[it.id as usize] += 1);
        }
        assert!(loads.iter().all(|load| *load == 0 || (97..=103).contains(load)), "{loads:?}");
    }

    #[test]
    fn a_failed_or_leaving_member_is_the_last_resort() {
        let (mut members, mut scatter) = (members(4, 1), Scatter::new(0, 1));
        members[1].is_leaving = true;
        scatter.avoid(Instant::ZERO, 0);
        let mut choose = |count| scatter.choose(Instant::ZERO, &members, (count, &[2]), |_| 0);
        assert_eq!(choose(3).unwrap().iter().map(|it| it.id).collect::<Vec<_>>(), [3, 1, 0]);
        assert_eq!(choose(4), None);
    }
}
