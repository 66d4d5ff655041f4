//! Tests of the engine in memory: limits, partitions, and what the files beside share.

mod log;
mod memory;
mod model;
mod paging;
mod replay;
mod sets;
mod threads;
mod tiered;
mod tombstones;
mod victims;

use super::shard::SWEEP_MAX;
use super::*;
use crate::storage::chunks::{CHUNK_BYTES, Chunks};
use crate::storage::digest::{ALL_LEAVES, leaf_of};
use crate::storage::siblings::{CausalContext, Dot, Siblings};
use crate::storage::{Budget, Existing, Intent};
use proptest::prelude::*;
use std::collections::BTreeMap;
use violet_wire::Value;

const PARTITIONS: u16 = 64;

fn engine(bytes: usize) -> (Ram, Arc<Budget>) {
    let budget = Arc::new(Budget::new(bytes));
    (Ram::new(Chunks::new(Arc::clone(&budget), 0, true), 1, None), budget)
}

fn partition_of(number: u32) -> u16 {
    number as u16 % PARTITIONS
}

fn agree_on_all(engine: &Ram, up_to: u64) {
    (0..PARTITIONS).for_each(|partition| engine.agree(partition, up_to));
}

fn key(number: u32) -> Key {
    Key::parse(&number.to_le_bytes()).expect("four bytes are a key")
}

fn at(time: u64) -> Version {
    Version { time, writer: 1 }
}

fn put(engine: &Ram, number: u32, time: u64, bytes: &[u8]) -> Written {
    let value = Some(Value { bytes, version: 7 });
    engine.write(
        partition_of(number),
        &key(number),
        &Record { version: at(time), value, ..Record::default() },
        false,
    )
}

fn remove(engine: &Ram, number: u32, time: u64) -> Written {
    engine.write(
        partition_of(number),
        &key(number),
        &Record { version: at(time), ..Record::default() },
        false,
    )
}

fn get(engine: &Ram, number: u32) -> Option<Vec<u8>> {
    let mut value = Vec::new();
    let meta = engine.read(partition_of(number), &key(number), &mut value).expect("it is in memory")?;
    (!meta.removed).then_some(value)
}

/// A value whose bytes depend on the key and on their position.
fn pattern(number: u32, length: usize) -> Vec<u8> {
    // A prime period, so that misplaced pieces show.
    let period: Vec<u8> =
        (0..61).map(|at| (number.wrapping_add(at).wrapping_mul(0x9e37_79b1) >> 24) as u8).collect();
    let mut bytes = period.repeat(length.div_ceil(period.len()));
    bytes.truncate(length);
    bytes
}

/// What a scan visits, each key once.
fn scanned(engine: &Ram, partition: u16, leaves: u32) -> BTreeMap<Vec<u8>, (u64, bool)> {
    let mut records = BTreeMap::new();
    engine.scan(partition, leaves, &mut |key, meta| {
        let twice = records.insert(key.as_bytes().to_vec(), (meta.version.time, meta.removed));
        assert_eq!(twice, None, "{key:?}");
    });
    records
}

/// Records of one partition, which holds `count` of them: their numbers.
fn numbers_of(partition: u16, count: u32) -> impl Iterator<Item = u32> {
    (0..count).map(move |at| u32::from(partition) + u32::from(PARTITIONS) * at)
}

#[test]
fn the_newest_write_wins_in_any_order() {
    let (engine, _) = engine(8 << 20);
    assert_eq!(put(&engine, 1, 5, b"five"), Written::Stored { existed: false });
    assert_eq!(put(&engine, 1, 4, b"four"), Written::Older { existed: true });
    assert_eq!(put(&engine, 1, 5, b"again"), Written::Older { existed: true });
    assert_eq!(remove(&engine, 1, 6), Written::Stored { existed: true });
    assert_eq!(put(&engine, 1, 5, b"late"), Written::Older { existed: false });
    assert_eq!(get(&engine, 1), None);
    assert_eq!(put(&engine, 1, 7, b"seven"), Written::Stored { existed: false });
    assert_eq!(get(&engine, 1).as_deref(), Some(&b"seven"[..]));
    engine.undo(partition_of(1), &key(1), at(6));
    assert_eq!(get(&engine, 1).as_deref(), Some(&b"seven"[..]));
    engine.undo(partition_of(1), &key(1), at(7));
    assert_eq!(engine.meta(partition_of(1), &key(1)), None);
}

