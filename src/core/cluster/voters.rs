//! The choice of the voters of a [register](super::paxos).

use violet_base::sorted::{VecMap, VecSet};

/// Picks up to `count` voters among members with sites: from the least used site, and then by lowest rank.
#[must_use]
pub fn spread_over_sites<R: Ord>(
    sites: &VecMap<u64, u64>,
    count: usize,
    rank: impl Fn(u64) -> R,
) -> VecSet<u64> {
    let mut chosen = VecSet::new();
    for _ in 0..count {
        let neighbours = |site: u64| chosen.iter().filter(|id| sites[*id] == site).count();
        let others = sites.iter().filter(|(id, _)| !chosen.contains(*id));
        let best = others.min_by_key(|(id, site)| (neighbours(**site), rank(**id))).map(|(id, _)| *id);
        chosen.extend(best);
    }
    chosen
}
