//! Rendezvous hashing: the order in which members bid for partitions.
//!
//! Invariant: every member bids once for every partition, in an order that depends only on its own id.

use xxhash_rust::xxh3::xxh3_64;

/// One member's bid for one partition.
#[derive(Clone, Copy)]
pub(super) struct Bid {
    pub(super) member: u16,
    pub(super) partition: u16,
}

/// The bids of all members for all partitions, in processing order.
///
/// Each member bids once per round, which balances load better than independent random scores. The low half of the
/// shuffle's hash orders the members within a round.
pub(super) fn all_bids(members: &[u64], partitions: usize) -> Vec<Bid> {
    let shuffled: Vec<Vec<(u64, u16)>> =
        members.iter().map(|&id| shuffled_partitions(id, partitions)).collect();
    let mut bids = Vec::with_capacity(members.len() * partitions);
    let mut round = Vec::with_capacity(members.len());
    for turn in 0..partitions {
        round.clear();
        round.extend((0u16..).zip(&shuffled).map(|(member, preferences)| {
            let (hash, partition) = preferences[turn];
            (hash as u32, Bid { member, partition })
        }));
        round.sort_unstable_by_key(|&(turn_hash, bid)| (turn_hash, bid.member));
        bids.extend(round.iter().map(|&(_, bid)| bid));
    }
    bids
}

/// The partitions in the member's order of preference, each with its hash.
fn shuffled_partitions(member: u64, partitions: usize) -> Vec<(u64, u16)> {
    let mut preferences: Vec<(u64, u16)> = (0..partitions as u16)
        .map(|partition| {
            let mut input = [0; 10];
            input[..8].copy_from_slice(&member.to_le_bytes());
            input[8..].copy_from_slice(&partition.to_le_bytes());
            (xxh3_64(&input), partition)
        })
        .collect();
    preferences.sort_unstable();
    preferences
}
