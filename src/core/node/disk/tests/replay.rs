//! Bucketed replay against a model that applies the same log one entry at a time.

use super::*;
use crate::cluster::placement::key_hash;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use violet_store::log::load;
use violet_store::storage::Meta;
use violet_store::storage::digest::Digest;

/// A key's last entry.
struct Expected {
    meta: Meta,
    value: Vec<u8>,
    epoch: u64,
    entry_bytes: u64,
}

fn config(partitions_log2: u8) -> Config {
    Config { partitions_log2, ..Config::default() }
}

/// A log of writes, deletes, dropped records and dropped partitions, with 256 partitions.
fn random_log() -> Disk {
    let (mut disk, now, mut random) = (Disk::small(), Instant::ZERO, StdRng::seed_from_u64(1));
    let (node, mut plane) = start_with(&config(8), &mut disk, now).expect("a new log");
    for time in 1..=50_000_u64 {
        // A few hot keys change many times per window.
        let number: u32 = random.random_range(0..if time % 4 == 0 { 20 } else { 12_000 });
        let key = Key::parse(&number.to_le_bytes()).expect("a key");
        let partition = node.view().partition_of(key.as_bytes());
        let value = vec![time as u8; random.random_range(0..1_200)];
        match random.random_range(0..1_000) {
            0..2 => node.replica.forget_partition(partition),
            2..100 => node.replica.forget_record(partition, &key, Version { time, writer: 1 }),
            100..250 => assert!(write(&node, number, time, None, |_| true)),
            _ => assert!(write(&node, number, time, Some(&value), |_| true)),
        }
        while let Some(task) = (time % 200 == 0).then(|| plane.next_task(now)).flatten() {
            let outcome = disk.execute(&task);
            plane.on_done(now, task, outcome);
        }
    }
    disk
}

fn replay_sequentially(disk: &mut Disk) -> BTreeMap<Vec<u8>, Expected> {
    let (log, mut records) = (Log::new(0, 0), BTreeMap::new());
    let mut apply = |entry: &Entry<'_>| match *entry {
        Entry::Record { key, version, value, .. } => {
            let mut encoded = Vec::new();
            entry.encode(&mut encoded);
            let meta = Meta { removed: value.is_none(), ..Meta::of_tombstone(version) };
            let (value, entry_bytes) = (value.unwrap_or_default().bytes.to_vec(), encoded.len() as u64);
            records.insert(
                key.as_bytes().to_vec(),
                Expected { meta, value, epoch: log.append(entry), entry_bytes },
            );
        }
        Entry::Gone { key } => drop(records.remove(key.as_bytes())),
        Entry::Forgotten { partitions_log2, partition } => {
            records.retain(|key, _| key_hash(key) >> (64 - partitions_log2) != u64::from(partition));
        }
        Entry::Done { .. }
        | Entry::Cluster { .. }
        | Entry::Strict { .. }
        | Entry::Floor { .. }
        | Entry::Unreplicated { .. }
        | Entry::Receipts { .. }
        | Entry::LateValue { .. }
        | Entry::StrictNote { .. }
        | Entry::Number { .. } => {}
    };
    let loaded = load(disk, &log, &mut |entries| {
        entries.iter().for_each(&mut apply);
        Ok(())
    });
    loaded.expect("nothing is damaged");
    records
}

fn check_records(node: &Node, expected: &BTreeMap<Vec<u8>, Expected>) {
    let mut digests = vec![Digest::default(); node.view().partitions().into()];
    for (key, record) in expected {
        let (partition, key, mut value) =
            (node.view().partition_of(key), Key::parse(key).expect("a key"), Vec::new());
        assert_eq!(node.replica.read(partition, &key, &mut value), Ok(Some(record.meta)), "{key:?}");
        assert_eq!(value, record.value, "{key:?}");
        digests[usize::from(partition)].add(&key, &record.meta);
    }
    let usage = node.replica.usage();
    assert_eq!(usage.keys + usage.tombstones, expected.len());
    assert!((0..).zip(digests).all(|(partition, digest)| node.replica.digest(partition) == digest));
}

/// Compacting an epoch must append exactly the records whose last entry is in it.
fn check_epochs(node: &Node, log: &Log, expected: &BTreeMap<Vec<u8>, Expected>) {
    let mut epochs: BTreeMap<u64, u64> = BTreeMap::new();
    expected.values().for_each(|record| *epochs.entry(record.epoch).or_default() += record.entry_bytes);
    assert!(3 <= epochs.len(), "{epochs:?}");
    // Compaction moves records to the newest epoch, so that one comes first.
    for (epoch, bytes) in epochs.into_iter().rev() {
        let start = log.end();
        for partition in 0..node.view().partitions() {
            let mut cursor = Some(Cursor::default());
            while let Some(at) = cursor {
                cursor = node.replica.compact(partition, epoch, at);
            }
        }
        assert_eq!(log.end() - start, bytes, "epoch {epoch}");
    }
}

#[test]
fn bucketed_replay_equals_sequential_replay() {
    let mut disk = random_log();
    let expected = replay_sequentially(&mut disk);
    for partitions_log2 in [8, 6, 11] {
        let (node, plane) = start_with(&config(partitions_log2), &mut disk, Instant::ZERO).expect("it loads");
        check_records(&node, &expected);
        check_epochs(&node, &plane.log, &expected);
    }
}
