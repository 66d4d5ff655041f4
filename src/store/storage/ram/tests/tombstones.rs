//! How long marks of removals stay, and what they cost.

use super::*;

#[test]
fn a_tombstone_goes_only_when_it_is_old_and_all_replicas_hold_it() {
    let (engine, _) = engine(8 << 20);
    // Those of other members come in any order.
    for (time, number) in [30, 10, 20].into_iter().zip(numbers_of(0, 3)) {
        remove(&engine, number, time);
    }
    let times = |engine: &Ram| {
        let mut times: Vec<u64> = scanned(engine, 0, ALL_LEAVES).values().map(|(time, _)| *time).collect();
        times.sort_unstable();
        times
    };
    engine.sweep(100, usize::MAX);
    assert_eq!(times(&engine), [10, 20, 30], "nothing is agreed");
    engine.agree(1, 100);
    engine.sweep(100, usize::MAX);
    assert_eq!(times(&engine), [10, 20, 30], "another partition is agreed");
    engine.agree(0, 20);
    engine.agree(0, 5);
    engine.sweep(10, usize::MAX);
    assert_eq!(times(&engine), [10, 20, 30], "none is older than 10");
    engine.sweep(20, usize::MAX);
    assert_eq!(times(&engine), [20, 30], "10 is older than 20");
    engine.sweep(100, usize::MAX);
    assert_eq!(times(&engine), [30], "30 is not agreed");
    // What comes late is agreed already.
    remove(&engine, 640, 15);
    engine.sweep(100, usize::MAX);
    assert_eq!(times(&engine), [30]);
    engine.agree(0, 30);
    engine.sweep(31, usize::MAX);
    assert_eq!((times(&engine), engine.partitions_held()), (vec![], vec![]));
}

#[test]
fn what_was_agreed_ends_with_the_partition_and_with_everything() {
    let (engine, _) = engine(8 << 20);
    let tombstones = |engine: &Ram| {
        remove(engine, 0, 10);
        engine.sweep(100, usize::MAX);
        engine.usage().tombstones
    };
    engine.agree(0, 50);
    assert_eq!(tombstones(&engine), 0);
    engine.forget_partition(0);
    assert_eq!(tombstones(&engine), 1);
    engine.agree(0, 50);
    assert_eq!(tombstones(&engine), 0);
    engine.wipe();
    assert_eq!(tombstones(&engine), 1);
}

#[test]
fn tombstones_that_must_stay_do_not_hold_up_others_and_a_sweep_ends() {
    let (engine, _) = engine(8 << 20);
    for partition in 0..3 {
        numbers_of(partition, 10_000)
            .for_each(|number| assert_ne!(remove(&engine, number, 1), Written::NoSpace));
    }
    engine.agree(1, 5);
    engine.agree(2, 5);
    engine.sweep(10, usize::MAX);
    assert_eq!(engine.usage().tombstones, 30_000 - SWEEP_CALL_MAX);
    engine.sweep(10, usize::MAX);
    assert_eq!(engine.usage().tombstones, 30_000 - 2 * SWEEP_CALL_MAX);
    let left = |partition: u16| scanned(&engine, partition, ALL_LEAVES).len();
    assert!(left(1) < 2_000 && left(2) < 2_000, "each has its turn");
    engine.sweep(10, usize::MAX);
    assert_eq!((left(0), left(1), left(2)), (10_000, 0, 0));
}

#[test]
fn acknowledged_tombstones_count_as_reclaimable_until_they_go() {
    let (engine, _) = engine(16 << 20);
    numbers_of(0, 1_000).for_each(|number| _ = remove(&engine, number, 10));
    assert_eq!(engine.acknowledge_tombstones(0, 11), 0, "nothing is agreed");
    engine.agree(0, 10);
    let digest = engine.digest(0);
    while 0 < engine.acknowledge_tombstones(0, 11) {}
    let usage = engine.usage();
    assert_eq!((usage.by_kind, engine.digest(0), engine.size(0).live_bytes), ([0, 0, 1_000, 0], digest, 0));
    assert!(usage.live_bytes - usage.reclaimable_bytes < 1_000, "{usage:?}");
    remove(&engine, 0, 20);
    while 0 < engine.collect(Tombstone::Acknowledged, 30) {}
    assert_eq!((engine.usage().by_kind, engine.usage().reclaimable_bytes), ([1, 0, 0, 0], 0));
}

