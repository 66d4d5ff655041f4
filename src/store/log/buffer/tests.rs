//! Tests of the order and the offsets of buffered entries.

use super::*;
use crate::log::reservation::AHEAD_BYTES_MAX;
use violet_base::ids::{Form, RequestKey, Version};
use violet_wire::{Key, Value};

#[test]
fn written_buffers_are_reused_up_to_the_limit() {
    let buffer = Buffer::default();
    let batch_bytes = buffer.geometry.batch_bytes_max();
    (0..5).for_each(|_| buffer.recycle(vec![7; 100], 2 * batch_bytes));
    assert_eq!(buffer.merged.lock().recycled.len(), 2);
    buffer.append(Source::Other { stripe: 0 }, &done(0, 1));
    let batch = buffer.take(false).unwrap();
    assert_eq!(
        (batch.bytes.capacity(), batch.entry_bytes() as u64),
        (batch_bytes + LAST_ENTRY_BYTES, buffer.end())
    );
}

fn done(thread: usize, time: u64) -> Entry<'static> {
    Entry::Done { request: RequestKey(thread as u128), time, status: 0 }
}

#[test]
fn concurrent_appends_keep_their_order_and_epoch_across_stripes() {
    let buffer = &Buffer::default();
    let (mut written, mut end) = ([const { Vec::new() }; 4], 0);
    let appended = std::thread::scope(|scope| {
        let threads = [0, 1, 2, 3].map(|thread| {
            let append = move |time| {
                if time % 5_000 == 0 {
                    buffer.change_epoch(|epoch| epoch + 1);
                }
                (time, buffer.append(Source::Other { stripe: time as usize % 7 }, &done(thread, time)))
            };
            scope.spawn(move || (0..50_000).map(append).collect::<Vec<_>>())
        });
        while !threads.iter().all(|thread| thread.is_finished()) || end < buffer.end() {
            let batch = buffer.take(true).expect("it must return one");
            end += batch.entry_bytes() as u64;
            assert_eq!(batch.end, end);
            let mut bytes = &batch.bytes[BATCH_HEAD_BYTES..];
            while let Ok(Some(Entry::Done { request, time, .. })) = Entry::decode(&mut bytes) {
                written[request.0 as usize].push((time, batch.epoch));
            }
        }
        threads.map(|thread| thread.join().expect("no panic"))
    });
    assert!(appended == written);
}

#[test]
fn a_wipeout_is_not_recorded_with_earlier_entries() {
    let buffer = Buffer::default();
    buffer.append(Source::Other { stripe: 1 }, &done(0, 0));
    buffer.raise_times(0, 9);
    assert_eq!(buffer.take(false).map(|batch| batch.wiped_at), Some(0));
    buffer.append(Source::Other { stripe: 2 }, &done(0, 0));
    assert_eq!(buffer.take(false).map(|batch| batch.wiped_at), Some(9));
}

fn record(writer: u64, time: u64, bytes: &[u8]) -> Entry<'_> {
    Entry::Record {
        key: Key::parse(b"k").unwrap(),
        version: Version { time, writer },
        value: Some(Value { bytes, version: 0 }),
        form: Form::Plain,
        request: RequestKey(0),
    }
}

fn versions_in(batch: &Batch) -> impl Iterator<Item = Version> {
    let mut bytes = &batch.bytes[BATCH_HEAD_BYTES..];
    std::iter::from_fn(move || match Entry::decode(&mut bytes) {
        Ok(Some(Entry::Record { version, .. })) => Some(version),
        _ => None,
    })
}

#[test]
fn a_batch_advances_the_end_once_and_within_the_limit() {
    let bytes = Entry::record_bytes(1, 100) as u64;
    for (records, end) in [(20, 20 * bytes), (1_000, bytes + u64::from(AHEAD_BYTES_MAX))] {
        let buffer = Buffer::default();
        let _reservation = buffer.reserve(records);
        for time in 0..20 {
            buffer.append(Source::Shard(20 - time as usize), &record(0, time, &[7; 100]));
            assert_eq!(buffer.end(), end);
        }
        let batch = buffer.take(false).unwrap();
        assert!(versions_in(&batch).map(|version| version.time).eq(0..20));
        assert_eq!((batch.end, batch.entry_bytes() as u64), (end, 20 * bytes));
        buffer.append(Source::Shard(0), &record(0, 20, &[]));
        assert!(end < buffer.end(), "the merge has revoked the unused space");
    }
}

#[test]
fn no_batch_claims_the_offset_of_a_later_entry() {
    let (buffer, mut ends) = (Buffer::default(), Vec::new());
    while buffer.end() < 8 * buffer.geometry.batch_bytes_max() as u64 {
        let _reservation = buffer.reserve(31);
        for shard in 0..31 {
            buffer.append(Source::Shard(shard), &record(0, ends.len() as u64, &[7; 100]));
            ends.push(buffer.end());
        }
    }
    let mut durable = 0;
    while let Some(batch) = buffer.take(false) {
        assert!(versions_in(&batch).all(|version| durable < ends[version.time as usize]));
        durable = batch.end;
    }
    assert_eq!(durable, buffer.end());
}

#[test]
fn concurrent_reservations_keep_the_order_of_each_thread_and_shard() {
    const SHARDS: u64 = 7;
    let (buffer, shards) = (Buffer::default(), [const { Mutex::new(0) }; SHARDS as usize]);
    // The time of a version counts the writes of its shard, and its writer those of its thread.
    let write = |thread: u64| {
        for first in (0..40_000).step_by(20) {
            let _reservation = buffer.reserve(25);
            for number in first..first + 20 {
                let shard = number % SHARDS;
                let mut count = shards[shard as usize].lock();
                let entry = record(number * 4 + thread, *count * SHARDS + shard, &[]);
                buffer.append(Source::Shard(shard as usize), &entry);
                *count += 1;
            }
        }
    };
    std::thread::scope(|scope| (0..4).for_each(|thread| drop(scope.spawn(move || write(thread)))));
    let (mut by_thread, mut by_shard) = ([0; 4], [0; SHARDS as usize]);
    while let Some(batch) = buffer.take(false) {
        for Version { time, writer } in versions_in(&batch) {
            let (thread, shard) = ((writer % 4) as usize, (time % SHARDS) as usize);
            assert_eq!((writer / 4, time / SHARDS), (by_thread[thread], by_shard[shard]));
            by_thread[thread] += 1;
            by_shard[shard] += 1;
        }
    }
    assert_eq!(by_thread, [40_000; 4]);
}
