//! Slow and full disks: the log buffer stays bounded, reads stay current, and the node recovers.

use violet_base::config::{Config, Consistency};
use violet_base::metrics::Metric;
use violet_base::time::Duration;
use violet_client::{Format, Key, RetryPolicy, Status};
use violet_sim::Bugs;
use violet_sim::checks::convergence;
use violet_sim::checks::history::{Action, OpId, Seen};
use violet_sim::world::World;
use violet_sim::world::client::{Client, ClientProfile, key_of};
use violet_sim::world::host::{DiskState, Host, Plan};
use violet_sim::world::network::quiet;
use violet_store::log::{Geometry, LogState};

const KEYS: usize = 20;
const VALUE_BYTES: usize = 9_000;
/// The simulated log buffer, and the write that filled it.
const WAITING_BYTES_MAX: u64 = (4 << 20) + 2 * VALUE_BYTES as u64;

/// A cluster whose node 0 gets the bad disk.
struct Cluster {
    world: World,
    /// In a cluster of several nodes, node 0 does not coordinate these.
    keys: Vec<Key>,
}

impl Cluster {
    fn start(nodes: usize, bugs: Bugs) -> Self {
        Self::start_with(nodes, Consistency::Available, bugs)
    }

    fn start_with(nodes: usize, consistency: Consistency, bugs: Bugs) -> Self {
        let config =
            Config { partitions_log2: 6, data: Some("data".into()), consistency, ..Config::default() };
        let plan = || Plan { config: config.clone(), skew_nanos: 0, bugs, is_mixed: false };
        let mut world = World::new(1, (0..nodes).map(|_| plan()).collect(), nodes, quiet())
            .with_geometry(Geometry::SMALL);
        (0..nodes).for_each(|node| world.start(node));
        world.run_for(Duration::from_secs(3));
        let profile = ClientProfile {
            format: Format::Protobuf,
            needs_front_end: false,
            policy: RetryPolicy::default(),
        };
        for number in 0..KEYS {
            world.add_client(Client::new(number, nodes, profile.clone(), None, world.seed));
        }
        let host = &world.hosts[0];
        let keys = (0..).map(|number| key_of(&format!("k{number}")));
        let keys = keys.filter(|key| nodes == 1 || host.preference_list(key).0[0] != host.address);
        Self { keys: keys.take(KEYS).collect(), world }
    }

    /// Sends one request for each key to node 0 and waits for the answers.
    fn ask(&mut self, action: impl Fn(usize) -> Action) -> Vec<OpId> {
        let (world, mut ops) = (&mut self.world, Vec::new());
        for (client, key) in self.keys.iter().enumerate() {
            let (key, action) = (world.history.key(*key), action(world.history.ops.len()));
            ops.push(world.clients[client].begin(world.now, key, action, 0, &mut world.history));
            world.poke(client);
        }
        while !world.clients.iter().all(Client::is_idle) {
            world.run_for(Duration::from_millis(1));
        }
        ops
    }

    fn put(&mut self, expected: &Seen) -> Vec<OpId> {
        let puts = self.ask(unique_put);
        puts.iter().for_each(|put| assert_eq!(self.world.history.ops[*put].seen, *expected));
        puts
    }

    fn reads(&mut self, puts: &[OpId]) -> bool {
        let gets = self.ask(|_| Action::Get);
        gets.iter().zip(puts).all(|(get, put)| self.world.history.ops[*get].seen == Seen::Found(*put))
    }

    fn log(&self) -> LogState {
        self.world.hosts[0]
            .process
            .as_ref()
            .and_then(|process| process.node.replica().journal.log_state())
            .expect("it runs")
    }

    /// Puts all disks into this state.
    fn set_disks(&mut self, state: DiskState) {
        self.world.hosts.iter_mut().for_each(|host| host.set_disk(state));
    }

    fn total(&self, metric: Metric) -> u64 {
        self.world.hosts.iter().flat_map(|host| &host.process).map(|it| it.metrics.total(metric)).sum()
    }

    /// Writes about 10 MB/s for `length`. If a write is shed, it stops and returns when that one was sent.
    fn first_shed_within(&mut self, length: Duration) -> Option<Duration> {
        let began = self.world.now;
        while self.world.now.since(began) < length {
            let sent_at = self.world.now;
            self.ask(unique_put);
            if 0 < self.total(Metric::ShedDisk) {
                return Some(sent_at.since(began));
            }
            self.world.run_for(Duration::from_millis(18).saturating_sub(self.world.now.since(sent_at)));
        }
        None
    }

