//! `values=disk`: data larger than memory, compaction from the disk, `disk-mib`, and damaged values.

mod joins;
mod sick_disks;

use std::collections::BTreeMap;
use std::ops::Range;
use violet_base::config::{Config, Values};
use violet_base::metrics::Metric;
use violet_base::time::Duration;
use violet_client::wire::{self, Context};
use violet_client::{Format, Key, MessageId, Operation, Request, RetryPolicy, Status, Value};
use violet_core::node::Node;
use violet_core::replica::cold::UNREADABLE_MAX;
use violet_core::requests::shared::cold::{LONG_WAITERS_MAX, WAITERS_MAX};
use violet_sim::Bugs;
use violet_sim::checks::convergence;
use violet_sim::checks::history::{Action, OpId, Seen};
use violet_sim::world::client::{Client, ClientProfile, key_of};
use violet_sim::world::host::{Plan, ReadFaults};
use violet_sim::world::network::quiet;
use violet_sim::world::{BEGIN, World};
use violet_store::log::Geometry;

const CLIENTS: usize = 20;
const VALUE_BYTES: usize = 9_000;
/// Leaves two chunks of 2 MiB for records.
const MEMORY_MIB: u64 = 21;

/// A cluster, and what its keys must hold.
struct Cluster {
    world: World,
    expected: BTreeMap<usize, Seen>,
}

fn key(number: usize) -> Key {
    key_of(&format!("k{number}"))
}

impl Cluster {
    fn start(nodes: usize, disk_mib: u64, bugs: Bugs) -> Self {
        Self::start_with(nodes, Config { disk_mib, ..Config::default() }, bugs)
    }

    fn start_with(nodes: usize, config: Config, bugs: Bugs) -> Self {
        let config = Config {
            partitions_log2: 6,
            data: Some("data".into()),
            values: Values::Disk,
            memory_mib: MEMORY_MIB,
            reply_window_ms: 1_000,
            ..config
        };
        Self::launch(nodes, &config, bugs)
    }

    fn launch(nodes: usize, config: &Config, bugs: Bugs) -> Self {
        let plan = || Plan { config: config.clone(), skew_nanos: 0, bugs, is_mixed: false };
        // One more machine may join.
        let mut world = World::new(1, (0..=nodes).map(|_| plan()).collect(), nodes, quiet())
            .with_geometry(Geometry::SMALL);
        (0..nodes).for_each(|node| world.start(node));
        world.run_for(Duration::from_secs(3));
        let profile = ClientProfile {
            format: Format::Protobuf,
            needs_front_end: false,
            policy: RetryPolicy::default(),
        };
        for number in 0..CLIENTS {
            world.add_client(Client::new(number, nodes, profile.clone(), None, world.seed));
        }
        Self { world, expected: BTreeMap::new() }
    }

    fn node(&self, node: usize) -> &Node {
        &self.world.hosts[node].process.as_ref().expect("it runs").node
    }

    fn log_bytes(&self) -> u64 {
        self.node(0).replica().journal.log_state().expect("it has a log").held_bytes
    }

    fn begin(&mut self, client: usize, number: usize, action: Action) -> OpId {
        let world = &mut self.world;
        let key = world.history.key(key(number));
        let op = world.clients[client].begin(world.now, key, action, 0, &mut world.history);
        world.poke(client);
        op
    }

    fn finish(&mut self) {
        while !self.world.clients.iter().all(Client::is_idle) {
            self.world.run_for(Duration::from_micros(500));
        }
    }

    /// Sends a request for each key to node 0, and returns the keys with their operations and results.
    fn ask(&mut self, keys: Range<usize>, action: impl Fn(usize) -> Action) -> Vec<(usize, OpId, Seen)> {
        let mut ops = Vec::new();
        for keys in Vec::from_iter(keys).chunks(CLIENTS) {
            for (client, number) in keys.iter().enumerate() {
                ops.push((*number, self.begin(client, *number, action(self.world.history.ops.len()))));
            }
            self.finish();
        }
        ops.into_iter().map(|(number, op)| (number, op, self.world.history.ops[op].seen.clone())).collect()
    }

    /// Returns how many values were stored. The others must have been refused for lack of space.
    fn put(&mut self, keys: Range<usize>) -> usize {
        let puts = self.ask(keys, put_of);
        let (stored, refused): (Vec<_>, Vec<_>) =
            puts.into_iter().partition(|(.., seen)| *seen == Seen::Done);
        refused.iter().for_each(|(.., seen)| assert_eq!(*seen, Seen::Refused(Status::OutOfSpace)));
        self.expected.extend(stored.iter().map(|(number, op, _)| (*number, Seen::Found(*op))));
        stored.len()
    }

