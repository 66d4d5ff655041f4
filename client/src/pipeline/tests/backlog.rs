//! Operations that wait for one key.

use expect_test::{Expect, expect};

use super::items::{NOW, engine, entry, reply, results, sent};
use super::*;
use crate::wire::item::{self, CONFLICT};

const TOUCH: Command<'_> = Command::Touch { key: b"k", ttl: None };
const GET: Command<'_> = Command::GetItem(b"k");

fn set(value: &[u8]) -> Command<'_> {
    Command::Set(entry(b"k", value))
}

fn increment(delta: u64, initial: Option<u64>) -> Command<'static> {
    Command::Increment(Counter { key: b"k", delta, initial, ttl: None })
}

/// Queues commands behind a write, and answers each request with a status and the value 42.
fn check(commands: &[Command<'_>], statuses: &[Status], expected: Expect) {
    let (mut engine, mut log) = (engine(), Vec::new());
    [TOUCH].iter().chain(commands).for_each(|&command| _ = engine.submit(command).unwrap());
    for &status in [Status::Success].iter().chain(statuses) {
        let [request] = sent(&mut engine);
        let item::Command { verb, value, delta, initial, .. } =
            item::Command::decode(Format::Protobuf, &request).unwrap().1;
        engine.on_datagram(NOW, node(1), &reply(&request, status, b"42"));
        log.push(format!(
            "{verb:?} {:?} {delta} {initial:?}\n  {}\n",
            value.bytes,
            results(&mut engine).replace("), ", "),\n   ")
        ));
    }
    assert_eq!(engine.pending(), 0);
    expected.assert_eq(&log[1..].concat());
}

#[test]
fn increments_leave_as_their_sum_if_they_create_alike() {
    let commands = [
        increment(1, Some(10)),
        increment(2, Some(0)),
        increment(4, Some(0)),
        increment(u64::MAX, None),
        increment(3, None),
    ];
    check(
        &commands,
        &[Status::Success, CONFLICT],
        expect![[r#"
        Increment [] 7 Some(16)
          [Ok(Number(36)),
           Ok(Number(38)),
           Ok(Number(42))]
        Increment [] 2 None
          [Err(NotANumber),
           Err(NotANumber)]
    "#]],
    );
}

#[test]
fn reads_share_a_request_or_return_the_set_before_them() {
    let commands = [Command::Get(b"k"), GET, set(&[1]), GET, set(&[2]), GET, Command::Add(entry(b"k", &[3]))];
    check(
        &commands,
        &[Status::Success, Status::Success, CONFLICT],
        expect![[r#"
        Get [] 0 None
          [Ok(Value(Stored { bytes: [52, 50], version: 0 })),
           Ok(Item(Item { value: [52, 50], flags: 0, token: 7, ttl: None }))]
        Set [2] 0 None
          [Ok(Stored(3511274219185729)),
           Ok(Item(Item { value: [1], flags: 0, token: 3511274219185729, ttl: None })),
           Ok(Stored(7)),
           Ok(Item(Item { value: [2], flags: 0, token: 7, ttl: None }))]
        Add [3] 0 None
          [Ok(Exists)]
    "#]],
    );
}

#[test]
fn after_a_failed_run_only_reads_that_cannot_see_a_later_write_run_again() {
    let commands = [set(&[1]), GET, set(&[2]), GET];
    check(
        &commands,
        &[Status::OutOfSpace, Status::NoSuchKey],
        expect![[r#"
        Set [2] 0 None
          [Err(Request(Refused { server: 192.0.2.1:4410, status: OutOfSpace })),
           Err(Request(Refused { server: 192.0.2.1:4410, status: OutOfSpace }))]
        Get [] 0 None
          [Ok(NoSuchKey),
           Ok(NoSuchKey)]
    "#]],
    );
    check(
        &commands,
        &[Status::InternalFailure, Status::NoSuchKey],
        expect![[r#"
        Set [2] 0 None
          [Err(Request(Refused { server: 192.0.2.1:4410, status: InternalFailure })),
           Err(Request(Refused { server: 192.0.2.1:4410, status: InternalFailure })),
           Err(Request(Refused { server: 192.0.2.1:4410, status: InternalFailure }))]
        Get [] 0 None
          [Ok(NoSuchKey)]
    "#]],
    );
}

#[test]
fn waiters_leave_the_window_to_other_keys_up_to_their_own_limits() {
    let value = vec![0; 32 << 10];
    for (window, command, admitted) in
        [(1_024, TOUCH, 1_024 + WINDOW_MAX), (1_024, set(&value), 1_025), (8, TOUCH, 8)]
    {
        let mut engine = Engine::new(&[node(1)], Options { window, ..Options::default() }, 1).unwrap();
        assert_eq!(std::iter::from_fn(|| engine.submit(command).ok()).count(), admitted);
    }
}

#[test]
fn the_members_of_a_run_keep_their_own_deadlines() {
    let (millis, policy) = (Duration::from_millis, RetryPolicy::once(Duration::from_secs(1)));
    let mut world = World::new(1, Options { deadline: Some(millis(300)), policy, ..Options::default() });
    world.delay = millis(100);
    for time in [0, 10, 150] {
        world.now = millis(time);
        world.submit(put(b"key", &[time as u8]));
        world.transmit();
    }
    while world.errors.is_empty() {
        world.step();
    }
    assert_eq!((world.now, world.engine.pending()), (millis(310), 1));
}

#[test]
fn reads_share_neither_a_batch_nor_the_window_with_writes() {
    let mut engine = engine();
    (0..100).for_each(|key| _ = engine.submit(put(&[key], &[1; 5_000])).unwrap());
    while engine.transmit(NOW, Flush::All, &mut Datagrams::default()).is_some() {}
    engine.submit(Command::GetItem(b"other")).unwrap();
    let [read] = sent(&mut engine);
    engine.on_datagram(NOW, node(1), &reply(&read, Status::NoSuchKey, b""));
    assert_eq!(results(&mut engine), "[Ok(NoSuchKey)]");
}
