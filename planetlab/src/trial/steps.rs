//! What the trial does inside the emulated world, step by step.
//!
//! Later steps still run after a failure, unless the nodes could not be started. After every load, the traffic between
//! sites must return to idle.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use violet_results::words;
use violet_world::control;

use super::commands::{Commands, path};
use super::faults::{Fault, RATE_LIMIT};
use super::logins::Logins;
use super::sshd::Servers;
use super::traffic::{self, DRAIN_SECONDS_MAX, Reading};
use super::{NODE_PORT, Node, Trial, World, writes};
use crate::journal::Journal;
use crate::latency::dataset::{Dataset, ensure_none};
use crate::memory;
use crate::sweep::HOSTS_FIRST;

/// The basic conformance stages, which the course's graders check first. All stages in both formats would take half an
/// hour at WAN RTTs.
const STAGES: &str =
    "alive,reply-form,basics-first,basics-random,overwrite,remove,invalid-command,at-most-once";

/// The inventory's settings for `--strict`. All hosts share one disk, so fsyncs would hide the network's latency.
const STRICT_SETTINGS: &str =
    "\n[node.settings]\nconsistency = \"strict\"\ndurability = \"buffered\"\ndata = \"strict-data\"\n";
/// The data directory that [`STRICT_SETTINGS`] sets, relative to a host's directory.
const STRICT_DATA: &str = "node/strict-data";

/// The commands of a trial and what came of them.
struct Steps<'a> {
    commands: &'a Commands<'a>,
    journal: Journal,
}

/// Runs all steps.
pub fn run(trial: &Trial) -> Result<ExitCode> {
    let world = World::read(&trial.world())?;
    let names: String = world.nodes.iter().map(|node| node.namespace.clone() + "\n").collect();
    fs::write(trial.dir.join("namespaces.txt"), names)?;
    let began = Instant::now();
    // A user's command gets no simulated start-up files, because their output would break scp.
    let logins = trial.words.is_empty().then(Logins::installed);
    let servers = Servers::start(&trial.dir, &world.nodes, logins.as_ref())?;
    println!("✓ {} hosts accept ssh ({:.1} s)", world.nodes.len(), began.elapsed().as_secs_f64());
    logins.iter().for_each(|logins| println!("  {}", logins.summary(world.nodes.len())));
    for node in &world.nodes {
        // The cluster of an earlier trial may have had other members.
        let _not_there = fs::remove_dir_all(trial.host_dir(node).join(STRICT_DATA));
        let _not_there = fs::remove_dir_all(trial.host_dir(node).join("node").join(memory::DIRECTORY));
    }
    let inventory = trial.inventory();
    fs::write(&inventory, inventory_of(trial, &world, &servers))?;
    let addresses: String =
        world.nodes.iter().map(|node| format!("{}:{NODE_PORT}\n", node.address)).collect();
    fs::write(trial.dir.join("servers.txt"), addresses)?;
    if let Some((program, arguments)) = trial.words.split_first() {
        let status = Command::new(program).args(arguments).env("VIOLET_INVENTORY", &inventory).status();
        let status = status.with_context(|| program.to_string())?;
        return Ok(ExitCode::from(u8::from(!status.success())));
    }
    let journal = Journal { is_strict: trial.is_strict, ..Journal::default() };
    // If this trial ends early, no report may show the journal or the memory of an earlier one.
    journal.save(&trial.dir)?;
    let _not_there = fs::remove_dir_all(trial.dir.join(memory::DIRECTORY));
    let failed = Steps { commands: &Commands::new(trial, world)?, journal }.all();
    drop(servers);
    if failed.is_empty() {
        println!("✓ all steps passed");
        Ok(ExitCode::SUCCESS)
    } else {
        println!("✗ failed: {}", failed.join(", "));
        Ok(ExitCode::FAILURE)
    }
}

/// Renders the inventory of the emulated hosts. It selects Curve25519, because post-quantum key exchange takes several
/// times as long and the traffic never leaves this machine.
fn inventory_of(trial: &Trial, world: &World, servers: &Servers) -> String {
    let mut text = format!(
        "[defaults]\nidentity = \"{}\"\nssh_options = [\"UserKnownHostsFile={}\", \"StrictHostKeyChecking=yes\", \
         \"KexAlgorithms=curve25519-sha256\"]\n\
         node_port = {NODE_PORT}\n\n[node]\ngossip = \"wan\"\n",
        servers.identity.display(),
        servers.known_hosts.display()
    );
    if trial.is_strict {
        text += STRICT_SETTINGS;
    }
    for node in &world.nodes {
        text += &host_of(&trial.host_dir(node), node);
    }
    text
}

fn host_of(dir: &Path, node: &Node) -> String {
    let Node { name, address, site, area, .. } = node;
    let mut text = format!(
        "\n[[host]]\nname = \"{name}\"\nhost = \"{address}\"\nnode_address = \"{address}\"\ndir = \"{}\"\n",
        dir.display()
    );
    // Presets such as `lan` have no sites or regions.
    for (key, value) in [("site", site), ("region", area)].into_iter().filter(|(_, value)| !value.is_empty())
    {
        let _ = writeln!(text, "{key} = \"{value}\"");
    }
    text
}

