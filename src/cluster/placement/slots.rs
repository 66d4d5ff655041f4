//! Bounded-load assignment of replica slots: greedy in bid order, then along augmenting paths.
//!
//! Invariant: no member holds a partition twice, and the result respects the bounds of [`Sites`].

use super::NOBODY;
use super::bids::Bid;
use super::sites::Sites;

/// Which member holds what, while it is being decided.
pub(super) struct Slots<'a> {
    /// `replicas` places per partition; [`NOBODY`] where still free, free places last.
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
        let holders = vec![NOBODY; partitions * replicas];
        Self { holders, replicas, loads: vec![0; sites.of.len()], load_max, sites }
    }

    fn site_of(&self, member: u16) -> u16 {
        self.sites.of[usize::from(member)]
    }

    /// Whether a member may become a holder of a partition, if `leaver` is none any more.
    fn may_hold(&self, partition: usize, member: u16, leaver: u16) -> bool {
        let site = self.site_of(member);
        let others = self.of(partition).iter().filter(|holder| **holder != NOBODY && **holder != leaver);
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

    fn has_room(&self, member: u16) -> bool {
        self.loads[usize::from(member)] < self.load_max[usize::from(self.site_of(member))]
    }

    /// Puts `new` in the place of `old` (or into a free place, if that is [`NOBODY`]); false if there is no such place.
    fn replace(&mut self, partition: usize, old: u16, new: u16) -> bool {
        let places = &mut self.holders[partition * self.replicas..][..self.replicas];
        let Some(place) = places.iter_mut().find(|place| **place == old) else { return false };
        *place = new;
        self.loads[usize::from(new)] += 1;
        if old != NOBODY {
            self.loads[usize::from(old)] -= 1;
        }
        true
    }

    /// Hears every bid once: it is granted if the partition has a free place and the member has room.
    pub(super) fn fill(&mut self, bids: &[Bid]) {
        for bid in bids {
            let partition = usize::from(bid.partition);
            let fits = !self.sites.are_shared || self.may_hold(partition, bid.member, NOBODY);
            if fits && self.has_room(bid.member) {
                self.replace(partition, NOBODY, bid.member);
            }
        }
    }

    /// Fills the places that no bid has filled where members share sites: each along the shortest chain of handovers
    /// that ends at a member with room. There is one: shared alike, all places would be filled within the limits, so
    /// this is a flow that is not the largest yet (Ford and Fulkerson).
    pub(super) fn fill_leftovers_on_sites(&mut self) {
        for partition in 0..self.partitions() {
            while self.holds(partition, NOBODY) {
                let chain = self.chain_of_handovers(partition).expect("the limits leave room for every slot");
                for (partition, old, new) in chain {
                    self.replace(partition, old, new);
                }
            }
        }
    }

    /// Steps `(partition, giver, taker)`, the last one first.
    fn chain_of_handovers(&self, partition: usize) -> Option<Vec<(usize, u16, u16)>> {
        // A place to fill: its partition, the member that left it, and the step that freed it.
        let mut places = vec![(partition, NOBODY, usize::MAX)];
        let mut is_asked = vec![false; self.loads.len()];
        let mut next = 0;
        while let Some(&(place, leaver, _)) = places.get(next) {
            for member in self.members() {
                if is_asked[usize::from(member)] || !self.may_hold(place, member, leaver) {
                    continue;
                }
                if self.has_room(member) {
                    return Some(self.steps(&places, next, member));
                }
                is_asked[usize::from(member)] = true;
                let held = (0..self.partitions()).filter(|other| self.holds(*other, member));
                places.extend(held.map(|other| (other, member, next)));
            }
            next += 1;
        }
        None
    }

    /// The steps that end with `taker` filling this place.
    fn steps(&self, places: &[(usize, u16, usize)], mut at: usize, mut taker: u16) -> Vec<(usize, u16, u16)> {
        let mut steps = Vec::new();
        while let Some(&(partition, leaver, before)) = places.get(at) {
            steps.push((partition, leaver, taker));
            (taker, at) = (leaver, before);
        }
        steps
    }

    /// Fills the places that no bid has filled, because every member with room already held that very partition.
    pub(super) fn fill_leftovers(&mut self) {
        for partition in 0..self.partitions() {
            while self.holds(partition, NOBODY) {
                let filler = self.freed_filler(partition);
                self.replace(partition, NOBODY, filler);
            }
        }
    }

    /// A member that lacks the partition, after another member has taken over one of its partitions to make room.
    ///
    /// Let `taker` be a member with room, and `giver` one that lacks the partition and so is full. The giver holds more
    /// partitions than the taker and lacks this one, hence it holds another that the taker lacks. Afterwards it is
    /// still true that every member with room holds every partition with a free place: takers lose nothing, givers get
    /// full again.
    fn freed_filler(&mut self, partition: usize) -> u16 {
        let taker =
            self.members().find(|&member| self.has_room(member)).expect("there is room for every slot");
        let giver =
            self.members().find(|&member| !self.holds(partition, member)).expect("replicas <= members");
        let passed_on = (0..self.partitions()).find(|&p| self.holds(p, giver) && !self.holds(p, taker));
        self.replace(passed_on.expect("the giver holds more than the taker"), giver, taker);
        giver
    }
}
