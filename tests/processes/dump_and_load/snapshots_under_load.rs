//! Snapshots of a cluster under load, each restored into another cluster and compared with what the writers were told.
//!
//! `VIOLET_SNAPSHOTS` sets their number; `make snapshot-check` takes 100, during which the logs are compacted many times.

use super::{Nodes, TIMEOUT, lines, wait_until};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;
use violet_client::Client;

const WRITERS: usize = 4;
/// Each writer cycles through so many keys.
const HOT_KEYS: u64 = 61;
const VALUE_BYTES: usize = 6_000;
/// Written once, so that only compaction keeps them in the log.
const COLD_KEYS: usize = 500;

/// A writer's operation with this number: its key, and whether it stores the number or removes the key.
fn operation(writer: usize, number: u64) -> (String, bool) {
    match number % 64 {
        0 => (format!("new-{writer}-{number}"), true),
        rest => (format!("hot-{writer}-{}", number % HOT_KEYS), !rest.is_multiple_of(7)),
    }
}

fn write(mut client: Client, writer: usize, acknowledged: &AtomicU64, is_running: impl Fn() -> bool) {
    for number in (0..).take_while(|_| is_running()) {
        let (key, is_put) = operation(writer, number);
        if is_put {
            let width = if key.starts_with("hot") { VALUE_BYTES } else { 0 };
            client.put(key.as_bytes(), format!("{number:<width$}").as_bytes(), 0).unwrap();
        } else {
            client.remove(key.as_bytes()).unwrap();
        }
        acknowledged.store(number + 1, Ordering::SeqCst);
    }
}

/// Each key must be as its writer left it after `before` operations, or after a later one up to number `after`.
fn check(dump: &str, before: [u64; WRITERS], after: [u64; WRITERS]) {
    let records = dump.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let parse = |record: serde_json::Value| {
        Some((record["key"].as_str()?.to_owned(), record["value"].as_str()?.trim_end().parse().unwrap()))
    };
    let mut restored: HashMap<String, u64> = records.filter_map(parse).collect();
    let mut allowed: HashMap<_, _> =
        (0..COLD_KEYS).map(|number| (format!("k{number}"), vec![Some(0)])).collect();
    for writer in 0..WRITERS {
        for number in 0..=after[writer] {
            let (key, is_put) = operation(writer, number);
            let states = allowed.entry(key).or_insert_with(|| vec![None]);
            if number < before[writer] {
                states.clear();
            }
            states.push(is_put.then_some(number));
        }
    }
    for (key, states) in allowed {
        let found = restored.remove(&key);
        assert!(states.contains(&found), "{key} is {found:?}, not one of {states:?}");
    }
    assert!(restored.is_empty(), "never written: {restored:?}");
}

/// Stops the writers, also when a check panics.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn every_snapshot_restores_all_earlier_writes() {
    let count: u32 = std::env::var("VIOLET_SNAPSHOTS").map_or(1, |count| count.parse().expect("a number"));
    let (source, target) = (Nodes::with_data(3, 2, "--reply-window-ms 1000"), Nodes::start(2, 1));
    source.check("load", &lines(0..COLD_KEYS, "0"), 0, "");
    let (acknowledged, is_stopped) = (<[AtomicU64; WRITERS]>::default(), AtomicBool::new(false));
    let counts = || acknowledged.each_ref().map(|count| count.load(Ordering::SeqCst));
    let deadline = Instant::now() + TIMEOUT * count;
    let is_running = || !is_stopped.load(Ordering::SeqCst) && Instant::now() < deadline;
    std::thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        for (writer, acknowledged) in acknowledged.iter().enumerate() {
            let client = Client::new(source.addresses.clone()).unwrap().patient();
            scope.spawn(move || write(client, writer, acknowledged, is_running));
        }
        wait_until(|| counts().iter().all(|count| HOT_KEYS < *count));
        for _ in 0..count {
            let (directory, before) = (tempfile::tempdir().unwrap(), counts());
            source.check(&format!("snapshot {}", directory.path().display()), "", 0, "");
            let after = counts();
            target.check(&format!("restore {}", directory.path().display()), "", 0, "");
            check(&target.dump(), before, after);
            target.check("wipeout", "", 0, "");
        }
    });
    println!("{count} of {count} snapshots restored, during {} writes", counts().iter().sum::<u64>());
}
