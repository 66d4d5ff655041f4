//! Deterministic tests of the engine. Every result is compared with sequential execution.

mod access;
mod backlog;
pub(crate) mod cluster;
mod deadlines;
mod discovery;
mod fallback;
mod guard;
mod items;
mod network;
mod outages;
mod paths;
mod refusals;
mod sites;
mod tcp_attempts;
mod verbatim;
mod world;

use super::*;
use crate::{Format, Key, RetryPolicy, Status};
use cluster::Dialect;
use world::{World, node};

const FIRST_TIMEOUT: Duration = Duration::from_millis(150);
const DISTINCT: u64 = u64::MAX;

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Command<'a> {
    Command::Put { key, value, version: 0 }
}

/// A world whose client has the placement.
fn routed(nodes: u8) -> World {
    let mut world = World::new(nodes, Options::default());
    world.run(100, DISTINCT, 10);
    (world.cluster.forwarded, world.longest_reply, world.sent) = (0, 0, Vec::new());
    world
}

#[test]
fn order_and_at_most_once_hold_under_loss_duplication_reordering_overload_and_a_dead_node() {
    for seed in 48..96 {
        println!("seed {seed}");
        let format = [Format::Raw, Format::Protobuf][seed % 2];
        let mut world =
            World::new(5, Options { format, window: [3, 100, 1_024][seed % 3], ..Options::default() });
        world.cluster.dialect = [Dialect::Current, Dialect::Basic][seed / 6 % 2];
        (world.cluster.random, world.cluster.overload_percent, world.fault_percent) = (seed as u64, 10, 4);
        world.run(700, 300, 200);
        world.dead.push(node(1 + seed as u8 % 5));
        world.run(700, 40, 2_000);
    }
}

#[test]
fn operations_in_flight_move_to_a_new_list_and_execute_once() {
    let mut world = routed(5);
    world.dead = world.cluster.members.clone();
    (0..200_u8).for_each(|key| world.submit(put(&[key % 150], &[key])));
    let started = world.now;
    while world.now < started + 4 * FIRST_TIMEOUT {
        world.step();
    }
    world.transmit();
    assert!(world.engine.is_stalled());
    world.cluster.members = (11..=15).map(node).collect();
    world.engine.set_servers(world.now, &[node(11), node(12)]);
    let moved_at = world.now;
    world.check();
    assert!(world.now - moved_at < FIRST_TIMEOUT);
    world.cluster.forwarded = 0;
    world.run(500, DISTINCT, 10);
    assert_eq!(world.cluster.forwarded, 0, "it has the new placement");
}

#[test]
fn batches_go_to_coordinators_stay_full_and_fit_the_mtu() {
    let mut world = routed(15);
    assert!(world.run(20_000, 10_000, 200) < FIRST_TIMEOUT);
    assert_eq!(world.cluster.forwarded, 0);
    assert_eq!(world.sent.iter().map(|sent| sent.1).max(), Some(NETWORK_DATAGRAM_BYTES));
    assert!(world.longest_reply <= NETWORK_DATAGRAM_BYTES);
    assert!(world.sent.len() < 20_000 / 6, "{}", world.sent.len());
}

#[test]
fn a_pipeline_is_one_batch_and_falls_back_at_once_if_pieces_are_refused() {
    for (dialect, batches) in [(Dialect::Current, 1), (Dialect::Basic, 8)] {
        let mut world = routed(1);
        (world.cluster.dialect, world.cluster.batches) = (dialect, 0);
        (0..16).for_each(|key| world.submit(put(&[key], &[key; 500])));
        let started = world.now;
        world.check();
        assert_eq!(world.cluster.batches, batches);
        assert!(
            world.now - started < FIRST_TIMEOUT
                && world.sent.iter().all(|sent| sent.1 <= NETWORK_DATAGRAM_BYTES)
        );
    }
}

#[test]
fn loopback_batches_are_large_unless_configured() {
    for (datagram_bytes, expected) in [(None, 1), (Some(512), 11)] {
        let options = Options { datagram_bytes, ..Options::default() };
        let mut engine = Engine::new(&[([127, 0, 0, 1], 1).into()], options, 1).unwrap();
        (0..64).for_each(|key| _ = engine.submit(Command::Get(&[key])).unwrap());
        let mut datagrams = Datagrams::default();
        engine.transmit(Duration::ZERO, Flush::All, &mut datagrams);
        assert_eq!(datagrams.iter().count(), expected);
    }
}

