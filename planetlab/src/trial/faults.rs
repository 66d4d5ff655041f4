//! The trial's faults. Each is injected into a running test plan, which records it like a user's.

use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, bail};

use super::Node;
use super::commands::Commands;
use crate::campaign::record::Run;
use crate::campaign::{LOAD_START_FILE, faults};
use crate::latency::dataset::Dataset;
use crate::latency::record::LARGE_BYTES;
use crate::when::now_precisely;

const PLAN: &str = include_str!("plans/fault.toml");
/// How long the load runs before the fault, to give the chart a baseline.
const LEAD_SECONDS: u64 = 10;
/// The polling interval for the start of the load.
const POLL: Duration = Duration::from_millis(100);
/// The link settings of [`Fault::bad_node`].
const BAD_LINKS: &str = "loss=20% jitter=100ms";
/// Each host's bandwidth during [`Fault::burst`].
pub const RATE_LIMIT: &str = "up=10Mbit down=10Mbit";

/// A fault and the load around it.
pub struct Fault {
    /// The fault's description in the output.
    pub name: String,
    plan: &'static str,
    load_seconds: u32,
    /// The hosts that it hits. Another one generates the load.
    victims: Vec<Node>,
    action: Action,
}

enum Action {
    /// Two commands of the emulator, and the seconds between them.
    Network { begin: String, seconds: u64, end: &'static str },
    /// The victim's host writes this data set. The cluster may shed such writes.
    Burst(Dataset),
}

impl Fault {
    /// Isolates a region, unless none leaves a majority connected.
    pub fn region_cut(nodes: &[Node]) -> Option<Self> {
        let area = area_to_cut(nodes)?;
        Some(Self {
            name: format!("region @{area} cut and healed"),
            plan: "region-cut",
            load_seconds: 70,
            victims: nodes.iter().filter(|node| node.area == area).cloned().collect(),
            action: Action::Network { begin: format!("isolate @{area}"), seconds: 25, end: "heal" },
        })
    }

    /// Degrades all links of a node.
    pub fn bad_node(node: &Node) -> Self {
        Self {
            name: format!("{} with {BAD_LINKS}", node.name),
            plan: "bad-node",
            load_seconds: 40,
            victims: vec![node.clone()],
            action: Action::Network {
                begin: format!("bad {} {BAD_LINKS}", node.name),
                seconds: 20,
                end: "reset",
            },
        }
    }

    /// Saturates the links of a node with large values. The caller applies [`RATE_LIMIT`].
    pub fn burst(node: &Node) -> Self {
        let dataset = Dataset {
            prefix: "burst:".to_owned(),
            keys: 48,
            value_bytes: LARGE_BYTES,
            at_once: 12,
            is_course: false,
        };
        Self {
            name: format!("large values with {RATE_LIMIT}"),
            plan: "rate-limit",
            load_seconds: 40,
            victims: vec![node.clone()],
            action: Action::Burst(dataset),
        }
    }

    /// Runs the load and injects the fault. It fails if a reply was wrong or an acknowledged write is lost.
    pub fn run(&self, commands: &Commands) -> Result<()> {
        let (nodes, dir) = (&commands.world.nodes, &commands.trial.dir);
        let from = nodes.iter().find(|node| !self.victims.contains(node)).unwrap_or(&nodes[0]);
        let run = |timeline: &[String]| commands.run_plan(self.plan, PLAN, self.load_seconds, from, timeline);
        let dataset = match &self.action {
            Action::Network { begin, seconds, end } => {
                return run(&[
                    format!("{LEAD_SECONDS}s {begin}"),
                    format!("{}s {end}", LEAD_SECONDS + seconds),
                ]);
            }
            Action::Burst(dataset) => dataset,
        };
        let previous = Run::load_all(dir)?.pop().map(|run| run.id);
        thread::scope(|scope| {
            let load = scope.spawn(|| run(&[]));
            let due = await_burst(commands, from, previous.as_ref(), || load.is_finished());
            let stored = due.and_then(|()| self.store(commands, dataset));
            load.join().expect("running a command does not panic").and(stored)
        })
    }

    /// Writes the data set of a burst, as a fault of the open run.
    fn store(&self, commands: &Commands, dataset: &Dataset) -> Result<()> {
        let (Dataset { keys, value_bytes, at_once, .. }, host) = (dataset, &self.victims[0]);
        let name =
            format!("{keys} sets of {} kB from {}, {at_once} at a time", value_bytes / 1_000, host.name);
        let failures = faults::during(&commands.trial.dir, &name, || commands.store(host, dataset))?;
        println!("  {name}: {} succeeded", keys - failures.len());
        Ok(())
    }
}

/// Waits until the load of the run after `previous` has had its lead. A timeline has no command for a burst.
fn await_burst(
    commands: &Commands,
    from: &Node,
    previous: Option<&String>,
    has_ended: impl Fn() -> bool,
) -> Result<()> {
    while !has_ended() {
        if let Some(run) = Run::load_all(&commands.trial.dir)?.pop().filter(|run| Some(&run.id) != previous) {
            let start = fs::read_to_string(run.folder(&commands.trial.host_dir(from)).join(LOAD_START_FILE));
            let start = start.ok().and_then(|text| text.trim().parse::<f64>().ok());
            if start.is_some_and(|start| start + LEAD_SECONDS as f64 <= now_precisely()) {
                return Ok(());
            }
        }
        thread::sleep(POLL);
    }
    bail!("the plan ended before the fault was injected")
}

/// The smallest area that has a minority of the nodes, preferring areas with more than one.
fn area_to_cut(nodes: &[Node]) -> Option<String> {
    let count = |area: &str| nodes.iter().filter(|node| node.area == area).count();
    let areas = nodes.iter().map(|node| node.area.clone()).filter(|area| !area.is_empty());
    areas
        .filter(|area| 2 * count(area) < nodes.len())
        .min_by_key(|area| (count(area) == 1, count(area), area.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_area_is_isolated_wherever_most_nodes_stay_together() {
        let check = |areas: &str| {
            let node = |area: &str| Node { area: area.to_owned(), ..Node::default() };
            area_to_cut(&areas.split(' ').map(node).collect::<Vec<_>>())
        };
        assert_eq!(check("na na na eu eu as").as_deref(), Some("eu"));
        assert_eq!(check("na sa eu me af").as_deref(), Some("af"));
        assert_eq!(check("na na eu").as_deref(), Some("eu"));
        assert_eq!([check("na eu"), check("na na na"), check("")], [None, None, None]);
    }
}
