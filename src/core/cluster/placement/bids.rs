//! Rendezvous hashing: the order in which members bid for partitions.
//!
//! Invariant: every member bids once for every partition, in an order that depends only on its own id.

use xxhash_rust::xxh3::xxh3_64;

/// One member's bid for one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bid {
    pub(super) member: u16,
    pub(super) partition: u16,
}

/// The bids of all members for all partitions, while they are put in processing order.
///
/// Each member bids once per round, which balances load better than independent random scores. The low half of the
/// shuffle's hash orders the members within a round.
#[derive(Debug)]
pub(super) struct Bidding {
    members: Vec<u64>,
    partitions: usize,
    /// Indexed by member, then round. Each entry packs the low half of the shuffle's hash, the member and the partition.
    shuffled: Vec<u64>,
    bids: Vec<Bid>,
}

impl Bidding {
    pub(super) fn new(members: &[u64], partitions: usize) -> Self {
        let count = members.len() * partitions;
        Self {
            members: members.to_vec(),
            partitions,
            shuffled: Vec::with_capacity(count),
            bids: Vec::with_capacity(count),
        }
    }

    /// Processes about `count` bids. Returns all bids once they are in order.
    pub(super) fn advance(&mut self, count: usize) -> Option<Vec<Bid>> {
        let (members, partitions) = (self.members.len(), self.partitions);
        if self.shuffled.len() < members * partitions {
            let mut sorter = Sorter::default();
            for member in (self.shuffled.len() / partitions..members).take(count.div_ceil(partitions)) {
                let hashed = (0..partitions as u16)
                    .map(|partition| (hash_of(self.members[member], partition), partition));
                let packed = |&(hash, partition): &(u64, u16)| {
                    hash << 32 | (member as u64) << 16 | u64::from(partition)
                };
                self.shuffled.extend(sorter.sort(hashed, |(hash, _)| hash).iter().map(packed));
            }
            return None;
        }
        let mut sorter = Sorter::default();
        for round in (self.bids.len() / members..partitions).take(count.div_ceil(members)) {
            let sorted =
                sorter.sort(self.shuffled[round..].iter().step_by(partitions).copied(), |packed| packed);
            self.bids.extend(
                sorted.iter().map(|packed| Bid { member: (packed >> 16) as u16, partition: *packed as u16 }),
            );
        }
        (self.bids.len() == self.shuffled.len()).then(|| std::mem::take(&mut self.bids))
    }
}

fn hash_of(member: u64, partition: u16) -> u64 {
    let mut input = [0; 10];
    input[..8].copy_from_slice(&member.to_le_bytes());
    input[8..].copy_from_slice(&partition.to_le_bytes());
    xxh3_64(&input)
}

/// A bucket sort, which takes linear time for items that begin with a hash.
#[derive(Default)]
struct Sorter<T> {
    items: Vec<T>,
    starts: Vec<u32>,
    sorted: Vec<T>,
}

impl<T: Copy + Ord> Sorter<T> {
    fn sort(&mut self, input: impl Iterator<Item = T>, hash: impl Fn(T) -> u64) -> &[T] {
        let Self { items, starts, sorted } = self;
        items.clear();
        items.extend(input);
        let bits = items.len().ilog2() + 2;
        let bucket = |item: &T| (hash(*item) >> (u64::BITS - bits)) as usize;
        starts.clear();
        starts.resize(1 << bits, 0);
        items.iter().for_each(|item| starts[bucket(item)] += 1);
        starts.iter_mut().fold(0, |start, count| start + std::mem::replace(count, start));
        sorted.clone_from(items);
        for item in items.iter() {
            let start = &mut starts[bucket(item)];
            sorted[*start as usize] = *item;
            *start += 1;
        }
        for mut at in 1..sorted.len() {
            while 0 < at && sorted[at] < sorted[at - 1] {
                sorted.swap(at, at - 1);
                at -= 1;
            }
        }
        sorted
    }
}
