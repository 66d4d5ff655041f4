//! Where keys live: a table of 2^q partitions, each with its replicas and the members that stand in for them.
//!
//! The table is a pure function of the list of *known* members. Members with the same list have the same table,
//! whatever came before it, so members need not agree on anything else. Whether a member is alive plays no part: while
//! it is down, the entries behind the replicas stand in for it.
//!
//! **The rule.** Every member shuffles the partitions by a hash of its id and bids for them in that order, one per
//! round. A bid is granted while the partition has a free place and the member holds fewer than 1.1 times the mean,
//! rounded down. All bids of a partition, in the order heard, are its preference list. The replicas are moved to the
//! front. Of these, the first bidder that does not lead too many partitions yet becomes the coordinator (at most 1.25
//! times the mean). Where a limit leaves a place that no bid could fill, two members swap. All of it is integer
//! arithmetic on xxh3 hashes, hence the same on every machine.
//!
//! It is rendezvous hashing with two changes. A newcomer outbids some holders and otherwise leaves the table alone. The
//! shuffle in place of independent scores makes chance differences between members nearly half as large (standard
//! deviation 10 % instead of 18 % of the mean, 100 members, 1024 partitions, 3 replicas), and the limit cuts the rest.
//!
//! **What it reaches.** Clusters that grow one by one from 1 to 100 members, several sets of addresses (4 to 40) for
//! each line. The load limit of 1.1 times the mean was never exceeded. Moved is the share of replica slots that one
//! join or leave gives to a member that did not hold them, in units of 1/n of the larger list (1 is the fair share of
//! one member):
//!
//! | replicas | q | moved, mean | worst up to 80 members | worst, 81 to 100 |
//! |---|---|---|---|---|
//! | 3 | 10 | 1.11 | 1.48 | **1.82** (12 % of these exceed 1.5) |
//! | 3 | 11 | 1.02 | 1.20 | 1.28 |
//! | 2 | 10 | 1.25 | **1.71** (from 63 members on) | **2.92** |
//! | 2 | 11 | 1.08 | 1.30 | **1.52** |
//! | 2 | 12 | 1.02 | 1.16 | 1.21 |
//! | 1 | 10 | 1.59 | **4.23** (from 42 members on) | **7.07** |
//! | 1 | 13 | 1.03 | 1.18 | 1.27 |
//! | 4 | 10 | 1.05 | 1.28 | 1.41 |
//! | 7 | 10 | 1.01 | 1.12 | 1.17 |
//!
//! The bold cases miss the goal of 1.5, and no rule of this kind was found that meets it there. With 100 members and
//! 1024 partitions there are 31 slots per member and the limit is 33, so that a third of the members are full. Each
//! time the limit sinks, they must give up slots to others than the newcomer. Variants (random scores, a limit that
//! sinks for one member at a time, slots given up by likelihood of loss) missed it too, by less or by more. More
//! partitions cure it: [`suggested_partitions_log2`]. With fewer than ten slots per member there may be no whole number
//! between the mean and 1.1 times the mean; then the limit is the next whole number above the mean.
//!
//! The coordinator changes for 1.04/n of the partitions on average with q = 11 (worst 1.84/n), 1.18/n with q = 10
//! (worst 4.0/n). The first stand-in is the member that inherits the slot in 99 % of the cases. A table for 100 members
//! takes some 10 ms with q = 10, 20 ms with q = 11 and 60 ms with q = 13 and one replica.
//!
//! **Sites.** A member may be on a named site, which stands for what fails together. Then no two replicas of a
//! partition are on one site, while there are as many sites as replicas. With fewer sites, none holds more of them than
//! it must ([`Sites::copies_max`]). A bid for a partition whose places for that site are taken is not granted, and
//! places that are left over are filled along the shortest chain of handovers. Sites come before balance: a site with
//! few members must hold a copy of nearly everything. So the mean of which a member may hold 1.1 times is that of its
//! site if the site is one of those, and that of all the others else. A member without a site is a site of its own, and
//! when no two members share a site the table is the one without sites, to the byte.
//!
//! Measured (3 replicas, q = 11, up to 46 members dealt out to sites in turn, grown one by one from two for each site):
//! whenever all sites have the same size the fullest member holds at most 1.1 times the mean and leads 1.25 times, and
//! one join or leave moves at most 1.08/n with 3 sites, 1.17/n with 4, 1.16/n with 5 and 1.11/n with 15. (While sites
//! differ in size by one, members of the smaller ones hold more when there are just as many sites as replicas.)
//! Stand-ins for absent replicas are not chosen by site.
//!
//! Not here: which members are alive, copying data when the table changes, weights for machines of different size.