#[test]
fn at_the_limit_new_keys_are_refused_and_overwrites_and_removals_are_not() {
    let (engine, _) = engine(64 << 20);
    let value = vec![3; 10_000];
    let stored = (0..).take_while(|number| put(&engine, *number, 1, &value) != Written::NoSpace).count();
    assert!(5_400 < stored, "{stored} values of 10,000 bytes in 64 MiB");
    for number in 0..stored as u32 {
        assert_eq!(put(&engine, number, 2, &value), Written::Stored { existed: true });
    }
    for number in 0..stored as u32 {
        assert_eq!(remove(&engine, number, 3), Written::Stored { existed: true });
    }
    let again = (0..).take_while(|number| put(&engine, *number, 4, &value) != Written::NoSpace).count();
    assert!(stored <= again + stored / 50, "{again} of {stored} fit again");
}

#[test]
fn room_that_was_promised_is_there_for_that_key_and_for_a_while() {
    const SECOND: u64 = 1_000_000_000;
    const SMALL: u32 = 100;
    let (engine, _) = engine(16 << 20);
    (0..SMALL).for_each(|number| assert_ne!(put(&engine, number, 1, b"small"), Written::NoSpace));
    let large = vec![7; 10_000];
    (SMALL..).take_while(|number| put(&engine, *number, 1, &large) != Written::NoSpace).count();
    // One after the other until there is no room, and the last that had some again, which changes nothing.
    let keep =
        |number: u32, now: u64| engine.reserve_memory(partition_of(number), &key(number), large.len(), now);
    let kept = (0..SMALL).take_while(|number| keep(*number, 1)).count() as u32;
    assert!((2..SMALL).contains(&kept), "{kept}");
    assert!(keep(kept - 1, 1) && !keep(kept, 1));
    let grow = |number: u32, now: u64| put(&engine, number, now, &large);
    assert_eq!(grow(kept, 2), Written::NoSpace, "what is left belongs to others");
    assert_eq!(get(&engine, kept).as_deref(), Some(&b"small"[..]));
    (1..kept).for_each(|number| assert_eq!(grow(number, 2), Written::Stored { existed: true }));
    assert!(!keep(kept, 2) && keep(kept, 2 + 2 * SECOND), "the promise to key 0 has ended");
    assert_eq!(grow(kept, 3 + 2 * SECOND), Written::Stored { existed: true });
}

#[test]
fn removed_small_values_make_room_for_large_ones() {
    let (engine, _) = engine(32 << 20);
    agree_on_all(&engine, u64::MAX);
    let small = (0..).take_while(|number| put(&engine, *number, 1, b"x") != Written::NoSpace).count();
    for number in 0..small as u32 {
        assert_eq!(remove(&engine, number, 2), Written::Stored { existed: true });
    }
    let large = vec![7; 10_000];
    let fill = |from: u32, time: u64| {
        (from..).take_while(|number| put(&engine, *number, time, &large) != Written::NoSpace).count()
    };
    let at_once = fill(1_000_000, 3);
    while 0 < engine.collect(Tombstone::Delete, 3) {}
    let later = fill(2_000_000, 3);
    assert!(at_once < 200 && 2_000 < later, "{at_once} at once, {later} later");
}

