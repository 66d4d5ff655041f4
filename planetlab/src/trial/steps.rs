//! What the trial does inside the emulated world, step by step; each is a command that a user could have typed.
//!
//! A step's output goes to a file of its own. A step that fails is told with its last lines and does not keep later
//! ones from their turn, except that nothing follows when the nodes could not be started.

use super::sshd::Servers;
use super::{Node, Trial, World};
use anyhow::{Context, Result, anyhow, bail};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// When the region is cut off, and when it is joined again, in seconds of the run. Storing all keys before the load
/// takes some 20 s of it.
const CUT_AT: Duration = Duration::from_secs(35);
const HEAL_AT: Duration = Duration::from_secs(60);
/// What the bad node's links do.
const BAD_NODE: &str = "loss=20% jitter=100ms";

/// What the graders look at first. All stages, in both formats, would take half an hour at these distances.
const STAGES: &str =
    "alive,reply-form,basics-first,basics-random,overwrite,remove,invalid-command,at-most-once";

/// The graders' cells. At these distances the patience of the course's clients would end before most answers can be
/// there, and half of what they send would be repeats; so they wait like TCP before a first repeat.
const GRID_PLAN: &str = r#"
name = "grid"
description = "The grid cells used for course grading."

[[step]]
do = "grid"
name = "cells"
cells = ["S1", "S16", "S32", "R1", "R16", "R32", "R64"]
waits-ms = [1000, 2000, 4000]
seconds = SECONDS
"#;

/// A load of which every answer is judged, and afterwards a look at every key: what was acknowledged must be there.
const CUT_PLAN: &str = r#"
name = "region-cut"
description = "Fixed-rate reads and writes during a network partition, then a sequential read of all keys."
thresholds = ["wrong = 0"]

[defaults]
keys = 500
value-bytes = "10-1000"
warm-up = 0

[[step]]
do = "bulk"
clients = 32

[[step]]
do = "load"
name = "through the cut"
rates = [100]
seconds = 70
mix = "get:50,put:50"

[[step]]
do = "load"
name = "every key afterwards"
rates = [100]
seconds = 10
mix = "get:1"
key-order = "sequential"
"#;

const BAD_PLAN: &str = r#"
name = "bad-node"
description = "Reads and writes at a fixed rate while one node's links are degraded."
thresholds = ["wrong = 0"]

[defaults]
keys = 500
value-bytes = "10-1000"
warm-up = 2

[[step]]
do = "load"
name = "one bad node"
rates = [100]
seconds = 20
mix = "get:50,put:50"
"#;

/// The commands of a trial and what came of them.
struct Steps<'a> {
    trial: &'a Trial,
    world: World,
    inventory: PathBuf,
    logs: PathBuf,
    failed: Vec<String>,
}

/// Runs all steps.
pub fn run(trial: &Trial) -> Result<ExitCode> {
    let world = World::read(&trial.world())?;
    let names: String = world.nodes.iter().map(|node| node.namespace.clone() + "\n").collect();
    fs::write(trial.dir.join("namespaces.txt"), names)?;
    let began = Instant::now();
    let servers = Servers::start(&trial.dir, &world.nodes)?;
    println!("✓ {} hosts accept ssh ({:.1} s)", world.nodes.len(), began.elapsed().as_secs_f64());
    let inventory = trial.dir.join("inventory.toml");
    fs::write(&inventory, inventory_of(trial, &world, &servers))?;
    let addresses: String = world.nodes.iter().map(|node| format!("{}:4410\n", node.address)).collect();
    fs::write(trial.dir.join("servers.txt"), addresses)?;
    if let Some((program, arguments)) = trial.words.split_first() {
        let status = Command::new(program).args(arguments).env("VIOLET_INVENTORY", &inventory).status();
        let status = status.with_context(|| program.to_string())?;
        return Ok(ExitCode::from(u8::from(!status.success())));
    }
    let logs = trial.dir.join("steps");
    fs::create_dir_all(&logs)?;
    let mut steps = Steps { trial, world, inventory, logs, failed: Vec::new() };
    steps.all();
    drop(servers);
    if steps.failed.is_empty() {
        println!("✓ all steps passed");
        Ok(ExitCode::SUCCESS)
    } else {
        println!("✗ failed: {}", steps.failed.join(", "));
        Ok(ExitCode::FAILURE)
    }
}

