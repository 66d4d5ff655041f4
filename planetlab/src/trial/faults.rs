//! The trial's faults. Each is injected into a running test plan and noted in that run's record, for the report's chart.
//!
//! The test client's progress lines tell when its load begins and what its clock reads, so a slow start shifts nothing.

use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Result, bail};
use violet_results::result::Event;

use super::Node;
use super::commands::Commands;
use crate::campaign::record::Run;
use crate::inventory::label;
use crate::latency::dataset::Dataset;
use crate::latency::record::LARGE_BYTES;

const PLAN: &str = include_str!("plans/fault.toml");
/// The step of [`PLAN`] that the fault falls into.
const LOAD_STEP: &str = "through the fault";
/// How long the load runs before the fault, to give the chart a baseline.
const LEAD: Duration = Duration::from_secs(10);
/// The polling interval for the start of the load, and thus the precision of the fault's time in its chart.
const POLL: Duration = Duration::from_millis(100);
/// The link settings of [`Fault::bad_node`].
const BAD_LINKS: &str = "loss=20% jitter=100ms";
/// Each host's bandwidth during [`Fault::burst`].
pub const RATE_LIMIT: &str = "up=10Mbit down=10Mbit";

/// A fault and the load around it.
pub struct Fault {
    /// The fault's description in the output and the report.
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
            let injected = begun.and_then(|(id, seconds)| Ok((id, self.inject(commands, seconds)?)));
            (load.join().expect("running a command does not panic"), injected)
        });
        let noted =
            injected.and_then(|(id, event)| Run { fault: Some(event), ..Run::load(dir, &id)? }.save(dir));
        ran.and(noted)
    }

    /// Waits for [`LEAD`], injects the fault, and returns its chart event. `run_seconds` is the run's elapsed time at
    /// the call.
    fn inject(&self, commands: &Commands, run_seconds: f64) -> Result<Event> {
        thread::sleep(LEAD);
        let began = Instant::now();
        let outcome = match &self.action {
            Action::Network { begin, seconds, end } => {
                commands.control(begin)?;
                thread::sleep(Duration::from_secs(*seconds));
                commands.control(end)?;
                String::new()
            }
            Action::Burst(dataset) => {
                let stored = dataset.keys - commands.store(&self.victims[0], dataset)?.len();
                let Dataset { keys, value_bytes, at_once, .. } = dataset;
                format!(
                    "{stored} of {keys} sets of {} kB succeeded, {at_once} at a time.",
                    value_bytes / 1_000
                )
            }
        };
        Ok(Event {
            at_seconds: run_seconds + LEAD.as_secs_f64(),
            for_seconds: began.elapsed().as_secs_f64(),
            kind: self.name.clone(),
            servers: self.victims.iter().map(|node| label(&node.name, &node.site)).collect(),
            outcome,
        })
    }
}

/// Waits until the run after `previous` begins its load. Returns its ID and its elapsed seconds.
fn wait_for_load(
    commands: &Commands,
    from: &Node,
    previous: Option<&String>,
    has_ended: impl Fn() -> bool,
) -> Result<(String, f64)> {
    while !has_ended() {
        if let Some(run) = Run::load_all(&commands.trial.dir)?.pop().filter(|run| Some(&run.id) != previous) {
            let progress = fs::read_to_string(run.folder(&commands.trial.host_dir(from)).join("out"));
            if let Some(seconds) = load_start(&progress.unwrap_or_default()) {
                return Ok((run.id, seconds));
            }
        }
        thread::sleep(POLL);
    }
    bail!("the plan ended before the fault was injected")
}

fn load_start(progress: &str) -> Option<f64> {
    progress.lines().find(|line| line.contains(LOAD_STEP))?.split_whitespace().next()?.parse().ok()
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
    fn the_start_of_the_load_is_read_from_the_progress_lines() {
        let storing = "region-cut: 3 steps, seed 7\n    0.0 s  step 1 of 3: bulk (about 80 s left overall)\n";
        let loading = "   12.4 s  step 2 of 3: through the fault (about 76 s left overall)\n";
        assert_eq!([load_start(storing), load_start(&[storing, loading].concat())], [None, Some(12.4)]);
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
