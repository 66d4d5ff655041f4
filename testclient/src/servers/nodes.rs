//! The node processes of a scenario: started, killed, stopped and restarted one by one.
//!
//! Every node is `violet serve` with its own member list, so that a scenario decides which members a newcomer knows.
//! Signals go only to children that have not been reaped, whose PIDs cannot have been reused. Dropping the nodes kills
//! those that remain. If this program is killed, a watchdog shell resumes paused nodes, and all nodes exit by
//! themselves (`--exit-with-parent`).

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use rustix::process::{Pid, Signal};
use violet_cli_support::child;

use violet_measure::machine::ResumeWatch;
use violet_measure::values::Random;

/// How long a node may take to end after SIGTERM.
const END_TIME_MAX: Duration = Duration::from_secs(10);
/// The polling interval while waiting for a process to exit.
const END_POLL: Duration = Duration::from_millis(10);
/// How many final log lines are shown for a node that exited unexpectedly.
const LOG_LINES_SHOWN: usize = 8;

/// The durability of the scenarios and benchmark rows that do not wait for fsyncs.
pub const BUFFERED: &str = "durability=buffered";
/// Admits every host of an emulated network. Earlier releases do not know `any`.
pub const ALLOW_EMULATED: &str = "allow-clients=198.18.0.0/15";

/// Adds `default` to `settings`, unless one of them has its name. All are NAME=VALUE.
pub fn with_default(settings: impl IntoIterator<Item = String>, default: &str) -> Vec<String> {
    let mut settings = Vec::from_iter(settings);
    if !settings.iter().any(|setting| setting.split('=').next() == default.split('=').next()) {
        settings.push(default.to_owned());
    }
    settings
}

/// What all nodes of a scenario share.
#[derive(Clone, Debug)]
pub struct Recipe {
    /// The violet binary.
    pub program: PathBuf,
    /// The violet binary of another release, for upgrade tests.
    pub other: Option<PathBuf>,
    /// The directory for member lists, the cluster key and logs.
    pub directory: PathBuf,
    /// Settings for every node, `name=value`.
    pub settings: Vec<String>,
}

#[derive(Debug)]
struct Slot {
    address: SocketAddr,
    /// The network namespace that it lives in.
    namespace: Option<PathBuf>,
    /// The user and group that it runs as in that namespace.
    user: Option<u32>,
    /// Settings of this node alone.
    settings: Vec<String>,
    /// Extra environment variables for this node.
    environment: Vec<(&'static str, OsString)>,
    /// Whether the node starts with the binary [`Recipe::other`].
    is_other: bool,
    child: Option<Child>,
    is_stopped: bool,
}

/// The processes, by the index of their address.
#[derive(Debug)]
pub struct Nodes {
    recipe: Recipe,
    key: PathBuf,
    slots: Vec<Slot>,
    watch: Option<ResumeWatch>,
}

impl Nodes {
    /// Prepares the directory, the cluster key and a slot for each address, without starting any node.
    ///
    /// # Errors
    /// The files cannot be written.
    pub fn new(recipe: Recipe, addresses: &[SocketAddr]) -> Result<Self> {
        fs::create_dir_all(&recipe.directory).with_context(|| cannot("create", &recipe.directory))?;
        let key = recipe.directory.join("cluster.key");
        write(&key, &Random::new(Random::fresh_seed()).bytes(32))?;
        let mut nodes = Self { recipe, key, slots: Vec::new(), watch: None };
        addresses.iter().for_each(|address| _ = nodes.add(*address));
        Ok(nodes)
    }

    /// Adds a node that is not started yet, and returns its index.
    pub fn add(&mut self, address: SocketAddr) -> usize {
        let index = self.slots.len();
        // Logs are appended to over the starts of one run; those of the last run would only confuse.
        let _ = fs::remove_file(log_path(&self.recipe.directory, index));
        self.slots.push(Slot {
            address,
            namespace: None,
            user: None,
            settings: Vec::new(),
            environment: Vec::new(),
            is_other: false,
            child: None,
            is_stopped: false,
        });
        index
    }

    /// The addresses of all nodes, running or not.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.slots.iter().map(|slot| slot.address).collect()
    }

    /// The indexes of the nodes that have been started and not yet reaped.
    pub fn running(&self) -> Vec<usize> {
        (0..self.slots.len()).filter(|&node| self.slots[node].child.is_some()).collect()
    }

