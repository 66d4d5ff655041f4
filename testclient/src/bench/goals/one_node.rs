//! The rows of one node that differ from a plain comparison: GSO bursts with and without a log, and lone requests.

use anyhow::Result;
use violet_client::Format;
use violet_measure::bench::pipelined::{Pipelined, Protocol, Verb, Workload};
use violet_measure::bench::{Pace, Pinning, SOCKETS, is_installed, with_bursts};

use super::rows::Bursts;
use super::runner::{Runner, SESSIONS, Subject};
use super::sample::{ECHO, MEMCACHED, Sample, VIOLET, WITHOUT_IO};
use crate::bench::subjects::{self, PORTS};
use crate::servers::nodes::{BUFFERED, with_default};
use crate::servers::own::Home;

/// The data must fit a node with default settings.
const DATA_BYTES_MAX: usize = 50_000_000;

pub fn bursts(
    runner: &Runner<'_>,
    Bursts { value_bytes, get_percent, has_log }: Bursts,
) -> Result<Vec<Sample>> {
    let mut workload = Workload { value_bytes, ..runner.workload(get_percent) };
    workload.keys = workload.keys.min((DATA_BYTES_MAX / value_bytes) as u32);
    let window = runner.window(workload);
    (workload.clients, workload.depth) = (SOCKETS, window.div_ceil(SOCKETS));
    let mut all = runner.pinned(Pinning::Apart, || {
        let options =
            if has_log { ["--appendonly", "yes", "--appendfsync", "everysec"].as_slice() } else { &[] };
        let mut all = start(runner, has_log, options)?;
        if has_log {
            all.push(violet(runner, WITHOUT_IO, next_port(runner, &all), false)?);
        }
        Ok(all)
    })?;
    all.iter_mut().try_for_each(|subject| subject.preload(Workload { depth: 4, ..workload }))?;
    runner.interleave(&mut all, |subject, round| {
        let Subject { name, protocol, .. } = *subject;
        subject.run(|server| match protocol {
            Protocol::Violet(..) => with_bursts(
                server.servers[0],
                Format::Raw,
                workload,
                Pace::Closed { window },
                round,
                |load| runner.take_round(name, load, server),
            ),
            _ => runner.take_round(
                name,
                &mut Pipelined::new(protocol, &server.servers, workload, round)?,
                server,
            ),
        })
    })
}

pub fn unloaded(runner: &Runner<'_>) -> Result<Vec<Sample>> {
    let mut all = runner.pinned(Pinning::Together, || {
        let mut all = start(runner, false, &[])?;
        if is_installed(MEMCACHED) {
            let cluster = subjects::memcached(&runner.directory, next_port(runner, &all))?;
            all.push(Subject { name: MEMCACHED, protocol: Protocol::MemcachedCommands(Verb::Set), cluster });
        }
        all.iter_mut().try_for_each(|subject| subject.preload(runner.workload(0)))?;
        let cluster = subjects::echo(&runner.directory, next_port(runner, &all))?;
        all.push(Subject { name: ECHO, protocol: Protocol::Echo, cluster });
        Ok(all)
    })?;
    let workload = Workload { clients: 1, depth: 1, ..runner.workload(50) };
    runner.interleave(&mut all, |subject, round| {
        let Subject { name, protocol, .. } = *subject;
        subject.run(|server| {
            runner.take_round(name, &mut Pipelined::new(protocol, &server.servers, workload, round)?, server)
        })
    })
}

/// Starts Violet, and each peer with these options.
fn start(runner: &Runner<'_>, has_data: bool, options: &[&str]) -> Result<Vec<Subject>> {
    let mut all = vec![violet(runner, VIOLET, runner.arguments.port, has_data)?];
    for &peer in &runner.peers {
        let cluster = subjects::peer(peer, &runner.directory, next_port(runner, &all), 1, options)?;
        all.push(Subject { name: peer.name(), protocol: Protocol::Resp(0), cluster });
    }
    Ok(all)
}

fn violet(runner: &Runner<'_>, name: &'static str, port: u16, has_data: bool) -> Result<Subject> {
    let mut home = Home { port, has_data, ..runner.home(&runner.violet, &format!("violet-{port}"))? };
    if has_data {
        home.settings = with_default(home.settings, BUFFERED);
    }
    Ok(Subject { name, protocol: SESSIONS, cluster: subjects::violet_at(&home, 1)? })
}

fn next_port(runner: &Runner<'_>, started: &[Subject]) -> u16 {
    runner.arguments.port + started.len() as u16 * PORTS
}
