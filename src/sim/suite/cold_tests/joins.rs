//! Joins and leaves: transfers in log order, and the checks of disk space.

use super::*;
use violet_base::config::Consistency;

const KEYS: usize = 300;

/// A cluster whose log has overwritten and deleted values.
fn filled(nodes: usize, consistency: Consistency, bugs: Bugs) -> Cluster {
    let mut cluster = Cluster::start_with(nodes, Config { consistency, ..Config::default() }, bugs);
    cluster.put(0..KEYS);
    cluster.put(0..20);
    cluster.remove(20..40);
    cluster.empty_caches();
    cluster
}

fn join(cluster: &mut Cluster, node: usize) -> usize {
    cluster.world.join(node, 0);
    cluster.rest(8);
    cluster.node(node).replica().usage().keys
}

/// With that bug, only a scan can deliver a value.
#[test]
fn a_join_reads_the_log_in_order_and_no_value_by_itself() {
    let only_scans = Bugs { cold_values_are_not_transferred: true, ..Bugs::default() };
    for consistency in [Config::default().consistency, Consistency::Strict] {
        let mut cluster = filled(2, consistency, only_scans);
        assert_eq!(join(&mut cluster, 2), KEYS - 20);
        assert_eq!((cluster.node(2).status.unsettled(), cluster.wrong_keys()), (0, Vec::new()));
    }
}

#[test]
fn a_scan_leaves_out_a_value_whose_tombstone_was_collected() {
    let mut cluster = filled(1, Config::default().consistency, Bugs::default());
    let (node, key) = (cluster.node(0), key(KEYS - 1));
    let partition = node.view().partition_of(key.as_bytes());
    node.replica().forget_record(partition, &key, node.replica().meta(partition, &key).unwrap().version);
    assert_eq!(join(&mut cluster, 1), KEYS - 21);
}

#[test]
fn a_node_whose_disk_is_too_small_stands_by_until_it_has_room() {
    let mut cluster = filled(2, Config::default().consistency, Bugs::default());
    cluster.world.join(2, 0);
    cluster.world.run_for(Duration::from_millis(50));
    cluster.world.hosts[2].fill_disk(true);
    cluster.node(2).capacity.note_free_space(0);
    cluster.rest(8);
    assert!(cluster.node(2).planner.is_standing_by());
    assert_eq!(cluster.node(2).status.redundancy().under_replicated, 64);
    assert_eq!(cluster.put(KEYS - 20..KEYS + 20), 40);
    cluster.world.hosts[2].fill_disk(false);
    cluster.node(2).capacity.note_free_space(1 << 30);
    cluster.rest(10);
    assert_eq!((cluster.node(2).replica().usage().keys, cluster.wrong_keys()), (KEYS, Vec::new()));
}

#[test]
fn a_leave_onto_a_nearly_full_disk_is_refused() {
    let mut cluster = Cluster::start_with(2, Config { replicas: 1, ..Config::default() }, Bugs::default());
    cluster.put(0..KEYS);
    for (free_bytes, fits) in [(0, false), (1 << 30, true)] {
        cluster.node(0).capacity.note_free_space(free_bytes);
        cluster.rest(2);
        assert_eq!(cluster.node(1).planner.begin_leaving().is_ok(), fits);
    }
}
