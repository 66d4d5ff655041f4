//! Key placement by rendezvous hashing with bounded loads: 2^q partitions, each with a preference list of replicas
//! and fallback replicas.
//!
//! Invariant: the table is a pure function of the *known* members, whatever their history, so nodes only have to
//! agree on that list. Liveness is not an input: fallback replicas cover for a member that is down.
//!
//! **Algorithm.** Every member shuffles the partitions by a hash of its id and bids for them in that order, one per
//! round (`bids`). A bid wins if the partition has a free slot and the member holds fewer than 1.1 times the mean,
//! rounded down; if this bound leaves a slot empty, two members swap (`slots`). A partition's bids, in order and with
//! the replicas moved to the front, are its preference list. The coordinator is the first replica that coordinates
//! fewer than 1.25 times the mean (`leaders`). Only integer arithmetic on xxh3 hashes is used, so every machine
//! computes the same table.
//!
//! As in plain rendezvous hashing, a new member displaces some replicas and changes nothing else. Using a shuffle
//! instead of independent scores nearly halves the load's standard deviation (10 % of the mean instead of 18 %, with
//! 100 members, 1024 partitions and 3 replicas), and the bound caps the rest.
//!
//! **Measurements.** Clusters were grown one member at a time from 1 to 100, with 4 to 40 address sets per row. The
//! load bound always held. "Moved" is the share of replica slots that one join or leave reassigns, in units of 1/n of
//! the larger cluster (1 is optimal):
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
//! The bold cases miss the goal of 1.5. With 100 members and 1024 partitions the mean is 31 slots and the bound is
//! 33, so a third of the members are full. Whenever the bound drops, they lose slots to members other than the new
//! one. Variants (random scores, lowering the bound for one member at a time, releasing the slots most likely to be
//! lost) also missed the goal. More partitions fix it: see [`suggested_partitions_log2`]. Below ten slots per member
//! there may be no integer between the mean and 1.1 times the mean; the bound is then the mean rounded up.
//!
//! The coordinator changes for 1.04/n of the partitions on average with q = 11 (worst 1.84/n), and 1.18/n with q = 10
//! (worst 4.0/n). The first fallback replica inherits a vacated slot in 99 % of cases.
//!
//! **Sites** are failure domains (`sites`). Replicas of a partition go to distinct sites if there are enough;
//! otherwise no site holds more than necessary ([`Sites::copies_max`]). Bids beyond that quota lose, and the
//! remaining slots are filled along shortest augmenting paths. Sites take priority over balance: even a small site
//! must hold a copy of nearly everything. A site at its quota therefore has its own mean for the load bound, and the
//! other sites share one. A member without a site counts as its own site. If no site is shared, the table is
//! identical to the one without sites.
//!
//! Measured with 3 replicas, q = 11 and members assigned to sites round-robin, from two per site up to 46: both
//! bounds hold whenever the sites are equal in size, and one join or leave moves at most 1.08/n with 3 sites, 1.17/n
//! with 4, 1.16/n with 5 and 1.11/n with 15. With exactly as many sites as replicas, members of smaller sites hold
//! more. Fallback replicas are not chosen by site.
//!
//! Out of scope: liveness, moving data when the table changes, and weights for machines of different sizes.
//!
//! **Copysets** are not used, so a coordinator shares partitions with every other member and a batch fans out to all of
//! them. Copysets would save packets, but they concentrate loss: a crash of several nodes loses keys less often, and
//! then loses far more. When 5 of 15 nodes fail, this placement loses under 4% of the keys, and groups of three lose up
//! to 21%. Copysets also move more data on a join, and limit parallel recovery.

mod bids;
mod builder;
mod leaders;
mod sites;
mod slots;
#[cfg(test)]
mod tests;

pub use builder::Builder;

use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// Longest preference list. It covers a hundred members in full; a larger cluster with this many members down has
/// worse problems than a truncated list.
const LISTED_MAX: usize = 128;

/// Fewest partitions, as a power of two.
pub const PARTITIONS_LOG2_MIN: u8 = 6;

/// Most partitions, as a power of two.
pub const PARTITIONS_LOG2_MAX: u8 = 14;

/// Marks an empty slot while a table is computed; no member has this index.
const UNASSIGNED: u16 = u16::MAX;

/// The hash that decides a key's partition: stable across machines, processes and versions.
#[must_use]
pub fn key_hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// The smallest q with which both bounds of this module held in every measured cluster of up to 100 members.
///
/// Fewer replicas mean fewer slots per member and so more variance; see the table in the module documentation.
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
    /// All preference lists, concatenated.
    lists: Arc<[u16]>,
    /// Length of each list.
    listed: usize,
    /// How many entries of each list are replicas.
    replicas: usize,
    partitions_log2: u8,
}

impl PartitionTable {
    /// Computes the table for `members`, which are stable ids in strictly ascending order.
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

    /// Like [`PartitionTable::new`], with a site id per member (0 for none).
    ///
    /// # Panics
    ///
    /// As [`PartitionTable::new`], and if there is not one site for each member.
    #[must_use]
    pub fn on_sites(members: &[u64], sites: &[u64], replicas: usize, partitions_log2: u8) -> Self {
        Builder::new(members, sites, replicas, partitions_log2).finish()
    }

    /// A copy of the table with member `i` renumbered to `names[i]`, or removed if that is `None`.
    #[must_use]
    pub fn renamed(&self, names: &[Option<u16>]) -> Self {
        if (0..).zip(names).all(|(index, name)| *name == Some(index)) {
            return self.clone();
        }
        let missing = names.iter().filter(|name| name.is_none()).count();
        if missing == 0 {
            let lists =
                self.lists.iter().map(|&member| names[usize::from(member)].unwrap_or(UNASSIGNED)).collect();
            return Self { lists, ..*self };
        }
        // Truncate all lists to the same length.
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

    /// The [`replicas`](Self::replicas) of a partition, coordinator first, then its fallback replicas in order.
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
