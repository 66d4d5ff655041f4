//! Snapshots during rollover, compaction, layout changes and disk faults, taken by the client's own [`Snapshot`].
//!
//! A snapshot must hold, for each key, the last write acknowledged before it began or one that began before the last pin.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use violet_base::config::Config;
use violet_base::time::Duration;
use violet_client::members::snapshot::{self, ACCEPTED, Error, PinStatus, Refusal, Request, Snapshot, Step};
use violet_client::{Format, Key, RetryPolicy};
use violet_link::Rng;
use violet_sim::Bugs;
use violet_sim::checks::history::{Action, Seen};
use violet_sim::world::World;
use violet_sim::world::client::{Client, ClientProfile, key_of};
use violet_sim::world::host::Plan;
use violet_sim::world::network::quiet;
use violet_store::log::{Geometry, PIN_IDLE_MAX, PINS_MAX};

/// A round of writes takes about a quarter of a test segment.
const CLIENTS: usize = 16;
const VALUE_BYTES: usize = 9_000;
/// Keys are written in groups of `CLIENTS`. Group 0 is written once, so that only compaction keeps it in the log.
const GROUPS: usize = 3;
/// Enough for compaction to release and reuse every slot.
const ROUNDS_PER_LOG: usize = 30;

/// What each key may hold: numbers of PUTs, and `None` for no value.
type Possible = BTreeMap<Key, Vec<Option<usize>>>;

struct Cluster {
    world: World,
    rng: Rng,
    /// The last acknowledged write of each key, and later ones that failed.
    possible: Possible,
    failed_writes: usize,
}

impl Cluster {
    /// Starts so many nodes. One more machine is ready to join.
    fn start(seed: u64, nodes: usize, bugs: Bugs) -> Self {
        let data = Some("data".into());
        let config =
            Config { partitions_log2: 6, replicas: 2, reply_window_ms: 1_000, data, ..Config::default() };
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

    /// Pins all logs as the command does, with writes between its attempts. Also returns what the snapshot may hold.
    fn pin(&mut self) -> (Snapshot, Possible) {
        let mut allowed = self.possible.clone();
        for _ in 0..200 {
            let layout = self.world.hosts[0].process.as_ref().expect("it runs").node.view().layout();
            let mut snapshot =
                Snapshot::new(self.rng.below(u64::MAX), layout, 64, &self.world.hosts[0].alive());
            loop {
                match snapshot.pin(&mut |member, request| self.ask(member, request)) {
                    Ok(None) => return (snapshot, allowed),
                    Ok(Some(_)) => self.world.run_for(Duration::from_millis(1)),
                    Err(_) => break,
                }
            }
            snapshot.release(&mut |member, request| self.ask(member, request));
            self.write(1);
            self.possible.iter().for_each(|(key, now)| allowed.entry(*key).or_insert(vec![None]).extend(now));
        }
        panic!("seed {}: the logs cannot be pinned", self.world.seed);
    }

    /// Copies a snapshot while writes continue, and checks it.
    fn copy(&mut self, (snapshot, allowed): (Snapshot, Possible)) -> Result<(), String> {
        let mut copied = BTreeMap::new();
        let mut report = |step: Step<'_>| {
            if let Step::Fetched(record, _) = step {
                let text = String::from_utf8_lossy(record.value.expect("no tombstone is fetched").bytes);
                assert_eq!(copied.insert(record.key, text.trim().parse().expect("a number")), None);
            }
            Ok(())
        };
        let mut ask = |member, request: &[u8]| {
            self.write(1);
            self.ask(member, request)
        };
        let result = snapshot.copy(&mut ask, &mut report);
        snapshot.release(&mut |member, request| self.ask(member, request));
        result.map_err(|error| match error {
            Error::Refused(_, refusal) => format!("{refusal:?}"),
            other => other.to_string(),
        })?;
        let is_right = allowed.iter().all(|(key, allowed)| allowed.contains(&copied.remove(key)));
        if is_right && copied.is_empty() { Ok(()) } else { Err("wrong content".into()) }
    }

    fn held_slots(&self) -> u64 {
        let node = &self.world.hosts[0].process.as_ref().expect("it runs").node;
        node.replica().journal.log_state().expect("it has a log").held_bytes
            / Geometry::SMALL.segment_bytes() as u64
    }

    /// Sends one request to node 0, and returns the body of the response.
    fn request(&self, pin: u64, action: snapshot::Action) -> Result<Vec<u8>, Refusal> {
        let response =
            self.world.hosts[0].answer_snapshot(&Request { pin, action }.encode()).expect("it runs");
        if response[0] == ACCEPTED {
            Ok(response[1..].into())
        } else {
            Err(Refusal::of_code(response[0]).unwrap())
        }
    }
}

fn snapshot_during_compaction(seed: u64, nodes: usize, bugs: Bugs) -> Result<(), String> {
    let mut cluster = Cluster::start(seed, nodes, bugs);
    let pinned = cluster.pin();
    cluster.write(ROUNDS_PER_LOG);
    assert_eq!(cluster.failed_writes, 0, "seed {seed}");
    cluster.copy(pinned)
}

#[test]
fn a_snapshot_is_a_point_in_time_during_rollover_and_compaction() {
    for (seed, nodes) in [(1, 1), (2, 1), (3, 3), (4, 3)] {
        assert_eq!(snapshot_during_compaction(seed, nodes, Bugs::default()), Ok(()), "seed {seed}");
    }
}