    /// Overwrites the keys with twice as much as the log buffer holds, then repairs the disk.
    fn overload(mut self) -> Result<(), &'static str> {
        for _ in 0..48 {
            let puts = self.put(&Seen::Done);
            if WAITING_BYTES_MAX < self.log().waiting_bytes {
                return Err("unbounded buffer");
            }
            if !self.reads(&puts) {
                return Err("stale read");
            }
        }
        let Self { mut world, keys } = self;
        assert!(0 < world.hosts[0].process.as_ref().expect("it runs").metrics.total(Metric::PeerShedDisk));
        world.hosts[0].slow_disk_down(Duration::ZERO);
        world.hosts[0].fill_cow_disk(false);
        world.run_for(Duration::from_secs(40));
        assert_eq!(convergence::restless(&world), [""; 0]);
        world.cut_power(&[0]);
        assert!(keys.iter().all(|key| world.hosts[0].version_of(key) == world.hosts[1].version_of(key)));
        Ok(())
    }
}

fn unique_put(unique: usize) -> Action {
    Action::Put { value: format!("{unique:VALUE_BYTES$}").into_bytes(), version: 0 }
}

#[test]
fn a_brief_stall_of_all_disks_sheds_and_loses_nothing() {
    for consistency in [Consistency::Available, Consistency::Strict] {
        let mut cluster = Cluster::start_with(3, consistency, Bugs::default());
        cluster.set_disks(DiskState::Hung);
        assert_eq!(cluster.first_shed_within(Duration::from_millis(650)), None);
        let puts = cluster.put(&Seen::Done);
        assert!(WAITING_BYTES_MAX < cluster.log().waiting_bytes, "{:?}", cluster.log());
        cluster.set_disks(DiskState::Working);
        cluster.world.run_for(Duration::from_secs(2));
        assert_eq!(cluster.total(Metric::PeerShedDisk), 0);
        assert!(cluster.reads(&puts));
        let Cluster { mut world, keys } = cluster;
        let versions = |host: &Host| Vec::from_iter(keys.iter().map(|key| host.version_of(key)));
        let in_memory = versions(&world.hosts[0]);
        world.cut_power(&[0, 1, 2]);
        world.hosts.iter().for_each(|host| assert_eq!(versions(host), in_memory));
    }
}

#[test]
fn a_hung_disk_takes_writes_for_under_a_second() {
    let mut cluster = Cluster::start(1, Bugs::default());
    cluster.set_disks(DiskState::Hung);
    let shed_after_ms =
        cluster.first_shed_within(Duration::from_millis(1_200)).map(|after| after.as_millis());
    assert!(matches!(shed_after_ms, Some(750..1_000)), "{shed_after_ms:?}");
}

fn overload_slow_disk(bugs: Bugs) -> Result<(), &'static str> {
    let mut cluster = Cluster::start(3, bugs);
    cluster.world.hosts[0].slow_disk_down(Duration::from_secs(20));
    // An entry that has waited for a second ends the loan.
    cluster.put(&Seen::Done);
    cluster.world.run_for(Duration::from_secs(1));
    cluster.overload()
}

#[test]
fn a_replica_with_a_slow_disk_skips_writes_and_catches_up() {
    assert_eq!(overload_slow_disk(Bugs::default()), Ok(()));
}

/// It does so even if no coordinator asks it to.
#[test]
fn a_replica_that_skips_writes_fences_itself() {
    assert_eq!(overload_slow_disk(Bugs { late_replicas_are_not_fenced: true, ..Bugs::default() }), Ok(()));
}

#[test]
fn a_replica_with_a_full_cow_disk_skips_writes_and_catches_up() {
    let mut cluster = Cluster::start(3, Bugs::default());
    cluster.world.hosts[0].fill_cow_disk(true);
    assert_eq!(cluster.overload(), Ok(()));
}

#[test]
fn a_cluster_starts_read_only_on_full_cow_disks_and_resumes() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::start(nodes, Bugs::default());
        let puts = cluster.put(&Seen::Done);
        cluster.world.run_for(Duration::from_secs(1));
        cluster.world.cut_power(&Vec::from_iter(0..nodes));
        cluster.world.hosts.iter_mut().for_each(|host| host.fill_cow_disk(true));
        (0..nodes).for_each(|node| cluster.world.start(node));
        cluster.world.run_for(Duration::from_secs(5));
        cluster.put(&Seen::Refused(Status::OutOfSpace));
        assert!(cluster.log().is_read_only && cluster.reads(&puts));
        cluster.world.hosts.iter_mut().for_each(|host| host.fill_cow_disk(false));
        cluster.world.run_for(Duration::from_secs(2));
        let puts = cluster.put(&Seen::Done);
        assert!(cluster.reads(&puts));
    }
}
