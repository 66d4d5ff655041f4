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

mod bids;
mod leaders;
mod sites;
mod slots;
#[cfg(test)]
mod tests;

use super::REPLICAS_MAX;
use bids::{Bid, all_bids};
use leaders::choose_leaders;
use sites::Sites;
use slots::Slots;
use xxhash_rust::xxh3::xxh3_64;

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
