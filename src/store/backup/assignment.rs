//! Divides the partitions of dead logs among the active members. Replay time grows with bytes and with keys, so both are
//! balanced.
//!
//! Invariant: no member gets more bytes than it has free. What fits nowhere stays unassigned.

use super::{Id, Size};
use violet_base::sorted::{CompactSort, VecMap};

/// A partition goes to its target in the gossip layout while that member's load stays within this multiple of an even
/// share. A partition that is recovered elsewhere must move a second time.
const SHARE_MAX: f64 = 1.1;

/// A partition to recover.
#[derive(Clone, Copy, Debug)]
pub struct Orphan {
    /// The partition's number.
    pub partition: u16,
    /// Its last known size.
    pub size: Size,
    /// The member that should serve it in the end.
    pub target: Option<Id>,
    /// The member that recovers it already.
    pub assignee: Option<Id>,
}

/// Assigns the partitions that have no assignee yet, within each member's free bytes. Returns them by member.
#[must_use]
pub fn assign(mut orphans: Vec<Orphan>, free_bytes: &VecMap<Id, u64>) -> VecMap<Id, Vec<u16>> {
    // Partitions of unknown size still count.
    let add =
        |sum: Size, it: Size| Size { bytes: sum.bytes + it.bytes, records: sum.records + it.records + 1 };
    let total = orphans.iter().map(|it| it.size).fold(Size::default(), add);
    let share = |it: Size| {
        (it.bytes as f64 / total.bytes.max(1) as f64).max(it.records as f64 / total.records as f64)
            * free_bytes.len() as f64
    };
    let mut loads: VecMap<Id, Size> = free_bytes.keys().map(|id| (*id, Size::default())).collect();
    let mut assigned: VecMap<Id, Vec<u16>> = VecMap::new();
    orphans.compact_sort_by(|a, b| {
        b.assignee.is_some().cmp(&a.assignee.is_some()).then(share(b.size).total_cmp(&share(a.size)))
    });
    // The first pass places partitions on their targets, so that the remaining partitions do not take that room.
    for is_last_pass in [false, true] {
        orphans.retain(|orphan| {
            let after = |id: &Id| {
                loads.get(id).map(|load| add(*load, orphan.size)).filter(|it| it.bytes <= free_bytes[id])
            };
            let target = orphan.target.filter(|id| after(id).is_some_and(|load| share(load) <= SHARE_MAX));
            let least = || {
                let shares = loads.keys().filter_map(|id| Some((share(after(id)?), *id)));
                shares.min_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, id)| id)
            };
            let Some(id) = orphan.assignee.or(target).or_else(|| is_last_pass.then(least)?) else {
                return true;
            };
            loads.entry(id).and_modify(|load| *load = add(*load, orphan.size));
            if orphan.assignee.is_none() {
                assigned.entry(id).or_default().push(orphan.partition);
            }
            false
        });
    }
    assigned
}

#[cfg(test)]
mod tests {
    use super::*;

    fn orphans(sizes: impl Iterator<Item = (u64, u64)>, target: impl Fn(u16) -> Id) -> Vec<Orphan> {
        let orphan = |(partition, (bytes, records))| Orphan {
            partition,
            size: Size { bytes, records },
            target: Some(target(partition)),
            assignee: None,
        };
        (0..).zip(sizes).map(orphan).collect()
    }

    #[test]
    fn bytes_and_keys_are_both_balanced_even_if_one_member_is_every_target() {
        let sizes = (0..120).map(|number| if number < 40 { (100_000, 10) } else { (1_000, 5_000) });
        let assigned = assign(orphans(sizes, |_| 0), &(0..4).map(|id| (id, u64::MAX)).collect());
        for partitions in assigned.values() {
            let large = partitions.iter().filter(|it| **it < 40).count();
            assert!(
                (9..=11).contains(&large) && (18..=22).contains(&(partitions.len() - large)),
                "{assigned:?}"
            );
        }
    }

    #[test]
    fn balanced_targets_are_kept() {
        let assigned = assign(
            orphans((0..40).map(|_| (0, 0)), |it| (it % 4).into()),
            &(0..4).map(|id| (id, 0)).collect(),
        );
        assert!(
            assigned.iter().all(|(id, all)| all.len() == 10 && all.iter().all(|it| u64::from(it % 4) == *id))
        );
    }

    #[test]
    fn what_fits_nowhere_stays_unassigned() {
        let mut orphans = orphans((0..10).map(|_| (100, 1)), |_| 0);
        orphans[0].assignee = Some(1);
        let assigned = assign(orphans, &[(0, 250), (1, 399), (2, 0)].into());
        assert_eq!(assigned.iter().map(|(id, all)| (*id, all.len())).collect::<Vec<_>>(), [(0, 2), (1, 2)]);
    }
}
