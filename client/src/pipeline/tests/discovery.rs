//! Unlisted members, and other clusters at their addresses.

use super::*;

#[test]
fn another_cluster_at_a_learned_address_executes_nothing_and_costs_no_timeout() {
    let mut world = routed(4);
    world.foreign.push(node(4));
    for _ in 0..3 {
        assert!(world.run(300, DISTINCT, 2_000) < FIRST_TIMEOUT);
        world.now += Duration::from_secs(20);
    }
    assert_eq!(world.strays, 0);
}

#[test]
fn a_listed_server_supplies_a_changed_tag() {
    let mut world = routed(4);
    world.cluster.generation += 1;
    for _ in 0..3 {
        (world.now, world.cluster.forwarded) = (world.now + Duration::from_secs(1), 0);
        assert!(world.run(100, DISTINCT, 10) < FIRST_TIMEOUT);
    }
    assert_eq!(world.cluster.forwarded, 0);
}

#[test]
fn without_a_tag_only_listed_servers_are_used() {
    let mut world = World::new(4, Options::default());
    world.cluster.dialect = Dialect::Basic;
    for _ in 0..3 {
        world.run(100, DISTINCT, 10);
        world.now += Duration::from_secs(10);
    }
    assert!(world.cluster.serving.is_subset(&[node(1), node(2)].into()));
}

#[test]
fn single_calls_use_unlisted_members_only_when_the_listed_ones_are_gone() {
    let mut world = World::new(5, Options::default());
    world.engine.start_call(Some(SingleCall { keeps_id: false }));
    for serving in [2, 5] {
        (0..100).for_each(|_| _ = world.run(1, DISTINCT, 10));
        assert_eq!(world.cluster.serving.len(), serving);
        world.dead = vec![node(1), node(2)];
    }
}
