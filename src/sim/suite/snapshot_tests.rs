//! Snapshots during rollover, compaction, layout changes and disk faults, taken by the client's own [`Reader`].
//!
//! A snapshot must hold, for each key, the last write acknowledged before it began or one that began before it ended.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use violet_base::config::{Config, Consistency, Values};
use violet_base::time::Duration;
use violet_client::members::dump_reader::{Members, Reader};
use violet_client::members::questions::Copied;
use violet_client::{Format, Key, RetryPolicy};
use violet_link::Rng;
use violet_sim::Bugs;
use violet_sim::checks::history::{Action, Seen};
use violet_sim::world::World;
use violet_sim::world::client::{Client, ClientProfile, key_of};
use violet_sim::world::host::Plan;
use violet_sim::world::network::quiet;
use violet_store::log::Geometry;

/// A round of writes takes about a quarter of a test segment.
const CLIENTS: usize = 16;
const VALUE_BYTES: usize = 9_000;
/// Keys are written in groups of `CLIENTS`. Group 0 is written once, so that only compaction keeps it in the log.
const GROUPS: usize = 3;
/// Enough for compaction to release and reuse every slot.
const ROUNDS_PER_LOG: usize = 30;
/// Enough for the failure detector to declare a silent member down.
const ATTEMPTS_MAX: usize = 40;

/// What each key may hold: numbers of PUTs, and `None` for no value.
type Possible = BTreeMap<Key, Vec<Option<usize>>>;

struct Cluster {
    world: World,
    rng: Rng,
    /// The last acknowledged write of each key, and later ones that failed.
    possible: Possible,
    failed_writes: usize,
}

fn logged() -> Config {
    let data = Some("data".into());
    Config { partitions_log2: 6, replicas: 2, reply_window_ms: 1_000, data, ..Config::default() }
}

impl Cluster {
    /// Starts so many nodes. One more machine is ready to join.
    fn start(seed: u64, nodes: usize, config: &Config, bugs: Bugs) -> Self {
        let plan = || Plan { config: config.clone(), skew_nanos: 0, bugs, is_mixed: false };
        let mut world = World::new(seed, (0..=nodes).map(|_| plan()).collect(), nodes, quiet())
            .with_geometry(Geometry::SMALL);
        (0..nodes).for_each(|node| world.start(node));
        world.run_for(Duration::from_secs(3));
        let profile = ClientProfile {
            format: Format::Protobuf,
            needs_front_end: false,
            policy: RetryPolicy::default(),
        };
        for number in 0..CLIENTS {
            world.add_client(Client::new(number, nodes, profile.clone(), None, seed));
        }
        let mut cluster = Self { world, rng: Rng::new(seed), possible: Possible::new(), failed_writes: 0 };
        cluster.write_group(0);
        let rounds = ROUNDS_PER_LOG / 2 + cluster.rng.index(ROUNDS_PER_LOG / 2);
        cluster.write(rounds);
        cluster
    }

    /// Returns as soon as the last write is acknowledged.
    fn write(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.world.run_for(Duration::from_millis(150));
            let group = 1 + self.rng.index(GROUPS - 1);
            self.write_group(group);
        }
    }

    fn write_group(&mut self, group: usize) {
        let (world, mut writes) = (&mut self.world, Vec::new());
        for client in 0..CLIENTS {
            let key = key_of(&format!("k{group}-{client}"));
            let number = (!self.rng.chance(150_000)).then_some(world.history.ops.len());
            let put =
                |number| Action::Put { value: format!("{number:VALUE_BYTES$}").into_bytes(), version: 0 };
            let (id, action) = (world.history.key(key), number.map_or(Action::Remove, put));
            writes.push((
                key,
                number,
                world.clients[client].begin(world.now, id, action, 0, &mut world.history),
            ));
            world.poke(client);
        }
        while !world.clients.iter().all(Client::is_idle) {
            world.run_for(Duration::from_micros(100));
        }
        for (key, number, op) in writes {
            let possible = self.possible.entry(key).or_insert_with(|| vec![None]);
            if matches!(world.history.ops[op].seen, Seen::Done | Seen::Missing) {
                possible.clear();
            } else {
                self.failed_writes += 1;
            }
            possible.push(number);
        }
    }

    fn ask(&self, member: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
        let host =
            self.world.hosts.iter().find(|host| host.address == member).expect("a member has a machine");
        host.answer_snapshot(request).ok_or_else(|| io::ErrorKind::ConnectionRefused.into())
    }

    /// Takes a snapshot as the command does, and checks it. `meanwhile` runs after each request, and gets their number.
    fn snapshot(&mut self, mut meanwhile: impl FnMut(&mut Self, usize)) -> Result<(), String> {
        let (mut allowed, mut copied, mut requests) = (self.possible.clone(), BTreeMap::new(), 0);
        let Config { partitions_log2, consistency, .. } = *self.world.hosts[0].config();
        let mut reader =
            Reader::new(&Vec::from_iter(0..1 << partitions_log2), consistency == Consistency::Strict, &[]);
        let visit = &mut |record: &Copied<'_>| {
            let text = String::from_utf8_lossy(record.value.expect("no tombstone is yielded").bytes);
            assert_eq!(copied.insert(record.key, text.trim().parse().expect("a number")), None);
        };
        let mut attempt = || {
            let live = &self.world.hosts[0].alive();
            let ask = &mut |member, request: &[u8]| {
                let response = self.ask(member, request);
                requests += 1;
                meanwhile(self, requests);
                for (key, now) in &self.possible {
                    allowed.entry(*key).or_insert(vec![None]).extend(now);
                }
                response
            };
            reader.read(&mut Members { ask, live, may_skip: &|_, _| false }, visit)
        };
        (1..ATTEMPTS_MAX)
            .fold(attempt(), |result, _| result.or_else(|_| attempt()))
            .map_err(|it| it.to_string())?;
        let is_right = allowed.iter().all(|(key, allowed)| allowed.contains(&copied.remove(key)));
        if is_right && copied.is_empty() { Ok(()) } else { Err("wrong content".into()) }
    }
}

