//! The latency that the disk adds to one request in flight, against the bare system calls on the same disk.
//!
//! Each round takes three medians: the request that waits for the disk, the same request where it does not, and the
//! bare I/O. The client's own overhead is in the first two and cancels.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::time::Instant;

use anyhow::{Result, anyhow};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use violet_client::{Client, Format, Key, Operation, Status, Value};
use violet_measure::bench::Contents;

use super::super::outcome::Summary;
use super::super::runner::Runner;
use super::super::sample::{BARE_IO, Sample, VIOLET, WITHOUT_IO};
use super::{Measured, Node, RECORD_BYTES, VALUE_BYTES, evict, io_counter, skip, writes};
use crate::servers::scratch::Scratch;
use violet_measure::values::Random;

/// The number of latencies from which each median is taken.
const OPERATIONS: usize = 500;
/// A median may take up to this many times [`OPERATIONS`] attempts, because some are discarded.
const TRIES_MAX: usize = 10;
const COLD_SETTINGS: [&str; 2] = ["values=disk", "memory-mib=64"];
const COLD_DATA_MIB: u64 = 256;
const SYNC_VALUE_BYTES: usize = 100;
/// The least that a commit writes.
const PAGE_BYTES: usize = 4_096;

/// Cold GETs, GETs from RAM, and `pread` of as many bytes.
pub fn cold_get(runner: &Runner<'_>) -> Measured {
    let (scratch, mut random) = (Scratch::create(&runner.directory)?, Random::new(runner.seed));
    let file = File::options().read(true).write(true).create_new(true).open(scratch.join("bare"))?;
    let mebibyte = random.bytes(1 << 20);
    (0..COLD_DATA_MIB).try_for_each(|_| (&file).write_all(&mebibyte))?;
    fadvise(&file, 0, None, Advice::Random)?;
    Node::start(runner, &COLD_SETTINGS)?.run(|node| {
        let workload = writes(runner, COLD_DATA_MIB);
        node.load(workload, 0)?.preload()?;
        let mut client = Requests::new(node, Contents::new(runner.seed, VALUE_BYTES))?;
        let (pid, own_pid, mut record) = (node.pid(), std::process::id(), [0; RECORD_BYTES as usize]);
        let samples = runner.interleave(&mut [()], |(), _| {
            evict(&node.data)?;
            evict(&scratch.join(""))?;
            let mut draw = || random.below(workload.keys as usize - 1) as u32;
            // `read_bytes` counts reads from the device, and `rchar` also those from the page cache.
            let bare = median(BARE_IO, || {
                let offset = u64::from(draw()) * RECORD_BYTES;
                only_if(true, own_pid, "read_bytes:", || timed(|| file.read_exact_at(&mut record, offset)))
            })?;
            let cold = median(VIOLET, || only_if(true, pid, "read_bytes:", || client.get(draw())))?;
            let hot = median(WITHOUT_IO, || only_if(false, pid, "rchar:", || client.get(0)))?;
            Ok(vec![cold, hot, bare])
        })?;
        Ok((samples, COLD_SETTINGS.join(", ")))
    })
}

/// Sync PUTs, buffered PUTs, and a page appended to a preallocated file with `fdatasync`.
pub fn sync_put(runner: &Runner<'_>) -> Measured {
    let scratch = Scratch::create(&runner.directory)?;
    let file = File::create(scratch.join("bare"))?;
    let file_bytes = u64::from(runner.rounds + 1) * (OPERATIONS * PAGE_BYTES) as u64;
    fallocate(&file, FallocateFlags::empty(), 0, file_bytes)?;
    file.sync_all()?;
    let mut buffered = Node::start_program(runner, &runner.violet, 1, &["durability=buffered"])?;
    Node::start(runner, &["durability=sync"])?.run(|sync| {
        buffered.run(|buffered| {
            let contents = Contents::new(runner.seed, SYNC_VALUE_BYTES);
            let (mut sync, mut buffered) =
                (Requests::new(sync, contents.clone())?, Requests::new(buffered, contents)?);
            let append = || (&file).write_all(&[1; PAGE_BYTES]).and_then(|()| file.sync_data());
            let samples = runner.interleave(&mut [()], |(), _| {
                // The buffered node's delayed fsync disturbs the sync node, if anything, and not the bare I/O.
                let without = median(WITHOUT_IO, || buffered.put().map(Some))?;
                let with = median(VIOLET, || sync.put().map(Some))?;
                let bare = median(BARE_IO, || timed(append).map(Some))?;
                Ok(vec![with, without, bare])
            })?;
            Ok((samples, format!("{SYNC_VALUE_BYTES}-byte values")))
        })
    })
}

