//! Memory accounting, and what deletes give back.

use super::*;

#[test]
fn live_bytes_follow_the_records_and_partition_sizes_add_up() {
    let (engine, _) = engine(64 << 20);
    agree_on_all(&engine, u64::MAX);
    let empty = engine.usage().live_bytes;
    let check = |records: usize, cost: usize| {
        let sizes = (0..PARTITIONS).map(|partition| engine.size(partition));
        assert!(sizes.clone().all(|size| size.records == records / usize::from(PARTITIONS)));
        let bytes: usize = sizes.map(|size| size.live_bytes).sum();
        assert_eq!(engine.usage().live_bytes, empty + bytes);
        let in_slabs = records * cost;
        assert!((in_slabs..=in_slabs + 48 * records).contains(&bytes), "{bytes} for {in_slabs}");
    };
    for (time, value_bytes, cost) in [(1, 1_000, 1_051), (2, 100, 137)] {
        (0..6_400).for_each(|number| {
            assert_ne!(put(&engine, number, time, &vec![1; value_bytes]), Written::NoSpace)
        });
        check(6_400, cost);
    }
    (0..6_400).for_each(|number| assert_ne!(remove(&engine, number, 3), Written::NoSpace));
    check(6_400, 64);
    engine.sweep(4, usize::MAX);
    check(0, 0);
}

#[test]
fn deletes_end_a_shortage_and_return_chunks() {
    let (engine, budget) = engine(64 << 20);
    let fill = |time| {
        (0..).take_while(|number| put(&engine, *number, time, &[1; 9_000]) != Written::NoSpace).count() as u32
    };
    let stored = fill(1);
    engine.sweep(0, usize::MAX);
    assert!(engine.is_short());
    (0..stored / 2).for_each(|number| assert_ne!(remove(&engine, number, 2), Written::NoSpace));
    engine.sweep(0, usize::MAX);
    assert!(!engine.is_short());
    assert_eq!((fill(3), engine.is_short()), (stored, true));
    (0..stored).for_each(|number| assert_ne!(remove(&engine, number, 4), Written::NoSpace));
    agree_on_all(&engine, 4);
    (0..2).for_each(|_| _ = engine.sweep(5, usize::MAX));
    assert_eq!(budget.used_bytes() / CHUNK_BYTES, 2, "the slack and the hysteresis");
}

#[test]
fn scattered_deletes_free_memory_for_any_size_and_shard() {
    let (engine, budget) = engine(16 << 20);
    let mut kept = Vec::new();
    for (round, length) in (0..).zip([100, 9_000, 0, 700, 60_000, 250]) {
        let numbers = numbers_of(round, u32::MAX / 64);
        let stored: Vec<u32> =
            numbers.take_while(|n| put(&engine, *n, 1, &pattern(*n, length)) != Written::NoSpace).collect();
        assert!(engine.capacity_bytes() - CHUNK_BYTES < engine.usage().live_bytes, "{length}");
        for group in stored.chunks(16) {
            kept.push((group[0], length));
            group[1..].iter().for_each(|number| _ = engine.undo(round, &key(*number), at(1)));
        }
        (0..4).for_each(|_| _ = engine.sweep(0, usize::MAX));
        assert!(budget.used_bytes() < engine.usage().live_bytes + 2 * CHUNK_BYTES, "{length}");
    }
    assert!(kept.iter().all(|&(number, length)| get(&engine, number) == Some(pattern(number, length))));
}

#[test]
fn a_value_can_shrink_to_any_length_when_even_the_reserve_is_used_up() {
    let (engine, _) = engine(CHUNK_BYTES);
    let bytes = pattern(0, u16::MAX.into());
    put(&engine, 0, 1, &bytes);
    for (time, length) in (2..).zip((0..bytes.len()).rev().step_by(7)) {
        while engine.pool.take(1, Limit::Reserve) {}
        assert_eq!(put(&engine, 0, time, &bytes[..length]), Written::Stored { existed: true });
        assert!(get(&engine, 0).as_deref() == Some(&bytes[..length]), "{length}");
    }
}

#[test]
fn a_32_byte_key_with_a_100_byte_value_takes_under_172_bytes() {
    let (engine, _) = engine(8 << 20);
    // As many per partition as 500,000 keys on default settings. The test's keys are 28 bytes shorter.
    let keys = 244 * u32::from(PARTITIONS);
    (0..keys).for_each(|number| assert_ne!(put(&engine, number, 1, &[1; 128]), Written::NoSpace));
    assert!(engine.usage().live_bytes < 172 * keys as usize);
}

#[test]
fn shards_grow_with_the_workers_as_memory_allows() {
    let counts = |chunks| [0, 1, 2, 3, 16, 256].map(|workers| shard_count(workers, chunks));
    assert_eq!(counts(0), [1; 6]);
    assert_eq!(counts(70), [4, 4, 8, 16, 16, 16]);
    assert_eq!(counts(4_096), [4, 4, 8, 16, 64, SHARDS_MAX]);
    assert_eq!(counts(1 << 19), [128, 128, 128, 128, 128, SHARDS_MAX]);
}
