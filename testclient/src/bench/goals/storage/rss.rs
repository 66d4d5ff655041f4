//! Peak RSS of a node that is filled until it refuses new keys, and of the process that replays its log.

use anyhow::{Context, Result, anyhow, bail};
use violet_cli_support::process;
use violet_client::Format;
use violet_measure::bench::Pinning;
use violet_measure::bench::pipelined::Workload;

use super::super::runner::Runner;
use super::super::sample::{self, RESTARTED, Sample, VIOLET};
use super::{Measured, Node, writes};

use crate::servers::health::HealthPoller;

const MEMORY_MIB: u64 = 128;
/// More data than fits, even if only the keys stay in memory.
const OFFERED_MIB: u64 = 16 * MEMORY_MIB;

pub fn measure(runner: &Runner<'_>, setting: &str) -> Measured {
    let memory = format!("memory-mib={MEMORY_MIB}");
    let mut node = Node::start(runner, &[setting, &memory])?;
    let offered = writes(runner, OFFERED_MIB);
    let keys = node.run(|node| fill(node, offered))?;
    let mixed = Workload { keys, get_percent: 50, ..offered };
    let full = node.run(|node| peak_under_load(runner, node, mixed, VIOLET))?;
    runner.pinned(Pinning::Apart, || node.cluster.restart(0))?;
    let restarted = node.run(|node| peak_under_load(runner, node, mixed, RESTARTED))?;
    Ok((vec![full, restarted], format!("{memory}; full at {keys} keys")))
}

/// Returns how many keys are stored.
fn fill(node: &Node, offered: Workload) -> Result<u32> {
    let keys = node.load(offered, 0)?.preload_until_failure()?;
    let mut poller = HealthPoller::new(&node.cluster.servers, Format::Raw)?;
    match poller.accounts(&node.cluster.servers)[0] {
        Some(account) if 0 < account.refused_space && 0 < keys => Ok(keys),
        _ => Err(anyhow!("the fill ended after {keys} keys, but not with \"out of space\"")),
    }
}

fn peak_under_load(
    runner: &Runner<'_>,
    node: &Node,
    workload: Workload,
    series: &'static str,
) -> Result<Sample> {
    let (pid, duration) = (node.pid(), runner.sample * runner.rounds);
    let taken =
        sample::take(series, &mut node.load(workload, 1)?, &[pid], duration / 6, duration, 1)?.remove(0);
    if taken.answered_per_second == 0.0 {
        bail!("{series}: no request succeeded");
    }
    let peak = process::peak_rss_bytes(pid).with_context(|| format!("process {pid} has no RSS"))?;
    Ok(Sample { quantity: Some(peak as f64 / f64::from(1 << 20) - MEMORY_MIB as f64), ..taken })
}
