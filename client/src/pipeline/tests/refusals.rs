//! Nodes that refuse item commands, and writes that stall after a crash.

use super::items::{NOW, id_of, response};
use super::*;
use crate::pipeline::engine::SingleCall;

#[test]
fn a_refusal_costs_no_backoff_and_later_operations_avoid_its_node() {
    for single_call in [None, Some(SingleCall { keeps_id: false })] {
        for refusing in [vec![node(1)], vec![node(2)], vec![node(2), node(3)]] {
            let mut world = routed(5);
            world.engine.start_call(single_call);
            world.cluster.refusing = refusing;
            let took: Duration = (0..100).map(|_| world.run(1, DISTINCT, 10)).sum();
            assert!(took < FIRST_TIMEOUT, "{took:?}");
            assert!((1..=2).contains(&world.cluster.refusals), "{}", world.cluster.refusals);
        }
    }
}

#[test]
fn refused_batches_move_on_as_batches() {
    let mut world = routed(5);
    world.cluster.refusing = vec![node(1), node(2)];
    assert!(world.run(2_000, DISTINCT, 10) < FIRST_TIMEOUT);
    assert!(world.sent.len() < 2_000 / 4 && world.cluster.asked_plainly.is_empty(), "{}", world.sent.len());
}

#[test]
fn a_refused_write_keeps_its_bytes() {
    let mut engine = Engine::new(&[node(1), node(2)], Options::default(), 1).unwrap();
    engine.start_call(Some(SingleCall { keeps_id: false }));
    engine.submit(Command::Remove(b"key")).unwrap();
    let [(first, refused), (second, repeated)] = [(); 2].map(|()| {
        let mut datagrams = Datagrams::default();
        let server = engine.transmit(NOW, Flush::All, &mut datagrams).unwrap();
        engine.on_datagram(NOW, server, &response(id_of(&datagrams.bytes), Status::Overload, b""));
        (server, datagrams.bytes)
    });
    assert!(first != second && refused == repeated);
}

#[test]
fn an_operation_that_all_nodes_refuse_backs_off_and_fails() {
    let mut world = routed(3);
    world.cluster.refusing = world.cluster.members.clone();
    world.submit(Command::Get(b"key"));
    world.drain();
    assert!(matches!(world.errors[..], [Error::Overloaded(_)]), "{:?}", world.errors);
    assert!(world.now.as_secs() == 5 && world.cluster.refusals < 30, "{}", world.cluster.refusals);
    let text = world.engine.item_refusal.text.clone().unwrap();
    assert!(text.contains(" refuses items: no majority without n9; "), "{text}");
    world.engine.start_call(None);
    assert_eq!(world.engine.item_refusal.text, None);
}

#[test]
fn the_default_schedule_adds_nothing_to_a_stall_after_a_crash() {
    for (stall_ms, keys) in [(1_400, 1), (1_900, 1), (1_400, 200), (1_900, 200)] {
        for (dead, is_single) in [(1, false), (1, true), (2, false), (2, true), (3, false)] {
            let mut world = routed(3);
            world.engine.adapt_timeouts();
            world.run(10, DISTINCT, 10);
            world.engine.start_call(is_single.then_some(SingleCall { keeps_id: false }));
            (world.dead, world.stalled_until) =
                (vec![node(dead)], world.now + Duration::from_millis(stall_ms));
            (0..if is_single { 1 } else { keys }).for_each(|key| world.submit(Command::Remove(&[key])));
            while 0 < world.engine.pending() {
                world.step();
            }
            let added = world.now - world.stalled_until;
            assert!(added < Duration::from_millis(10), "{stall_ms} {keys} {dead} {is_single}: {added:?}");
            world.check();
        }
    }
}