    /// Fails if another process has taken a port.
    ///
    /// # Errors
    /// A node's address cannot be bound.
    pub fn check_ports(&self) -> Result<()> {
        for slot in &self.slots {
            UdpSocket::bind(slot.address).with_context(|| slot.address.to_string())?;
        }
        Ok(())
    }

    /// Gives a node a namespace to be started in.
    pub fn place_in_namespace(&mut self, node: usize, namespace: PathBuf) {
        self.slots[node].namespace = Some(namespace);
    }

    /// Makes a node that has a namespace run as this user and group.
    pub fn set_user(&mut self, node: usize, id: u32) {
        self.slots[node].user = Some(id);
    }

    /// Gives one node settings of its own, from its next start on.
    pub fn set(&mut self, node: usize, settings: &[&str]) {
        self.slots[node].settings = settings.iter().map(ToString::to_string).collect();
    }

    /// Sets a node's extra environment variables, from its next start on.
    pub fn set_environment(&mut self, node: usize, environment: Vec<(&'static str, OsString)>) {
        self.slots[node].environment = environment;
    }

    /// Whether there is a program of another release.
    pub fn has_other(&self) -> bool {
        self.recipe.other.is_some()
    }

    /// Selects the other release's binary, or this one's, from the node's next start on.
    pub fn set_release(&mut self, node: usize, is_other: bool) {
        self.slots[node].is_other = is_other;
    }

    /// The path of the violet binary.
    pub fn program(&self) -> &Path {
        &self.recipe.program
    }

    /// The value of a setting that all nodes share.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.recipe.settings.iter().find_map(|setting| setting.strip_prefix(name)?.strip_prefix('='))
    }

    /// The path of the cluster key.
    pub fn key_file(&self) -> &Path {
        &self.key
    }

    /// The directory with the member lists, the cluster key and the logs.
    pub fn directory(&self) -> &Path {
        &self.recipe.directory
    }