#[test]
fn wiping_and_sweeping_give_the_memory_back() {
    let (engine, budget) = engine(16 << 20);
    (0..2_000).for_each(|number| assert_ne!(put(&engine, number, 1, &[1; 1_000]), Written::NoSpace));
    (0..1_000).for_each(|number| assert_ne!(remove(&engine, number, 2), Written::NoSpace));
    put(&engine, 0, 3, b"back");
    assert_eq!((engine.usage().keys, engine.usage().tombstones), (1_001, 999));
    engine.sweep(2, usize::MAX);
    assert_eq!(engine.usage().tombstones, 999, "none is older than 2");
    engine.sweep(3, usize::MAX);
    assert_eq!(engine.usage().tombstones, 999, "nothing is agreed");
    agree_on_all(&engine, 2);
    (0..1_000 / SWEEP_MAX + 1).for_each(|_| _ = engine.sweep(3, usize::MAX));
    assert_eq!((engine.usage().keys, engine.usage().tombstones), (1_001, 0));
    assert_eq!(get(&engine, 0).as_deref(), Some(&b"back"[..]));
    assert_eq!(budget.used_bytes(), engine.usage().held_bytes);
    wipe_and_check(&engine, &budget, 0);
}

/// Checks that a wipeout returns all memory but room for the next writes.
fn wipe_and_check(engine: &Ram, budget: &Budget, others_bytes: usize) {
    engine.wipe();
    let held_bytes = engine.pool.held_bytes();
    assert!(engine.pool.is_unused() && held_bytes <= 2 * CHUNK_BYTES, "{held_bytes}");
    assert_eq!(engine.usage(), Usage { held_bytes, ..Usage::default() });
    assert_eq!(budget.used_bytes(), others_bytes + held_bytes);
}

#[test]
fn a_wiped_engine_takes_writes_although_others_took_the_freed_memory() {
    let (engine, budget) = engine(16 << 20);
    assert!((0..20_000).any(|number| put(&engine, number, 1, &[1; 1_000]) == Written::NoSpace));
    wipe_and_check(&engine, &budget, 0);
    budget.charge(budget.limit_bytes() - budget.used_bytes());
    assert!((0..500).all(|number| put(&engine, number, 2, &[1; 1_000]) != Written::NoSpace));
}

proptest! {
    #[test]
    fn it_holds_what_a_map_would_hold(
        steps in proptest::collection::vec((0u32..20, 0usize..9_000, any::<u8>()), 1..200),
    ) {
        let (engine, budget) = engine(8 << 20);
        let mut model: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
        for (time, (number, length, fill)) in (1u64..).zip(steps) {
            if fill < 40 {
                remove(&engine, number, time);
                model.remove(&number);
            } else {
                let bytes: Vec<u8> = (0..length).map(|at| (at as u8) ^ fill).collect();
                prop_assert!(put(&engine, number, time, &bytes) != Written::NoSpace);
                model.insert(number, bytes);
            }
        }
        for number in 0..20 {
            prop_assert_eq!(get(&engine, number), model.get(&number).cloned());
        }
        prop_assert_eq!(engine.usage().keys, model.len());
        prop_assert_eq!(budget.used_bytes(), engine.usage().held_bytes);
    }
}

#[test]
fn a_forgotten_partition_is_gone_and_its_memory_serves_others() {
    let (engine, budget) = engine(16 << 20);
    let value = vec![1; 1_000];
    let fill = |partition: u16| {
        numbers_of(partition, u32::MAX / 64)
            .take_while(|n| put(&engine, *n, 1, &value) != Written::NoSpace)
            .count()
    };
    let stored = fill(3);
    assert_eq!((fill(4), engine.partitions_held()), (0, vec![3]));
    engine.forget_partition(3);
    assert_eq!((engine.partitions_held(), engine.digest(3)), (vec![], Digest::default()));
    assert_eq!((engine.usage().keys, engine.usage().payload_bytes), (0, 0));
    assert_eq!(budget.used_bytes(), engine.usage().held_bytes);
    assert_eq!((fill(4), engine.partitions_held()), (stored, vec![4]));
}

#[test]
fn a_detached_partition_is_empty_at_once_and_is_freed_in_steps() {
    let (engine, budget) = engine(16 << 20);
    for partition in [3, 4] {
        numbers_of(partition, 1_000).for_each(|number| _ = put(&engine, number, 1, b"x"));
    }
    engine.detach_partition(3);
    assert_eq!((engine.partitions_held(), engine.usage().keys), (vec![4], 2_000));
    for expected in [(600, 1_400), (401, 1_000), (0, 1_000)] {
        assert_eq!((engine.free_detached(600), engine.usage().keys), expected);
    }
    assert_eq!(budget.used_bytes(), engine.usage().held_bytes);
}

