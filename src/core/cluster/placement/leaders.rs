//! Bounded-load choice of the coordinator of each partition.
//!
//! Invariant: every partition gets exactly one coordinator, which is one of its replicas.

use super::UNASSIGNED;
use super::bids::Bid;
use super::slots::Slots;

/// Most partitions that a member coordinates, as a fraction of the mean.
const LEAD_MAX: (usize, usize) = (5, 4);

/// Chooses each partition's coordinator among its replicas: the one that bid first, unless it leads too many already.
pub(super) fn choose_leaders(bids: &[Bid], slots: &Slots<'_>) -> Vec<u16> {
    let (partitions, members) = (slots.partitions(), slots.loads.len());
    // With an even split a full member coordinates 1/replicas of its partitions; a lower bound is infeasible.
    let load_max = slots.load_max.iter().copied().min().unwrap_or_default();
    let fair_share = load_max.div_ceil(slots.replicas);
    let leads_max = (partitions * LEAD_MAX.0 / (members * LEAD_MAX.1)).max(fair_share);
    let mut leaders = vec![UNASSIGNED; partitions];
    let mut leads = vec![0; members];
    for bid in bids {
        let (member, partition) = (usize::from(bid.member), usize::from(bid.partition));
        if leaders[partition] == UNASSIGNED && leads[member] < leads_max && slots.holds(partition, bid.member)
        {
            leaders[partition] = bid.member;
            leads[member] += 1;
        }
    }
    for partition in 0..partitions {
        if leaders[partition] == UNASSIGNED {
            lead_leftover(partition, slots, &mut leaders, &mut leads, leads_max);
        }
    }
    leaders
}

/// Finds a coordinator for a partition whose replicas are all at the bound: one of them transfers another partition
/// to a replica below the bound. If none can, the least loaded one exceeds the bound.
fn lead_leftover(
    partition: usize,
    slots: &Slots<'_>,
    leaders: &mut [u16],
    leads: &mut [usize],
    leads_max: usize,
) {
    let leads_less = |leads: &[usize], member: u16| leads[usize::from(member)] < leads_max;
    let handover =
        (0..leaders.len()).filter(|&other| slots.holds(partition, leaders[other])).find_map(|other| {
            let successor = slots.of(other).iter().copied().find(|&member| leads_less(leads, member))?;
            Some((other, successor))
        });
    let leader = if let Some((other, successor)) = handover {
        let leader = std::mem::replace(&mut leaders[other], successor);
        leads[usize::from(leader)] -= 1;
        leads[usize::from(successor)] += 1;
        leader
    } else {
        let least =
            slots.of(partition).iter().copied().min_by_key(|&member| (leads[usize::from(member)], member));
        least.expect("every partition has a replica")
    };
    leaders[partition] = leader;
    leads[usize::from(leader)] += 1;
}
