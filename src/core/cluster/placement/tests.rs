//! Balance, data movement and stability of the partition table.

use proptest::prelude::*;

use super::bids::Bidding;
use super::sites::Sites;
use super::slots::Slots;
use super::*;
use crate::cluster::REPLICAS_MAX;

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
    assert!(leads * members * 4 <= partitions * 5, "{members} members: {leads} of {partitions} led by one");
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
        let smaller = smaller.unwrap_or_else(|| Cluster::new(&ids[..members - 1], replicas, partitions_log2));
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

/// Writes that the fallback replica collected for a member are then in place when that member is removed.
#[test]
fn the_first_fallback_replica_nearly_always_inherits_the_slot() {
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

/// Releases in one cluster must agree on placement, so these values must never change.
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

/// The bound equals the mean here, so only swaps can fill the last slots.
#[test]
fn a_limit_without_any_slack_is_met() {
    let mut filled_by_swaps = 0;
    for first in 0..20 {
        let ids: Vec<u64> = (first..first + 64).collect();
        let cluster = Cluster::new(&ids, 3, 6);
        assert_eq!(cluster.load_max(), 3);
        let sites = Sites::new(&[0; 64], 3);
        let mut slots = Slots::new(64, &sites, 3);
        let mut bidding = Bidding::new(&ids, 64);
        slots.fill(&(0..2).find_map(|_| bidding.advance(usize::MAX)).unwrap());
        filled_by_swaps += slots.holders.iter().filter(|&&holder| holder == UNASSIGNED).count();
    }
    assert!(filled_by_swaps > 0, "the case that this test is about did not occur");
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

/// A cluster with sites, and the most replicas of a partition on one site.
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
fn replicas_spread_over_uneven_or_too_few_sites() {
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
fn single_member_sites_do_not_change_the_table() {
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
fn lists_of_a_large_cluster_are_truncated() {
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