#[test]
fn partitions_without_records_cost_next_to_nothing() {
    let (engine, budget) = engine(512 << 20);
    (0..1 << 14).for_each(|partition| engine.agree(partition, 1));
    let slots_bytes = budget.used_bytes();
    assert!(slots_bytes <= 64 << 14, "{slots_bytes}");
    for partition in 0..1 << 14 {
        let value = Some(Value { bytes: b"x", version: 0 });
        let record = Record { version: at(1), value, ..Record::default() };
        assert_ne!(engine.write(partition, &key(0), &record, false), Written::NoSpace);
    }
    let chunk_bytes = engine.pool.held_bytes();
    assert!(budget.used_bytes() - chunk_bytes <= 512 << 14, "{}", budget.used_bytes() - chunk_bytes);
    (0..1 << 14).for_each(|partition| _ = engine.undo(partition, &key(0), at(1)));
    assert_eq!(engine.usage().live_bytes, slots_bytes);
    assert!(
        budget.used_bytes() - chunk_bytes <= slots_bytes + chunk_bytes / 1_000,
        "only the page bounds stay"
    );
}

#[test]
fn an_index_shrinks_with_what_it_holds() {
    let (engine, budget) = engine(64 << 20);
    let numbers: Vec<u32> = numbers_of(0, 20_000).collect();
    numbers.iter().for_each(|number| assert_ne!(put(&engine, *number, 1, b"x"), Written::NoSpace));
    let full = budget.used_bytes();
    numbers[100..].iter().for_each(|number| _ = engine.undo(0, &key(*number), at(1)));
    assert_eq!(scanned(&engine, 0, ALL_LEAVES).len(), 100);
    assert!(numbers[..100].iter().all(|number| get(&engine, *number).is_some()));
    assert!(100_000 < full - budget.used_bytes(), "{full} and then {}", budget.used_bytes());
    assert_eq!(budget.used_bytes(), engine.usage().held_bytes);
}

#[test]
fn nothing_is_written_between_a_precondition_and_its_write() {
    let (engine, _) = engine(32 << 20);
    let shard_is_locked = || engine.place(0).0.try_lock().is_none();
    for expected in 1..=3 {
        let written = engine.write_if(0, &key(0), Record::default(), &mut |meta| {
            assert!(shard_is_locked());
            Some(at(meta.map_or(0, |meta| meta.version.time) + 1))
        });
        assert_eq!(written, Some(Written::Stored { existed: false }));
        assert_eq!(engine.write_if(0, &key(0), Record::default(), &mut |_| None), None);
        assert_eq!(engine.meta(0, &key(0)).map(|meta| meta.version), Some(at(expected)));
    }
}

#[test]
fn prefetch_accepts_absent_keys_long_batches_and_locked_shards() {
    let (engine, _) = engine(32 << 20);
    put(&engine, 1, 1, b"x");
    let (before, key) = (engine.usage(), key(1));
    let keys: Vec<_> = [u16::MAX].into_iter().chain(0..100).map(|partition| (partition, &key)).collect();
    let locked = engine.shards[0].lock();
    (0..keys.len()).for_each(|count| engine.prefetch(&keys[..count], Intent::Write));
    drop(locked);
    assert_eq!(engine.usage(), before);
}

#[test]
fn a_partition_can_be_refilled_while_its_old_records_are_freed() {
    let (engine, _) = engine(8 << 20);
    numbers_of(0, 500).for_each(|number| _ = put(&engine, number, 1, &[0; 900]));
    engine.shards[0].lock().forget(0, 0);
    for number in numbers_of(0, 200) {
        assert_eq!(put(&engine, number, 1, &pattern(number, 900)), Written::Stored { existed: false });
        engine.shards[0].lock().free_doomed(3);
    }
    assert_eq!(engine.usage().keys, 200);
    assert!(numbers_of(0, 200).all(|number| get(&engine, number) == Some(pattern(number, 900))));
}