use super::REPLICAS_MAX;
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// The replica slots of the fullest member, as a fraction of the mean: `LOAD_MAX.0 / LOAD_MAX.1`.
const LOAD_MAX: (usize, usize) = (11, 10);

/// The first places of the member that coordinates most, as a fraction of the mean.
const LEAD_MAX: (usize, usize) = (5, 4);

/// Entries kept per partition. A hundred members fit in full; in a cluster so large that they do not, a list on which
/// all of these are down at once is no longer the problem.
const LISTED_MAX: usize = 128;

/// Fewest partitions, as a power of two.
pub const PARTITIONS_LOG2_MIN: u8 = 6;

/// Most partitions, as a power of two.
pub const PARTITIONS_LOG2_MAX: u8 = 14;

/// Stands for "no member yet" while a table is being computed; no member has this index.
const NOBODY: u16 = u16::MAX;

/// The hash that decides a key's partition: stable across machines, processes and versions.
#[must_use]
pub fn key_hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// The smallest q with which both bounds of this module held in every measured cluster of up to 100 members.
///
/// Fewer replicas mean fewer slots per member, and so larger chance differences to even out; see the table in the
/// module's text.
#[must_use]
pub const fn suggested_partitions_log2(replicas: usize) -> u8 {
    match replicas {
        0 | 1 => 13,
        2 => 12,
        3 => 11,
        _ => 10,
    }
}

/// Partitions and their preference lists for one list of known members.
///
/// Members are named by their index in the sorted list of ids that the table was computed from.
#[derive(Clone, PartialEq, Eq)]
pub struct PartitionTable {
    /// All lists, one behind the other.
    lists: Box<[u16]>,
    /// Length of each list.
    listed: usize,
    /// How many entries of each list are replicas.
    replicas: usize,
    partitions_log2: u8,
}

impl PartitionTable {
    /// Computes the table for `members`, which are stable ids in rising order without duplicates.
    ///
    /// With fewer members than `replicas`, every member holds every partition. Without members all lists are empty.
    ///
    /// # Panics
    ///
    /// If the ids are not strictly rising (two nodes could then disagree without noticing), if there are more than
    /// 65 535 of them, or if `replicas` or `partitions_log2` is out of its range.
    #[must_use]
    pub fn new(members: &[u64], replicas: usize, partitions_log2: u8) -> Self {
        Self::on_sites(members, &vec![0; members.len()], replicas, partitions_log2)
    }

    /// [`PartitionTable::new`] for members of which some are on sites: a number for each member that stands for its
    /// site, 0 for none.
    ///
    /// # Panics
    ///
    /// As [`PartitionTable::new`], and if there is not one site for each member.
    #[must_use]
    pub fn on_sites(members: &[u64], sites: &[u64], replicas: usize, partitions_log2: u8) -> Self {
        assert!(members.len() == sites.len(), "one site for each member");
        assert!(members.is_sorted_by(|a, b| a < b), "member ids must rise strictly");
        assert!(members.len() <= usize::from(NOBODY), "member indices must fit 16 bits");
        assert!((1..=REPLICAS_MAX).contains(&replicas), "replicas out of range");
        assert!(
            (PARTITIONS_LOG2_MIN..=PARTITIONS_LOG2_MAX).contains(&partitions_log2),
            "partitions out of range"
        );
        let replicas = replicas.min(members.len());
        let listed = members.len().min(LISTED_MAX);
        let partitions = 1 << partitions_log2;
        let lists = if members.is_empty() {
            Box::default()
        } else {
            let bids = all_bids(members, partitions);
            let sites = Sites::new(sites, replicas);
            let mut slots = Slots::new(partitions, &sites, replicas);
            slots.fill(&bids);
            if sites.are_shared {
                slots.fill_leftovers_on_sites();
            } else {
                slots.fill_leftovers();
            }
            let leaders = choose_leaders(&bids, &slots);
            write_lists(&bids, &slots, &leaders, listed)
        };
        Self { lists, listed, replicas, partitions_log2 }
    }