/// Single requests to one node. Each returns its latency in microseconds.
struct Requests<'a> {
    node: &'a Node,
    client: Client,
    contents: Contents,
    puts: u32,
}

impl<'a> Requests<'a> {
    fn new(node: &'a Node, contents: Contents) -> Result<Self> {
        let client = Client::new(node.cluster.servers.clone())?;
        Ok(Self { node, client: client.with_format(Format::Raw), contents, puts: 0 })
    }

    fn get(&mut self, index: u32) -> Result<f64> {
        let (micros, value) = self.ask(Operation::Get { key: self.key(index) })?;
        match self.contents.is_value(index, &value) {
            true => Ok(micros),
            false => Err(anyhow!("key {index} has a wrong value")),
        }
    }

    fn put(&mut self) -> Result<f64> {
        self.puts += 1;
        let (key, bytes) = (self.key(self.puts), self.contents.value(self.puts, 0));
        Ok(self.ask(Operation::Put { key, value: Value { bytes: &bytes, version: 0 } })?.0)
    }

    fn key(&self, index: u32) -> Key {
        Key::parse(&self.contents.key(index)).expect("32 bytes are valid")
    }

    fn ask(&mut self, operation: Operation<'_>) -> Result<(f64, Vec<u8>)> {
        let started = Instant::now();
        // The message already includes its cause.
        let reply =
            self.client.ask(self.node.cluster.servers[0], operation).map_err(|error| anyhow!("{error}"))?;
        let micros = started.elapsed().as_secs_f64() * 1e6;
        match reply.status {
            Status::Success => Ok((micros, reply.value.unwrap_or_default())),
            status => Err(anyhow!("a request failed: {status}")),
        }
    }
}

/// The microseconds that `work` takes.
fn timed(work: impl FnOnce() -> io::Result<()>) -> Result<f64> {
    let started = Instant::now();
    work()?;
    Ok(started.elapsed().as_secs_f64() * 1e6)
}

/// Discards the latency of `work` unless an I/O counter of `pid` grew during it, or did not, as expected.
fn only_if(grows: bool, pid: u32, counter: &str, work: impl FnOnce() -> Result<f64>) -> Result<Option<f64>> {
    let before = io_counter(pid, counter)?;
    let micros = work()?;
    let grew = before + VALUE_BYTES as u64 <= io_counter(pid, counter)?;
    Ok((grew == grows).then_some(micros))
}

/// The median of [`OPERATIONS`] latencies that were not discarded.
fn median(series: &'static str, mut operation: impl FnMut() -> Result<Option<f64>>) -> Result<Sample> {
    let kept = (0..OPERATIONS * TRIES_MAX).filter_map(|_| operation().transpose()).take(OPERATIONS);
    let kept = kept.collect::<Result<Vec<f64>>>()?;
    match Summary::of(kept.iter().copied()) {
        Some(summary) if kept.len() == OPERATIONS => Ok(Sample::of_quantity(series, summary.median)),
        _ if series == BARE_IO => Err(skip("uncached reads reach no block device; is --dir on tmpfs?")),
        _ => Err(anyhow!("{series}: only {} GETs qualify for this series", kept.len())),
    }
}
