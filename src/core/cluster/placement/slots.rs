//! Bounded-load assignment of replica slots: greedy in bid order, then along augmenting paths.
//!
//! Invariant: no member holds a partition twice, and the result respects the bounds of [`Sites`].

use super::UNASSIGNED;
use super::bids::Bid;
use super::sites::Sites;

/// The assignment under construction.
pub(super) struct Slots<'a> {
    /// `replicas` slots per partition; [`UNASSIGNED`] ones come last.
    pub(super) holders: Vec<u16>,
    pub(super) replicas: usize,
    /// Partitions held, per member.
    pub(super) loads: Vec<usize>,
    /// No member of a site holds more partitions than this.
    pub(super) load_max: Vec<usize>,
    sites: &'a Sites,
}

impl<'a> Slots<'a> {
    pub(super) fn new(partitions: usize, sites: &'a Sites, replicas: usize) -> Self {
        let load_max = sites.load_max(partitions, replicas);
        let holders = vec![UNASSIGNED; partitions * replicas];
        Self { holders, replicas, loads: vec![0; sites.of.len()], load_max, sites }
    }

    fn site_of(&self, member: u16) -> u16 {
        self.sites.of[usize::from(member)]
    }

    /// Whether a member may hold a partition once `leaver` has released it.
    fn may_hold(&self, partition: usize, member: u16, leaver: u16) -> bool {
        let site = self.site_of(member);
        let others = self.of(partition).iter().filter(|holder| **holder != UNASSIGNED && **holder != leaver);
        let (mut copies, mut is_holder) = (0, member == leaver);
        for &holder in others {
            copies += usize::from(self.site_of(holder) == site);
            is_holder |= holder == member;
        }
        !is_holder && copies < self.sites.copies_max
    }

    pub(super) fn partitions(&self) -> usize {
        self.holders.len() / self.replicas
    }

    fn members(&self) -> std::ops::Range<u16> {
        0..self.loads.len() as u16
    }

    pub(super) fn of(&self, partition: usize) -> &[u16] {
        &self.holders[partition * self.replicas..][..self.replicas]
    }

    pub(super) fn holds(&self, partition: usize, member: u16) -> bool {
        self.of(partition).contains(&member)
    }

    fn has_capacity(&self, member: u16) -> bool {
        self.loads[usize::from(member)] < self.load_max[usize::from(self.site_of(member))]
    }

    /// Gives the slot of `old`, which may be [`UNASSIGNED`], to `new`. Returns false if there is no such slot.
    fn replace(&mut self, partition: usize, old: u16, new: u16) -> bool {
        let places = &mut self.holders[partition * self.replicas..][..self.replicas];
        let Some(place) = places.iter_mut().find(|place| **place == old) else { return false };
        *place = new;
        self.loads[usize::from(new)] += 1;
        if old != UNASSIGNED {
            self.loads[usize::from(old)] -= 1;
        }
        true
    }

    /// Grants each bid whose partition has a free slot and whose member has capacity.
    pub(super) fn fill(&mut self, bids: &[Bid]) {
        for bid in bids {
            let partition = usize::from(bid.partition);
            if self.holders[(partition + 1) * self.replicas - 1] != UNASSIGNED {
                continue;
            }
            let fits = !self.sites.are_shared || self.may_hold(partition, bid.member, UNASSIGNED);
            if fits && self.has_capacity(bid.member) {
                self.replace(partition, UNASSIGNED, bid.member);
            }
        }
    }

    /// Fills the remaining slots when sites are shared, each along the shortest augmenting path to a member with
    /// capacity. The path exists: an even split would fill every slot within the bounds, so the flow is not yet
    /// maximal (Ford-Fulkerson).
    pub(super) fn fill_leftovers_on_sites(&mut self) {
        for partition in 0..self.partitions() {
            while self.holds(partition, UNASSIGNED) {
                let chain = self.augmenting_path(partition).expect("the limits leave room for every slot");
                for (partition, old, new) in chain {
                    self.replace(partition, old, new);
                }
            }
        }
    }

    /// The shortest series of moves that fills a free slot of `partition`, as `(partition, giver, taker)`, the last
    /// move first.
    fn augmenting_path(&self, partition: usize) -> Option<Vec<(usize, u16, u16)>> {
        // Breadth-first queue of slots to fill: the partition, the member that released it, and the previous step.
        let mut places = vec![(partition, UNASSIGNED, usize::MAX)];
        let mut is_visited = vec![false; self.loads.len()];
        let mut next = 0;
        while let Some(&(place, leaver, _)) = places.get(next) {
            for member in self.members() {
                if is_visited[usize::from(member)] || !self.may_hold(place, member, leaver) {
                    continue;
                }
                if self.has_capacity(member) {
                    return Some(self.steps(&places, next, member));
                }
                is_visited[usize::from(member)] = true;
                let held = (0..self.partitions()).filter(|other| self.holds(*other, member));
                places.extend(held.map(|other| (other, member, next)));
            }
            next += 1;
        }
        None
    }

    /// The steps that end with `taker` filling the slot `at`.
    fn steps(&self, places: &[(usize, u16, usize)], mut at: usize, mut taker: u16) -> Vec<(usize, u16, u16)> {
        let mut steps = Vec::new();
        while let Some(&(partition, leaver, before)) = places.get(at) {
            steps.push((partition, leaver, taker));
            (taker, at) = (leaver, before);
        }
        steps
    }

    /// Fills the slots that stayed empty because every member with capacity already held the partition.
    pub(super) fn fill_leftovers(&mut self) {
        for partition in 0..self.partitions() {
            while self.holds(partition, UNASSIGNED) {
                let filler = self.free_a_member(partition);
                self.replace(partition, UNASSIGNED, filler);
            }
        }
    }

    /// Returns a member that lacks the partition, after moving one of its other partitions away to free capacity.
    ///
    /// Let `taker` have capacity, and let `giver` lack the partition and therefore be full. The giver holds more
    /// partitions than the taker, so it holds one that the taker lacks. Afterwards every member with capacity still
    /// holds every partition with a free slot: takers lose nothing, and givers become full again.
    fn free_a_member(&mut self, partition: usize) -> u16 {
        let taker =
            self.members().find(|&member| self.has_capacity(member)).expect("there is room for every slot");
        let giver =
            self.members().find(|&member| !self.holds(partition, member)).expect("replicas <= members");
        let moved = (0..self.partitions()).find(|&p| self.holds(p, giver) && !self.holds(p, taker));
        self.replace(moved.expect("the giver holds more than the taker"), giver, taker);
        giver
    }
}
