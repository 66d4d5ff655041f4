//! Computes a partition table incrementally. Invariant: the result does not depend on the size of the steps.

use super::bids::{Bid, Bidding};
use super::leaders::choose_leaders;
use super::sites::Sites;
use super::slots::Slots;
use super::{LISTED_MAX, PARTITIONS_LOG2_MAX, PARTITIONS_LOG2_MIN, PartitionTable, UNASSIGNED};
use crate::cluster::REPLICAS_MAX;

/// A table under construction.
#[derive(Debug)]
pub struct Builder {
    /// The result without its lists.
    shape: PartitionTable,
    sites: Vec<u64>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Bidding(Bidding),
    Assigning(Vec<Bid>),
    Listing(Listing),
}

/// Writes out the lists: the leader, the other replicas, then all other members, each in the order of their bids.
#[derive(Debug)]
struct Listing {
    bids: std::vec::IntoIter<Bid>,
    holders: Vec<u16>,
    leaders: Vec<u16>,
    /// The next free index of each list, for replicas and for fallback replicas.
    next: Vec<(u8, u8)>,
    lists: Vec<u16>,
}

impl Builder {
    /// See [`PartitionTable::on_sites`].
    ///
    /// # Panics
    /// On the same invalid arguments as [`PartitionTable::on_sites`].
    #[must_use]
    pub fn new(members: &[u64], sites: &[u64], replicas: usize, partitions_log2: u8) -> Self {
        assert!(members.len() == sites.len(), "one site for each member");
        assert!(members.is_sorted_by(|a, b| a < b), "member ids must rise strictly");
        assert!(members.len() <= usize::from(UNASSIGNED), "member indices must fit 16 bits");
        assert!((1..=REPLICAS_MAX).contains(&replicas), "replicas out of range");
        assert!(
            (PARTITIONS_LOG2_MIN..=PARTITIONS_LOG2_MAX).contains(&partitions_log2),
            "partitions out of range"
        );
        let (replicas, listed) = (replicas.min(members.len()), members.len().min(LISTED_MAX));
        Self {
            shape: PartitionTable { lists: [].into(), listed, replicas, partitions_log2 },
            sites: sites.to_vec(),
            stage: Stage::Bidding(Bidding::new(members, 1 << partitions_log2)),
        }
    }

    /// Processes about `count` bids, and returns the table if that completes it.
    pub fn advance(&mut self, count: usize) -> Option<PartitionTable> {
        match &mut self.stage {
            _ if self.sites.is_empty() => return Some(self.shape.clone()),
            Stage::Bidding(bidding) => self.stage = Stage::Assigning(bidding.advance(count)?),
            Stage::Assigning(bids) => {
                self.stage = Stage::Listing(Listing::new(&self.shape, &self.sites, std::mem::take(bids)))
            }
            Stage::Listing(listing) => return listing.advance(&self.shape, count),
        }
        None
    }

    /// Does the remaining work at once.
    #[must_use]
    pub fn finish(mut self) -> PartitionTable {
        loop {
            if let Some(table) = self.advance(usize::MAX) {
                return table;
            }
        }
    }
}

impl Listing {
    fn new(shape: &PartitionTable, sites: &[u64], bids: Vec<Bid>) -> Self {
        let sites = Sites::new(sites, shape.replicas);
        let mut slots = Slots::new(shape.partitions(), &sites, shape.replicas);
        slots.fill(&bids);
        if sites.are_shared {
            slots.fill_leftovers_on_sites();
        } else {
            slots.fill_leftovers();
        }
        Self {
            leaders: choose_leaders(&bids, &slots),
            holders: slots.holders,
            bids: bids.into_iter(),
            next: vec![(1, shape.replicas as u8); shape.partitions()],
            lists: vec![UNASSIGNED; shape.partitions() * shape.listed],
        }
    }

    fn advance(&mut self, shape: &PartitionTable, count: usize) -> Option<PartitionTable> {
        let PartitionTable { listed, replicas, .. } = *shape;
        for Bid { member, partition } in self.bids.by_ref().take(count) {
            let partition = usize::from(partition);
            let (next_replica, next_other) = &mut self.next[partition];
            let place = if self.leaders[partition] == member {
                &mut 0
            } else if self.holders[partition * replicas..][..replicas].contains(&member) {
                next_replica
            } else {
                next_other
            };
            if usize::from(*place) < listed {
                self.lists[partition * listed + usize::from(*place)] = member;
                *place += 1;
            }
        }
        (self.bids.len() == 0).then(|| PartitionTable { lists: self.lists[..].into(), ..*shape })
    }
}
