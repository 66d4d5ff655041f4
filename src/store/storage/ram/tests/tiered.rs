//! The engine of `values=disk` against the plain one, and its memory limit.

use super::*;
use crate::log::{Geometry, Location, Space};

fn tiered(bytes: usize) -> (Tiered, Arc<Budget>) {
    let (ram, budget) = engine(bytes);
    (Tiered::new(ram, Space::new(Geometry::STANDARD, 0, 0)), budget)
}

/// Writes a record, and reports its entry as written at a location that stands for the time.
fn write(engine: &Tiered, number: u32, time: u64, bytes: Option<&[u8]>) -> Written {
    let value = bytes.map(|bytes| Value { bytes, version: 7 });
    let record = Record { version: at(time), value, ..Record::default() };
    let written = engine.write(partition_of(number), &key(number), &record, false);
    engine.place(partition_of(number), &key(number), &record, Location { slot: time as u32, at: 0 });
    written
}

#[test]
fn keys_leave_room_for_the_cache() {
    let (engine, budget) = tiered(4 * CHUNK_BYTES);
    let keys = (0..).find(|number| write(&engine, *number, 1, Some(&[1; 100])) == Written::NoSpace).unwrap();
    engine.sweep(0, usize::MAX);
    let usage = engine.usage();
    assert!(70_000 < keys && 3_000 < usage.keys - usage.cold_keys, "{usage:?}");
    assert!(engine.is_short() && usage.live_bytes.abs_diff(engine.capacity_bytes()) < usage.live_bytes / 10);
    assert!(
        (0..keys).step_by(9).all(|number| write(&engine, number, 2, Some(&[2; 9_000])) != Written::NoSpace)
    );
    assert!(usage.resident_bytes <= budget.limit_bytes());
    engine.wipe();
    assert_eq!((engine.live_log_bytes(), engine.usage().live_bytes, engine.is_short()), (0, 0, false));
}

#[test]
fn values_that_are_read_outlast_those_that_are_only_written() {
    let (engine, _) = tiered(2 * CHUNK_BYTES);
    for number in 0..20_000 {
        write(&engine, number, 1, Some(&[1; 1_000]));
        let often = number.min(number % 100);
        assert!(
            engine.read(partition_of(often), &key(often), &mut Vec::new()).is_ok(),
            "{often} at {number}"
        );
    }
    assert!(16_000 < engine.usage().cold_keys);
}

#[test]
fn the_cache_yields_to_other_users_of_the_budget() {
    let budget = Arc::new(Budget::new(16 * CHUNK_BYTES));
    let ram = Ram::new(Chunks::new(Arc::clone(&budget), CHUNK_BYTES, false), 1, None);
    let engine = Tiered::new(ram, Space::new(Geometry::STANDARD, 0, 0));
    (0..5_000).for_each(|number| _ = write(&engine, number, 1, Some(&[1; 9_000])));
    for _ in 0..8 {
        assert!(budget.take(CHUNK_BYTES / 2, 0));
        engine.sweep(0, usize::MAX);
    }
}

#[test]
fn large_items_leave_memory_and_return() {
    let (engine, _) = tiered(4 * CHUNK_BYTES);
    let lengths = (65_525..65_545).chain([100_000, 100_001]).chain([1 << 20; 12]);
    let values: Vec<(u32, Vec<u8>)> = (0..).zip(lengths.map(|length| pattern(7, length))).collect();
    for (number, bytes) in &values {
        let value = Some(Value { bytes, version: 0 });
        let record =
            Record { version: at(1), value, form: violet_base::ids::Form::Item, ..Record::default() };
        assert_ne!(engine.write(partition_of(*number), &key(*number), &record, false), Written::NoSpace);
        engine.place(partition_of(*number), &key(*number), &record, Location { slot: *number, at: 8 });
        assert!(engine.usage().resident_bytes <= 4 * CHUNK_BYTES);
    }
    engine.evict(1 << 30);
    for (number, bytes) in &values {
        let (partition, key, mut found) = (partition_of(*number), key(*number), Vec::new());
        let cold = engine.cold(partition, &key).unwrap();
        assert!(cold.matches(bytes) && cold.entry == Location { slot: *number, at: 8 });
        engine.install(partition, &key, bytes, &cold);
        assert!(engine.read(partition, &key, &mut found).is_ok() && found == *bytes);
    }
    values.iter().for_each(|(number, _)| engine.forget_partition(partition_of(*number)));
    assert_eq!((engine.live_log_bytes(), engine.usage().payload_bytes), (0, 0));
}

proptest! {
    #[test]
    fn eviction_and_installs_change_no_result(
        steps in prop::collection::vec((0..12_u32, 0..6_u8, prop::sample::select(vec![0, 42, 43, 300, 1_000, 15_000])), 1..120),
    ) {
        let ((plain, _), (tiered, _)) = (engine(2 * CHUNK_BYTES), tiered(2 * CHUNK_BYTES));
        for (time, (number, action, length)) in (1..).zip(steps) {
            let (partition, key) = (partition_of(number), key(number));
            match action {
                0 | 1 => {
                    let bytes = pattern(time as u32, length);
                    prop_assert_eq!(put(&plain, number, time, &bytes), write(&tiered, number, time, Some(&bytes)));
                }
                2 => prop_assert_eq!(remove(&plain, number, time), write(&tiered, number, time, None)),
                3 => tiered.evict(length),
                4 => [&plain as &dyn Engine, &tiered].iter().for_each(|engine| engine.forget_partition(partition)),
                _ => {}
            }
            let (mut expected, mut found) = (Vec::new(), Vec::new());
            let meta = plain.read(partition, &key, &mut expected).unwrap();
            if let Some(cold) = tiered.cold(partition, &key) {
                prop_assert!(cold.matches(&expected) && u64::from(cold.entry.slot) == meta.unwrap().version.time);
                tiered.install(partition, &key, &expected, &cold);
            }
            prop_assert_eq!((tiered.read(partition, &key, &mut found), found), (Ok(meta), expected));
            let figures = |usage: Usage| (usage.keys, usage.tombstones, usage.payload_bytes, usage.live_bytes);
            prop_assert_eq!(figures(tiered.usage()), figures(plain.usage()));
            prop_assert_eq!(tiered.digest(partition), plain.digest(partition));
        }
    }
}
