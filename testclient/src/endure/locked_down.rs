//! The `locked-down` scenario: everything that a public deployment can add, at once.
//!
//! Unprivileged nodes with default Linux socket buffers run the locked configuration in a [hostile network](topology). Library
//! clients verify every reply throughout. The command line is checked before and after a rolling restart that adds a client key.

mod load;
mod topology;

use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use violet_cli_support::child;
use violet_cli_support::process;
use violet_client::overview::{self, Answer};
use violet_client::{AccessKey, Client, Format};

use super::held_back;
use super::trial::Trial;
use crate::servers::nodes::{BUFFERED, Nodes, Recipe, with_default};
use crate::servers::scratch::Scratch;
use crate::session::cluster::{Finding, StageResult};
use violet_measure::bench::with_loopback_mtu;

/// The default number of keys in the batch commands.
pub const KEYS: u64 = 15_000;
const NOBODY: u32 = 65_534;
const NODES_MAX: usize = 64;
const CLIENTS: usize = 4;
const SETTLED_MAX: Duration = Duration::from_secs(90);

/// The nodes, and their files in a directory that an unprivileged user can reach.
struct Deployment {
    nodes: Nodes,
    files: Scratch,
    /// `violet-client`.
    program: PathBuf,
    small_buffers: PathBuf,
    client_key: AccessKey,
}

/// Runs the scenario.
pub fn run(trial: &mut Trial) -> StageResult {
    violet_world::needs_root().map_err(Finding::skip)?;
    let count = trial.nodes.addresses().len();
    if !(3..=NODES_MAX).contains(&count) {
        return Err(Finding::Skip(format!("needs 3 to {NODES_MAX} nodes")));
    }
    let inside = || {
        let namespaces = topology::build(count).map_err(Finding::skip)?;
        let mut deployment = Deployment::new(trial, &namespaces[..count]).map_err(Finding::skip)?;
        let result = deployment.exercise(trial);
        for log in (0..count).map(|node| format!("node-{node}.log")) {
            // A node that never started has no log.
            let _ = fs::copy(deployment.files.join(&log), trial.nodes.directory().join(&log));
        }
        result
    };
    with_loopback_mtu(topology::MTU, inside).map_err(Finding::skip)?
}

