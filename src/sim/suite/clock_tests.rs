//! The clock offset that a node reports.

use violet_base::config::Config;
use violet_base::time::Duration;
use violet_link::Settings;
use violet_sim::Bugs;
use violet_sim::world::World;
use violet_sim::world::host::Plan;

#[test]
fn a_reported_offset_is_the_skew_without_the_one_way_delay() {
    let config = Config { partitions_log2: 6, ..Config::default() };
    let plan =
        |skew_nanos| Plan { config: config.clone(), skew_nanos, bugs: Bugs::default(), is_mixed: false };
    let links = Settings { delay: Duration::from_millis(100), ..Settings::default() };
    let mut world = World::new(1, [0, 0, 500_000_000].map(plan).to_vec(), 3, links);
    (0..3).for_each(|node| world.start(node));
    world.run_for(Duration::from_secs(10));
    for (host, skew_ms) in world.hosts.iter().zip([0, 0, 500]) {
        let offset_ms = host.process.as_ref().expect("it runs").node.status.state().clock.offset_ms;
        assert!(offset_ms.abs_diff(skew_ms) < 5, "{offset_ms}");
    }
}
