//! The engine with a deadline.

use super::*;

const DEADLINE: Duration = Duration::from_millis(500);

fn options() -> Options {
    Options { deadline: Some(DEADLINE), ..Options::default() }
}

#[test]
fn a_new_client_reaches_the_last_of_three_nodes_and_remembers_the_others() {
    for (live, operations) in (1..=3).flat_map(|live| [(live, 1), (live, 20)]) {
        let mut world = World::new(3, options());
        world.engine = Engine::new(&world.cluster.members, options(), 1).unwrap();
        world.dead = (1..=3).filter(|&number| number != live).map(node).collect();
        // Each dead node delays at most one run.
        for _ in 0..2 {
            assert!(world.run(operations, DISTINCT, 10) < DEADLINE * 3 / 5);
        }
        world.now += Duration::from_secs(60);
        assert!(world.run(operations, DISTINCT, 10) < Duration::from_millis(1));
    }
}

#[test]
fn operations_end_at_their_own_deadlines_also_while_they_wait_for_their_key() {
    let mut world = World::new(1, options());
    world.dead.push(node(1));
    (0..100).for_each(|key| world.submit(put(&[key % 3], b"value")));
    world.step();
    let later = world.now;
    world.submit(put(&[0], b"value"));
    while world.errors.len() < 100 {
        world.step();
    }
    assert_eq!((world.now, world.engine.pending()), (DEADLINE, 1));
    world.drain();
    assert_eq!(world.now, later + DEADLINE);
}

#[test]
fn retries_stop_once_a_long_rtt_is_measured_unless_the_policy_is_fixed() {
    for (adaptive, datagrams) in [(true, 1), (false, 2)] {
        let mut world = World::new(1, Options { adaptive, ..Options::default() });
        world.engine.adapt_timeouts();
        world.delay = Duration::from_millis(100);
        world.run(1, DISTINCT, 10);
        world.sent.clear();
        world.run(1, DISTINCT, 10);
        assert_eq!(world.sent.len(), datagrams);
    }
}
