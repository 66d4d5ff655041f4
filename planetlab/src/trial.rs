//! `violet-testbed trial`: an end-to-end test of the whole testbed on one machine, from deployment to cleanup.
//!
//! It emulates 15 nodes in 15 places, starts an sshd in each of their namespaces, and then does what a user with real
//! hosts would do, with the same commands: probe, deploy, start, check, load, measure latency and traffic, inject
//! faults, collect logs, stop, sweep the host count, write a report. Or it runs a command among these hosts instead.
//! The first half ([`run`]) starts the emulator with this very program as its command; the second ([`steps`]) runs
//! inside the emulated world. When the emulator has ended, the first half looks whether anything is left.
//!
//! Deliberately not here: any way into the hosts or to the network that the other commands do not have.

mod commands;
mod faults;
mod logins;
mod sshd;
mod steps;
mod traffic;
mod writes;

use anyhow::{Context, Result, bail};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The default number of hosts. Their sites are far apart, and cover all continents in the RTT tables.
const NODES_DEFAULT: &str = "15";
/// The port of every node.
const NODE_PORT: u16 = 4410;

/// Defines the subcommand and its arguments.
#[must_use]
pub fn command() -> Command {
    let path = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name("file").help(help).value_parser(value_parser!(PathBuf))
    };
    let number = |name: &'static str, default: &'static str, help: &'static str| {
        let parser = value_parser!(u32).range(1..=64);
        Arg::new(name).long(name).value_name("count").help(help).default_value(default).value_parser(parser)
    };
    Command::new("trial")
        .about("Run an end-to-end trial on emulated hosts with sshd: deploy, load, faults, logs, report; needs root")
        .arg(path("binaries", "Directory with violet, violet-testclient and violet-testbed [default: this program's]."))
        .arg(path("dir", "Output directory.").default_value(".violet/testbed"))
        .arg(Arg::new("preset").long("preset").value_name("name").help("Network preset.").default_value("global25"))
        .arg(path("scenario", "Scenario file that defines the network.").conflicts_with("preset"))
        .arg(number("nodes", NODES_DEFAULT, "Number of emulated hosts."))
        .arg(number("seconds", "3", "Duration of each grid cell, in seconds."))
        .arg(Arg::new("strict").long("strict").help("Run the nodes with consistency=strict.").action(ArgAction::SetTrue))
        .arg(Arg::new("inside").long("inside").hide(true).action(ArgAction::SetTrue))
        .arg(Arg::new("command").value_name("COMMAND").last(true).num_args(1..).help(
            "Command to run in the emulated network instead of the trial's steps; VIOLET_INVENTORY \
             points to the inventory of the emulated hosts",
        ))
}

/// The options of a trial.
#[derive(Clone, Debug)]
struct Trial {
    binaries: PathBuf,
    testbed: PathBuf,
    dir: PathBuf,
    preset: String,
    scenario: Option<PathBuf>,
    nodes: u32,
    seconds: u32,
    is_strict: bool,
    /// The user's command to run instead of the trial's steps; empty if there is none.
    words: Vec<String>,
}

impl Trial {
    fn from_matches(matches: &ArgMatches) -> Result<Self> {
        let file = |name: &str| -> Result<PathBuf> {
            let path = matches.get_one::<PathBuf>(name).expect("required, or with a default");
            path.canonicalize().with_context(|| format!("--{name} {}", path.display()))
        };
        let dir = matches.get_one::<PathBuf>("dir").expect("with a default");
        fs::create_dir_all(dir).with_context(|| format!("--dir {}", dir.display()))?;
        let number = |name: &str| *matches.get_one::<u32>(name).expect("with a default");
        let binaries =
            if matches.contains_id("binaries") { file("binaries")? } else { crate::deploy::own_dir()? };
        if !binaries.join("violet-testclient").is_file() {
            bail!(
                "--binaries {}: violet-testclient not found; install it there, or use target/release after \
                 'make testbed-build'",
                binaries.display()
            );
        }
        Ok(Self {
            binaries,
            testbed: std::env::current_exe()?,
            dir: file("dir")?,
            preset: matches.get_one::<String>("preset").expect("with a default").clone(),
            scenario: matches.get_one("scenario").cloned(),
            nodes: number("nodes"),
            seconds: number("seconds"),
            is_strict: matches.get_flag("strict"),
            words: matches.get_many("command").unwrap_or_default().cloned().collect(),
        })
    }