/// The inventory that a user would have written for these hosts. All of them share one file system, hence a directory
/// each. What never leaves this machine needs no key exchange that withstands quantum computers, which takes several
/// times as long.
fn inventory_of(trial: &Trial, world: &World, servers: &Servers) -> String {
    let mut text = format!(
        "[defaults]\nidentity = \"{}\"\nssh_options = [\"UserKnownHostsFile={}\", \"StrictHostKeyChecking=yes\", \
         \"KexAlgorithms=curve25519-sha256\"]\n\
         node_port = 4410\n\n[node]\ngossip = \"wan\"\n",
        servers.identity.display(),
        servers.known_hosts.display()
    );
    for node in &world.nodes {
        text += &host_of(&trial.dir.join("hosts").join(&node.name), node);
    }
    text
}

fn host_of(dir: &Path, node: &Node) -> String {
    let Node { name, address, site, area, .. } = node;
    let mut text = format!(
        "\n[[host]]\nname = \"{name}\"\nhost = \"{address}\"\nnode_address = \"{address}\"\ndir = \"{}\"\n",
        dir.display()
    );
    // Networks such as one room have no places.
    for (key, value) in [("site", site), ("region", area)].into_iter().filter(|(_, value)| !value.is_empty())
    {
        let _ = writeln!(text, "{key} = \"{value}\"");
    }
    text
}