#[test]
fn only_keys_that_no_absent_member_can_have_are_transient() {
    let (engine, _) = engine(16 << 20);
    agree_on_all(&engine, u64::MAX);
    let [old, absent, new, deleted_at_second_departure, overwritten_after_it] = [0, 1, 2, 3, 4];
    put(&engine, old, 1, b"x");
    engine.set_departures(std::slice::from_ref(&(5..10)));
    for number in [old, new, deleted_at_second_departure, overwritten_after_it] {
        put(&engine, number, 11, b"x");
        put(&engine, number, 12, b"y");
    }
    [old, absent, new].into_iter().for_each(|number| _ = remove(&engine, number, 13));
    remove(&engine, deleted_at_second_departure, 22);
    engine.set_departures(&[5..10, 20..25]);
    put(&engine, overwritten_after_it, 26, b"z");
    remove(&engine, overwritten_after_it, 27);
    while 0 < engine.collect(Tombstone::Transient, u64::MAX) {}
    assert_eq!((engine.usage().by_kind, engine.purged_until()), ([4, 0, 0, 0], 13));
}

#[test]
fn unacknowledged_deletes_go_in_the_order_of_their_age() {
    let (engine, _) = engine(16 << 20);
    agree_on_all(&engine, u64::MAX);
    (1..10).for_each(|number| _ = remove(&engine, number, u64::from(10 - number) * AGE_STEP_NANOS));
    put(&engine, 9, u64::MAX, b"x");
    while engine.purged_until() == 0 {
        engine.collect(Tombstone::Delete, u64::MAX);
    }
    assert_eq!(engine.purged_until(), 2 * AGE_STEP_NANOS);
}

#[test]
fn a_key_that_comes_and_goes_leaves_no_entries_behind() {
    let (engine, budget) = engine(8 << 20);
    remove(&engine, 64, 1);
    remove(&engine, 0, 1);
    let before = budget.used_bytes();
    for time in (2..20_000).step_by(2) {
        put(&engine, 0, time, b"x");
        remove(&engine, 0, time + 1);
    }
    assert!(budget.used_bytes() < before + 4096, "{} after {before}", budget.used_bytes());
    assert_eq!(engine.usage().tombstones, 2);
    engine.agree(0, u64::MAX);
    engine.sweep(u64::MAX, usize::MAX);
    assert_eq!(engine.usage().tombstones, 0);
}

#[test]
fn tombstones_take_no_memory_once_they_are_gone() {
    let (engine, budget) = engine(64 << 20);
    numbers_of(0, 20_000).for_each(|number| assert_ne!(remove(&engine, number, 1), Written::NoSpace));
    remove(&engine, 64 * 20_000, 9);
    let chunks_bytes = budget.used_bytes() / CHUNK_BYTES * CHUNK_BYTES;
    engine.agree(0, 9);
    (0..20_000 / SWEEP_MAX + 1).for_each(|_| _ = engine.sweep(9, usize::MAX));
    assert_eq!(engine.usage().tombstones, 1);
    assert!(engine.usage().live_bytes < 1_000);
    // The page bounds stay.
    assert!(
        budget.used_bytes() - chunks_bytes < 1_000 + chunks_bytes / 1_000,
        "{} beside the chunks",
        budget.used_bytes() - chunks_bytes
    );
}

#[test]
fn gc_keeps_up_with_more_deletes_than_a_sweep_collects() {
    const PER_TICK: u32 = 4 * SWEEP_CALL_MAX as u32;
    let (engine, _) = engine(64 << 20);
    agree_on_all(&engine, u64::MAX);
    for tick in 1..=5 {
        for number in tick * PER_TICK..(tick + 1) * PER_TICK {
            assert_ne!(remove(&engine, number, tick.into()), Written::NoSpace);
        }
        assert_eq!(engine.usage().tombstones, PER_TICK as usize, "exactly those that are not due");
        engine.sweep(u64::from(tick) + 1, usize::MAX);
    }
}

#[test]
fn tombstones_with_the_same_time_and_hash_are_both_collected() {
    let (engine, _) = engine(8 << 20);
    let mut seen = BTreeMap::new();
    let pair = numbers_of(0, 1 << 22)
        .skip(1)
        .find_map(|number| Some([seen.insert(engine.hasher.hash(key(number).as_bytes()), number)?, number]));
    for number in pair.expect("32-bit hashes collide") {
        remove(&engine, number, 1);
    }
    // Enough void entries for the queue to be rebuilt.
    (1..100).for_each(|time| _ = remove(&engine, 0, time));
    engine.agree(0, 100);
    engine.sweep(100, usize::MAX);
    assert_eq!(engine.usage().tombstones, 0);
}