fn write_once(cluster: &mut Cluster, _requests: usize) {
    cluster.write(1);
}

#[test]
fn a_snapshot_is_complete_during_rollover_and_compaction_in_every_mode() {
    let strict = Config { consistency: Consistency::Strict, ..logged() };
    for (seed, (nodes, config)) in (1..).zip([
        (1, logged()),
        (3, logged()),
        (3, Config { data: None, ..logged() }),
        (1, Config { values: Values::Disk, ..logged() }),
        (3, strict.clone()),
        (4, Config { replicas: 1, backups: 2, ..strict }),
    ]) {
        let mut cluster = Cluster::start(seed, nodes, &config, Bugs::default());
        let result = cluster.snapshot(|cluster, requests| {
            cluster.write(if requests == nodes + 1 { ROUNDS_PER_LOG } else { 1 });
        });
        assert_eq!((result, cluster.failed_writes), (Ok(()), 0), "seed {seed}");
    }
}

#[test]
fn a_truncated_listing_is_found() {
    let bugs = Bugs { listings_are_truncated: true, ..Bugs::default() };
    // The seed decides which keys exist, and so whether a page ends within a partition.
    let result = |seed| Cluster::start(seed, 1, &logged(), bugs).snapshot(|_, _| ());
    assert_eq!((1..20).find_map(|seed| result(seed).err()), Some("wrong content".into()));
}

#[test]
fn snapshots_are_complete_while_nodes_join_leave_and_crash() {
    let changes: [fn(&mut World); 3] =
        [|world| world.join(3, 0), |world| assert!(world.leave(2)), |world| world.crash(2)];
    for (seed, change) in (1..).zip(changes) {
        // The change begins among the summaries, or among the pages.
        for at in [1, 4] {
            let mut cluster = Cluster::start(seed, 3, &logged(), Bugs::default());
            let first = cluster.snapshot(|cluster, requests| {
                if requests == at {
                    change(&mut cluster.world);
                }
                cluster.write(1);
            });
            assert_eq!([first, cluster.snapshot(write_once)], [Ok(()), Ok(())], "seed {seed}, request {at}");
        }
    }
}

#[test]
fn a_full_disk_stops_neither_a_snapshot_nor_the_writes_during_it() {
    let mut cluster = Cluster::start(1, 1, &logged(), Bugs::default());
    cluster.world.hosts[0].fill_disk(true);
    let result = cluster.snapshot(|cluster, _| cluster.write(ROUNDS_PER_LOG / 2));
    assert_eq!((result, cluster.failed_writes), (Ok(()), 0));
}

#[test]
fn a_snapshot_continues_after_a_restart() {
    let mut cluster = Cluster::start(1, 1, &logged(), Bugs::default());
    let result = cluster.snapshot(|cluster, requests| {
        cluster.world.run_for(Duration::from_secs(1));
        if requests == 2 {
            cluster.world.start(0);
        }
    });
    assert_eq!(result, Ok(()));
}
