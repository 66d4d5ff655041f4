//! The data of a full node fits again after a restart or an upgrade.

use super::*;

const MEMORY_BYTES: usize = 64 << 20;

impl Ram {
    /// Replays one record without a log.
    pub(super) fn replay(&self, partition: u16, key: &Key, record: &Record<'_>) -> bool {
        let (shard, place) = self.locate(partition, key);
        shard.lock().replace(place, key, record, Limit::Replay) != Written::NoSpace
    }
}

fn replayed(workers: usize, lengths: &[usize]) -> Ram {
    let chunks = Chunks::new(Arc::new(Budget::new(MEMORY_BYTES)), 0, true);
    let (engine, bytes) = (Ram::with_workers(chunks, 2, None, workers), [1; 10_000]);
    for (number, length) in (0..).zip(lengths) {
        let value = Some(Value { bytes: &bytes[..*length], version: 0 });
        let record = Record { version: at(1), value, ..Record::default() };
        assert!(engine.replay(partition_of(number), &key(number), &record));
    }
    engine
}

#[test]
fn no_record_costs_more_than_in_release_5895255() {
    for key_bytes in 1..=32 {
        let key = Key::parse(&[1; 32][..key_bytes]).expect("a key");
        for value_bytes in 0..=usize::from(u16::MAX) {
            let old_cost = 128 * (28 + key_bytes + value_bytes).div_ceil(124);
            assert!(layout::cost_max(&key, value_bytes) <= old_cost, "{key_bytes} + {value_bytes}");
        }
    }
}

#[test]
fn records_that_filled_every_block_of_release_5895255_fit_and_can_be_deleted() {
    // Exactly three blocks each, and no cheaper now.
    let count = MEMORY_BYTES / 384;
    assert!(!replayed(2, &vec![340; count + 1]).replay_fits());
    let engine = replayed(2, &vec![340; count]);
    assert!(engine.replay_fits());
    assert_eq!(put(&engine, count as u32, 2, b"new"), Written::NoSpace);
    for number in 0..count as u32 / 4 {
        assert_ne!(put(&engine, number, 2, &pattern(number, number as usize % 341)), Written::NoSpace);
    }
    (0..count as u32 / 4).for_each(|number| assert_ne!(remove(&engine, number, 3), Written::NoSpace));
    (0..8).for_each(|_| _ = engine.sweep(0, usize::MAX));
    assert!(engine.usage().held_bytes < MEMORY_BYTES);
    assert_ne!(put(&engine, count as u32, 4, b"new"), Written::NoSpace);
}

#[test]
fn presizing_is_bounded_and_leaves_no_trace() {
    let engine = replayed(2, &[10; 5_000]);
    let before = engine.usage();
    engine.presize(1 << 40, 1 << 20);
    let record =
        Record { version: at(1), value: Some(Value { bytes: &[1; 10], version: 0 }), ..Record::default() };
    for number in 0..5_000 {
        engine.undo(partition_of(number), &key(number), at(1));
        assert!(engine.replay(partition_of(number), &key(number), &record));
    }
    let extra_bytes = engine.usage().live_bytes - before.live_bytes;
    assert!((1 << 18..=1 << 20).contains(&extra_bytes), "{extra_bytes}");
    engine.finish_replay();
    assert_eq!(engine.usage(), before);
}

#[test]
fn a_full_engine_restarts_with_other_worker_counts() {
    let mut lengths = Vec::new();
    for workers in [2, 1, 2, 1] {
        let engine = replayed(workers, &lengths);
        assert!(engine.replay_fits());
        for number in lengths.len() as u32.. {
            let bytes = vec![1; number as usize * 7 % 9_001];
            let record = Record { value: Some(Value { bytes: &bytes, version: 0 }), ..Record::default() };
            if engine.write(partition_of(number), &key(number), &record, true) == Written::NoSpace {
                break;
            }
            lengths.push(bytes.len());
        }
    }
}