    /// The same table with other names for its members: `names[i]` in place of `i`. Members without a name are left
    /// out.
    #[must_use]
    pub fn renamed(&self, names: &[Option<u16>]) -> Self {
        let missing = names.iter().filter(|name| name.is_none()).count();
        if missing == 0 {
            let lists = self.lists.iter().filter_map(|&member| names[usize::from(member)]).collect();
            return Self { lists, ..*self };
        }
        // Cut to what every list still has, so that all lists have one length.
        let listed = self.listed - missing.min(self.listed);
        let list = |partition| {
            let list = self.preference_list(partition);
            list.iter().filter_map(|&member| names[usize::from(member)]).take(listed)
        };
        let lists = (0..self.partitions() as u16).flat_map(list).collect();
        Self { lists, listed, replicas: self.replicas.min(listed), partitions_log2: self.partitions_log2 }
    }

    /// The partition of a key.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> u16 {
        self.partition_of_hash(key_hash(key))
    }

    /// The partition of a key whose [`key_hash`] is already known. It is the top bits, so the low bits are still free
    /// to choose a shard within the partition.
    #[must_use]
    pub fn partition_of_hash(&self, key_hash: u64) -> u16 {
        (key_hash >> (64 - u32::from(self.partitions_log2))) as u16
    }

    /// The members responsible for a partition: first the [`replicas`](Self::replicas), the coordinator at their head,
    /// then the members that stand in for them, in the order in which they are asked.
    ///
    /// # Panics
    ///
    /// If there is no such partition.
    #[must_use]
    pub fn preference_list(&self, partition: u16) -> &[u16] {
        assert!(usize::from(partition) < self.partitions(), "no such partition");
        let start = usize::from(partition) * self.listed;
        &self.lists[start..start + self.listed]
    }

    /// The members that hold a partition: the head of its preference list.
    #[must_use]
    pub fn replicas_of(&self, partition: u16) -> &[u16] {
        &self.preference_list(partition)[..self.replicas]
    }

    /// How many members hold each partition: the number asked for, or all members if there are fewer.
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.replicas
    }

    /// How many partitions there are.
    #[must_use]
    pub fn partitions(&self) -> usize {
        1 << self.partitions_log2
    }
}

impl std::fmt::Debug for PartitionTable {
    /// The shape only: the lists of a large cluster would bury whatever is printed next to them.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PartitionTable")
            .field("partitions", &self.partitions())
            .field("replicas", &self.replicas)
            .field("listed", &self.listed)
            .finish_non_exhaustive()
    }
}

/// One member's wish to hold one partition.
#[derive(Clone, Copy)]
struct Bid {
    member: u16,
    partition: u16,
}

/// The bids of all members for all partitions, in the order in which they are heard.
///
/// Each member shuffles the partitions by hash and bids for one per round. So in every round each member has had the
/// same number of bids, which already evens the loads more than independent random scores would. Within a round the
/// low half of the same hash decides which member speaks first.
fn all_bids(members: &[u64], partitions: usize) -> Vec<Bid> {
    let shuffled: Vec<Vec<(u64, u16)>> =
        members.iter().map(|&id| shuffled_partitions(id, partitions)).collect();
    let mut bids = Vec::with_capacity(members.len() * partitions);
    let mut round = Vec::with_capacity(members.len());
    for turn in 0..partitions {
        round.clear();
        round.extend((0u16..).zip(&shuffled).map(|(member, wishes)| {
            let (hash, partition) = wishes[turn];
            (hash as u32, Bid { member, partition })
        }));
        round.sort_unstable_by_key(|&(turn_hash, bid)| (turn_hash, bid.member));
        bids.extend(round.iter().map(|&(_, bid)| bid));
    }
    bids
}

/// The partitions in the order in which the member wants them, each with the hash that put it there.
fn shuffled_partitions(member: u64, partitions: usize) -> Vec<(u64, u16)> {
    let mut wishes: Vec<(u64, u16)> = (0..partitions as u16)
        .map(|partition| {
            let mut input = [0; 10];
            input[..8].copy_from_slice(&member.to_le_bytes());
            input[8..].copy_from_slice(&partition.to_le_bytes());
            (xxh3_64(&input), partition)
        })
        .collect();
    wishes.sort_unstable();
    wishes
}

/// Which members fail together.
struct Sites {
    /// Per member, the number of its site, counted from zero.
    of: Vec<u16>,
    /// Members, per site.
    members: Vec<usize>,
    /// Replicas of a partition that one site may hold: 1 if there are enough sites.
    copies_max: usize,
    /// Two members are on one site.
    are_shared: bool,
}

impl Sites {
    fn new(sites: &[u64], replicas: usize) -> Self {
        let mut numbers = BTreeMap::new();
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
        let room = |copies: usize| members.iter().map(|count| copies.min(*count)).sum::<usize>();
        let copies_max = (1..replicas).find(|copies| replicas <= room(*copies)).unwrap_or(replicas);
        let are_shared = members.iter().any(|count| 1 < *count);
        Self { of, members, copies_max, are_shared }
    }

