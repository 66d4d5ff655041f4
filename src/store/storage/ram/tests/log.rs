//! An engine with a log: another one that reads it holds the same.

use super::model::{Step, apply, step};
use super::*;
use crate::log::{Entry, Slots, Times, Writer, load};
use crate::simulated::disk::Disk;
use violet_base::time::{Duration, Instant};

const TIMES: Times = Times { flush_after: Duration::from_millis(1), keep_for: Duration::ZERO };

fn engine_with(log: &Arc<Log>) -> Ram {
    let budget = Arc::new(Budget::new(64 << 20));
    Ram::new(Chunks::new(budget, 0, true), 1, Some(Arc::clone(log)))
}

/// An engine that holds what the log has, and the log's writer.
pub(super) fn restored(disk: &mut Disk, now: Instant) -> (Ram, Arc<Log>, Writer) {
    let log = Arc::new(Log::with_geometry(disk.geometry(), 1 << 20, 6));
    let engine = engine_with(&log);
    let apply = |entry: &Entry<'_>| match *entry {
        Entry::Record { key, version, value, form, request } => {
            let number = u32::from_le_bytes(*key.as_bytes().first_chunk().expect("as written"));
            let record = Record { version, value, form, request };
            assert!(engine.replay(partition_of(number), &key, &record));
        }
        Entry::Gone { key } => {
            let number = u32::from_le_bytes(*key.as_bytes().first_chunk().expect("as written"));
            engine.undo(partition_of(number), &key, at(u64::MAX));
        }
        Entry::Forgotten { partition, .. } => engine.forget_partition(partition),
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
        entries.iter().for_each(apply);
        Ok(())
    });
    let writer = match loaded.expect("nothing is damaged") {
        Some(loaded) => Writer::resume(&log, loaded, now, TIMES),
        None => Writer::begin(&log, (1, disk.count()), now, TIMES),
    };
    (engine, log, writer)
}

pub(super) fn write_all(log: &Log, writer: &mut Writer, disk: &mut Disk, now: Instant) {
    while let Some(task) = writer.next_task(now, log) {
        let outcome = disk.execute(&task);
        writer.on_done(now, log, outcome);
    }
}

/// Compacts a partition; returns the number of pages.
fn compact(engine: &Ram, partition: u16, epoch: u64) -> usize {
    std::iter::successors(Some(Cursor::default()), |cursor| engine.compact(partition, epoch, *cursor))
        .take(1_000)
        .count()
}

proptest! {
    #[test]
    fn what_is_read_back_is_what_stood(
        lives in proptest::collection::vec((proptest::collection::vec(step(), 0..60), any::<bool>()), 1..4),
    ) {
        let mut disk = Disk::small();
        let mut now = Instant::ZERO;
        let (mut engine, mut log, mut writer) = restored(&mut disk, now);
        for (steps, compacts) in &lives {
            steps.iter().for_each(|step: &Step| apply(&engine, step));
            if *compacts {
                let epoch = log.append(&Entry::Forgotten { partitions_log2: 6, partition: 60 });
                (0..PARTITIONS).for_each(|partition| { compact(&engine, partition, epoch); });
            }
            let before: Vec<_> = (0..PARTITIONS).map(|partition| engine.digest(partition)).collect();
            write_all(&log, &mut writer, &mut disk, now);
            now = now + Duration::from_secs(1);
            (engine, log, writer) = restored(&mut disk, now);
            let after: Vec<_> = (0..PARTITIONS).map(|partition| engine.digest(partition)).collect();
            prop_assert_eq!(before, after);
        }
    }
}

#[test]
fn compaction_visits_each_record_once() {
    let (engine, log, _) = restored(&mut Disk::small(), Instant::ZERO);
    numbers_of(0, 20_000).for_each(|number| assert_ne!(put(&engine, number, 1, b"x"), Written::NoSpace));
    let written = log.end();
    // The records stay in the current epoch, so a rescan would append them again.
    assert!((20..100).contains(&compact(&engine, 0, 1)));
    assert_eq!(log.end(), 2 * written);
}

#[test]
fn gc_waits_for_a_slow_disk() {
    let (mut disk, now) = (Disk::small(), Instant::ZERO);
    let (engine, log, mut writer) = restored(&mut disk, now);
    agree_on_all(&engine, 1);
    (0..16_000).for_each(|number| assert_ne!(remove(&engine, number, 1), Written::NoSpace));
    engine.sweep(2, usize::MAX);
    assert_eq!((log.is_crowded(), engine.usage().tombstones), (true, 16_000));
    for _ in 0..8 {
        write_all(&log, &mut writer, &mut disk, now);
        engine.sweep(2, usize::MAX);
        assert!(!log.is_behind());
    }
    assert_eq!(engine.usage().tombstones, 0);
}

#[test]
fn on_a_full_disk_gc_yields_only_to_compaction() {
    let (mut disk, now) = (Disk::small().with_slots(1), Instant::ZERO);
    let (engine, log, mut writer) = restored(&mut disk, now);
    agree_on_all(&engine, 1);
    remove(&engine, 0, 1);
    write_all(&log, &mut writer, &mut disk, now);
    assert_eq!(put(&engine, 1, 2, b"new"), Written::NoSpace);
    for (is_compacting, tombstones) in [(true, 1), (false, 0)] {
        log.note_compacting(is_compacting);
        engine.sweep(2, usize::MAX);
        assert_eq!(engine.usage().tombstones, tombstones);
    }
}