#[test]
fn the_largest_values_respect_flow_control_and_need_no_timeout() {
    for format in [Format::Raw, Format::Protobuf] {
        let mut world = World::new(1, Options { format, ..Options::default() });
        let value = vec![7; format.value_bytes_max()];
        let refused = world.engine.submit(put(b"key", &vec![7; 59_001]));
        assert!(matches!(refused, Err(SubmitError::Invalid(Error::ValueLength(_)))));
        (0..200).for_each(|key| world.submit(put(&[key], &value)));
        world.transmit();
        // The batch that fills the window may exceed it.
        let bytes_max = Options::default().in_flight_bytes
            + crate::wire::batch::request_pieces::batch_bytes_max(NETWORK_DATAGRAM_BYTES);
        assert!(world.sent.iter().map(|sent| sent.1).sum::<usize>() <= bytes_max);
        world.check();
        (0..200).for_each(|key| world.submit(Command::Get(&[key])));
        world.check();
        assert!(world.now < FIRST_TIMEOUT);
    }
}

#[test]
fn a_dead_node_costs_one_timeout_and_is_used_again_when_it_returns() {
    let mut world = routed(5);
    world.dead.push(node(3));
    assert!(world.run(5_000, DISTINCT, 100) < 2 * FIRST_TIMEOUT);
    world.now += Duration::from_secs(60);
    assert!(world.run(1_000, DISTINCT, 100) < FIRST_TIMEOUT);
    world.dead.clear();
    world.now += Duration::from_secs(1);
    world.run(1, DISTINCT, 100);
    world.cluster.forwarded = 0;
    world.run(1_000, DISTINCT, 100);
    assert_eq!(world.cluster.forwarded, 0);
}

#[test]
fn a_changed_placement_is_fetched() {
    let mut world = routed(3);
    world.cluster.members.push(node(4));
    world.now += Duration::from_secs(30);
    for is_current in [false, true] {
        world.cluster.forwarded = 0;
        world.run(200, DISTINCT, 10);
        assert_eq!(world.cluster.forwarded == 0, is_current);
    }
}

#[test]
fn listed_servers_suffice_behind_a_firewall_or_proxy() {
    let mut world = routed(15);
    world.dead = (3..=15).map(node).collect();
    assert!(world.run(3_000, DISTINCT, 100) < Duration::from_secs(1));

    let mut world = World::new(1, Options::default());
    world.cluster.members = vec![node(8), node(9)];
    world.run(5_000, DISTINCT, 10);
    assert!(world.sent.iter().all(|sent| sent.0 == node(1)));
}

#[test]
fn replies_after_the_timeout_still_count() {
    let mut world = World::new(1, Options::default());
    world.delay = Duration::from_millis(100);
    (0..50).for_each(|key| world.submit(put(&[key], b"value")));
    while 0 < world.engine.pending() {
        world.step();
    }
    assert_eq!(world.now.as_millis(), 200);
    world.check();
}

#[test]
fn servers_without_batches_get_64_single_requests_at_a_time() {
    for status in [Some(Status::UnknownCommand), Some(Status::InvalidKey), Some(Status::Success), None] {
        let mut world = World::new(2, Options { routing: status.is_some(), ..Options::default() });
        world.cluster.dialect = Dialect::Course(status);
        assert!(world.run(3_000, 1_000, 100) < Duration::from_secs(1), "{status:?}");
        world.sent.clear();
        (0..100).for_each(|key| world.submit(Command::Get(&[key])));
        world.transmit();
        assert_eq!(world.sent.len(), 64);
    }
}

#[test]
fn a_cached_overload_reply_is_avoided_with_a_new_id() {
    for (status, new_id_after_overload) in [(Some(Status::UnknownCommand), false), (None, true)] {
        let mut world = World::new(1, Options { new_id_after_overload, ..Options::default() });
        world.cluster.dialect = Dialect::Course(status);
        (world.cluster.overload_percent, world.cluster.caches_overload) = (30, true);
        world.run(500, 100, 10);
    }
}

#[test]
fn an_outage_fails_the_whole_window_in_about_one_retry_schedule() {
    for (keys, value_bytes) in [(1_024, 10), (1_024, 10_000), (1, 10), (5, 10)] {
        for is_overload in [false, true] {
            let mut world = routed(3);
            world.cluster.overload_percent = 100;
            world.dead = if is_overload { Vec::new() } else { world.cluster.members.clone() };
            (0..1_024_u32)
                .for_each(|key| world.submit(put(&(key % keys).to_be_bytes(), &vec![1; value_bytes])));
            world.drain();
            let is_expected = |error: &&Error| matches!(error, Error::Overloaded(_)) == is_overload;
            assert_eq!(world.errors.iter().filter(is_expected).count(), 1_024);
            assert!(
                (5..15).contains(&world.now.as_secs()),
                "{keys} {value_bytes} {is_overload} {:?}",
                world.now
            );
        }
    }
}