impl Deployment {
    fn new(trial: &mut Trial, hosts: &[topology::Namespace]) -> Result<Self> {
        let failed = "cannot prepare the deployment";
        let program = trial.nodes.program().with_file_name("violet-client");
        ensure!(program.is_file(), "needs {}; 'make build' builds it", program.display());
        let files = Scratch::create(&std::env::temp_dir()).context(failed)?;
        let (directory, violet) = (files.join(""), files.join("violet"));
        fs::copy(trial.nodes.program(), &violet).context(failed)?;
        let config =
            child::command(&violet).args(["print", "config", "--locked"]).output().context(failed)?;
        fs::write(files.join("violet.toml"), config.stdout).context(failed)?;
        fs::write(files.join("client.key"), trial.random.bytes(32)).context(failed)?;
        fs::write(files.join("wrong.key"), trial.random.bytes(32)).context(failed)?;
        let small_buffers =
            held_back::build(&directory, "small_buffers", include_str!("locked_down/small_buffers.c"))?;
        // Unlike a network, `any` leaves the clients unverified, so they must return cookies.
        let defaults = [BUFFERED, "allow-clients=any"];
        let mut settings = defaults.into_iter().fold(trial.options.settings.clone(), with_default);
        settings.push(format!("config={}", files.join("violet.toml").display()));
        let addresses: Vec<SocketAddr> =
            (0..hosts.len()).map(|node| (topology::address(node), trial.options.port).into()).collect();
        let recipe = Recipe { program: violet, other: None, directory: directory.clone(), settings };
        let mut nodes = Nodes::new(recipe, &addresses)?;
        for (node, host) in hosts.iter().enumerate() {
            nodes.place_in_namespace(node, host.path());
            nodes.set_user(node, NOBODY);
            nodes.set_environment(node, vec![("LD_PRELOAD", small_buffers.clone().into())]);
        }
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o700)).context(failed)?;
        chown(&directory, Some(NOBODY), Some(NOBODY)).context(failed)?;
        let client_key = AccessKey::read_client(&files.join("client.key")).map_err(anyhow::Error::msg)?;
        Ok(Self { nodes, files, program, small_buffers, client_key })
    }

    fn exercise(&mut self, trial: &mut Trial) -> StageResult {
        let everyone: Vec<usize> = (0..self.nodes.addresses().len()).collect();
        for &node in &everyone {
            self.start(node, &everyone, false)?;
        }
        self.await_settled()?;
        self.check_environment()?;
        trial.say("the nodes run unprivileged with small buffers, and fragments are dropped");
        let clients: Vec<_> = (0..CLIENTS).map(|number| (self.client(number), trial.random.next())).collect();
        let stop = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            let spawn = |(client, seed)| scope.spawn(move || load::run(client, seed, stop));
            let loads: Vec<_> = clients.into_iter().map(spawn).collect();
            let result = self.under_load(trial, &everyone);
            stop.store(true, Ordering::Relaxed);
            let mut requests = 0;
            for load in loads {
                match load.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
                    Ok(count) => requests += count,
                    Err(failure) => trial.break_claim(failure),
                }
            }
            trial.say(&format!("{requests} single requests were verified"));
            trial.figure("single requests", requests as f64, "requests");
            result
        })
    }

    fn under_load(&mut self, trial: &mut Trial, everyone: &[usize]) -> StageResult {
        std::thread::sleep(trial.seconds_or(5));
        self.check_command_line(trial, "with cookies", &[])?;
        self.check_refusal(trial, &["wipeout"], "cluster key")?;
        self.check_refusal(trial, &["shutdown", "--all"], "cluster key")?;
        for &node in everyone {
            self.nodes.terminate(node).map_err(|error| Finding::Fail(format!("{error:#}")))?;
            self.start(node, everyone, true)?;
            self.await_settled()?;
        }
        trial.say("a rolling restart has added the client key");
        std::thread::sleep(trial.seconds_or(5));
        self.check_command_line(trial, "with the client key", &["--client-key-file", "client.key"])?;
        self.check_refusal(trial, &["get", "k"], "client key is required")?;
        self.check_refusal(trial, &["--client-key-file", "wrong.key", "put", "k", "v"], "wrong client key")?;
        self.check_refusal(trial, &["--client-key-file", "client.key", "wipeout"], "cluster key")?;
        self.await_settled()
    }

    fn start(&mut self, node: usize, members: &[usize], needs_key: bool) -> StageResult {
        let data = format!("data={}", self.files.join(&format!("data-{node}")).display());
        let key = format!("client-key-file={}", self.files.join("client.key").display());
        self.nodes.set(node, &[data.as_str(), &key][..1 + usize::from(needs_key)]);
        self.nodes.start(node, members).map_err(Finding::from)
    }

    /// The clients differ in wire format and routing.
    fn client(&self, number: usize) -> Client {
        let client = Client::new(self.nodes.addresses()).expect("there are nodes");
        let client = client.with_client_key(self.client_key.clone());
        let client = client.with_format([Format::Protobuf, Format::Raw][number % 2]);
        if number / 2 % 2 == 1 { client.with_zero_hop() } else { client }
    }

    fn await_settled(&self) -> StageResult {
        let (begun, addresses) = (Instant::now(), self.nodes.addresses());
        let mut client = self.client(0);
        let is_settled = |answer: Option<Answer>| {
            let stats = answer.and_then(|it| it.parse()).unwrap_or_default();
            stats.members_alive == addresses.len() as u64 && stats.is_settled()
        };
        while !overview::ask(&mut client, &addresses).into_iter().all(is_settled) {
            if SETTLED_MAX < begun.elapsed() {
                return Err(Finding::Fail(format!("the cluster did not settle within {SETTLED_MAX:?}")));
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }

    /// Checks that the restrictions are really in effect. Otherwise a pass would prove nothing.
    fn check_environment(&self) -> StageResult {
        let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
        let pid = self.nodes.pid(0).map_or(0, |pid| pid.as_raw_pid());
        let problem = if process::field(pid.cast_unsigned(), "status", "Uid:") != Some(NOBODY.into()) {
            "the nodes run as root"
        } else if !read(&self.files.join("node-0.log")).contains("receive buffers 212992") {
            "the nodes' socket buffers are not limited; the binary must be dynamically linked"
        } else if self.put_in_one_datagram(100).is_err() {
            "a short datagram gets no reply"
        } else if self.put_in_one_datagram(5_000).is_ok() {
            "IP fragments are not dropped"
        } else {
            return Ok(());
        };
        Err(Finding::Undecided(problem.to_owned()))
    }

    /// Sends a PUT in the raw format, and waits for any reply. The library would move a long one to TCP.
    fn put_in_one_datagram(&self, value_bytes: u16) -> std::io::Result<usize> {
        let (id, command, key) = ([value_bytes as u8; 16], [1], [b'f'; 32]);
        let request =
            [&id[..], &command, &key, &value_bytes.to_le_bytes(), &vec![0; value_bytes.into()]].concat();
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.send_to(&request, self.nodes.addresses()[0])?;
        socket.recv(&mut [0; 256])
    }

    /// Batches, statistics and `top`, whose replies all exceed the MTU unless they are split.
    fn check_command_line(&self, trial: &mut Trial, when: &str, options: &[&str]) -> StageResult {
        let keys: Vec<String> =
            (0..trial.options.keys.unwrap_or(KEYS)).map(|number| format!("k{number}")).collect();
        let value_of =
            |key: &str| key.repeat(1 + key.bytes().last().map_or(0, |digit| usize::from(digit % 10) * 15));
        let line = |key: &String| format!("{}\n", serde_json::json!({ "key": key, "value": value_of(key) }));
        let written = fs::write(self.files.join("keys.jsonl"), keys.iter().map(line).collect::<String>());
        written.map_err(|error| Finding::Undecided(format!("keys.jsonl: {error}")))?;
        let nodes = self.nodes.addresses().len();
        type Check<'a> = &'a dyn Fn(&str) -> bool;
        let has_values = |text: &str| {
            let records = text.lines().filter_map(|line| line.parse::<Value>().ok());
            let is_right =
                |record: &Value| record["key"].as_str().is_some_and(|key| record["value"] == value_of(key));
            records.filter(is_right).count() == keys.len()
        };
        // `remove-many` fails if a key is missing, which a write that executes twice would cause.
        let commands: [(&[&str], Check<'_>); 5] = [
            (&["put-many", "keys.jsonl"], &|_| true),
            (&["get-many", "--file", "keys.jsonl"], &has_values),
            (&["remove-many", "--file", "keys.jsonl"], &|_| true),
            (&["stats"], &|text| text.matches("members_alive").count() == nodes),
            (&["top", "--once"], &|text| text.matches(" alive").count() == 1 + nodes),
        ];
        for (command, is_right) in commands {
            let begun = Instant::now();
            let output = self.command(&[options, command].concat())?;
            trial.figure(format!("{when}: {}", command[0]), begun.elapsed().as_secs_f64(), "s");
            trial.say(&format!("{when}: {} took {:.1} s", command[0], begun.elapsed().as_secs_f64()));
            trial
                .claim(output.status.success() && is_right(&String::from_utf8_lossy(&output.stdout)), || {
                    format!("{when}: {} failed or was wrong: {}", command[0], first_error(&output))
                });
        }
        Ok(())
    }

    fn check_refusal(&self, trial: &mut Trial, arguments: &[&str], cause: &str) -> StageResult {
        let output = self.command(arguments)?;
        trial.claim(output.status.code() == Some(4) && first_error(&output).contains(cause), || {
            format!("'{}' was not refused with \"{cause}\": {}", arguments.join(" "), first_error(&output))
        });
        Ok(())
    }

    fn command(&self, arguments: &[&str]) -> Result<Output, Finding> {
        let servers: Vec<String> = self.nodes.addresses().iter().map(ToString::to_string).collect();
        let mut command = child::command(&self.program);
        command.args(["--servers", &servers.join(",")]);
        command.env_clear().env("LD_PRELOAD", &self.small_buffers).current_dir(self.files.join(""));
        // Otherwise these would find the real cluster key in this directory.
        if arguments.contains(&"wipeout") || arguments.contains(&"shutdown") {
            command.args(["--cluster-key-file", "wrong.key"]);
        }
        command
            .args(arguments)
            .output()
            .map_err(|error| Finding::Undecided(format!("violet-client: {error}")))
    }
}

fn first_error(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or_default().to_owned()
}
