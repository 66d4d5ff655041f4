//! Rendezvous hashing: the order in which members bid for partitions.
//!
//! Invariant: every member bids once for every partition, in an order that depends only on its own id.

use xxhash_rust::xxh3::xxh3_64;

/// One member's wish to hold one partition.
#[derive(Clone, Copy)]
pub(super) struct Bid {
    pub(super) member: u16,
    pub(super) partition: u16,
}

/// The bids of all members for all partitions, in the order in which they are heard.
///
/// Each member shuffles the partitions by hash and bids for one per round. So in every round each member has had the
/// same number of bids, which already evens the loads more than independent random scores would. Within a round the
/// low half of the same hash decides which member speaks first.
pub(super) fn all_bids(members: &[u64], partitions: usize) -> Vec<Bid> {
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