    /// The inventory of the emulated hosts.
    fn inventory(&self) -> PathBuf {
        self.dir.join("inventory.toml")
    }

    /// A host's deployment directory. Each needs its own, because all share one file system.
    fn host_dir(&self, node: &Node) -> PathBuf {
        self.dir.join("hosts").join(&node.name)
    }

    /// The emulator's directory.
    fn world(&self) -> PathBuf {
        self.dir.join(crate::emulation::TRIAL_DIRECTORY)
    }
}

/// Runs the sub-command.
///
/// # Errors
/// One line, when the trial cannot even begin: a missing binary, no sshd, no root.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let trial = Trial::from_matches(matches)?;
    if matches.get_flag("inside") {
        return steps::run(&trial);
    }
    sshd::program()?;
    let mut emulate = std::process::Command::new(&trial.testbed);
    emulate.args(["emulate", "--nodes", &trial.nodes.to_string(), "--dir"]).arg(trial.world());
    match &trial.scenario {
        Some(file) => emulate.arg(file),
        None => emulate.args(["--preset", &trial.preset]),
    };
    emulate.arg("--").arg(&trial.testbed).args(["trial", "--inside", "--binaries"]).arg(&trial.binaries);
    emulate.arg("--dir").arg(&trial.dir).args(trial.is_strict.then_some("--strict"));
    emulate.args(["--nodes", &trial.nodes.to_string(), "--seconds", &trial.seconds.to_string(), "--"]);
    let status = emulate.args(&trial.words).status()?;
    let left = left_behind(&trial);
    for thing in &left {
        println!("✗ left behind: {thing}");
    }
    if left.is_empty() {
        println!("✓ nothing is left behind: no namespace, no device, no process");
    }
    match (status.code(), left.is_empty()) {
        (Some(0), true) => Ok(ExitCode::SUCCESS),
        (Some(2), _) => Ok(ExitCode::from(2)),
        _ => Ok(ExitCode::FAILURE),
    }
}

/// Lists what a finished trial has leaked: its namespaces, and processes whose working directory or executable is below
/// its directory.
fn left_behind(trial: &Trial) -> Vec<String> {
    let names = fs::read_to_string(trial.dir.join("namespaces.txt")).unwrap_or_default();
    let namespaces = names.lines().filter(|name| Path::new("/run/netns").join(name).exists());
    let mut left: Vec<String> = namespaces.map(|name| format!("namespace {name}")).collect();
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let of = |link: &str| fs::read_link(entry.path().join(link)).ok();
        let is_below = |link: &str| of(link).is_some_and(|path| path.starts_with(&trial.dir));
        let is_ours = is_below("exe") || is_below("cwd");
        (is_ours && pid != std::process::id())
            .then(|| format!("process {pid} ({})", of("exe").unwrap_or_default().display()))
    });
    left.extend(processes);
    left
}

/// The emulated network, as read from `emulator.json`.
#[derive(Clone, Debug)]
struct World {
    nodes: Vec<Node>,
    control: PathBuf,
}

/// An emulated host.
#[derive(Clone, Debug, Default, PartialEq)]
struct Node {
    name: String,
    namespace: String,
    address: String,
    site: String,
    area: String,
}

impl Node {
    /// The host's site. In a network without sites, each host is its own.
    fn site_or_name(&self) -> &str {
        if self.site.is_empty() { &self.name } else { &self.site }
    }
}

impl World {
    fn read(dir: &Path) -> Result<Self> {
        let file = dir.join(violet_world::DESCRIPTION);
        let text = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        let value: Value = serde_json::from_str(&text)?;
        let text = |value: &Value, name: &str| value[name].as_str().unwrap_or_default().to_owned();
        let nodes = value["nodes"].as_array().cloned().unwrap_or_default();
        let node = |value: &Value| Node {
            name: text(value, "name"),
            namespace: text(value, "namespace"),
            address: text(value, "address"),
            site: text(value, "site"),
            area: text(value, "area"),
        };
        let nodes: Vec<Node> = nodes.iter().map(node).collect();
        Ok(Self { nodes, control: PathBuf::from(text(&value, "control")) })
    }
}