    fn remove(&mut self, keys: Range<usize>) {
        for (number, _, seen) in self.ask(keys, |_| Action::Remove) {
            assert!(matches!(seen, Seen::Done | Seen::Missing), "{seen:?}");
            self.expected.insert(number, Seen::Missing);
        }
    }

    /// The keys that do not read as expected.
    fn wrong_keys(&mut self) -> Vec<(usize, Seen)> {
        let end = self.expected.last_key_value().map_or(0, |(last, _)| last + 1);
        let reads = self.ask(0..end, |_| Action::Get).into_iter().map(|(number, _, seen)| (number, seen));
        reads.filter(|(number, seen)| self.expected.get(number).unwrap_or(&Seen::Missing) != seen).collect()
    }

    fn rest(&mut self, seconds: u64) {
        self.world.run_for(Duration::from_secs(seconds));
    }

    fn empty_caches(&mut self) {
        self.rest(1);
        self.world.hosts.iter().for_each(|host| host.empty_cache());
    }

    fn restart(&mut self) {
        let nodes = self.world.living();
        self.rest(1);
        self.world.cut_power(&nodes);
        nodes.into_iter().for_each(|node| self.world.start(node));
        self.rest(3);
    }
}

fn put_of(unique: usize) -> Action {
    Action::Put { value: format!("{unique:<VALUE_BYTES$}").into_bytes(), version: 0 }
}

/// Overwrites and deletes keys until the log has wrapped several times (memcached PR 1047, badger#2286).
#[test]
fn data_larger_than_memory_survives_compaction_and_a_restart() {
    let mut cluster = Cluster::start(1, 0, Bugs::default());
    assert_eq!(cluster.put(0..1_000), 1_000);
    let usage = cluster.node(0).replica().usage();
    assert!(
        500 < usage.cold_keys && usage.resident_bytes < 5 << 20 && 9_000_000 < usage.live_bytes,
        "{usage:?}"
    );
    for round in 0..8 {
        assert_eq!(cluster.put(0..400), 400);
        cluster.remove(round * 20..round * 20 + 50);
        cluster.rest(1);
    }
    assert!(cluster.log_bytes() < 32 << 20, "{}", cluster.log_bytes());
    assert_eq!(cluster.wrong_keys(), []);
    cluster.restart();
    assert_eq!(cluster.wrong_keys(), []);
}

/// Fills the disk, deletes, restarts and writes again (scylladb#6653, etcd#3591).
#[test]
fn a_full_directory_refuses_new_keys_takes_overwrites_and_shrinks_after_deletes() {
    for (disk_mib, is_filesystem_full) in [(24, false), (0, true)] {
        let mut cluster = Cluster::start(1, disk_mib, Bugs::default());
        if is_filesystem_full {
            cluster.world.hosts[0].limit_disk(48);
        }
        let stored = cluster.put(0..2_600);
        assert!((1_300..2_200).contains(&stored), "{stored}");
        for _ in 0..3 {
            assert_eq!(cluster.put(0..1_000), 1_000);
            assert!(cluster.log_bytes() <= 24 << 20);
        }
        cluster.restart();
        assert_eq!(cluster.wrong_keys(), []);
        cluster.remove(20..2_600);
        cluster.rest(5);
        assert!(
            cluster.log_bytes() <= 30 * Geometry::SMALL.segment_bytes() as u64,
            "{}",
            cluster.log_bytes()
        );
        cluster.restart();
        assert_eq!((cluster.put(20..1_000), cluster.wrong_keys()), (980, vec![]));
    }
}

/// Damages a value of node 0, reads it, and lets compaction pass it (nats-server#7549).
fn damage(nodes: usize, bugs: Bugs) -> Cluster {
    let mut cluster = Cluster::start(nodes, 0, bugs);
    cluster.put(0..200);
    cluster.empty_caches();
    assert!(cluster.world.hosts[0].damage_value(&key(7)));
    cluster
}