impl Steps<'_> {
    /// Returns the names of the steps that failed.
    fn all(mut self) -> Vec<String> {
        let trial = self.commands.trial;
        let binaries = path(&trial.binaries);
        self.testbed("deploy", &["deploy", "--binaries", &binaries]);
        self.testbed("deploy again, unchanged", &["deploy", "--binaries", &binaries]);
        self.testbed("probe", &["probe", "--seconds", "3"]);
        // The resource limits are relaxed, because all hosts share one busy machine.
        let most = (trial.nodes / 2).max(1).to_string();
        self.testbed(
            "select",
            &["select", &most, "--load-max", "1000", "--memory-min", "1", "--disk-min", "1"],
        );
        if !self.testbed("start", &["start"]) {
            return self.journal.failed;
        }
        self.testbed("status", &["status"]);
        self.measure();
        for (name, dataset) in writes::datasets() {
            self.step(&format!("WAN bytes of {name}"), |steps| steps.measure_writes(name, &dataset));
        }
        self.inject_faults();
        self.testbed("restart --rolling", &["restart", "--rolling"]);
        self.testbed("logs", &["logs"]);
        self.testbed("stop", &["stop"]);
        self.sweep();
        self.step("report", Self::report);
        self.journal.failed
    }

    /// Sweeps up to three cluster sizes. The load is light, because all hosts share this machine's cores.
    fn sweep(&mut self) {
        let all = self.commands.world.nodes.len();
        if all <= HOSTS_FIRST {
            println!("– sweep: skipped, because it needs more than {HOSTS_FIRST} hosts");
            return;
        }
        let hosts = format!("{HOSTS_FIRST},{},{all}", HOSTS_FIRST.midpoint(all));
        let seconds = format!("mixed.seconds={}", self.commands.trial.seconds);
        self.testbed(
            "sweep",
            &[
                "sweep",
                "--together",
                "--hosts",
                &hosts,
                "--clients",
                "4",
                "--set",
                &seconds,
                "--set",
                "keys=1000",
            ],
        );
    }

    /// Idle traffic, conformance, the graders' grid and the latency of each operation.
    fn measure(&mut self) {
        let commands @ Commands { trial, world, .. } = self.commands;
        self.step("idle traffic", |steps| {
            traffic::idle_rate(world).map(|rate| steps.journal.idle_rate = rate)
        });
        let (servers, client) =
            (path(&trial.dir.join("servers.txt")), trial.binaries.join("violet-testclient"));
        self.step("conformance", |_| {
            commands.execute("conformance", &client, &["check", "--servers", &servers, "--stages", STAGES])
        });
        self.load("S/R grid", || {
            commands.run_plan("grid", include_str!("plans/grid.toml"), trial.seconds, &world.nodes[0], &[])
        });
        self.load("latency by operation", || commands.testbed("latency", &["latency"]));
    }

    fn measure_writes(&mut self, name: &str, dataset: &Dataset) -> Result<()> {
        let world = &self.commands.world;
        let before = Reading::take(world)?;
        let errors = self.commands.store(&world.nodes[0], dataset)?;
        self.drain(name)?;
        ensure_none(&errors)?;
        let wan_bytes = Reading::take(world)?.excess_since(before, self.journal.idle_rate);
        self.journal.writes.push(writes::cost(&world.nodes, name, dataset, wan_bytes)?);
        Ok(())
    }

    fn inject_faults(&mut self) {
        let (commands, nodes) = (self.commands, &self.commands.world.nodes);
        let Some(last) = nodes.last() else { return };
        // The limit stays until the cluster is idle, because lifting it would clear a backlog of retransmissions.
        let burst = Fault::burst(last);
        self.load(&burst.name, || {
            commands.control(&format!("limit * {RATE_LIMIT}"))?;
            burst.run(commands)
        });
        self.step("rate limit lifted", |_| commands.control("reset"));
        match Fault::region_cut(nodes) {
            Some(cut) => self.load(&cut.name, || cut.run(commands)),
            None => println!(
                "– region cut: skipped, because no area can be isolated while leaving a majority of nodes \
                 connected"
            ),
        }
        let bad = Fault::bad_node(last);
        self.load(&bad.name, || bad.run(commands));
    }

    fn report(&mut self) -> Result<()> {
        let Commands { trial, world, .. } = self.commands;
        self.journal.is_emulator_limited = control::ask(&world.control, "stats")?["emulator_limited"] == true;
        self.journal.save(&trial.dir)?;
        self.commands.execute("report", &trial.testbed, &["report", "--dir", &path(&trial.dir)])
    }

    /// A step that loads the cluster, and one that waits until it is idle.
    fn load(&mut self, name: &str, load: impl FnOnce() -> Result<()>) {
        self.step(name, |_| load());
        self.step(&format!("idle after {name}"), |steps| steps.drain(name));
    }

    fn drain(&mut self, after: &str) -> Result<()> {
        let drain = traffic::drain(&self.commands.world, after, self.journal.idle_rate)?;
        self.journal.drains.push(drain.clone());
        ensure!(
            drain.idle_after_seconds.is_some(),
            "the sites still exchange {}/s after {DRAIN_SECONDS_MAX} s; idle is at most {}/s",
            words::bytes(drain.rate),
            words::bytes(drain.rate_max)
        );
        Ok(())
    }

    fn testbed(&mut self, name: &str, arguments: &[&str]) -> bool {
        self.step(name, |steps| steps.commands.testbed(name, arguments))
    }

    /// Performs a step, prints its outcome, and returns whether it passed.
    fn step(&mut self, name: &str, perform: impl FnOnce(&mut Self) -> Result<()>) -> bool {
        let began = Instant::now();
        let result = perform(self);
        match &result {
            Ok(()) => println!("✓ {name} ({:.1} s)", began.elapsed().as_secs_f64()),
            Err(why) => {
                println!("✗ {name}: {why:#}");
                self.journal.failed.push(name.to_owned());
            }
        }
        result.is_ok()
    }
}
