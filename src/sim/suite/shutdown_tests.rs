//! How long a graceful shutdown takes, in virtual time.

use violet_base::time::Duration;
use violet_sim::Bugs;
use violet_sim::runs::script;

#[test]
fn only_a_node_with_a_live_member_lingers() {
    for (start, lingers) in [("nodes 1", false), ("nodes 2\ncrash n1\nrun 5s", false), ("nodes 2", true)] {
        let mut world = script::run(start, Bugs::default(), false).unwrap().world.unwrap();
        let began = world.now;
        world.terminate(0);
        assert_eq!(Duration::from_millis(100) < world.now.since(began), lingers, "{start}");
    }
}
