//! Memory accounting, and what deletes give back.

use super::*;

#[test]
fn live_bytes_follow_the_records_and_partition_sizes_add_up() {
    let (engine, _) = engine(64 << 20);
    agree_on_all(&engine, u64::MAX);
    let empty = engine.usage().live_bytes;
    let check = |records: usize, blocks_each: usize| {
        let sizes = (0..PARTITIONS).map(|partition| engine.size(partition));
        assert!(sizes.clone().all(|size| size.records == records / usize::from(PARTITIONS)));
        let bytes: usize = sizes.map(|size| size.live_bytes).sum();
        assert_eq!(engine.usage().live_bytes, empty + bytes);
        let in_blocks = records * blocks_each * blocks::BLOCK_BYTES;
        assert!((in_blocks..=in_blocks + 48 * records).contains(&bytes), "{bytes} for {in_blocks}");
    };
    for (time, value_bytes, blocks_each) in [(1, 1_000, 9), (2, 100, 2)] {
        (0..6_400).for_each(|number| {
            assert_ne!(put(&engine, number, time, &vec![1; value_bytes]), Written::NoSpace)
        });
        check(6_400, blocks_each);
    }
    (0..6_400).for_each(|number| assert_ne!(remove(&engine, number, 3), Written::NoSpace));
    check(6_400, 1);
    engine.sweep(4);
    check(0, 0);
}

#[test]
fn deletes_end_a_shortage_and_empty_shards_return_their_chunks() {
    let (engine, budget) = engine(64 << 20);
    let fill = |time| {
        (0..).take_while(|number| put(&engine, *number, time, &[1; 9_000]) != Written::NoSpace).count() as u32
    };
    let stored = fill(1);
    engine.sweep(0);
    assert!(engine.is_short());
    (0..stored / 2).for_each(|number| assert_ne!(remove(&engine, number, 2), Written::NoSpace));
    engine.sweep(0);
    assert!(!engine.is_short());
    assert_eq!((fill(3), engine.is_short()), (stored, true));
    (0..stored).for_each(|number| assert_ne!(remove(&engine, number, 4), Written::NoSpace));
    agree_on_all(&engine, 4);
    engine.sweep(5);
    assert_eq!(budget.used_bytes() / CHUNK_BYTES, engine.shards.len());
}
