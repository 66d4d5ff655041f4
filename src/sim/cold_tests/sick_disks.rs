//! What a node with a hung or full disk still does for its clients.

use super::*;
use crate::config::Durability;
use crate::ids::MemberId;
use crate::sim::host::DiskState;
use violet_client::members::paging::Summary;
use violet_client::members::snapshot::{self, Refusal};

#[test]
fn a_hung_disk_sends_snapshots_and_dumps_to_the_other_copies() {
    let config = Config { durability: Durability::Sync, ..Config::default() };
    let mut cluster = Cluster::start_with(3, config, Bugs::default());
    cluster.rest(3);
    cluster.world.set_disk(2, DiskState::Hung);
    let refusal = |node: &Node, action| {
        let (request, mut response) = (snapshot::Request { pin: 1, action }.encode(), Vec::new());
        node.answer_snapshot(&request, &mut |_, _, _| panic!("this read would hang"), &mut response);
        assert_eq!(node.bulk_commit_offset(MemberId::PROGRAM, &request), None);
        Refusal::of_code(response[0])
    };
    let holds_dump =
        |node: &Node| node.bulk_commit_offset(MemberId::PROGRAM, &Summary::request(&[0])).is_some();
    assert_eq!(refusal(cluster.node(2), snapshot::Action::Pin), None);
    assert!(holds_dump(cluster.node(2)));
    cluster.rest(4);
    assert_eq!(refusal(cluster.node(2), snapshot::Action::Renew), Some(Refusal::ReadOnly));
    assert!(!holds_dump(cluster.node(2)));
}
