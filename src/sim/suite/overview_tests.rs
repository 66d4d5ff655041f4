//! What `top` and the status page show if they are opened after a member has died.

use violet_base::time::Duration;
use violet_client::overview::{Answer, Cluster, Listed, Sheet};
use violet_sim::Bugs;
use violet_sim::runs::script;

fn overview_after(script: &str) -> Cluster {
    let played = script::run(script, Bugs::default(), false).expect("a valid script");
    let hosts = &played.world.as_ref().expect("it has nodes").hosts;
    let polled = hosts.iter().map(|host| {
        let answer =
            host.process.as_ref().map(|it| Answer { stats: it.node.status.stats_json(), after: None });
        (
            Listed { address: host.address, is_alive: answer.is_some(), has_left: false, owned_share: None },
            answer,
        )
    });
    Sheet::default().add(Duration::ZERO, hosts[0].address, polled.collect())
}

#[test]
fn recovered_keys_count_once() {
    let cluster = overview_after("nodes 4 backups=2\nputs 100 via n0\ncrash n3\nrun 3s\n");
    assert_eq!(cluster.keys(), Some(100));
}

#[test]
fn a_dead_member_keeps_its_site() {
    let cluster = overview_after("nodes 3 sites=3\ncrash n2\nrun 20s\n");
    assert_eq!(
        Vec::from_iter(cluster.members.iter().map(|it| it.site.as_str())),
        ["site0", "site1", "site2"]
    );
}
