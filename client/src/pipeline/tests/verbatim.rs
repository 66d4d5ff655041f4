//! The requests of siblings, `ask_any` and fixed policies.

use std::collections::BTreeSet;

use super::items::{NOW, batch_entry, id_of, response, sent};
use super::*;
use crate::placement::tests::placement;
use crate::wire::batch::{self, pieces};
use crate::wire::session::SessionId;
use crate::wire::{Operation, text_parts};

fn key() -> Key {
    Key::parse(b"key").unwrap()
}

fn fixed(waits_ms: &[u64]) -> Options {
    let waits = waits_ms.iter().copied().map(Duration::from_millis).collect();
    Options { policy: RetryPolicy { waits, ..RetryPolicy::default() }, adaptive: false, ..Options::default() }
}

fn engine(nodes: u8, options: Options) -> Engine {
    Engine::new(&Vec::from_iter((1..=nodes).map(node)), options, 1).unwrap()
}

fn submit(engine: &mut Engine, operation: Operation<'_>) {
    engine.start_call(Some(SingleCall { keeps_id: false }));
    engine.submit_verbatim(operation);
}

/// Lets a request time out, and returns the time in milliseconds and the server of each datagram. The servers are named in the order
/// in which they appear.
fn attempts(engine: &mut Engine, start: Duration, operation: Operation<'_>) -> String {
    submit(engine, operation);
    let (mut now, mut log, mut copies, mut datagrams) =
        (start, Vec::new(), BTreeSet::new(), Datagrams::default());
    while engine.next_completion().is_none() {
        while let Some(server) = engine.transmit(now, Flush::All, &mut datagrams) {
            let name = engine.asked.iter().position(|&asked| asked == server).unwrap();
            log.push(format!("{}{}", (now - start).as_millis(), char::from(b'a' + name as u8)));
            copies.insert(datagrams.bytes.clone());
            assert!(!engine.take_socket_change(now));
        }
        now = engine.deadline().unwrap_or(now);
        engine.on_timeout(now);
    }
    assert_eq!(copies.len(), 1, "all attempts have the same bytes, and there are no probes");
    log.join(" ")
}

#[test]
fn a_fixed_policy_has_the_course_order_in_every_call() {
    for (nodes, expected) in [
        (1, "0a 100a 300a 600a"),
        (2, "0a 100a 300b 600b 600a 1000b 1100b 1300b 1600b"),
        (4, "0a 100a 300b 600b 600c 1000d 1100d 1100b 1300b 1300c 1600c 1600d"),
    ] {
        let mut engine = engine(nodes, fixed(&[100, 200, 300, 400]));
        for call in 0..100 {
            let operation =
                if call % 2 == 0 { Operation::Get { key: key() } } else { Operation::Remove { key: key() } };
            assert_eq!(attempts(&mut engine, Duration::from_secs(3) * call, operation), expected);
        }
    }
}

#[test]
fn failover_does_not_resend_a_mutation_after_a_long_first_round() {
    for (operation, expected) in
        [(Operation::Remove { key: key() }, "0a"), (Operation::Get { key: key() }, "0a 8000b")]
    {
        assert_eq!(attempts(&mut engine(2, fixed(&[8_000])), NOW, operation), expected);
    }
}

