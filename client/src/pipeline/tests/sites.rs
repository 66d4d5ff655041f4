//! The engine with nodes at different distances.

use std::collections::BTreeSet;

use super::*;

/// Sets the RTT of each node, and reads for long enough to learn it.
fn settle(world: &mut World, rtts_ms: &[u64]) {
    let delay = |(number, &ms)| (node(number), Duration::from_millis(ms) / 2);
    world.extra_delays = (1..).zip(rtts_ms).map(delay).collect();
    for _ in 0..25 {
        world.now += Duration::from_secs(1);
        serving(world, |key| Command::Get(key));
    }
}

/// The nodes that get operations on 200 keys.
fn serving(world: &mut World, command: fn(&[u8]) -> Command<'_>) -> Vec<SocketAddr> {
    world.cluster.serving = BTreeSet::new();
    (0..200).for_each(|key| world.submit(command(&[key])));
    world.check();
    world.cluster.serving.iter().copied().collect()
}

fn check(world: &mut World, rtts_ms: &[u64], reads: &[u8], writes: &[u8]) {
    settle(world, rtts_ms);
    let nodes = |numbers: &[u8]| Vec::from_iter(numbers.iter().copied().map(node));
    // Many reads at once go to as few of these nodes as possible.
    let readers = serving(world, |key| Command::Get(key));
    assert!(!readers.is_empty() && readers.iter().all(|it| nodes(reads).contains(it)), "{readers:?}");
    assert_eq!(serving(world, |key| Command::Remove(key)), nodes(writes));
}

fn adaptive(nodes: u8, routing: bool) -> World {
    let mut world = World::new(nodes, Options { routing, ..Options::default() });
    world.engine.adapt_timeouts();
    world
}

#[test]
fn operations_follow_the_nearest_nodes_through_route_changes_and_failures() {
    let mut world = adaptive(3, true);
    check(&mut world, &[70, 160, 0], &[3], &[3]);
    check(&mut world, &[0, 2, 120], &[1, 2], &[1, 2]);
    world.dead.push(node(1));
    check(&mut world, &[0, 160, 70], &[3], &[3]);
    world.dead.clear();
    check(&mut world, &[0, 160, 70], &[1], &[1]);
    check(&mut adaptive(3, false), &[70, 0, 0], &[2], &[2]);
}

#[test]
fn without_a_local_replica_only_reads_leave_the_site() {
    check(&mut adaptive(4, true), &[0, 160, 70, 160], &[1, 3], &[1]);
}

#[test]
fn equally_near_nodes_get_the_keys_that_they_coordinate() {
    for rtts_ms in [[0, 3, 8], [30, 40, 50]] {
        let mut world = adaptive(3, true);
        settle(&mut world, &rtts_ms);
        world.cluster.forwarded = 0;
        world.run(500, DISTINCT, 10);
        assert_eq!(world.cluster.forwarded, 0);
    }
}

#[test]
fn a_slow_write_after_local_reads_is_sent_once() {
    let mut world = adaptive(3, true);
    settle(&mut world, &[0, 70, 160]);
    (world.delay, world.sent) = (Duration::from_millis(200), Vec::new());
    world.submit(put(b"key", &[0; 500]));
    world.check();
    assert_eq!(world.sent.iter().filter(|sent| 500 < sent.1).count(), 1);
}

#[test]
fn reads_of_many_keys_go_to_few_nodes() {
    let mut world = adaptive(15, true);
    world.run(500, DISTINCT, 10);
    (world.cluster.serving, world.cluster.forwarded) = (BTreeSet::new(), 0);
    (0..64).for_each(|key| world.submit(Command::Get(&[key])));
    world.check();
    // In the model, each key is on three consecutive nodes.
    assert!((5..=8).contains(&world.cluster.serving.len()), "{:?}", world.cluster.serving);
    assert_eq!(world.cluster.forwarded, 0);
}
