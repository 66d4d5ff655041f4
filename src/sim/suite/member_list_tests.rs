//! How long a node waits for its members after a pause. The `former_*.txt` scenarios cover restarts.

use violet_base::config::Config;
use violet_base::time::Duration;
use violet_link::Settings;
use violet_sim::Bugs;
use violet_sim::world::World;
use violet_sim::world::host::Plan;

#[test]
fn a_pause_does_not_extend_the_suspicion_timeout() {
    let config = Config { partitions_log2: 6, ..Config::default() };
    let plan = Plan { config, skew_nanos: 0, bugs: Bugs::default(), is_mixed: false };
    let mut world = World::new(1, vec![plan; 3], 3, Settings::default());
    (0..3).for_each(|node| world.start(node));
    world.run_for(Duration::from_secs(5));
    world.pause(0);
    world.run_for(Duration::from_secs(100));
    world.resume(0);
    world.run_for(Duration::from_millis(100));
    let timeout = world.hosts[0].process.as_ref().expect("it runs").node.view.suspect_after(world.now);
    assert!(timeout < Duration::from_millis(400));
}
