//! Which logs count as data.

use super::*;
use crate::cluster::membership::Name;
use crate::node::metadata::identity::StoredIdentity;

const NOW: Instant = Instant::from_nanos(1_000_000_000);

/// Whether the next process has data by its replay, and by a look at the newest state.
fn has_data_after(workload: impl Fn(&Node)) -> [bool; 2] {
    let mut disk = Disk::small();
    let (node, mut plane) = start_with(&Config::default(), &mut disk, NOW).expect("a new log");
    // What 0.6.0 stores at the second start of a node that has never joined.
    let identity = StoredIdentity {
        me: Name::at(Config::default().listen, 0).into(),
        directory: 1,
        mode: Default::default(),
        separate_cluster: String::new(),
        members: Vec::new(),
        forgotten: Vec::new(),
        former: Vec::new(),
        generations: Vec::new(),
    };
    node.metadata.recall(NOW, identity);
    workload(&node);
    let later = NOW + Duration::from_secs(1);
    for now in [NOW, later] {
        while let Some(task) = plane.next_task(now) {
            let outcome = disk.execute(&task);
            plane.on_done(now, task, outcome);
        }
    }
    let (peeked, _) = PersistedState::peek(&mut disk).expect("it is intact").expect("it was written");
    let (next, _) = start_with(&Config::default(), &mut disk, later).expect("it is intact");
    [next.metadata.persisted().has_data(), peeked.has_data()]
}

#[test]
fn a_stored_identity_is_data_only_beside_records_or_cluster_state() {
    assert_eq!(has_data_after(|_| {}), [false; 2]);
    assert_eq!(has_data_after(|node| assert!(write(node, 1, 1, Some(b"v"), |_| true))), [true; 2]);
    let join = |node: &Node| {
        let identity = node.metadata.persisted().identity.expect("it was recalled");
        node.metadata.note_cluster(NOW, 0, 3, identity);
    };
    assert_eq!(has_data_after(join), [true; 2]);
}
