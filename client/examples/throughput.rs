//! Measures `put_many` and `get_many` on one thread: 1,024 keys of 32 bytes per call, with 100-byte values.
//!
//! Usage: `throughput SERVERS [SECONDS] [raw] [zero-hop] [key=FILE]`. It overwrites 102,400 keys and verifies every read.

use std::error::Error;
use std::time::{Duration, Instant};

use violet_client::{AccessKey, Client, Format, servers};

const KEYS_PER_CALL: usize = 1_024;
const CALLS_PER_PASS: usize = 100;
const USAGE: &str = "usage: throughput SERVERS [SECONDS] [raw] [zero-hop] [key=FILE]";

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let servers = servers::load(&arguments.next().ok_or(USAGE)?)?;
    let mut client = Client::new(servers.iter().map(|server| server.address).collect())?;
    let mut duration = Duration::from_secs(2);
    for argument in arguments {
        match argument.as_str() {
            "raw" => client = client.with_format(Format::Raw),
            "zero-hop" => client = client.with_zero_hop(),
            key if key.starts_with("key=") => {
                client = client.with_client_key(AccessKey::read_client(key[4..].as_ref())?)
            }
            seconds => duration = Duration::try_from_secs_f64(seconds.parse().map_err(|_| USAGE)?)?,
        }
    }
    let record = |number| (format!("throughput-{number:021}"), format!("{number:0100}"));
    let records: Vec<_> = (0..KEYS_PER_CALL * CALLS_PER_PASS).map(record).collect();
    let entries: Vec<_> = records.iter().map(|(key, value)| (key.as_bytes(), value.as_bytes(), 0)).collect();
    let keys: Vec<_> = entries.iter().map(|entry| entry.0).collect();
    let failed = measure("put", duration, |start| {
        client.put_many(&entries[start..][..KEYS_PER_CALL]).iter().flatten().count()
    }) + measure("get", duration, |start| {
        let results = client.get_many(&keys[start..][..KEYS_PER_CALL]).into_iter().zip(&entries[start..]);
        results.filter(|(result, entry)| matches!(result, Ok(Some(found)) if found.bytes == entry.1)).count()
    });
    if failed == 0 { Ok(()) } else { Err(format!("{failed} operations failed").into()) }
}

/// Repeats a call for at least one pass over the keys. It takes the index of its first key and returns its
/// successes. Prints their rate and returns the number of failures.
fn measure(name: &str, duration: Duration, mut call: impl FnMut(usize) -> usize) -> usize {
    let (started, cpu_before) = (Instant::now(), cpu_nanos());
    let (mut calls, mut succeeded) = (0, 0);
    while calls < CALLS_PER_PASS || started.elapsed() < duration {
        succeeded += call(calls % CALLS_PER_PASS * KEYS_PER_CALL);
        calls += 1;
    }
    let (total, rate) = (calls * KEYS_PER_CALL, succeeded as f64 / started.elapsed().as_secs_f64());
    print!("{name}: {rate:.0} ops/s, {} of {total} failed", total - succeeded);
    if let (Some(before), Some(after)) = (cpu_before, cpu_nanos()) {
        print!(", {} ns of client CPU per operation", (after - before) / total as u64);
    }
    println!();
    total - succeeded
}

/// This thread's user and system time, on Linux.
fn cpu_nanos() -> Option<u64> {
    std::fs::read_to_string("/proc/thread-self/schedstat").ok()?.split(' ').next()?.parse().ok()
}
