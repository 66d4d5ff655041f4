//! What `violet-client dump` and `load` stand on: whole partitions, read from a cluster of real processes and brought back.
#![cfg(target_os = "linux")]

use crate::fixture::{Process, cluster, ports};
use std::collections::BTreeMap;
use std::sync::Arc;
use violet_client::members::questions::{Copied, Kept};
use violet_client::members::whole::Members;
use violet_client::members::{Version, key};
use violet_client::wire::Value;
use violet_client::{Client, servers};

/// A record as it was read: its version, the client's, its bytes, and whether it is a set of siblings.
type Read = (Version, i32, Vec<u8>, bool);

fn read_all(members: &mut Members, partitions: usize) -> BTreeMap<Vec<u8>, Read> {
    let partitions: Vec<u16> = (0..partitions).map(|partition| partition as u16).collect();
    let mut read = BTreeMap::new();
    let unread = members.read(
        &partitions,
        |_| true,
        |copied| {
            let Value { bytes, version } = copied.value.expect("no removals");
            let record = (copied.version, version, bytes.to_vec(), copied.is_set);
            assert_eq!(read.insert(copied.key.as_bytes().to_vec(), record), None, "a key comes once");
        },
    );
    assert_eq!(unread, 0);
    read
}

#[test]
fn what_was_read_comes_back_and_replaces_nothing_newer() {
    let directory = tempfile::tempdir().expect("a directory");
    let _cluster = Process::start_cluster(&mut cluster(3, ports::free(3), directory.path()));
    let list = directory.path().join("servers.txt");
    let servers = servers::load(list.to_str().expect("text")).expect("a list");
    let addresses: Vec<_> = servers.iter().map(|server| server.address).collect();
    let mut client = Client::new(addresses.clone()).expect("a client");
    for number in 0..500 {
        client.put(format!("k{number}").as_bytes(), &vec![7; number], number as i32).expect("stored");
    }
    for value in [b"one", b"two"] {
        client.put_with_context(b"siblings", value, 0, b"").expect("stored");
    }
    client.remove(b"k3").expect("removed");

    let placement = Arc::new(client.fetch_placement(addresses[0]).expect("a table"));
    let cluster_key = key::read(&directory.path().join("cluster.key")).expect("a key");
    assert!(Members::new(Arc::clone(&placement), [1; 32]).latest().is_err(), "it is another key");
    let mut members = Members::new(Arc::clone(&placement), cluster_key);
    let before = read_all(&mut members, placement.partitions());
    assert_eq!(before.len(), 500);
    assert!(before[&b"siblings"[..]].3 && !before.contains_key(&b"k3"[..]));

    for address in addresses {
        client.wipeout(address).expect("it answers");
    }
    assert!(read_all(&mut members, placement.partitions()).is_empty());
    client.put(b"k4", b"newer", 0).expect("stored");
    let copied = |(name, (version, number, bytes, is_structured)): (&Vec<u8>, &Read)| {
        let partition = placement.partition_of(name) as u16;
        let key = violet_client::Key::parse(name).expect("a key");
        // The bytes live as long as what was read.
        let value = Some(Value { bytes: Box::leak(bytes.clone().into_boxed_slice()), version: *number });
        Copied { partition, key, version: *version, value, is_set: *is_structured }
    };
    let records: Vec<Copied<'_>> = before.iter().map(copied).collect();
    let kept = members.store(&records).expect("all answer");
    let newer = before.keys().zip(&kept).filter(|(_, kept)| **kept == Kept::Newer).map(|(name, _)| name);
    assert_eq!(newer.collect::<Vec<_>>(), [b"k4"]);
    assert_eq!(client.get(b"k4").expect("it answers").map(|stored| stored.bytes), Some(b"newer".to_vec()));
    let stored = client.get(b"k499").expect("it answers").expect("it is back");
    assert_eq!((stored.bytes.len(), stored.version), (499, 499));
    let siblings = client.get_siblings(b"siblings").expect("it answers").expect("they are back");
    assert_eq!(siblings.values.len(), 2);
    assert_eq!(members.store(&records).expect("all answer"), kept, "a second time changes nothing");
}
