//! `violet-client dump`, `load`, `snapshot`, `restore` and `leave` against real nodes. The client is taken from beside the server's binary, so both
//! packages must be built, as they are by a plain `cargo test`.

mod backups;
mod caches;
mod capacity;
mod failures;
mod leaves;
mod moving_in;
mod node;
mod partial;
mod restarts;
mod restores;
mod snapshots;
mod snapshots_under_load;
mod strict;

use crate::fixture::{Process, free_address, serve};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use violet_client::{Client, Placement};

/// A bound for conditions that must come true, however slow the machine is.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Nodes that can be added and killed one by one.
struct Nodes {
    processes: Vec<Process>,
    addresses: Vec<SocketAddr>,
    replicas: u8,
    settings: &'static str,
    /// Holds a data directory for each node, named by its port.
    data: Option<TempDir>,
    /// A client of the first node.
    client: Client,
}

impl Nodes {
    fn start(count: usize, replicas: u8) -> Self {
        Self::with_settings(count, replicas, "")
    }

    fn with_settings(count: usize, replicas: u8, settings: &'static str) -> Self {
        Self::launch(count, replicas, settings, None)
    }

    fn with_data(count: usize, replicas: u8, settings: &'static str) -> Self {
        Self::launch(count, replicas, settings, Some(TempDir::new().unwrap()))
    }

    fn launch(count: usize, replicas: u8, settings: &'static str, data: Option<TempDir>) -> Self {
        let addresses: Vec<_> = (0..count).map(|_| free_address()).collect();
        let client = Client::new(vec![addresses[0]]).unwrap().patient();
        let mut nodes = Self { processes: Vec::new(), addresses, replicas, settings, data, client };
        nodes.spawn();
        nodes
    }

    fn grow(&mut self, count: usize) {
        self.addresses.extend((0..count).map(|_| free_address()));
        self.spawn();
    }

    /// Starts the nodes that have no process yet, and waits until the cluster has settled.
    fn spawn(&mut self) {
        for address in &self.addresses[self.processes.len()..] {
            self.processes.push(Process::spawn(&mut self.serve(*address)));
        }
        let is_settled = |client: &mut Client, node| {
            let stats: serde_json::Value = serde_json::from_str(&client.stats(node).ok()?).ok()?;
            let placement = client.fetch_placement(node).ok()?;
            let is_placed =
                |index| (0..64).any(|partition| placement.replicas_of(partition).contains(&(index as u16)));
            Some(
                (0..self.addresses.len()).all(is_placed)
                    && stats["catching_up"] == false
                    && stats["repair"]["unsettled"] == 0,
            )
        };
        wait_until(|| self.addresses.iter().all(|node| is_settled(&mut self.client, *node) == Some(true)));
    }

    /// The command that runs a node.
    fn serve(&self, address: SocketAddr) -> Command {
        let mut command = serve(address);
        command.args(["--servers", &self.list()]);
        command.args(["--partitions-log2", "6", "--replicas", &self.replicas.to_string()]);
        command.args(self.settings.split_whitespace());
        if let Some(data) = &self.data {
            // Snapshots and restores must fsync by themselves. A flag overrides the variable.
            command.env("VIOLET_DURABILITY", "buffered");
            command.arg("--data").arg(data.path().join(address.port().to_string()));
        }
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    fn kill(&mut self, index: usize) {
        self.processes[index].kill();
    }

    fn list(&self) -> String {
        self.addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",")
    }

    fn placement(&mut self) -> Placement {
        self.client.fetch_placement(self.addresses[0]).unwrap()
    }

    fn command(&self, arguments: &str) -> Child {
        Self::command_at(&self.list(), arguments)
    }

    fn command_at(servers: &str, arguments: &str) -> Child {
        let mut command =
            Command::new(Path::new(env!("CARGO_BIN_EXE_violet")).with_file_name("violet-client"));
        command.args(["--servers", servers]).args(arguments.split(' '));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().expect("violet-client is built: run 'cargo build'")
    }

    /// Runs a command; see [`finish`].
    #[track_caller]
    fn check(&self, arguments: &str, input: &str, code: i32, message: &str) -> String {
        finish(self.command(arguments), input, code, message)
    }

    fn dump(&self) -> String {
        self.check("dump", "", 0, "")
    }

    /// The numbers of all keys, which must come from [`lines`].
    fn keys(&self) -> BTreeSet<usize> {
        let number = |line: &str| line.trim_matches(|it: char| !it.is_ascii_digit()).parse().unwrap();
        self.check("dump --keys", "", 0, "").lines().map(number).collect()
    }

    /// A figure of a node's memory statistics; 0 if it does not answer.
    fn memory(&mut self, index: usize, field: &str) -> u64 {
        let stats = self.client.stats(self.addresses[index]).unwrap_or_default();
        serde_json::from_str::<serde_json::Value>(&stats).unwrap_or_default()["memory"][field]
            .as_u64()
            .unwrap_or(0)
    }

    /// All values of a key, newest first.
    fn values(&mut self, key: &str) -> Vec<String> {
        let values = self.client.get_siblings(key.as_bytes()).unwrap().into_iter().flat_map(|set| set.values);
        values.map(|value| String::from_utf8(value.bytes).unwrap()).collect()
    }
}

fn feed(command: &mut Child, input: &str) {
    // A command that fails early closes its input. Its exit code tells.
    let _ = std::io::Write::write_all(command.stdin.as_mut().unwrap(), input.as_bytes());
}

/// Checks a command's exit code and a part of its standard error, and returns its standard output.
#[track_caller]
fn finish(mut command: Child, input: &str, code: i32, message: &str) -> String {
    feed(&mut command, input);
    let output = command.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(message), "{}: {stderr}", output.status);
    String::from_utf8(output.stdout).unwrap()
}

fn lines(numbers: impl IntoIterator<Item = usize>, value: &str) -> String {
    numbers.into_iter().map(|number| format!("{{\"key\":\"k{number}\",\"value\":\"{value}\"}}\n")).collect()
}

#[track_caller]
fn wait_until(mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < TIMEOUT, "timed out");
        std::thread::sleep(Duration::from_millis(50));
    }
}