#[test]
fn reused_slots_and_early_pins_are_found() {
    let none = Bugs::default();
    let found = |bugs| snapshot_during_compaction(1, 1, bugs).unwrap_err();
    assert_eq!(found(Bugs { pinned_slots_are_reused: true, ..none }), "Damaged");
    assert_eq!(found(Bugs { pins_skip_buffered_entries: true, ..none }), "wrong content");
}

#[test]
fn snapshots_are_complete_while_nodes_join_leave_and_crash() {
    let changes: [fn(&mut World); 3] =
        [|world| world.join(3, 0), |world| assert!(world.leave(2)), |world| world.crash(2)];
    for (seed, change) in (1..).zip(changes) {
        let mut cluster = Cluster::start(seed, 3, Bugs::default());
        change(&mut cluster.world);
        let (mut complete, mut during_change) = (0, 0);
        for _ in 0..3 {
            // Several at once, so that they fall into the change and not after it.
            let pin_later = |_| {
                cluster.write(1);
                let view = cluster.world.hosts[0].process.as_ref().expect("it runs").node.view();
                during_change += usize::from(!view.is_settled() || cluster.world.hosts[2].process.is_none());
                cluster.pin()
            };
            for pinned in Vec::from_iter((0..PINS_MAX / 2).map(pin_later)) {
                let result = cluster.copy(pinned);
                // The member that leaves may exit before it is read.
                assert!(
                    result.as_ref().is_ok() || result == Err("connection refused".into()),
                    "seed {seed}: {result:?}"
                );
                complete += usize::from(result.is_ok());
            }
        }
        assert!(4 <= complete && 0 < during_change, "seed {seed}: {complete}, {during_change}");
    }
}

/// The result of the snapshot, and whether the node took all writes.
fn fill_disk_during_snapshot() -> (Result<(), String>, bool) {
    let mut cluster = Cluster::start(1, 1, Bugs::default());
    let pinned = cluster.pin();
    cluster.world.hosts[0].fill_disk(true);
    cluster.write(ROUNDS_PER_LOG);
    let has_taken_all = cluster.failed_writes == 0;
    (cluster.copy(pinned), has_taken_all)
}

#[test]
fn a_pin_yields_to_a_full_disk() {
    assert_eq!(fill_disk_during_snapshot(), (Err("DiskFull".into()), true));
}

#[test]
fn a_restart_ends_a_pin_and_a_read_only_node_grants_none() {
    let mut cluster = Cluster::start(1, 1, Bugs::default());
    let pinned = cluster.pin();
    cluster.world.start(0);
    assert_eq!(cluster.copy(pinned), Err("UnknownPin".into()));
    cluster.world.hosts[0].fill_cow_disk(true);
    cluster.write(2);
    assert_eq!(cluster.request(1, snapshot::Action::Pin), Err(Refusal::ReadOnly));
}

#[test]
fn pins_are_limited_and_unused_ones_expire() {
    let mut cluster = Cluster::start(1, 1, Bugs::default());
    let pins = 0..PINS_MAX as u64;
    assert!(pins.clone().all(|pin| cluster.request(pin, snapshot::Action::Pin).is_ok()));
    assert_eq!(cluster.request(pins.end, snapshot::Action::Pin), Err(Refusal::TooManyPins));
    let before = cluster.held_slots();
    cluster.write(ROUNDS_PER_LOG);
    assert!((before + 1..=2 * before).contains(&cluster.held_slots()));
    for _ in 0..2 {
        assert!(cluster.request(0, snapshot::Action::Renew).is_ok());
        cluster.world.run_for(PIN_IDLE_MAX - Duration::from_secs(1));
    }
    assert!(cluster.request(0, snapshot::Action::Release).is_ok());
    assert!(
        pins.into_iter().all(|pin| cluster.request(pin, snapshot::Action::Renew) == Err(Refusal::UnknownPin))
    );
    // The withheld slots are free again, so another snapshot needs no more.
    let (pinned, held) = (cluster.pin(), cluster.held_slots());
    cluster.write(ROUNDS_PER_LOG);
    assert!(cluster.copy(pinned).is_ok() && cluster.held_slots() <= held + 2);
}

#[test]
fn requests_read_a_bounded_part_of_the_pinned_log_and_nothing_else() {
    let mut cluster = Cluster::start(1, 1, Bugs::default());
    cluster.request(1, snapshot::Action::Pin).unwrap();
    cluster.world.run_for(Duration::from_millis(100));
    let status = PinStatus::decode(&cluster.request(1, snapshot::Action::Renew).unwrap()).unwrap();
    let range = status.pinned.expect("the log is written");
    let (mut from, mut requests) = (range.start, 0);
    while from < range.end {
        let body = cluster.request(1, snapshot::Action::List(from)).unwrap();
        (from, requests) = (snapshot::Change::decode_all(&body, drop).unwrap(), requests + 1);
    }
    assert!(4 < requests, "the log has more than one segment, and a request reads about a quarter of one");
    for outside in [0, range.start - 1, range.end, u64::MAX] {
        assert_eq!(cluster.request(1, snapshot::Action::Fetch(vec![outside])), Err(Refusal::Damaged));
    }
}
