//! When a node's statistics advise against TCP slow start after idle.

use violet_base::config::Config;
use violet_base::time::Duration;
use violet_link::Settings;
use violet_sim::Bugs;
use violet_sim::world::World;
use violet_sim::world::host::Plan;

#[test]
fn slow_start_is_reported_only_while_it_is_on_and_a_member_is_distant() {
    for (delay_ms, is_distant) in [(4, false), (6, true)] {
        let config = Config { partitions_log2: 6, ..Config::default() };
        let plan = Plan { config, skew_nanos: 0, bugs: Bugs::default(), is_mixed: false };
        let links = Settings { delay: Duration::from_millis(delay_ms), ..Settings::default() };
        let mut world = World::new(1, vec![plan; 2], 2, links);
        (0..2).for_each(|node| world.start(node));
        world.run_for(Duration::from_secs(5));
        let node = &world.hosts[0].process.as_ref().expect("it runs").node;
        for is_on in [true, false] {
            node.status.report_slow_start(is_on);
            assert_eq!(node.status.stats_json().contains(r#""wan_slow_start":true"#), is_on && is_distant);
        }
    }
}
