//! The engine against nodes with a client key.

use super::*;
use crate::cookies::CHALLENGES_MAX;
use crate::{AccessKey, Keys, Refusal};

const KEY: &str = "0123456789abcdef";

fn guarded(nodes: u8, format: Format, client_key: Option<&str>) -> World {
    let key = |text: &str| AccessKey::client(text.as_bytes()).unwrap();
    let keys = Keys { client: client_key.map(key), cluster: None, encrypts: false };
    let mut world = World::new(nodes, Options { format, keys, ..Options::default() });
    world.guard.key = Some(key(KEY));
    world
}

fn check_refused(mut world: World, expected: Refusal) -> World {
    (0..3_000_u32).for_each(|key| world.submit(put(&key.to_be_bytes(), &[1; 300])));
    world.drain();
    assert_eq!(world.errors.len(), 3_000);
    for error in &world.errors {
        assert!(matches!(error, Error::Refused { status, .. } if *status == expected.status()), "{error}");
    }
    assert!(world.now < FIRST_TIMEOUT && world.cluster.writes_executed == 0);
    world
}

#[test]
fn challenges_cost_no_timeout_and_sealed_batches_fit_the_mtu() {
    for format in [Format::Raw, Format::Protobuf] {
        let mut world = guarded(5, format, Some(KEY));
        assert!(world.run(2_000, DISTINCT, 200) < FIRST_TIMEOUT);
        assert!(world.sent.iter().all(|sent| sent.1 <= NETWORK_DATAGRAM_BYTES));
        // By now the client has the placement, so this run gets a cookie from every node.
        assert!(world.run(500, DISTINCT, 200) < FIRST_TIMEOUT);
        let refusals = world.guard.refusals;
        world.cluster.forwarded = 0;
        world.run(500, DISTINCT, 200);
        assert_eq!((world.cluster.forwarded, world.guard.refusals), (0, refusals));
    }
}

#[test]
fn an_expired_or_rejected_cookie_is_replaced_without_a_timeout() {
    let mut world = guarded(1, Format::Protobuf, Some(KEY));
    for is_restart in [false, false, true] {
        let refusals = world.guard.refusals;
        if is_restart {
            world.guard.cookies.clear();
        } else {
            world.now += Duration::from_secs(60);
        }
        assert!(world.run(200, DISTINCT, 100) < FIRST_TIMEOUT);
        assert!(refusals < world.guard.refusals);
    }
}

#[test]
fn writes_execute_once_when_challenges_are_lost_duplicated_or_late() {
    for seed in 0..6 {
        let mut world = guarded(3, Format::Protobuf, Some(KEY));
        (world.cluster.random, world.fault_percent) = (seed, 4);
        world.run(300, 100, 200);
        world.guard.cookies.clear();
        world.run(300, 100, 200);
    }
}

#[test]
fn a_missing_or_wrong_key_fails_every_operation_with_that_cause() {
    check_refused(guarded(3, Format::Protobuf, None), Refusal::ClientKeyRequired);
    check_refused(guarded(3, Format::Protobuf, Some("another key, long enough")), Refusal::WrongClientKey);
}

#[test]
fn endless_challenges_are_bounded() {
    let mut world = guarded(1, Format::Protobuf, Some(KEY));
    world.guard.rejects_cookies = true;
    world.submit(put(b"key", b"value"));
    world.drain();
    let attempts = RetryPolicy::default().waits.len();
    assert_eq!(world.sent.len(), attempts * (1 + CHALLENGES_MAX as usize));
    assert!(matches!(world.errors[..], [Error::TimedOut { .. }]));
}

#[test]
fn a_value_leaves_only_after_the_node_has_answered_a_hello() {
    for has_key in [true, false] {
        let mut world = guarded(1, Format::Protobuf, Some(KEY));
        world.guard.key.take_if(|_| !has_key);
        for _ in 0..2 {
            world.submit(put(b"key", &[1; 500]));
            world.check();
        }
        assert_eq!(Vec::from_iter(world.sent.iter().map(|sent| 500 < sent.1)), [false, true, true]);
        assert!(world.now < FIRST_TIMEOUT);
    }
}

#[test]
fn a_node_that_stops_supporting_seals_costs_one_timeout() {
    let mut world = guarded(3, Format::Protobuf, Some(KEY));
    world.run(500, DISTINCT, 100);
    world.guard.key = None;
    assert!(world.run(500, DISTINCT, 100) < 2 * FIRST_TIMEOUT);
}
