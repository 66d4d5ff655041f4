//! What nodes report about themselves and each other while members join, leave and crash.

use violet_base::config::Config;
use violet_base::time::Duration;
use violet_core::node::status::ReportedState;
use violet_link::Settings;
use violet_sim::Bugs;
use violet_sim::world::World;
use violet_sim::world::host::Plan;
use violet_sim::world::network::quiet;

fn unready(world: &World, node: usize) -> Option<String> {
    world.hosts[node].process.as_ref().expect("it runs").node.status.unready()
}

#[test]
fn a_departed_member_stays_absent_when_idle() {
    let plan = || Plan { config: Config::default(), skew_nanos: 0, bugs: Bugs::default(), is_mixed: false };
    let mut world = World::new(1, (0..4).map(|_| plan()).collect(), 4, quiet());
    (0..4).for_each(|node| world.start(node));
    world.run_for(Duration::from_secs(10));
    assert!(world.leave(3));
    world.run_for(Duration::from_secs(20));
    for _ in 0..100 {
        let node = &world.hosts[0].process.as_ref().expect("it runs").node;
        let view = node.view();
        let members = 0..view.members().len() as u16;
        assert_eq!(
            members.filter(|member| node.view.is_present(&view, *member)).count(),
            3,
            "{:?}",
            world.now
        );
        world.run_for(Duration::from_millis(100));
    }
}

#[test]
fn a_leaving_member_is_never_reported_down() {
    let config = Config { partitions_log2: 6, ..Config::default() };
    let plan = || Plan { config: config.clone(), skew_nanos: 0, bugs: Bugs::default(), is_mixed: false };
    let mut world = World::new(1, (0..7).map(|_| plan()).collect(), 7, quiet());
    for node in 0..7 {
        world.start(node);
        // Their ticks must not coincide.
        world.run_for(Duration::from_millis(7));
    }
    world.run_for(Duration::from_secs(5));
    // The two lanes of a real node are served by different threads, so frames overtake each other.
    let (reorder, reorder_by) = (500_000, Duration::from_millis(20));
    world.network.links.set_base(Settings { reorder, reorder_by, ..quiet() });
    let count = |world: &World, state: ReportedState| -> usize {
        let processes = world.hosts.iter().filter_map(|host| host.process.as_ref());
        processes.flat_map(|it| it.node.status.state().members).filter(|member| member.doing == state).count()
    };
    for (left, node) in (1..).zip((3..7).rev()) {
        assert!(world.leave(node));
        let deadline = world.now + Duration::from_secs(60);
        while !world.hosts[node].is_gone && world.now < deadline {
            world.run_for(Duration::from_millis(2));
            assert_eq!(count(&world, ReportedState::Down), 0, "while n{node} leaves");
        }
        assert_eq!(count(&world, ReportedState::Left), left * node);
    }
}

#[test]
fn a_node_is_ready_with_its_data_and_stays_so_when_others_die() {
    let plan = || Plan { config: Config::default(), skew_nanos: 0, bugs: Bugs::default(), is_mixed: false };
    let mut world = World::new(1, (0..4).map(|_| plan()).collect(), 4, quiet());
    (0..4).for_each(|node| world.start(node));
    assert!(unready(&world, 0).expect("it begins").starts_with("joining: "));
    world.run_for(Duration::from_secs(10));
    assert!((0..4).all(|node| unready(&world, node).is_none()));
    world.crash(3);
    for _ in 0..300 {
        world.run_for(Duration::from_millis(100));
        assert!((0..3).all(|node| unready(&world, node).is_none()), "at {:?}", world.now);
    }
    let state = world.hosts[0].process.as_ref().expect("it runs").node.status.state();
    let down = state.members.iter().filter(|member| member.doing == ReportedState::Down);
    assert_eq!((state.members.len(), down.count(), state.syncing.0), (4, 1, 0));
    world.start(3);
    let mut reasons = Vec::new();
    while let Some(reason) = unready(&world, 3) {
        reasons.push(reason);
        world.run_for(Duration::from_millis(1));
    }
    assert!(reasons.iter().any(|reason| reason.starts_with("catching up: ")), "{reasons:?}");
    assert!(world.leave(3));
    assert!(unready(&world, 3).expect("it leaves").starts_with("leaving: "));
}
