//! GET throughput on data five times RAM, against memcached with extstore.
//!
//! Each server has its own cgroup with the same limit. The limit applies after the preload and an eviction of the page
//! cache, because version 1 cgroups do not throttle writers and would kill one whose dirty pages fill the limit.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use violet_cli_support::child;
use violet_measure::bench::harness::Times;
use violet_measure::bench::pipelined::{Pipelined, Protocol, Workload};
use violet_measure::bench::{Pinning, Stream, find_program};

use super::super::rows::ZIPF;
use super::super::runner::Runner;
use super::super::sample::{self, MEMCACHED, VIOLET};
use super::cgroup::Parent;
use super::{Measured, Node, SESSIONS, evict, skip, writes};
use crate::bench::subjects;
use crate::servers::client_loads::memcached_stat;
use crate::servers::scratch::Scratch;

/// Process memory plus page cache of each server.
const RAM_MIB: u64 = 128;
const DATA_MIB: u64 = 5 * RAM_MIB;
const SETTINGS: [&str; 2] = ["values=disk", "memory-mib=112"];
/// Both caches adapt per request, so each server is warmed up with the same count, time permitting.
const WARM_UP_GETS: u64 = 1_000_000;
const WARM_UP_MAX: Duration = Duration::from_secs(30);

/// `-M` refuses a write instead of evicting, so the preload's retries wait for extstore. Without CAS (`-C`), a header
/// fits in 96 bytes and a whole item in 1,088, which are the only slab classes in use. The slab mover is off,
/// because it evicts the items of the pages that it moves. By default only one extstore hit in 2,000 returns its
/// item to memory, which would leave the hot keys on disk.
const MEMCACHED_OPTIONS: &str = "-l 127.0.0.1 -t 1 -m 100 -M -C -o slab_sizes=96-1088,slab_automove=0,hashpower=19,\
    ext_page_size=16,ext_wbuf_size=2,ext_threads=4,ext_recache_rate=4,ext_max_sleep=10000";

pub fn compare(runner: &Runner<'_>) -> Measured {
    let memcached = find_program(MEMCACHED, &std::env::var_os("PATH").unwrap_or_default());
    let memcached = memcached.ok_or_else(|| skip("memcached is not installed"))?;
    let parent = Parent::open()?;
    let cgroups = [parent.create(VIOLET)?, parent.create(MEMCACHED)?];
    let scratch = Scratch::create(&runner.directory)?;
    let peer_data = scratch.join("extstore");
    fs::create_dir(&peer_data)?;
    cgroups[0].write_launcher(&scratch.join(VIOLET), &runner.violet)?;
    cgroups[1].write_launcher(&scratch.join(MEMCACHED), &memcached)?;

    let mut node = Node::start_program(runner, &scratch.join(VIOLET), 0, &SETTINGS)?;
    let port = runner.arguments.port + 1;
    let command = memcached_command(&scratch.join(MEMCACHED), port, &peer_data);
    let mut peer = runner
        .pinned(Pinning::Apart, || subjects::tcp_server(MEMCACHED, command, &runner.directory, port))?;
    let measured = node.run(|node| {
        let workload = writes(runner, DATA_MIB);
        // Small values reserve the slab pages that the headers of flushed items will need.
        Pipelined::new(Protocol::Memcached, &peer.servers, Workload { value_bytes: 8, ..workload }, 0)?
            .preload()?;
        let mut servers = [
            (VIOLET, SESSIONS, &node.cluster.servers, node.pid()),
            (MEMCACHED, Protocol::Memcached, &peer.servers, peer.pids[0]),
        ];
        for ((&(name, protocol, address, _), data), cgroup) in
            servers.iter().zip([&node.data, &peer_data]).zip(&cgroups)
        {
            let preloaded = Pipelined::new(protocol, address, workload, 0)?.preload();
            preloaded.context(name)?;
            evict(data)?;
            cgroup.limit(RAM_MIB)?;
        }
        check_complete(peer.servers[0], workload.keys)?;
        let (reads, warm_up) = (Workload { get_percent: 100, ..workload }, Times::of(runner.sample).warm_up);
        let samples = runner.interleave(&mut servers, |&mut (name, protocol, address, pid), round| {
            let mut load = Pipelined::new(protocol, address, reads, round)?.with_order(ZIPF);
            let started = Instant::now();
            while round == 0 && load.tally().answered < WARM_UP_GETS && started.elapsed() < WARM_UP_MAX {
                load.run(warm_up)?;
            }
            sample::take(name, &mut load, &[pid], warm_up, runner.sample, 1)
        })?;
        let version = check_complete(peer.servers[0], workload.keys)?;
        Ok((
            samples,
            format!("{RAM_MIB} MiB each, page cache included; {}; memcached {version}", SETTINGS.join(", ")),
        ))
    });
    peer.check().and(measured)
}

fn memcached_command(program: &Path, port: u16, data: &Path) -> Command {
    let mut command = child::command(program);
    command.args(MEMCACHED_OPTIONS.split(' ')).args(["-p", &port.to_string()]);
    // A relative path cannot contain the option separators.
    command.current_dir(data).args(["-o", &format!("ext_path=values:{}m", 4 * DATA_MIB)]);
    if rustix::process::geteuid().is_root() {
        command.args(["-u", "root"]);
    }
    command
}

/// Fails unless memcached holds every key. Returns its version.
fn check_complete(server: SocketAddr, keys: u32) -> Result<String> {
    let (items, misses) = (memcached_stat(server, "curr_items")?, memcached_stat(server, "get_misses")?);
    if items != keys.to_string() {
        bail!("memcached kept {items} of {keys} keys, with {misses} misses");
    }
    memcached_stat(server, "version")
}