#[test]
fn a_damaged_value_is_read_from_another_replica_and_repaired() {
    let repaired = |bugs| {
        let mut cluster = damage(3, bugs);
        let wrong = cluster.wrong_keys();
        cluster.rest(5);
        cluster.empty_caches();
        let copies = [0, 1].map(|node| cluster.world.hosts[node].record(&key(7)));
        (wrong.is_empty() && copies[0] == copies[1]).then_some(cluster)
    };
    let mut cluster = repaired(Bugs::default()).expect("the value is repaired");
    assert!(0 < cluster.node(0).metrics().total(Metric::ColdReadsFailed));
    // Compaction has freed the damaged segment, or the simulator would refuse the log.
    cluster.restart();
    assert_eq!(cluster.wrong_keys(), []);
    assert!(repaired(Bugs { cold_reads_are_not_verified: true, ..Bugs::default() }).is_none());
}

#[test]
fn more_damaged_values_than_one_tick_requests_are_all_repaired() {
    let (mut cluster, keys) = (Cluster::start(2, 0, Bugs::default()), 0..8 * UNREADABLE_MAX);
    cluster.put(keys.clone());
    cluster.empty_caches();
    assert!(keys.clone().all(|number| cluster.world.hosts[0].damage_value(&key(number))));
    assert_eq!(cluster.wrong_keys(), []);
    // Compaction finds the values whose repair was not requested.
    cluster.rest(15);
    cluster.empty_caches();
    let hosts = &cluster.world.hosts;
    let differs = |number: &usize| hosts[0].record(&key(*number)) != hosts[1].record(&key(*number));
    assert_eq!(Vec::from_iter(keys.filter(differs)), [0; 0]);
}

#[test]
fn all_damaged_slots_are_freed_and_the_node_says_when() {
    let mut cluster = damage(1, Bugs::default());
    assert!(cluster.world.hosts[0].damage_value(&key(150)));
    cluster.ask(150..151, |_| Action::Get);
    cluster.ask(7..8, |_| Action::Get);
    cluster.rest(1);
    let damaged_slots =
        |cluster: &Cluster| cluster.node(0).replica().journal.log_state().map(|log| log.damaged_slots);
    assert_eq!(damaged_slots(&cluster), Some(2));
    cluster.put(7..151);
    while damaged_slots(&cluster) != Some(0) {
        assert!(cluster.world.now < BEGIN + Duration::from_secs(30));
        cluster.world.run_for(Duration::from_millis(1));
    }
    // The simulator refuses a damaged log.
    cluster.world.cut_power(&[0]);
}

#[test]
fn the_only_copy_of_a_damaged_value_is_an_error_until_it_is_overwritten() {
    let run = |bugs| {
        let mut cluster = damage(1, bugs);
        for _ in 0..2 {
            if cluster.wrong_keys() != [(7, Seen::Refused(Status::InternalFailure))] {
                return false;
            }
            cluster.rest(3);
        }
        cluster.put(7..8);
        cluster.rest(3);
        cluster.restart();
        cluster.wrong_keys().is_empty()
    };
    assert!(run(Bugs::default()));
    assert!(!run(Bugs { cold_values_are_missing: true, ..Bugs::default() }));
}

#[test]
fn the_only_copy_of_a_damaged_value_does_not_stop_other_writes() {
    let mut cluster = Cluster::start(1, 16, Bugs::default());
    cluster.put(0..200);
    cluster.empty_caches();
    assert!(cluster.world.hosts[0].damage_value(&key(7)));
    cluster.ask(7..8, |_| Action::Get);
    cluster.rest(4);
    let is_stored = |_| cluster.ask(20..40, put_of).iter().all(|(.., seen)| *seen == Seen::Done);
    assert!((0..150).all(is_stored));
    let is_salvaged = |cluster: &Cluster| cluster.node(0).replica().journal.log_state().unwrap().is_salvaged;
    cluster.put(20..40);
    cluster.rest(3);
    assert_eq!(cluster.wrong_keys(), [(7, Seen::Refused(Status::InternalFailure))]);
    assert!(is_salvaged(&cluster));
    cluster.remove(7..8);
    cluster.rest(3);
    assert!(!is_salvaged(&cluster));
    cluster.restart();
    assert_eq!(cluster.wrong_keys(), []);
}