impl Steps<'_> {
    fn all(&mut self) {
        let binaries = path(&self.trial.binaries);
        self.testbed("deploy", &["deploy", "--binaries", &binaries]);
        self.testbed("deploy again, unchanged", &["deploy", "--binaries", &binaries]);
        self.testbed("probe", &["probe", "--seconds", "3"]);
        // All hosts are one machine, which is busy with all of them.
        let most = (self.trial.nodes / 2).max(1).to_string();
        self.testbed(
            "select",
            &["select", &most, "--load-max", "1000", "--memory-min", "1", "--disk-min", "1"],
        );
        if !self.testbed("start", &["start"]) {
            return;
        }
        self.testbed("status", &["status"]);
        self.measure();
        self.cut_a_region();
        self.suffer_a_bad_node();
        self.testbed("restart --rolling", &["restart", "--rolling"]);
        self.testbed("logs", &["logs"]);
        let said = self.execute("report", &self.trial.testbed, &["report", "--dir", &path(&self.trial.dir)]);
        self.tell("report", said);
        self.testbed("stop", &["stop"]);
    }

    /// Conformance and the graders' grid.
    fn measure(&mut self) {
        let servers = path(&self.trial.dir.join("servers.txt"));
        let client = self.trial.binaries.join("violet-testclient");
        let said =
            self.execute("conformance", &client, &["check", "--servers", &servers, "--stages", STAGES]);
        self.tell("conformance", said);
        let plan = GRID_PLAN.replace("SECONDS", &self.trial.seconds.to_string());
        let ran = self.run_plan("grid", &plan, |_| true);
        self.tell("S/R grid", ran);
    }

    /// Writes go on while a region is away and comes back: nothing that was acknowledged may be lost or wrong.
    fn cut_a_region(&mut self) {
        let Some(area) = area_to_cut(&self.world.nodes) else {
            println!(
                "– region cut: skipped, because no area can be isolated while leaving a majority of nodes \
             connected"
            );
            return;
        };
        let name = format!("region {area} cut and healed");
        let (ran, control) = thread::scope(|scope| {
            let (this, cut) = (&*self, &area);
            let control = scope.spawn(move || {
                thread::sleep(CUT_AT);
                let cut = this.control(&format!("isolate @{cut}"));
                thread::sleep(HEAL_AT - CUT_AT);
                cut.and(this.control("heal"))
            });
            let ran = this.run_plan("region-cut", CUT_PLAN, |node| node.area != area);
            (ran, control.join())
        });
        let control = control.unwrap_or_else(|_| Err(anyhow!("the fault injection thread panicked")));
        self.tell(&name, ran.and_then(|said| control.map(|()| said)));
    }

    fn suffer_a_bad_node(&mut self) {
        let Some(bad) = self.world.nodes.last().map(|node| node.name.clone()) else { return };
        let name = format!("one bad node ({bad}: {BAD_NODE})");
        let made = self.control(&format!("bad {bad} {BAD_NODE}"));
        let ran = made.and_then(|()| self.run_plan("bad-node", BAD_PLAN, |node| node.name != bad));
        let healed = self.control("reset");
        self.tell(&name, ran.and_then(|said| healed.map(|()| said)));
    }

    /// Runs a plan from the first host that may make the load, as a user would, so that the report has its result.
    fn run_plan(&self, name: &str, text: &str, may_load: impl Fn(&Node) -> bool) -> Result<String> {
        let plan = self.trial.dir.join(format!("{name}.toml"));
        fs::write(&plan, text)?;
        let from = self.world.nodes.iter().find(|node| may_load(node)).unwrap_or(&self.world.nodes[0]);
        self.execute_testbed(name, &["run", &path(&plan), "--from", &from.name])
    }

    fn control(&self, command: &str) -> Result<()> {
        let control = path(&self.world.control);
        let mut arguments = vec!["control", "--control", &control];
        arguments.extend(command.split_whitespace());
        self.execute("control", &self.trial.testbed, &arguments).map(drop)
    }

    fn testbed(&mut self, name: &str, arguments: &[&str]) -> bool {
        let said = self.execute_testbed(name, arguments);
        self.tell(name, said)
    }

    /// Runs a sub-command that takes the inventory.
    fn execute_testbed(&self, name: &str, arguments: &[&str]) -> Result<String> {
        let (inventory, dir) = (path(&self.inventory), path(&self.trial.dir));
        let common = ["--inventory", &inventory, "--dir", &dir];
        let arguments: Vec<&str> = arguments.iter().copied().chain(common).collect();
        self.execute(name, &self.trial.testbed, &arguments)
    }

    fn tell(&mut self, name: &str, said: Result<String>) -> bool {
        match &said {
            Ok(how) => println!("✓ {name} ({how})"),
            Err(why) => {
                println!("✗ {name}: {why:#}");
                self.failed.push(name.to_owned());
            }
        }
        said.is_ok()
    }

    /// Runs a program with its output in a file. How long it took, or its last lines.
    fn execute(&self, name: &str, program: &Path, arguments: &[&str]) -> Result<String> {
        let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
        let file = self.logs.join(name.chars().map(plain).collect::<String>() + ".txt");
        let output = fs::File::create(&file).with_context(|| file.display().to_string())?;
        let errors = output.try_clone()?;
        let began = Instant::now();
        let status = Command::new(program)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors)
            .status()
            .with_context(|| program.display().to_string())?;
        if status.success() {
            return Ok(format!("{:.1} s", began.elapsed().as_secs_f64()));
        }
        let text = fs::read_to_string(&file).unwrap_or_default();
        let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
        let last = lines[lines.len().saturating_sub(6)..].join("\n    ");
        bail!("{status} after {:.1} s; {}:\n    {last}", began.elapsed().as_secs_f64(), file.display())
    }
}

/// The area with the fewest nodes, of those with several if there are any. Most nodes must stay together.
fn area_to_cut(nodes: &[Node]) -> Option<String> {
    let count = |area: &str| nodes.iter().filter(|node| node.area == area).count();
    let areas = nodes.iter().map(|node| node.area.clone()).filter(|area| !area.is_empty());
    areas
        .filter(|area| 2 * count(area) < nodes.len())
        .min_by_key(|area| (count(area) == 1, count(area), area.clone()))
}

fn path(path: &Path) -> String {
    path.display().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_area_is_cut_off_wherever_most_nodes_stay_together() {
        let check = |areas: &str| {
            let node = |area: &str| Node {
                name: String::new(),
                namespace: String::new(),
                address: String::new(),
                site: String::new(),
                area: area.to_owned(),
            };
            area_to_cut(&areas.split(' ').map(node).collect::<Vec<_>>())
        };
        assert_eq!(check("na na na eu eu as").as_deref(), Some("eu"));
        assert_eq!(check("na sa eu me af").as_deref(), Some("af"));
        assert_eq!(check("na na eu").as_deref(), Some("eu"));
        assert_eq!([check("na eu"), check("na na na"), check("")], [None, None, None]);
    }
}
