//! Stress tests: several threads share the shards, the memory pool and the log.

use super::log::{restored, write_all};
use super::*;
use crate::simulated::disk::Disk;
use crate::storage::Intent;
use violet_base::time::Instant;
use violet_link::Rng;

/// Runs random operations on shared keys, and `background` meanwhile. A value is a function of its version.
fn stress(engine: &Ram, keys: u64, length_max: u64, mut background: impl FnMut()) {
    let value_at = |time: u64| pattern(time as u32, (time * 7_919 % length_max) as usize);
    let work = |seed: u64| {
        let mut rng = Rng::new(seed);
        for step in 0..10_000 {
            let (number, time) = (rng.below(keys) as u32, 4 * step + seed);
            let (partition, key) = (partition_of(number), key(number));
            engine.prefetch(&[(partition, &key), (0, &key)], Intent::Write);
            match rng.below(1_000) {
                _ if (step, seed) == (7_000, 0) => engine.wipe(),
                0 => engine.forget_partition(partition),
                1..10 => engine.agree(partition, time),
                10..20 => _ = engine.sweep(time, usize::MAX),
                20..30 => _ = engine.reserve_memory(partition, &key, 500, time),
                30..80 => _ = engine.undo(partition, &key, at(time)),
                80..200 => _ = remove(engine, number, time),
                _ => _ = put(engine, number, time, &value_at(time)),
            }
            let (other, mut value) = (rng.below(keys) as u32, Vec::new());
            if let Some(meta) = engine.read(partition_of(other), &super::key(other), &mut value).unwrap() {
                assert!(meta.removed || value == value_at(meta.version.time), "key {other}");
            }
        }
    };
    std::thread::scope(|scope| {
        let threads = [0, 1, 2, 3].map(|seed| scope.spawn(move || work(seed)));
        while !threads.iter().all(|thread| thread.is_finished()) {
            background();
            std::thread::yield_now();
        }
    });
    background();
}

#[test]
fn concurrent_writes_at_the_memory_limit_corrupt_and_leak_nothing() {
    let (engine, budget) = engine(32 << 20);
    let others = 24 << 20;
    budget.charge(others);
    stress(&engine, 4_000, 10_000, || assert!(engine.replay_fits()));
    assert_eq!(budget.used_bytes(), others + engine.usage().held_bytes);
    wipe_and_check(&engine, &budget, others);
}

#[test]
fn the_log_of_concurrent_writes_replays_to_the_same_state() {
    let (mut disk, now) = (Disk::small(), Instant::ZERO);
    let (engine, log, mut writer) = restored(&mut disk, now);
    stress(&engine, 500, 400, || write_all(&log, &mut writer, &mut disk, now));
    assert_eq!(log.written(), log.end());
    let (next, ..) = restored(&mut disk, now);
    assert!((0..PARTITIONS).all(|partition| next.digest(partition) == engine.digest(partition)));
    assert!((0..500).all(|number| get(&next, number) == get(&engine, number)));
}