/// Node 0 has written to its disk a value that no other replica has received, and cannot read it back.
#[test]
fn an_unreadable_pending_write_does_not_turn_a_read_into_a_miss() {
    let read = |is_new_key: bool, slow: usize| {
        let mut cluster = Cluster::start(3, 0, Bugs::default());
        let host = &cluster.world.hosts[0];
        let number = (0..).find(|it| host.preference_list(&key(*it)).0[0] == host.address).unwrap();
        if !is_new_key {
            cluster.put(number..number + 1);
        }
        cluster.world.drop_above(600, &[0], &[1, 2]);
        cluster.begin(0, number, put_of(1_000));
        cluster.world.run_for(Duration::from_millis(150));
        cluster.world.hosts[0].empty_cache();
        assert!(cluster.world.hosts[0].damage_value(&key(number)));
        // One replica responds only after node 0 has given up on its own value.
        cluster.world.pause(slow);
        let get = cluster.begin(1, number, Action::Get);
        cluster.world.run_for(Duration::from_millis(10));
        cluster.world.resume(slow);
        cluster.finish();
        cluster.world.history.ops[get].seen.clone()
    };
    for slow in [1, 2] {
        assert_eq!(read(false, slow), Seen::Found(0));
        assert_eq!(read(true, slow), Seen::Refused(Status::InternalFailure));
    }
}

/// A slow read returns after its key was overwritten and evicted again.
#[test]
fn a_read_that_an_overwrite_overtakes_is_not_cached() {
    let mut cluster = Cluster::start(1, 0, Bugs::default());
    cluster.put(0..10);
    cluster.empty_caches();
    let slowness = Duration::from_millis(300);
    cluster.world.hosts[0].read_faults =
        ReadFaults { slowness, eviction: 1_000_000, ..ReadFaults::default() };
    (0..10).for_each(|number| _ = cluster.begin(number, number, Action::Get));
    cluster.world.run_for(Duration::from_millis(1));
    for number in 0..10 {
        let put = cluster.begin(10 + number, number, put_of(1_000 + number));
        cluster.expected.insert(number, Seen::Found(put));
    }
    cluster.finish();
    cluster.world.hosts[0].read_faults = ReadFaults::default();
    assert_eq!(cluster.wrong_keys(), []);
}

#[test]
fn values_stay_in_memory_until_a_slow_disk_has_them() {
    let mut cluster = Cluster::start(1, 0, Bugs::default());
    cluster.world.hosts[0].slow_disk_down(Duration::from_secs(20));
    for round in 0..40 {
        cluster.put(round..round + 1);
        cluster.empty_caches();
        let _ = cluster.wrong_keys();
    }
    assert_eq!(cluster.node(0).metrics().total(Metric::ColdReadsFailed), 0);
}

#[test]
fn a_handoff_copies_cold_values_without_caching_them() {
    let run = |keys, bugs| {
        let mut cluster = Cluster::start(1, 0, bugs);
        cluster.put(0..keys);
        cluster.empty_caches();
        cluster.world.join(1, 0);
        cluster.rest(20);
        assert_eq!(cluster.node(0).replica().usage().cold_keys, keys);
        let is_copied = |number| {
            cluster.world.hosts[0].record(&key(number)) == cluster.world.hosts[1].record(&key(number))
        };
        (0..keys).all(is_copied) && convergence::restless(&cluster.world).is_empty()
    };
    assert!(run(600, Bugs::default()));
    // So few values are read one by one, and not by a scan of the log.
    assert!(run(4, Bugs::default()));
    assert!(!run(4, Bugs { cold_values_are_not_transferred: true, ..Bugs::default() }));
}

#[test]
fn reads_beyond_the_limit_of_waiters_are_shed_and_slow_ones_dropped() {
    let (context, value) = (Context::parse(b"").unwrap(), Value { bytes: &[7; 300], version: 0 });
    let long = Operation::PutWithContext { key: key(0), context, value };
    for (operation, limit) in [(Operation::Get { key: key(0) }, WAITERS_MAX), (long, LONG_WAITERS_MAX)] {
        let mut cluster = Cluster::start(1, 0, Bugs::default());
        cluster.put(0..1);
        cluster.empty_caches();
        cluster.world.hosts[0].read_faults.slowness = Duration::from_secs(1_000_000);
        for number in 0..limit + 5 {
            let (id, mut bytes) = (MessageId((number as u128 | 1 << 127).to_be_bytes()), Vec::new());
            wire::encode_request(&Request { format: Format::Protobuf, id, operation }, &mut bytes);
            cluster.world.send_by_hand(0, 7_000, 0, bytes);
            cluster.world.run_for(Duration::from_micros(100));
        }
        cluster.rest(2);
        let totals =
            [Metric::ShedColdReads, Metric::DroppedColdReads].map(|it| cluster.node(0).metrics().total(it));
        assert_eq!(totals, [5, limit as u64]);
        assert!(
            cluster.world.reports().iter().all(|(_, report)| report.adds_up() && report.in_progress == 0)
        );
    }
}