#[test]
fn reads_go_to_the_nearest_replicas_and_writes_to_a_nearest_node() {
    let server = |&port: &u16| SocketAddr::from(([127, 0, 0, 1], port));
    let table = placement(5, 3, 1, 0);
    // Its replicas are 1, 2 and 3.
    let key = Key::parse(&[(0..99).find(|&byte| table.replicas(&[byte])[0] == 0).unwrap()]).unwrap();
    let cases: [[&[u16]; 3]; 4] = [
        [&[], &[1, 2, 3], &[1]],
        [&[1, 3], &[1, 3], &[1]],
        [&[3, 4], &[3], &[3]],
        [&[4, 5], &[1, 2, 3], &[4, 5]],
    ];
    for options in [fixed(&[100]), Options::default()] {
        for [local, reads, writes] in cases {
            let mut engine =
                Engine::new(&[1, 2, 3, 4, 5].each_ref().map(server), options.clone(), 1).unwrap();
            engine.router.is_zero_hop = true;
            engine.router.install(NOW, table.clone());
            engine.distances().set_site(&Vec::from_iter(local.iter().map(server)));
            for (operation, expected) in
                [(Operation::GetSiblings { key }, reads), (Operation::Remove { key }, writes)]
            {
                let firsts = BTreeSet::from_iter((0..50).map(|_| {
                    submit(&mut engine, operation);
                    let [request] = sent(&mut engine);
                    engine.on_datagram(
                        NOW,
                        engine.asked[0],
                        &response(id_of(&request), Status::Success, b""),
                    );
                    engine.next_completion().unwrap().result.unwrap();
                    engine.take_reply().unwrap().0.port()
                }));
                assert_eq!(Vec::from_iter(firsts), expected);
            }
        }
    }
}

#[test]
fn only_a_write_has_a_session_id() {
    for (operation, expected) in [
        (Operation::Remove { key: key() }, true),
        (Operation::GetSiblings { key: key() }, false),
        (Operation::Get { key: key() }, false),
        (Operation::Wipeout, false),
    ] {
        let mut engine = engine(1, Options::default());
        submit(&mut engine, operation);
        let [request] = sent(&mut engine);
        assert_eq!(SessionId::of(id_of(&request)).is_some(), expected);
    }
}

#[test]
fn a_get_asks_for_pieces_and_takes_them() {
    let mut engine = engine(1, fixed(&[100]));
    submit(&mut engine, Operation::Get { key: key() });
    let [request] = sent(&mut engine);
    let whole = batch_entry(0, &response(id_of(&request), Status::Success, &[5; 9_000]));
    let id = pieces::batch_id_of(id_of(&request)).unwrap();
    pieces::split(&whole, 1_000, pieces::Overflow::Cut, &mut Vec::new(), |part| {
        engine.on_datagram(NOW, node(1), &response(id, Status::Success, part));
    });
    assert_eq!(engine.take_reply().unwrap().1.value.unwrap(), [5; 9_000]);
}

#[test]
fn a_part_of_a_text_earns_its_server_further_attempts() {
    let (mut engine, mut datagrams) = (engine(2, Options::default()), Datagrams::default());
    let parts = Vec::from_iter(text_parts::split(&[b'x'; 20], 17));
    submit(&mut engine, Operation::GetStats);
    let mut now = NOW;
    for part in std::iter::repeat_n(&parts[0], 15).chain(&parts[1..]) {
        engine.on_timeout(now);
        let server = engine.transmit(now, Flush::All, &mut datagrams).unwrap();
        let id = id_of(&datagrams.bytes);
        assert_eq!(batch::reply_datagram_bytes(id), Some(NETWORK_DATAGRAM_BYTES));
        engine.on_datagram(now + FIRST_TIMEOUT / 2, server, &response(id, Status::Success, part));
        now += FIRST_TIMEOUT;
    }
    assert_eq!((engine.asked.len(), engine.take_reply().unwrap().1.value), (1, Some(vec![b'x'; 20])));
}

#[test]
fn a_request_waits_while_commands_fail_fast() {
    let mut world = World::new(2, Options { fail_fast: true, ..Options::default() });
    world.dead = world.cluster.members.clone();
    world.submit(Command::Get(b"key"));
    world.drain();
    assert!(world.engine.is_failing_fast());
    submit(&mut world.engine, Operation::GetSiblings { key: key() });
    while world.engine.transmit(world.now, Flush::All, &mut Datagrams::default()).is_some() {}
    assert!(world.engine.asked.len() == 1 && world.engine.next_completion().is_none());
}