    /// Most partitions that a member of each site may hold. A site that would hold more replicas than it may when all
    /// members share alike holds as many as it may; the rest is shared by the others.
    fn load_max(&self, partitions: usize, replicas: usize) -> Vec<usize> {
        // Where the mean is so small that the bound rounds below it, the next whole number has to do.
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

/// Which member holds what, while it is being decided.
struct Slots<'a> {
    /// `replicas` places per partition; [`NOBODY`] where still free, free places last.
    holders: Vec<u16>,
    replicas: usize,
    /// Partitions held, per member.
    loads: Vec<usize>,
    /// No member of a site holds more partitions than this.
    load_max: Vec<usize>,
    sites: &'a Sites,
}

impl<'a> Slots<'a> {
    fn new(partitions: usize, sites: &'a Sites, replicas: usize) -> Self {
        let load_max = sites.load_max(partitions, replicas);
        let holders = vec![NOBODY; partitions * replicas];
        Self { holders, replicas, loads: vec![0; sites.of.len()], load_max, sites }
    }

    fn site_of(&self, member: u16) -> u16 {
        self.sites.of[usize::from(member)]
    }

    /// Whether a member may become a holder of a partition, if `leaver` is none any more.
    fn is_available(&self, partition: usize, member: u16, leaver: u16) -> bool {
        let site = self.site_of(member);
        let others = self.of(partition).iter().filter(|holder| **holder != NOBODY && **holder != leaver);
        let (mut copies, mut is_holder) = (0, member == leaver);
        for &holder in others {
            copies += usize::from(self.site_of(holder) == site);
            is_holder |= holder == member;
        }
        !is_holder && copies < self.sites.copies_max
    }

    fn partitions(&self) -> usize {
        self.holders.len() / self.replicas
    }

    fn members(&self) -> std::ops::Range<u16> {
        0..self.loads.len() as u16
    }

    fn of(&self, partition: usize) -> &[u16] {
        &self.holders[partition * self.replicas..][..self.replicas]
    }