    /// Starts a node with the member list `members`. Its previous process must have exited.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(&mut self, node: usize, members: &[usize]) -> Result<()> {
        let list = self.recipe.directory.join(format!("members-{node}.txt"));
        let lines: Vec<String> =
            members.iter().map(|&member| self.slots[member].address.to_string()).collect();
        write(&list, lines.join("\n").as_bytes())?;
        self.start_again(node)
    }

    /// Starts a node with its existing member list and its current settings.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start_again(&mut self, node: usize) -> Result<()> {
        let log = log_path(&self.recipe.directory, node);
        let output = File::options().create(true).append(true).open(&log);
        let output = output.with_context(|| cannot("write", &log))?;
        let errors = output.try_clone().with_context(|| cannot("write", &log))?;
        let mut command = self.command(node);
        let child = command.stdin(Stdio::null()).stdout(output).stderr(errors).spawn();
        let child = child.with_context(|| cannot("start", &self.recipe.program))?;
        self.slots[node].child = Some(child);
        Ok(())
    }

    fn command(&self, node: usize) -> Command {
        let slot = &self.slots[node];
        let other = self.recipe.other.as_ref().filter(|_| slot.is_other);
        let program = other.unwrap_or(&self.recipe.program);
        let mut command = match &slot.namespace {
            None => child::command(program),
            Some(namespace) => {
                // `nsenter` execs the program, so the node remains our direct child.
                let mut command = child::command("nsenter");
                command.arg(format!("--net={}", namespace.display()));
                command.args(
                    slot.user.iter().flat_map(|id| [format!("--setuid={id}"), format!("--setgid={id}")]),
                );
                command.arg(program);
                command
            }
        };
        command.arg("serve").args(["--listen", &slot.address.to_string()]);
        command.arg("--servers").arg(self.recipe.directory.join(format!("members-{node}.txt")));
        command.arg("--cluster-key-file").arg(&self.key);
        command.args(["--exit-with-parent", &std::process::id().to_string()]);
        command.args(self.recipe.settings.iter().chain(&slot.settings).map(|setting| format!("--{setting}")));
        command.envs(slot.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Sends SIGKILL to all `nodes` and then reaps them, so that their ports are free.
    pub fn kill(&mut self, nodes: &[usize]) {
        for &node in nodes {
            if let Some(child) = &mut self.slots[node].child {
                // Fails only for a process that has ended already, which is what is wanted.
                let _ = child.kill();
            }
        }
        for &node in nodes {
            self.slots[node].is_stopped = false;
            if let Some(mut child) = self.slots[node].child.take() {
                let _ = child.wait();
            }
        }
    }

    /// Sends SIGTERM to a node, and returns how long it took to exit.
    ///
    /// # Errors
    /// The node is not running, or does not exit in time.
    pub fn terminate(&mut self, node: usize) -> Result<Duration> {
        self.signal(node, Signal::TERM)?;
        self.await_end(node, END_TIME_MAX).map(|(elapsed, _)| elapsed)
    }

    /// Sends SIGTERM to all `nodes`, and then waits for them to exit.
    ///
    /// # Errors
    /// A node is not running, or does not exit in time.
    pub fn terminate_all(&mut self, nodes: &[usize]) -> Result<()> {
        nodes.iter().try_for_each(|&node| self.signal(node, Signal::TERM))?;
        nodes.iter().try_for_each(|&node| self.await_end(node, END_TIME_MAX).map(drop))
    }

    /// Waits for a node to exit. Returns the time taken and the exit status.
    ///
    /// # Errors
    /// The node does not exit within `limit`.
    pub fn await_end(&mut self, node: usize, limit: Duration) -> Result<(Duration, ExitStatus)> {
        let since = Instant::now();
        while since.elapsed() < limit {
            if let Some(status) = self.ended(node) {
                self.slots[node].child = None;
                return Ok((since.elapsed(), status));
            }
            std::thread::sleep(END_POLL);
        }
        Err(anyhow!("node {node} did not exit within {} s", limit.as_secs()))
    }

    fn ended(&mut self, node: usize) -> Option<ExitStatus> {
        // An error means that there is no child to wait for, which cannot be while it is held here.
        self.slots[node].child.as_mut().and_then(|child| child.try_wait().ok().flatten())
    }

    /// Pauses `nodes` with SIGSTOP.
    ///
    /// # Errors
    /// A process is gone.
    pub fn stop(&mut self, nodes: &[usize]) -> Result<()> {
        let pid = |&node: &usize| self.slots[node].child.as_ref().map(|child| child.id() as i32);
        let pids: Vec<i32> = nodes.iter().filter_map(pid).collect();
        self.watch = Some(ResumeWatch::start(&pids)?);
        for &node in nodes {
            self.signal(node, Signal::STOP)?;
            self.slots[node].is_stopped = true;
        }
        Ok(())
    }

    /// Resumes `nodes` with SIGCONT.
    ///
    /// # Errors
    /// A process is gone.
    pub fn resume(&mut self, nodes: &[usize]) -> Result<()> {
        for &node in nodes {
            self.signal(node, Signal::CONT)?;
            self.slots[node].is_stopped = false;
        }
        self.watch = None;
        Ok(())
    }

    /// The process of a running node.
    pub fn pid(&self, node: usize) -> Option<Pid> {
        self.slots[node].child.as_ref().map(Pid::from_child)
    }

    fn signal(&mut self, node: usize, signal: Signal) -> Result<()> {
        if self.ended(node).is_some() {
            bail!("node {node} exited unexpectedly");
        }
        let pid = self.pid(node).with_context(|| format!("node {node} is not running"))?;
        let sent = rustix::process::kill_process(pid, signal);
        sent.with_context(|| format!("cannot signal node {node}"))
    }

    /// Reaps the nodes that exited unexpectedly, and describes each with the end of its log.
    pub fn unexpected_exits(&mut self) -> Vec<String> {
        let mut dead = Vec::new();
        for node in 0..self.slots.len() {
            if let Some(status) = self.ended(node) {
                let log = log_path(&self.recipe.directory, node);
                self.slots[node].child = None;
                dead.push(format!("node {node} exited unexpectedly ({status}): {}", last_lines(&log)));
            }
        }
        dead
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        let running = self.running();
        self.kill(&running);
    }
}

fn log_path(directory: &Path, node: usize) -> PathBuf {
    directory.join(format!("node-{node}.log"))
}

fn last_lines(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    let lines: Vec<&str> = text.lines().rev().take(LOG_LINES_SHOWN).collect();
    if lines.is_empty() {
        return "no log output".to_owned();
    }
    lines.into_iter().rev().collect::<Vec<_>>().join(" / ")
}

fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    fs::write(path, bytes).with_context(|| cannot("write", path))
}

fn cannot(what: &str, path: &Path) -> String {
    format!("cannot {what} {}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_given_setting_replaces_the_default() {
        assert_eq!(with_default(["workers=2".to_owned()], BUFFERED), ["workers=2", BUFFERED]);
        assert_eq!(with_default(["durability=sync".to_owned()], BUFFERED), ["durability=sync"]);
    }
}
