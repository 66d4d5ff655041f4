//! What a node with a hung or full disk still does for its clients.

use super::*;
use violet_base::config::{Consistency, Durability};
use violet_base::ids::MemberId;
use violet_client::members::paging::Summary;
use violet_sim::world::host::DiskState;
use violet_store::log::Entry;

#[test]
fn a_hung_disk_sends_snapshots_and_dumps_to_the_other_copies() {
    let config = Config { durability: Durability::Sync, ..Config::default() };
    let mut cluster = Cluster::start_with(3, config, Bugs::default());
    cluster.rest(3);
    cluster.world.set_disk(2, DiskState::Hung);
    let holds_dump =
        |node: &Node| node.bulk.bulk_commit_offset(MemberId::PROGRAM, &Summary::request(&[0])).is_some();
    cluster.node(2).replica().journal.note(&Entry::Floor { time: 0 });
    assert!(holds_dump(cluster.node(2)));
    cluster.rest(4);
    assert!(!holds_dump(cluster.node(2)));
}

/// A strict node with a small disk, on which no completion record expires.
fn small_strict_node(values: Values) -> Cluster {
    let config = Config {
        consistency: Consistency::Strict,
        partitions_log2: 6,
        data: Some("data".into()),
        values,
        durability: Durability::Sync,
        reply_window_ms: 60_000,
        ..Config::default()
    };
    let mut cluster = Cluster::launch(1, &config, Bugs::default());
    cluster.put(0..20);
    cluster.world.hosts[0].limit_disk(12);
    cluster
}

#[test]
fn a_full_strict_node_compacts_within_the_reply_window_and_still_detects_retries() {
    let (id, mut remove) = (MessageId((1_u128 << 127).to_be_bytes()), Vec::new());
    wire::encode_request(
        &Request { format: Format::Protobuf, id, operation: Operation::Remove { key: key(0) } },
        &mut remove,
    );
    for values in [Values::Disk, Values::Memory] {
        let mut cluster = small_strict_node(values);
        cluster.world.send_by_hand(0, 7_000, 0, remove.clone());
        cluster.rest(1);
        (0..50).for_each(|_| assert_eq!(cluster.put(0..20), 20));
        cluster.restart();
        cluster.world.send_by_hand(0, 7_000, 0, remove.clone());
        cluster.rest(1);
        assert_eq!(cluster.wrong_keys(), [], "{values:?}");
    }
}

#[test]
fn too_many_completion_records_make_a_full_strict_node_wait() {
    let mut cluster = small_strict_node(Values::Disk);
    cluster.remove(100..1_600);
    let mut answers = (0..50).flat_map(|_| cluster.ask(0..20, put_of));
    assert!(answers.any(|(.., seen)| seen == Seen::Nothing));
}
