//! How the trial acts on the emulated hosts and their network. Each program's output goes to a file in `DIR/steps/`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};

use super::{Node, Trial, World};
use crate::inventory::Inventory;
use crate::latency::agent::{Agents, Task};
use crate::latency::dataset::Dataset;

/// Runs the commands of one trial.
pub struct Commands<'a> {
    /// Its options.
    pub trial: &'a Trial,
    /// Its network.
    pub world: World,
    inventory: Inventory,
    agents: Agents,
    logs: PathBuf,
}

impl<'a> Commands<'a> {
    /// Creates the log directory and reads the trial's inventory, which must exist.
    pub fn new(trial: &'a Trial, world: World) -> Result<Self> {
        let logs = trial.dir.join("steps");
        fs::create_dir_all(&logs)?;
        let inventory = Inventory::read(&trial.inventory())?;
        Ok(Self { trial, world, agents: Agents::new(&inventory)?, inventory, logs })
    }

    /// Fills in a plan's `NAME` and `SECONDS` and runs it as a user would, so that the report has its result.
    pub fn run_plan(
        &self,
        name: &str,
        template: &str,
        seconds: u32,
        from: &Node,
        timeline: &[String],
    ) -> Result<()> {
        let name = if self.trial.is_strict { format!("strict-{name}") } else { name.to_owned() };
        let plan = self.trial.dir.join(format!("{name}.toml"));
        fs::write(&plan, template.replace("NAME", &name).replace("SECONDS", &seconds.to_string()))?;
        let timeline: Vec<&str> = timeline.iter().flat_map(|entry| ["--timeline", entry]).collect();
        self.testbed(&name, &[&["run", &path(&plan), "--from", &from.name], &timeline[..]].concat())
    }

    /// Stores a data set from a host, and returns the error of each write that failed.
    pub fn store(&self, from: &Node, dataset: &Dataset) -> Result<Vec<String>> {
        let host = self.inventory.host(&from.name).context("the inventory lacks an emulated host")?;
        self.agents.ask(host, Task::Store(dataset.clone()))
    }

    /// Changes the network.
    pub fn control(&self, command: &str) -> Result<()> {
        violet_world::control::ask(&self.world.control, command).map(drop)
    }

    /// Runs a sub-command that takes the inventory.
    pub fn testbed(&self, name: &str, arguments: &[&str]) -> Result<()> {
        let common = ["--inventory", &path(&self.inventory.path), "--dir", &path(&self.trial.dir)];
        self.execute(name, &self.trial.testbed, &[arguments, &common].concat())
    }

    /// Runs a program with its output in a file. An error has its last lines.
    pub fn execute(&self, name: &str, program: &Path, arguments: &[&str]) -> Result<()> {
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
            return Ok(());
        }
        let text = fs::read_to_string(&file).unwrap_or_default();
        let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
        let last = lines[lines.len().saturating_sub(6)..].join("\n    ");
        bail!("{status} after {:.1} s; {}:\n    {last}", began.elapsed().as_secs_f64(), file.display())
    }
}

/// A path as an argument.
pub fn path(path: &Path) -> String {
    path.display().to_string()
}
