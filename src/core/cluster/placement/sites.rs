//! Failure domains: how many replicas a site may hold, and the load bound of its members.
//!
//! Invariant: the bounds leave enough capacity to fill every replica slot.

use violet_base::sorted::VecMap;

/// The replica slots of the fullest member, as a fraction of the mean: `LOAD_MAX.0 / LOAD_MAX.1`.
const LOAD_MAX: (usize, usize) = (11, 10);

/// Which members fail together.
pub(super) struct Sites {
    /// Per member, the number of its site, counted from zero.
    pub(super) of: Vec<u16>,
    /// Members, per site.
    members: Vec<usize>,
    /// Replicas of a partition that one site may hold: 1 if there are enough sites.
    pub(super) copies_max: usize,
    /// Whether any site has more than one member.
    pub(super) are_shared: bool,
}

impl Sites {
    pub(super) fn new(sites: &[u64], replicas: usize) -> Self {
        let mut numbers = VecMap::new();
        let mut members: Vec<usize> = Vec::new();
        let mut number_of = |site: u64| {
            let new = members.len() as u16;
            let number = if site == 0 { new } else { *numbers.entry(site).or_insert(new) };
            if number == new {
                members.push(0);
            }
            members[usize::from(number)] += 1;
            number
        };
        let of = sites.iter().map(|site| number_of(*site)).collect();
        let capacity = |copies: usize| members.iter().map(|count| copies.min(*count)).sum::<usize>();
        let copies_max = (1..replicas).find(|copies| replicas <= capacity(*copies)).unwrap_or(replicas);
        let are_shared = members.iter().any(|count| 1 < *count);
        Self { of, members, copies_max, are_shared }
    }

    /// The load bound per member of each site. A site whose even share exceeds its quota gets the quota, and the
    /// other sites share the rest.
    pub(super) fn load_max(&self, partitions: usize, replicas: usize) -> Vec<usize> {
        // For a small mean the bound rounds to less than the mean, so round the mean up instead.
        let bound = |slots: usize, members: usize| {
            (slots * LOAD_MAX.0 / (members * LOAD_MAX.1)).max(slots.div_ceil(members)).min(partitions)
        };
        let slots_max = |site: usize| self.copies_max.min(self.members[site]) * partitions;
        let mut load_max = vec![0; self.members.len()];
        let mut slots = partitions * replicas;
        let mut members: usize = self.members.iter().sum();
        let mut open: Vec<usize> = (0..self.members.len()).collect();
        loop {
            let is_small = |site: &usize| slots_max(*site) * members < slots * self.members[*site];
            let (small, others): (Vec<usize>, Vec<usize>) = open.iter().partition(|site| is_small(site));
            for &site in &small {
                load_max[site] = bound(slots_max(site), self.members[site]);
                slots -= slots_max(site);
                members -= self.members[site];
            }
            open = others;
            if small.is_empty() {
                break;
            }
        }
        open.iter().for_each(|site| load_max[*site] = bound(slots, members));
        load_max
    }
}