    fn holds(&self, partition: usize, member: u16) -> bool {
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
    fn fill(&mut self, bids: &[Bid]) {
        for bid in bids {
            let partition = usize::from(bid.partition);
            let fits = !self.sites.are_shared || self.is_available(partition, bid.member, NOBODY);
            if fits && self.has_room(bid.member) {
                self.replace(partition, NOBODY, bid.member);
            }
        }
    }

    /// Fills the places that no bid has filled where members share sites: each along the shortest chain of handovers
    /// that ends at a member with room. There is one: shared alike, all places would be filled within the limits, so
    /// this is a flow that is not the largest yet (Ford and Fulkerson).
    fn fill_leftovers_on_sites(&mut self) {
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
                if is_asked[usize::from(member)] || !self.is_available(place, member, leaver) {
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
    fn fill_leftovers(&mut self) {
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

/// Chooses each partition's coordinator among its replicas: the one that bid first, unless it leads too many already.
fn choose_leaders(bids: &[Bid], slots: &Slots<'_>) -> Vec<u16> {
    let (partitions, members) = (slots.partitions(), slots.loads.len());
    // A third of its replicas (for three) is what a full member leads when all share alike; less would be impossible.
    let load_max = slots.load_max.iter().copied().min().unwrap_or_default();
    let fair_share = load_max.div_ceil(slots.replicas);
    let leads_max = (partitions * LEAD_MAX.0 / (members * LEAD_MAX.1)).max(fair_share);
    let mut leaders = vec![NOBODY; partitions];
    let mut leads = vec![0; members];
    for bid in bids {
        let (member, partition) = (usize::from(bid.member), usize::from(bid.partition));
        if leaders[partition] == NOBODY && leads[member] < leads_max && slots.holds(partition, bid.member) {
            leaders[partition] = bid.member;
            leads[member] += 1;
        }
    }
    for partition in 0..partitions {
        if leaders[partition] == NOBODY {
            lead_leftover(partition, slots, &mut leaders, &mut leads, leads_max);
        }
    }
    leaders
}

/// Finds a coordinator for a partition whose replicas all lead as much as they may: one of them hands another partition
/// to a fellow replica that leads less. If none can, the one that leads least takes one more.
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
            let heir = slots.of(other).iter().copied().find(|&member| leads_less(leads, member))?;
            Some((other, heir))
        });
    let leader = if let Some((other, heir)) = handover {
        let leader = std::mem::replace(&mut leaders[other], heir);
        leads[usize::from(leader)] -= 1;
        leads[usize::from(heir)] += 1;
        leader
    } else {
        let least =
            slots.of(partition).iter().copied().min_by_key(|&member| (leads[usize::from(member)], member));
        least.expect("every partition has a replica")
    };
    leaders[partition] = leader;
    leads[usize::from(leader)] += 1;
}

/// Writes out the lists: the leader, the other replicas, then all other members, each in the order of their bids.
fn write_lists(bids: &[Bid], slots: &Slots<'_>, leaders: &[u16], listed: usize) -> Box<[u16]> {
    let mut lists = vec![NOBODY; slots.partitions() * listed];
    // Next free place of each list, for replicas behind the leader and for the others.
    let mut next: Vec<(usize, usize)> = vec![(1, slots.replicas); slots.partitions()];
    for bid in bids {
        let partition = usize::from(bid.partition);
        let list = &mut lists[partition * listed..][..listed];
        let (next_replica, next_other) = &mut next[partition];
        if leaders[partition] == bid.member {
            list[0] = bid.member;
        } else if slots.holds(partition, bid.member) {
            list[*next_replica] = bid.member;
            *next_replica += 1;
        } else if *next_other < listed {
            list[*next_other] = bid.member;
            *next_other += 1;
        }
    }
    lists.into_boxed_slice()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ADDRESS_STYLES: [fn(usize) -> String; 2] =
        [|i| format!("127.0.0.1:{}", 5000 + i), |i| format!("10.0.{}.{}:7000", i / 10, i % 10)];

    fn ids(address: fn(usize) -> String, members: usize) -> Vec<u64> {
        (0..members).map(|i| xxh3_64(address(i).as_bytes())).collect()
    }

    fn sorted(ids: &[u64]) -> Vec<u64> {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    }

    /// A table together with the ids that its indices stand for.
    struct Cluster {
        ids: Vec<u64>,
        table: PartitionTable,
    }

    impl Cluster {
        fn new(ids: &[u64], replicas: usize, partitions_log2: u8) -> Self {
            let ids = sorted(ids);
            let table = PartitionTable::new(&ids, replicas, partitions_log2);
            Self { ids, table }
        }

        fn partitions(&self) -> impl Iterator<Item = u16> + use<> {
            0..self.table.partitions() as u16
        }

        fn slots(&self) -> usize {
            self.table.partitions() * self.table.replicas()
        }

        fn id(&self, member: u16) -> u64 {
            self.ids[usize::from(member)]
        }

        fn holds(&self, partition: u16, id: u64) -> bool {
            self.table.replicas_of(partition).iter().any(|&member| self.id(member) == id)
        }

        /// The largest number of replica slots on one member.
        fn load_max(&self) -> usize {
            self.fullest(|partition| self.table.replicas_of(partition))
        }

        /// The largest number of first places of one member.
        fn leads_max(&self) -> usize {
            self.fullest(|partition| &self.table.preference_list(partition)[..1])
        }

        fn fullest<'a>(&self, entries: impl Fn(u16) -> &'a [u16]) -> usize {
            let mut counts = vec![0; self.ids.len()];
            for &member in self.partitions().flat_map(entries) {
                counts[usize::from(member)] += 1;
            }
            counts.into_iter().max().unwrap()
        }

        /// Slots of `self` that `before` does not have.
        fn moved_since(&self, before: &Cluster) -> usize {
            let mut moved = 0;
            for partition in self.partitions() {
                let new = self.table.replicas_of(partition).iter();
                moved += new.filter(|&&member| !before.holds(partition, self.id(member))).count();
            }
            moved
        }
    }

    fn assert_balanced(cluster: &Cluster) {
        let (members, slots) = (cluster.ids.len(), cluster.slots());
        let load = cluster.load_max();
        assert!(load * members * 10 <= slots * 11, "{members} members: {load} of {slots} slots on one");
        let leads = cluster.leads_max();
        let partitions = cluster.table.partitions();
        assert!(
            leads * members * 4 <= partitions * 5,
            "{members} members: {leads} of {partitions} led by one"
        );
    }

    /// Both directions between two lists that differ by one member; the share allowed is in hundredths of 1/n'.
    fn assert_moves_little(one: &Cluster, other: &Cluster, share_max_percent: usize) {
        let members = one.ids.len().max(other.ids.len());
        for (before, after) in [(one, other), (other, one)] {
            let (moved, slots) = (after.moved_since(before), after.slots());
            let change = format!("{} -> {} members", before.ids.len(), after.ids.len());
            assert!(
                moved * members * 100 <= slots * share_max_percent,
                "{change}: {moved} of {slots} slots moved"
            );
        }
    }

    fn assert_bounds_at(
        sizes: impl IntoIterator<Item = usize>,
        ids: &[u64],
        replicas: usize,
        partitions_log2: u8,
    ) {
        let mut last: Option<Cluster> = None;
        for members in sizes {
            let smaller = last.take().filter(|last| last.ids.len() + 1 == members);
            let smaller =
                smaller.unwrap_or_else(|| Cluster::new(&ids[..members - 1], replicas, partitions_log2));
            let larger = Cluster::new(&ids[..members], replicas, partitions_log2);
            assert_balanced(&larger);
            assert_moves_little(&smaller, &larger, 150);
            last = Some(larger);
        }
    }

    #[test]
    fn every_size_up_to_a_hundred_is_balanced_and_moves_little() {
        for address in ADDRESS_STYLES {
            assert_bounds_at(2..=100, &ids(address, 100), 3, suggested_partitions_log2(3));
        }
    }

    #[test]
    fn every_size_up_to_eighty_is_balanced_and_moves_little_with_1024_partitions() {
        for address in ADDRESS_STYLES {
            assert_bounds_at(2..=80, &ids(address, 80), 3, 10);
        }
    }

    /// The known limit: there the load bound still holds, the movement bound only nearly (see the module's text).
    #[test]
    fn more_than_eighty_members_on_1024_partitions_stay_balanced_and_move_a_little_more() {
        for address in ADDRESS_STYLES {
            let ids = ids(address, 100);
            let mut smaller = Cluster::new(&ids[..80], 3, 10);
            for members in 81..=100 {
                let larger = Cluster::new(&ids[..members], 3, 10);
                assert_balanced(&larger);
                assert_moves_little(&smaller, &larger, 185);
                smaller = larger;
            }
        }
    }

    #[test]
    fn other_replica_counts_keep_the_bounds_with_their_suggested_partitions() {
        let ids = ids(ADDRESS_STYLES[0], 100);
        for replicas in [1, 2, 4, 5, 7] {
            assert_bounds_at([2, 3, 8, 9, 33, 66, 100], &ids, replicas, suggested_partitions_log2(replicas));
        }
    }

    #[test]
    fn it_does_not_matter_which_member_leaves() {
        let ids = ids(ADDRESS_STYLES[1], 16);
        let all = Cluster::new(&ids, 3, 10);
        for leaver in 0..ids.len() {
            let mut rest = ids.clone();
            rest.remove(leaver);
            assert_moves_little(&all, &Cluster::new(&rest, 3, 10), 150);
        }
    }

    /// So that what the stand-in collected while a member was down is already in the right place when it is forgotten.
    #[test]
    fn the_first_stand_in_is_nearly_always_the_heir() {
        let ids = ids(ADDRESS_STYLES[0], 40);
        let (before, after) = (Cluster::new(&ids, 3, 11), Cluster::new(&ids[1..], 3, 11));
        let orphaned: Vec<u16> =
            before.partitions().filter(|&partition| before.holds(partition, ids[0])).collect();
        let inherits =
            |partition: u16| after.holds(partition, before.id(before.table.preference_list(partition)[3]));
        let inherited = orphaned.iter().filter(|&&partition| inherits(partition)).count();
        assert!(inherited * 100 >= orphaned.len() * 95, "{inherited} of {}", orphaned.len());
    }

    #[test]
    fn the_coordinator_seldom_changes_without_need() {
        let ids = ids(ADDRESS_STYLES[0], 41);
        let (before, after) = (Cluster::new(&ids[..40], 3, 11), Cluster::new(&ids, 3, 11));
        let leader = |cluster: &Cluster, partition| cluster.id(cluster.table.preference_list(partition)[0]);
        let changed = before.partitions().filter(|&p| leader(&before, p) != leader(&after, p)).count();
        assert!(changed > 0 && changed * 41 * 10 <= 2048 * 15, "{changed} of 2048");
    }

    /// Two versions that place a key differently must not meet in one cluster: these values are for ever.
    #[test]
    fn hashes_and_tables_never_change() {
        assert_eq!(key_hash(b"abc"), 0x78af_5f94_892f_3950);
        let cluster = Cluster::new(&ids(ADDRESS_STYLES[0], 10), 3, 10);
        assert_eq!(cluster.table.partition_of(b"abc"), 0x78af >> 6);
        assert_eq!(PartitionTable::new(&[1], 1, 14).partition_of(b"abc"), 0x78af >> 2);
        assert_eq!(cluster.table.preference_list(0), [8, 2, 1, 3, 4, 5, 0, 6, 7, 9]);
        let lists = cluster.partitions().flat_map(|p| cluster.table.preference_list(p).to_vec());
        let bytes: Vec<u8> = lists.flat_map(u16::to_le_bytes).collect();
        assert_eq!(xxh3_64(&bytes), 4_693_976_165_725_969_415);
    }

    #[test]
    fn keys_that_are_small_integers_spread_over_the_partitions() {
        let table = PartitionTable::new(&[1], 1, 10);
        for as_key in [|i: u32| i.to_le_bytes().to_vec(), |i: u32| i.to_string().into_bytes()] {
            let mut keys = vec![0; table.partitions()];
            for i in 0..100 * table.partitions() as u32 {
                keys[usize::from(table.partition_of(&as_key(i)))] += 1;
            }
            // A hundred on average, ten the standard deviation.
            assert!(keys.iter().all(|count| (40..160).contains(count)), "{keys:?}");
        }
    }

    /// Here the limit is the mean itself, so the last places can only be filled by passing partitions on.
    #[test]
    fn a_limit_without_any_slack_is_met() {
        let mut filled_by_passing_on = 0;
        for first in 0..20 {
            let ids: Vec<u64> = (first..first + 64).collect();
            let cluster = Cluster::new(&ids, 3, 6);
            assert_eq!(cluster.load_max(), 3);
            let sites = Sites::new(&[0; 64], 3);
            let mut slots = Slots::new(64, &sites, 3);
            slots.fill(&all_bids(&ids, 64));
            filled_by_passing_on += slots.holders.iter().filter(|&&holder| holder == NOBODY).count();
        }
        assert!(filled_by_passing_on > 0, "the case that this test is about did not occur");
    }

    #[test]
    fn few_members_hold_everything() {
        for members in 1..=3u64 {
            let ids: Vec<u64> = (1..=members).collect();
            let cluster = Cluster::new(&ids, 3, 6);
            assert_eq!(cluster.table.replicas(), members as usize);
            for partition in cluster.partitions() {
                let list = cluster.table.preference_list(partition);
                assert_eq!(list, cluster.table.replicas_of(partition));
                assert!(ids.iter().all(|&id| cluster.holds(partition, id)));
            }
        }
    }

    /// Members dealt out to sites in turn, and how many replicas of a partition are on one site at most.
    fn on_sites(ids: &[u64], site_of: impl Fn(usize) -> u64, replicas: usize, log2: u8) -> (Cluster, usize) {
        let mut members: Vec<(u64, u64)> =
            ids.iter().enumerate().map(|(place, id)| (*id, site_of(place))).collect();
        members.sort_unstable();
        let (ids, sites): (Vec<u64>, Vec<u64>) = members.into_iter().unzip();
        let table = PartitionTable::on_sites(&ids, &sites, replicas, log2);
        let most_on_one = |partition: u16| {
            let replicas = table.replicas_of(partition);
            let site = |member: &u16| sites[usize::from(*member)];
            let same = |one: &u16| replicas.iter().filter(|other| site(one) == site(other)).count();
            replicas.iter().filter(|one| site(one) != 0).map(same).max().unwrap_or(1)
        };
        let most = (0..table.partitions() as u16).map(most_on_one).max().expect("there are partitions");
        (Cluster { ids, table }, most)
    }

    #[test]
    fn sites_keep_balance_and_move_little() {
        for sites in [3, 4, 5, 15] {
            let ids = ids(ADDRESS_STYLES[1], 46);
            let site_of = |place: usize| (place % sites) as u64 + 1;
            let mut worst = 0;
            let mut last: Option<Cluster> = None;
            for members in sites..=ids.len() {
                let (cluster, most) = on_sites(&ids[..members], site_of, 3, 11);
                assert_eq!(most, 1, "{members} members on {sites} sites");
                if members.is_multiple_of(sites) {
                    assert_balanced(&cluster);
                }
                if let Some(before) = last.filter(|_| 2 * sites <= members) {
                    for moved in [cluster.moved_since(&before), before.moved_since(&cluster)] {
                        worst = worst.max(moved * members * 100 / cluster.slots());
                    }
                }
                last = Some(cluster);
            }
            println!("{sites} sites: at most {worst} % of 1/n moved");
            assert!(worst <= 150, "{sites} sites: {worst} % of 1/n moved");
        }
    }

    #[test]
    fn a_small_site_holds_all_it_must_and_few_sites_share() {
        let ids = ids(ADDRESS_STYLES[0], 15);
        // Ten, three and two members: each site has one replica of everything.
        let uneven = |place: usize| [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 2, 3, 3][place];
        let (cluster, most) = on_sites(&ids, uneven, 3, 11);
        assert_eq!(most, 1);
        assert!((1_024..=1_126).contains(&cluster.load_max()), "half of all, and a tenth more");
        // Two sites cannot hold three replicas each on its own, and three members on one site can.
        let (_, most) = on_sites(&ids, |place| 1 + (place % 2) as u64, 3, 11);
        assert_eq!(most, 2);
        let (_, most) = on_sites(&ids[..4], |place| 1 + u64::from(place == 3), 3, 8);
        assert_eq!(most, 2);
        let (_, most) = on_sites(&ids, |_| 7, 3, 8);
        assert_eq!(most, 3);
    }

    #[test]
    fn who_is_alone_on_its_site_changes_nothing() {
        let ids = sorted(&ids(ADDRESS_STYLES[0], 15));
        let without = PartitionTable::new(&ids, 3, 11);
        let each: Vec<u64> = (1..=15).collect();
        assert!(PartitionTable::on_sites(&ids, &each, 3, 11) == without);
        let some: Vec<u64> = (0..15).map(|place| if place < 9 { 0 } else { place }).collect();
        assert!(PartitionTable::on_sites(&ids, &some, 3, 11) == without);
    }

    #[test]
    fn no_members_means_empty_lists() {
        let table = PartitionTable::new(&[], 3, 6);
        assert_eq!((table.replicas(), table.partitions()), (0, 64));
        assert!(table.preference_list(63).is_empty());
    }

    #[test]
    fn lists_of_a_large_cluster_are_cut_short() {
        let ids: Vec<u64> = (0..200).collect();
        let table = PartitionTable::new(&ids, 3, 6);
        assert_eq!(table.preference_list(0).len(), LISTED_MAX);
    }

    #[test]
    #[should_panic(expected = "rise strictly")]
    fn unsorted_members_are_refused() {
        let _ = PartitionTable::new(&[2, 1], 3, 10);
    }

    #[test]
    #[should_panic(expected = "rise strictly")]
    fn the_same_member_twice_is_refused() {
        let _ = PartitionTable::new(&[1, 1], 3, 10);
    }

    proptest! {
        /// Also where there are far too few partitions for the members, so that the leftovers are exercised.
        #[test]
        fn any_table_is_well_formed(
            ids in proptest::collection::btree_set(any::<u64>(), 1..40),
            replicas in 1..=REPLICAS_MAX,
            partitions_log2 in PARTITIONS_LOG2_MIN..=8,
        ) {
            let ids: Vec<u64> = ids.into_iter().collect();
            let cluster = Cluster::new(&ids, replicas, partitions_log2);
            prop_assert_eq!(cluster.table.replicas(), replicas.min(ids.len()));
            for partition in cluster.partitions() {
                let mut list = cluster.table.preference_list(partition).to_vec();
                list.sort_unstable();
                prop_assert!(list.into_iter().eq(0..ids.len() as u16), "each member once");
            }
            let bound = (cluster.slots() * 11 / (ids.len() * 10)).max(cluster.slots().div_ceil(ids.len()));
            prop_assert!(cluster.load_max() <= bound);
        }

        #[test]
        fn any_table_with_sites_is_well_formed(
            members in proptest::collection::btree_map(any::<u64>(), 0u64..6, 1..30),
            replicas in 1..=REPLICAS_MAX,
            partitions_log2 in PARTITIONS_LOG2_MIN..=8,
        ) {
            let (ids, sites): (Vec<u64>, Vec<u64>) = members.into_iter().unzip();
            let table = PartitionTable::on_sites(&ids, &sites, replicas, partitions_log2);
            let copies_max = Sites::new(&sites, table.replicas()).copies_max;
            for partition in 0..table.partitions() as u16 {
                let mut list = table.preference_list(partition).to_vec();
                list.sort_unstable();
                prop_assert!(list.into_iter().eq(0..ids.len() as u16), "each member once");
                for site in 1..6 {
                    let on_it = |member: &&u16| sites[usize::from(**member)] == site;
                    prop_assert!(table.replicas_of(partition).iter().filter(on_it).count() <= copies_max);
                }
            }
        }
    }
}
