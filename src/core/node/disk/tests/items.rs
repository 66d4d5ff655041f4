//! Replay with expired items, in a cache, and with floors.

use super::*;
use crate::replica::floors::Floors;
use violet_base::config::WhenFull;
use violet_wire::bulk::item::Item;

const KEYS: usize = 1_500;

fn at(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds)
}

fn config(memory_mib: u64) -> Config {
    Config { memory_mib, partitions_log2: 6, ..Config::default() }
}

fn run(plane: &mut DiskPlane, disk: &mut Disk, now: Instant) {
    while let Some(task) = plane.next_task(now) {
        let outcome = disk.execute(&task);
        plane.on_done(now, task, outcome);
    }
}

/// A directory with 13 MB of items, of which all but 100 expire after 10 s.
fn filled() -> Disk {
    let mut disk = Disk::small();
    let (node, mut plane) = start_with(&config(64), &mut disk, at(0)).unwrap();
    node.replica.raise_floor(1);
    for number in 0..KEYS {
        let (key, mut bytes) = (Key::parse(&number.to_le_bytes()).unwrap(), Vec::new());
        let expires_at = if number < 100 { 0 } else { 10_000 };
        Item { expires_at, token: 1, value: &[7; 9_000], ..Item::default() }.encode(&mut bytes);
        let (version, value) =
            (Version { time: 2 + number as u64, writer: 1 }, Some(Value { bytes: &bytes, version: 0 }));
        let write = Write { key, version, value, form: Form::Item, request: RequestKey(0) };
        node.replica.replace(node.view().partition_of(key.as_bytes()), &write);
    }
    run(&mut plane, &mut disk, at(0));
    disk
}

fn has(node: &Node, number: usize) -> bool {
    let key = Key::parse(&number.to_le_bytes()).unwrap();
    node.replica.meta(node.view().partition_of(key.as_bytes()), &key).is_some()
}

#[test]
fn expired_items_are_dropped_only_if_the_log_does_not_fit_with_them() {
    let mut disk = filled();
    for small in [config(20), Config { values: Values::Disk, disk_mib: 16, ..config(20) }] {
        assert!(start_with(&small, &mut disk, at(5)).is_err());
        let (node, _) = start_with(&small, &mut disk, at(11)).unwrap();
        assert!((0..100).all(|number| has(&node, number)));
    }
    assert_eq!(start_with(&config(64), &mut disk, at(11)).unwrap().0.replica.usage().keys, KEYS);
}

#[test]
fn a_smaller_cache_evicts_its_oldest_keys() {
    let cache = Config { when_full: WhenFull::Evict, ..config(20) };
    let mut disk = filled();
    let (node, _) = start_with(&cache, &mut disk, at(5)).unwrap();
    assert!(!has(&node, 0) && (KEYS / 2..KEYS).all(|number| has(&node, number)));
}

#[test]
fn a_refusal_names_the_smallest_disk_that_works() {
    let mut disk = filled();
    let mut start = |disk_mib| {
        start_with(&Config { values: Values::Disk, disk_mib, ..config(20) }, &mut disk, at(5)).map(drop)
    };
    let Err(Damage::Refused { source: ReplayError::DiskLimit { needed_mib }, .. }) = start(16) else {
        panic!()
    };
    assert!(start(needed_mib).is_ok() && start(needed_mib - 1).is_err());
}

#[test]
fn a_floor_without_a_scope_holds_until_a_merge() {
    let mut disk = filled();
    let (node, mut plane) = start_with(&config(64), &mut disk, at(1)).unwrap();
    let mut persisted = node.metadata.persisted();
    persisted.cluster = 7;
    node.metadata.restore(persisted);
    node.replica.raise_floor(20);
    node.metadata.persist_all();
    run(&mut plane, &mut disk, at(1));

    let (node, mut plane) = start_with(&config(64), &mut disk, at(2)).unwrap();
    assert!(node.replica.eviction.floors() == Floors::from_iter([(7, 20)]) && !has(&node, 0));
    node.replica.sweep_evicted();
    node.replica.widen_scope(&Floors::from_iter([(8, 0)]));
    node.metadata.persist_all();
    (2..200).for_each(|seconds| run(&mut plane, &mut disk, at(seconds)));

    let (node, _) = start_with(&config(64), &mut disk, at(200)).unwrap();
    assert_eq!((node.replica.eviction.floor(), node.replica.usage().keys), (1, KEYS - 19));
}