#[test]
fn send_errors_fail_over_at_once_or_are_reported() {
    let mut world = routed(3);
    world.unroutable.push(node(1));
    assert!(world.run(500, 100, 10) < FIRST_TIMEOUT);
    for nodes in [1, 3] {
        let mut world = routed(nodes);
        world.unroutable = world.cluster.members.clone();
        (0..30).for_each(|key| world.submit(Command::Get(&[key])));
        world.drain();
        assert_eq!(world.errors.iter().filter(|error| matches!(error, Error::Io { .. })).count(), 30);
    }
}

#[test]
fn without_failover_retries_stay_with_one_server() {
    let mut world = World::new(2, Options { failover: false, ..Options::default() });
    world.dead = world.cluster.members.clone();
    world.submit(put(b"key", b"value"));
    world.drain();
    assert!(world.sent.iter().all(|sent| sent.0 == world.sent[0].0));
    assert!(matches!(world.errors[..], [Error::TimedOut { attempts: 5, .. }]));
    assert_eq!(world.now, RetryPolicy::default().waits.iter().sum());
}

#[test]
fn a_write_is_not_retried_after_nodes_may_have_forgotten_it() {
    let mut world = World::new(1, Options::default());
    world.dead.push(node(1));
    world.submit(put(b"key", b"value"));
    world.submit(Command::Get(b"other"));
    world.transmit();
    world.dead.clear();
    world.now += Duration::from_millis(7_601);
    world.drain();
    assert!(matches!(world.errors[..], [Error::TimedOut { attempts: 1, .. }]));
    assert_eq!(world.cluster.writes_executed, 0);
}

#[test]
fn overload_does_not_renew_the_age_of_a_write_that_may_have_executed() {
    let mut world = World::new(1, Options::default());
    world.dead.push(node(1));
    world.submit(put(b"key", b"value"));
    world.transmit();
    world.dead.clear();
    world.cluster.overload_percent = 100;
    while world.now < Duration::from_secs(4) {
        world.step();
    }
    world.cluster.overload_percent = 0;
    world.now += Duration::from_secs(4);
    world.drain();
    assert!(matches!(world.errors[..], [Error::TimedOut { .. }]), "{:?}", world.errors);
}

#[test]
fn a_stuck_write_stops_the_window_before_the_lag_overflows() {
    let mut world = routed(1);
    world.cluster.ignored_key = Key::parse(b"stuck").ok();
    world.submit(put(b"stuck", b"value"));
    (0..u16::MAX).for_each(|key| world.submit(Command::Remove(&key.to_be_bytes())));
    while 1 < world.engine.pending() {
        world.step();
    }
    assert!(matches!(world.engine.submit(Command::Get(b"key")), Err(SubmitError::Full)));
    world.cluster.ignored_key = None;
    world.run(10, 10, 10);
}

#[test]
fn the_window_and_the_options_have_limits() {
    let mut world = World::new(1, Options { window: WINDOW_MAX, ..Options::default() });
    (0..WINDOW_MAX).for_each(|_| world.submit(Command::Get(b"key")));
    assert!(matches!(world.engine.submit(Command::Get(b"key")), Err(SubmitError::Full)));
    world.check();
    let errors = [
        Options { window: 0, ..Options::default() },
        Options { window: WINDOW_MAX + 1, ..Options::default() },
        Options { in_flight_bytes: IN_FLIGHT_BYTES_MAX + 1, ..Options::default() },
        Options { datagram_bytes: Some(511), ..Options::default() },
        Options { datagram_bytes: Some(59_001), ..Options::default() },
    ];
    let errors = errors.map(|options| Engine::new(&[node(1)], options, 1).unwrap_err().to_string());
    expect_test::expect![[r#"
        window is 0; 1 to 16384 are allowed
        window is 16385; 1 to 16384 are allowed
        in_flight_bytes is 4194305; 65536 to 4194304 are allowed
        datagram_bytes is 511; 512 to 59000 are allowed
        datagram_bytes is 59001; 512 to 59000 are allowed"#]]
    .assert_eq(&errors.join("\n"));
    assert!(Engine::new(&[], Options::default(), 1).is_err());
}
