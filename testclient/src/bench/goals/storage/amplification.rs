//! Write amplification of a `values=disk` node, once its log has wrapped several times.
//!
//! The figure comes from the block device's counter, because `write_bytes` in `/proc/PID/io` charges a whole folio for
//! each small overwrite. That counter includes other programs, so the node's write calls are reported next to it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use rustix::fs::{major, minor};
use violet_measure::bench::Stream;

use super::super::runner::Runner;
use super::super::sample::{Sample, VIOLET, WRITE_CALLS};
use super::{Measured, Node, RECORD_BYTES, io_counter, writes};
use crate::servers::scratch::directory_bytes;
use violet_measure::workload::KeyOrder;

/// The log retains the writes of a whole reply window. At the default of 10 s these would dwarf this small data set,
/// and compaction would find little to copy.
const SETTINGS: [&str; 3] = ["values=disk", "memory-mib=64", "reply-window-ms=1000"];
const DATA_MIB: u64 = 256;
const WARM_UP_WRAPS: u32 = 3;
/// Each sample is a whole wrap, because the share of live records varies along the log.
const MEASURED_WRAPS: u32 = 3;
/// The timeout of one wrap, because a log that grows without compacting never wraps.
const WRAP_TIME_MAX: Duration = Duration::from_secs(60);
/// The interval between progress checks.
const STEP: Duration = Duration::from_millis(50);
/// The unit of `/sys/dev/block/*/stat`, whatever the device.
const SECTOR_BYTES: u64 = 512;

pub fn measure(runner: &Runner<'_>, order: KeyOrder) -> Measured {
    Node::start(runner, &SETTINGS)?.run(|node| {
        let workload = writes(runner, DATA_MIB);
        node.load(workload, 0)?.preload()?;
        let (mut load, mut samples) = (node.load(workload, 1)?.with_order(order), Vec::new());
        for _ in 0..WARM_UP_WRAPS {
            wrap(node, &mut load)?;
        }
        for _ in 0..MEASURED_WRAPS {
            samples.extend(wrap(node, &mut load)?);
        }
        let log_ratio = directory_bytes(&node.data) as f64 / (DATA_MIB << 20) as f64;
        let source = match device_bytes(&node.data) {
            Some(_) => "counted at the block device, other programs included",
            None => "counted in write calls, because the block device is unknown",
        };
        Ok((samples, format!("{}; log {log_ratio:.1} x the data; {source}", SETTINGS.join(", "))))
    })
}

/// Overwrites keys until the node has written as much as its log holds.
fn wrap(node: &Node, load: &mut dyn Stream) -> Result<[Sample; 2]> {
    let (started, calls_before, device_before) =
        (Instant::now(), io_counter(node.pid(), "wchar:")?, device_bytes(&node.data));
    load.tally().begin_measuring();
    let mut calls = 0;
    while calls < directory_bytes(&node.data) {
        load.run(STEP)?;
        if 0 < load.tally().wrong {
            bail!("an overwrite failed");
        }
        if WRAP_TIME_MAX < started.elapsed() {
            bail!("the log did not wrap in {} s", WRAP_TIME_MAX.as_secs());
        }
        calls = io_counter(node.pid(), "wchar:")? - calls_before;
    }
    let device = device_bytes(&node.data).zip(device_before).map_or(calls, |(after, before)| after - before);
    let put_bytes = (load.tally().answered * RECORD_BYTES) as f64;
    let (refused, lost) = (load.tally().refused, load.tally().lost);
    Ok([
        Sample { refused, lost, ..Sample::of_quantity(VIOLET, device as f64 / put_bytes) },
        Sample::of_quantity(WRITE_CALLS, calls as f64 / put_bytes),
    ])
}

/// Bytes written to the block device that holds `path`, as in `/proc/diskstats`.
fn device_bytes(path: &Path) -> Option<u64> {
    let device = fs::metadata(path).ok()?.dev();
    let stat = fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device))).ok()?;
    Some(stat.split_whitespace().nth(6)?.parse::<u64>().ok()? * SECTOR_BYTES)
}
