//! Nodes that start apart must still become one cluster, whichever of them are on their lists, and however bad the
//! network is: what keeps strangers out must not keep them from each other.

use violet_base::config::Config;
use violet_base::time::Duration;
use violet_link::Settings;
use violet_sim::Bugs;
use violet_sim::world::World;
use violet_sim::world::host::Plan;
use violet_sim::world::network::quiet;
use violet_store::log::Geometry;

const NODES: usize = 15;
/// All of them are started within this time.
const APART: Duration = Duration::from_secs(30);
/// Then they have so long to meet while 30 of 100 datagrams are lost, and a moment to see each other when none is any
/// more.
const BAD: Duration = Duration::from_secs(30);
const GOOD: Duration = Duration::from_secs(15);

/// What is wrong at the end of such a run. `listed`: how many of them each has on its list beside itself.
fn run(seed: u64, listed: usize) -> Option<String> {
    let config = Config { partitions_log2: 6, ..Config::default() };
    let plan = || Plan { config: config.clone(), skew_nanos: 0, bugs: Bugs::default(), is_mixed: false };
    let mut links = quiet();
    links.apply(&Settings::parse_change("loss=30%").expect("it is allowed"));
    let mut world =
        World::new(seed, (0..NODES).map(|_| plan()).collect(), NODES, links).with_geometry(Geometry::SMALL);
    let mut rng = world.rng("apart", 0);
    let mut starts: Vec<(Duration, usize)> =
        (0..NODES).map(|node| (rng.time(Duration::ZERO, APART), node)).collect();
    starts.sort_unstable();
    let addresses: Vec<_> = world.hosts.iter().map(|host| host.address).collect();
    let begin = world.now;
    for (after, node) in starts {
        world.run_until(begin + after);
        world.hosts[node].members = addresses[..listed].to_vec();
        world.hosts[node].members.push(addresses[node]);
        world.hosts[node].members.sort_unstable();
        world.hosts[node].members.dedup();
        world.start(node);
    }
    world.run_until(begin + APART + BAD);
    world.network.links.set_base(quiet());
    world.run_for(GOOD);
    let refusals: Vec<&String> = world.hosts.iter().flat_map(|host| &host.news).collect();
    let seen: Vec<usize> = world.hosts.iter().map(|host| host.alive().len()).collect();
    let is_one = seen.iter().all(|count| *count == NODES);
    (!is_one || !refusals.is_empty())
        .then(|| format!("seed {seed}, {listed} listed: {seen:?} members seen, {refusals:?}"))
}

fn check(seeds: std::ops::Range<u64>) {
    let wrong: Vec<String> =
        seeds.flat_map(|seed| [1, 3, NODES].map(|listed| run(seed, listed))).flatten().collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn nodes_that_start_apart_on_a_bad_network_become_one_cluster() {
    check(0..3);
}

#[test]
#[ignore = "three hundred clusters"]
fn nodes_that_start_apart_on_a_bad_network_become_one_cluster_long_run() {
    check(0..100);
}
