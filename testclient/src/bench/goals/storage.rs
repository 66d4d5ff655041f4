//! The rows that depend on the disk, and the node with a data directory that each of them starts.
//!
//! See "Storage goals" in `testclient/records/benchmark-rows.md`.

mod amplification;
mod cgroup;
mod extstore;
mod latency;
mod rss;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use rustix::fs::{Advice, fadvise};
use violet_cli_support::process;
use violet_client::Format;
use violet_measure::bench::pipelined::{Pipelined, Protocol, Workload};
use violet_measure::bench::{KEY_BYTES, Pinning};

use super::outcome::{Measured, Outcome, skip};
use super::rows::{CLIENTS, Row, Storage};
use super::runner::Runner;
use violet_measure::interrupt::Stop;
use violet_measure::load::IdKind;

use crate::servers::nodes::{BUFFERED, with_default};
use crate::servers::own::{Home, OwnCluster};

const VALUE_BYTES: usize = 1_000;
/// A key and its value.
const RECORD_BYTES: u64 = (KEY_BYTES + VALUE_BYTES) as u64;
/// Operations per pipeline, for 256 in flight.
const DEPTH: usize = 16;
const SESSIONS: Protocol = Protocol::Violet(Format::Raw, IdKind::Session);

pub fn measure(runner: &Runner<'_>, row: Row, method: Storage) -> Outcome {
    let measured = match method {
        Storage::GetRate => extstore::compare(runner),
        Storage::ColdLatency => latency::cold_get(runner),
        Storage::SyncLatency => latency::sync_put(runner),
        Storage::Amplification(order) => amplification::measure(runner, order),
        Storage::PeakRss(setting) => rss::measure(runner, setting),
    };
    Outcome::of_measured(row, measured)
}

/// A single node on the server's CPUs. Its data is removed with it.
struct Node {
    cluster: OwnCluster,
    data: PathBuf,
}

impl Node {
    fn start(runner: &Runner<'_>, settings: &[&str]) -> Result<Self> {
        Self::start_program(runner, &runner.violet, 0, settings)
    }

    /// Nodes that run at the same time need different indices.
    fn start_program(runner: &Runner<'_>, program: &Path, index: u16, settings: &[&str]) -> Result<Self> {
        let own = settings.iter().map(ToString::to_string);
        let home = Home {
            violet: program.to_owned(),
            directory: runner.directory.join(format!("violet-storage-{index}")),
            port: runner.arguments.port + index,
            admin_port: None,
            settings: with_default(runner.arguments.settings.iter().cloned().chain(own), BUFFERED),
            has_data: true,
        };
        let cluster = runner.pinned(Pinning::Apart, || OwnCluster::start(&home, 1, &Stop::default()))?;
        Ok(Self { data: cluster.data(0).expect("the home has data"), cluster })
    }

    fn pid(&self) -> u32 {
        self.cluster.pids()[0]
    }

    fn load(&self, workload: Workload, run: u32) -> Result<Pipelined> {
        Ok(Pipelined::new(SESSIONS, &self.cluster.servers, workload, run)?)
    }

    /// Runs `work`. If the node exited meanwhile, that is the error.
    fn run<T>(&mut self, work: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let result = work(self);
        self.cluster.nodes.unexpected_exits().pop().map_or(result, |exit| Err(anyhow!(exit)))
    }
}

/// PUTs of keys and values that total `data_mib`.
fn writes(runner: &Runner<'_>, data_mib: u64) -> Workload {
    let keys = (data_mib << 20).div_ceil(RECORD_BYTES) as u32;
    Workload { keys, value_bytes: VALUE_BYTES, clients: CLIENTS, depth: DEPTH, ..runner.workload(0) }
}

/// A field of `/proc/PID/io`.
fn io_counter(pid: u32, label: &str) -> Result<u64> {
    process::field(pid, "io", label).ok_or_else(|| skip("the kernel has no I/O accounting"))
}

/// Evicts the files of a directory from the page cache.
fn evict(directory: &Path) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let file = match File::open(entry?.path()) {
            // Compaction may delete a file at any time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        // The kernel does not drop dirty pages.
        file.sync_data()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}
