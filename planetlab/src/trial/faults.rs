//! The trial's faults. Each is injected into a running test plan, which records it like a user's.
//!
//! The test client's progress lines tell when its load begins, so a slow start does not shorten the baseline.

use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, bail};

use super::Node;
use super::commands::Commands;
use crate::campaign::faults;
use crate::campaign::record::Run;
use crate::latency::dataset::Dataset;
use crate::latency::record::LARGE_BYTES;

const PLAN: &str = include_str!("plans/fault.toml");
/// The step of [`PLAN`] that the fault falls into.
const LOAD_STEP: &str = "through the fault";
/// How long the load runs before the fault, to give the chart a baseline.
const LEAD: Duration = Duration::from_secs(10);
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
        let previous = Run::load_all(dir)?.pop().map(|run| run.id);
        let (ran, injected) = thread::scope(|scope| {
            let load = scope.spawn(|| commands.run_plan(self.plan, PLAN, self.load_seconds, from));
            let begun = wait_for_load(commands, from, previous.as_ref(), || load.is_finished());
            let injected = begun.and_then(|()| self.inject(commands));
            (load.join().expect("running a command does not panic"), injected)
        });
        ran.and(injected)
    }

    /// Waits for [`LEAD`], and injects the fault.
    fn inject(&self, commands: &Commands) -> Result<()> {
        thread::sleep(LEAD);
        match &self.action {
            Action::Network { begin, seconds, end } => {
                commands.control(begin)?;
                thread::sleep(Duration::from_secs(*seconds));
                commands.control(end)
            }
            Action::Burst(dataset) => {
                let (Dataset { keys, value_bytes, at_once, .. }, host) = (dataset, &self.victims[0]);
                let name = format!(
                    "{keys} sets of {} kB from {}, {at_once} at a time",
                    value_bytes / 1_000,
                    host.name
                );
                let failures = faults::during(&commands.trial.dir, &name, || commands.store(host, dataset))?;
                println!("  {name}: {} succeeded", keys - failures.len());
                Ok(())
            }
        }
    }
}

/// Waits until the run after `previous` begins its load.
fn wait_for_load(
    commands: &Commands,
    from: &Node,
    previous: Option<&String>,
    has_ended: impl Fn() -> bool,
) -> Result<()> {
    while !has_ended() {
        if let Some(run) = Run::load_all(&commands.trial.dir)?.pop().filter(|run| Some(&run.id) != previous) {
            let progress = fs::read_to_string(run.folder(&commands.trial.host_dir(from)).join("out"));
            if progress.is_ok_and(|progress| progress.contains(LOAD_STEP)) {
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
    fn the_plan_has_the_step_that_is_awaited() {
        assert!(PLAN.contains(&format!("name = \"{LOAD_STEP}\"")));
    }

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
